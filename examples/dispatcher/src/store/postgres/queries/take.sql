-- Claims deliveries that are settled in the same transaction, whether or not they are due.
-- $1: the settlements as JSON. Returns the hooks of those that were pending and not claimed.
WITH locked_first AS (
    SELECT FROM hooks),
free AS MATERIALIZED (
    SELECT e.* FROM nodes, json_to_recordset($1::text::json) AS e(hook bigint, node bigint, holder bigint, sink text)
    CROSS JOIN LATERAL (
        -- With the state in this condition, the planner could choose the index of the whole lane.
        SELECT state FROM deliveries d WHERE d.hook = e.hook AND d.sink = e.sink AND d.node IS NULL LIMIT 1 FOR UPDATE SKIP LOCKED) d
    WHERE nodes.id = e.node AND may_claim(nodes) AND d.state = {Pending})
UPDATE deliveries d SET node = f.holder FROM free f WHERE d.hook = f.hook AND d.sink = f.sink
RETURNING d.hook
