-- Parks the claimed deliveries that are newer than the head of their key, in lanes without strict
-- order. $1: the deliveries as JSON; $2: the node. Returns the others. The caller has locked their
-- `strict_lanes`.
--
-- A head is never parked. After a change of `ordering_key`, its queue is not that of its key.
WITH claimed AS MATERIALIZED (
    SELECT c.*, d.due, coalesce(c.hook > (
        SELECT q.hook FROM key_queue q WHERE (q.sink, q.tenant, q.key) = (c.sink, c.tenant, c.key)
        ORDER BY is_head DESC, hook LIMIT 1), false)
        AND (SELECT is_head FROM key_queue q WHERE q.hook = c.hook AND q.sink = c.sink) IS DISTINCT FROM 1 AS is_behind
    FROM json_to_recordset($1::text::json) AS c(hook bigint, sink text, tenant text, key text)
    CROSS JOIN LATERAL (SELECT due FROM deliveries d WHERE d.hook = c.hook AND d.sink = c.sink AND d.node = $2 LIMIT 1) d),
entered AS (
    INSERT INTO key_queue(hook, sink, tenant, key, due, is_head, is_newer)
    SELECT hook, sink, tenant, key, due, 0, 1 FROM claimed WHERE is_behind
    ON CONFLICT (hook, sink) DO NOTHING),
parked AS (
    UPDATE deliveries d SET node = NULL, due = {BLOCKED} FROM claimed c
    WHERE c.is_behind AND d.hook = c.hook AND d.sink = c.sink)
SELECT hook, sink FROM claimed WHERE NOT is_behind
