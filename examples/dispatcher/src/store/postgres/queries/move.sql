-- Replaces deliveries with deliveries to other sinks. $1: the settlements as JSON. Returns the new
-- deliveries. If a hook already has one for each of the sinks, its delivery is left to settle.sql.
WITH moved AS MATERIALIZED (
    SELECT e.hook, e.node, e.sink, ARRAY(
        SELECT target FROM unnest(moved_to) target
        WHERE NOT EXISTS(SELECT FROM deliveries d WHERE d.hook = e.hook AND d.sink = target)) AS targets
    FROM nodes, json_to_recordset($1::text::json) AS e(hook bigint, node bigint, sink text, moved_to text[])
    WHERE nodes.id = e.node FOR KEY SHARE OF nodes),
removed AS (
    DELETE FROM deliveries d USING moved m
    WHERE d.hook = m.hook AND d.sink = m.sink AND d.node = m.node AND m.targets <> '{}'
    RETURNING d.hook, d.sink, d.tenant, d.due, d.replay, m.targets)
INSERT INTO deliveries(hook, sink, tenant, state, replay, due)
SELECT r.hook, target, r.tenant, 0, r.replay, CASE
    -- The owner of the target lane may already have read past the old due time.
    WHEN r.sink = '(unrouted)' THEN (SELECT now_ms())
    -- The head of a key stays before the deliveries that were parked behind it.
    ELSE least(r.due, (SELECT due FROM key_queue q WHERE q.hook = r.hook AND q.sink = r.sink)) END
FROM removed r, unnest(r.targets) target
ON CONFLICT (hook, sink) DO NOTHING
RETURNING sink, tenant, due, hook
