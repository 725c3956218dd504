-- Enters claimed deliveries in `key_queue`, and parks those that are not the head of their key.
-- $1: the deliveries as JSON; $2: the node; $3: the due time of a parked delivery. Returns the
-- heads. The caller has locked their `strict_lanes`.
WITH claimed AS MATERIALIZED (
    SELECT c.*, d.due, (SELECT is_head FROM key_queue q WHERE q.hook = c.hook AND q.sink = c.sink) AS entered_as
    FROM json_to_recordset($1::text::json) AS c(hook bigint, sink text, tenant text, key text)
    CROSS JOIN LATERAL (SELECT due FROM deliveries d WHERE d.hook = c.hook AND d.sink = c.sink AND d.node = $2 LIMIT 1) d),
keyed AS MATERIALIZED (
    -- The key's head is looked up once, for its oldest delivery.
    SELECT *, CASE WHEN hook = min(hook) OVER (PARTITION BY sink, tenant, key) THEN coalesce((
        SELECT q.hook FROM key_queue q WHERE (q.sink, q.tenant, q.key) = (c.sink, c.tenant, c.key)
        ORDER BY is_head DESC, hook LIMIT 1), hook) END AS found_head
    FROM claimed c),
decided AS MATERIALIZED (
    SELECT *, coalesce(entered_as = 1, hook = max(found_head) OVER same_key) AS is_head, hook > max(found_head) OVER same_key AS is_newer
    FROM keyed WINDOW same_key AS (PARTITION BY sink, tenant, key)),
entered AS (
    INSERT INTO key_queue(hook, sink, tenant, key, due, is_head, is_newer)
    SELECT hook, sink, tenant, key, due, is_head::integer, is_newer::integer FROM decided WHERE entered_as IS NULL),
parked AS (
    UPDATE deliveries d SET node = NULL, due = $3 FROM decided c WHERE NOT c.is_head AND d.hook = c.hook AND d.sink = c.sink)
SELECT hook, sink FROM decided WHERE is_head
