-- Removes claimed heads from `key_queue`, each with its first $2 followers, and makes the next
-- follower the head. All of those regain their due times. $1: the heads as JSON. The caller has
-- locked their `strict_lanes`.
WITH locked_first AS (
    SELECT FROM hooks),
head AS MATERIALIZED (
    SELECT q.* FROM json_to_recordset($1::text::json) AS h(hook bigint, node bigint, sink text)
    CROSS JOIN LATERAL (SELECT FROM deliveries d WHERE d.hook = h.hook AND d.sink = h.sink AND d.node = h.node LIMIT 1) d
    CROSS JOIN LATERAL (SELECT * FROM key_queue q WHERE q.hook = h.hook AND q.sink = h.sink LIMIT 1) q
    WHERE q.is_head = 1),
follower AS MATERIALIZED (
    SELECT f.*, row_number() OVER (PARTITION BY h.hook, h.sink ORDER BY f.hook) > $2::bigint AS is_next
    FROM head h CROSS JOIN LATERAL (
        SELECT hook, sink, due FROM key_queue q WHERE (q.key, q.sink, q.tenant, q.is_head) = (h.key, h.sink, h.tenant, 0)
        ORDER BY q.hook LIMIT $2::bigint + 1) f),
removed AS (
    DELETE FROM key_queue q USING (SELECT hook, sink FROM head UNION ALL SELECT hook, sink FROM follower WHERE NOT is_next) r
    WHERE q.hook = r.hook AND q.sink = r.sink),
promoted AS (
    UPDATE key_queue q SET is_head = 1 FROM follower f WHERE f.is_next AND q.hook = f.hook AND q.sink = f.sink)
-- `state + 0` keeps the planner from scanning the index of all pending deliveries.
UPDATE deliveries d SET due = f.due FROM follower f WHERE d.hook = f.hook AND d.sink = f.sink AND d.state + 0 = {Pending}
