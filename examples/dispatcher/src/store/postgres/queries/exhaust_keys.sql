-- Begins the retry schedule of each key's new head, unless it has been tried. $1: the former heads
-- as JSON, which have been settled. The caller has locked their `strict_lanes`.
WITH locked_first AS (
    SELECT FROM hooks),
head AS MATERIALIZED (
    SELECT q.*, e.first_at FROM json_to_recordset($1::text::json) AS e(sink text, tenant text, key text, first_at bigint)
    CROSS JOIN LATERAL (
        SELECT hook, sink, due, is_head FROM key_queue q WHERE (q.sink, q.tenant, q.key) = (e.sink, e.tenant, e.key)
        ORDER BY is_head DESC, hook LIMIT 1) q)
-- `state + 0` keeps the planner from scanning the index of all pending deliveries.
UPDATE deliveries d SET first_at = greatest(h.due, h.first_at) FROM head h
WHERE h.is_head = 1 AND d.hook = h.hook AND d.sink = h.sink AND d.state + 0 = {Pending} AND d.attempts = 0
