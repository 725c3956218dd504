-- The newest unclaimed delivery of each of these lanes that was never tried, and those before it, newest
-- first. If the search stops at its bound instead, the first row is the retry at which it stopped.
-- $1: the searches as JSON; $2: how many retries each may read.
WITH locked_first AS (
    SELECT FROM hooks)
SELECT lane.sink, lane.tenant, d.due, d.hook, d.attempts
FROM json_to_recordset($1::text::json)
    AS lane(sink text, tenant text, max_rows bigint, due bigint, hook bigint, last_skipped_due bigint)
CROSS JOIN LATERAL (
    SELECT due, hook FROM (
        SELECT *, row_number() OVER () AS number FROM (
            (SELECT due, hook, attempts FROM deliveries d
            WHERE d.state = {Pending} AND d.node IS NULL AND d.sink = lane.sink AND d.tenant = lane.tenant
                AND d.due > lane.last_skipped_due AND d.due <= (SELECT now_ms())
            ORDER BY due DESC, hook DESC LIMIT $2)
            UNION ALL
            (SELECT due, hook, attempts FROM deliveries d
            WHERE d.state = {Pending} AND d.node IS NULL AND d.sink = lane.sink AND d.tenant = lane.tenant
                AND (d.due, d.hook) < (lane.due, lane.hook)
            ORDER BY due DESC, hook DESC LIMIT $2)) parts) recent
    WHERE attempts = 0 OR number = $2 LIMIT 1) newest
CROSS JOIN LATERAL (
    SELECT due, hook, attempts FROM deliveries d
    WHERE d.state = {Pending} AND d.node IS NULL AND d.sink = lane.sink AND d.tenant = lane.tenant AND (d.due, d.hook) <= (newest.due, newest.hook)
    ORDER BY due DESC, hook DESC LIMIT lane.max_rows) d
ORDER BY d.due DESC, d.hook DESC
