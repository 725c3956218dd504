-- Replaces deliveries with deliveries to other sinks. $1: the settlements as JSON. Returns the new
-- deliveries. If a hook already has one for each of the sinks, and `is_replaced` is false, its
-- delivery is left to settle.sql.
WITH locked_first AS (
    SELECT FROM hooks),
moved AS MATERIALIZED (
    SELECT e.hook, e.node, e.sink, e.is_replaced, ARRAY(
        SELECT target FROM unnest(moved_to) target
        -- The lock keeps two deliveries from each being deleted in favor of the other.
        WHERE NOT EXISTS(SELECT FROM deliveries d WHERE d.hook = e.hook AND d.sink = target FOR KEY SHARE)) AS targets
    FROM nodes, json_to_recordset($1::text::json) AS e(hook bigint, node bigint, sink text, moved_to text[], is_replaced boolean)
    WHERE nodes.id = abs(e.node) FOR KEY SHARE OF nodes),
removed AS (
    DELETE FROM deliveries d USING moved m
    WHERE d.hook = m.hook AND d.sink = m.sink AND d.node = m.node AND (m.targets <> '{}' OR m.is_replaced)
    RETURNING d.hook, d.sink, d.tenant, d.due, d.replay, m.targets)
INSERT INTO deliveries(hook, sink, tenant, state, replay, due)
SELECT r.hook, target, r.tenant, 0, r.replay, CASE
    -- The owner of the target lane may already have read past the old due time.
    WHEN r.sink = '(unrouted)' THEN (SELECT now_ms())
    -- The time of acceptance: its backoff ends, and it regains its position.
    ELSE least(r.due, r.hook >> 20) END
FROM removed r, unnest(r.targets) target
ON CONFLICT (hook, sink) DO NOTHING
RETURNING sink, tenant, due, hook
