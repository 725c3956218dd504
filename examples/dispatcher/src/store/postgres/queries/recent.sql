-- The unclaimed deliveries of each of these lanes that became due last, as parallel arrays.
-- $1: the searches as JSON; $2: how many deliveries to return for each.
WITH locked_first AS (
    SELECT FROM hooks)
SELECT lane.sink, lane.tenant, array_agg(due) AS dues, array_agg(hook) AS hooks, array_agg(attempts) AS attempts
FROM json_to_recordset($1::text::json) AS lane(sink text, tenant text, wants_retry boolean)
CROSS JOIN LATERAL (
    SELECT due, hook, attempts FROM deliveries d
    WHERE d.state = {Pending} AND d.node IS NULL AND d.sink = lane.sink AND d.tenant = lane.tenant
        AND d.due <= (SELECT now_ms())
    ORDER BY due DESC, hook DESC LIMIT $2) recent
WHERE lane.wants_retry
GROUP BY lane.sink, lane.tenant
