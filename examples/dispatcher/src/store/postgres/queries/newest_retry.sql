-- The due delivery of each of these lanes that was accepted last, if it is a retry that qualifies.
-- $1: the searches as JSON; $2: how many of the deliveries that became due last to compare;
-- $3: the numbers of attempts that qualify.
WITH locked_first AS (
    SELECT FROM hooks)
SELECT lane.sink, lane.tenant, newest.due, newest.hook
FROM json_to_recordset($1::text::json) AS lane(sink text, tenant text, wants_retry boolean)
CROSS JOIN LATERAL (
    SELECT * FROM (
        SELECT due, hook, attempts FROM deliveries d
        WHERE d.state = {Pending} AND d.node IS NULL AND d.sink = lane.sink AND d.tenant = lane.tenant
            AND d.due <= (SELECT now_ms())
        ORDER BY due DESC, hook DESC LIMIT $2) recent
    ORDER BY hook DESC LIMIT 1) newest
WHERE lane.wants_retry AND newest.attempts = ANY($3::integer[])
