-- Enters failed deliveries in `key_queue`, before their backoff changes their due time. The oldest
-- entry of each key becomes its head. $1: the deliveries as JSON. The caller has locked their
-- `strict_lanes`.
--
-- A follower need not be parked yet: a claim does that if the follower becomes due.
WITH locked_first AS (
    SELECT FROM hooks),
failed AS MATERIALIZED (
    SELECT f.*, d.due, (
        SELECT q.hook FROM key_queue q WHERE (q.sink, q.tenant, q.key) = (f.sink, f.tenant, f.key)
        ORDER BY is_head DESC, hook LIMIT 1) AS old_head
    FROM json_to_recordset($1::text::json) AS f(hook bigint, node bigint, sink text, tenant text, key text)
    CROSS JOIN LATERAL (SELECT due FROM deliveries d WHERE d.hook = f.hook AND d.sink = f.sink AND d.node = f.node LIMIT 1) d
    WHERE (SELECT true FROM key_queue q WHERE q.hook = f.hook AND q.sink = f.sink) IS NULL),
decided AS MATERIALIZED (
    SELECT *, hook = least(old_head, min(hook) OVER (PARTITION BY sink, tenant, key)) AS is_head FROM failed),
demoted AS (
    UPDATE key_queue q SET is_head = 0, is_newer = 1 FROM decided c WHERE c.is_head AND q.hook = c.old_head AND q.sink = c.sink)
INSERT INTO key_queue(hook, sink, tenant, key, due, is_head, is_newer)
SELECT hook, sink, tenant, key, due, is_head::integer, (NOT is_head)::integer FROM decided
