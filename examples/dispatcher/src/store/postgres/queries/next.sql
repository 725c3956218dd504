-- The first unclaimed pending delivery of each of these lanes, starting where claim.sql starts.
-- $1: the lane reads as JSON.
WITH locked_first AS (
    SELECT FROM hooks)
SELECT lane.sink, lane.tenant, d.due, d.hook
FROM json_to_recordset($1::text::json) AS lane(sink text, tenant text, due bigint, hook bigint, is_acquiring boolean, skipped text[])
LEFT JOIN owner_of(lane.sink, lane.tenant) o ON true
CROSS JOIN LATERAL (
    SELECT due, hook FROM deliveries d
    WHERE d.state = 0 AND d.node IS NULL AND d.sink = lane.sink AND d.tenant = lane.tenant
        AND (d.due, d.hook) >= (CASE WHEN is_acquiring AND NOT o.is_back THEN 0 ELSE lane.due END, lane.hook)
        -- Not parked.
        AND d.due < 253402300799999
        AND (skipped IS NULL OR ((SELECT source FROM hooks WHERE seq = d.hook) = ANY(skipped)) IS NOT TRUE)
    ORDER BY due, hook LIMIT 1) d
