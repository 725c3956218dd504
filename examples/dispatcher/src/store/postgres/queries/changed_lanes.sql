-- The lanes that have changed since the snapshot $1, and those in $2 (JSON). For each: the earliest
-- due time that was affected, and the first unclaimed pending delivery from there on, if any.
WITH change AS (
    SELECT sink, tenant, due FROM lane_changes WHERE xid >= pg_snapshot_xmax($1::text::pg_snapshot)
    UNION ALL
    SELECT sink, tenant, due FROM lane_changes WHERE xid = ANY(ARRAY(SELECT pg_snapshot_xip($1::text::pg_snapshot)))
    UNION ALL
    SELECT * FROM json_to_recordset($2::text::json) AS read(sink text, tenant text, due bigint))
SELECT lane.*, d.due, d.hook
FROM (SELECT sink, tenant, min(due) AS since FROM change WHERE sink <> '' GROUP BY sink, tenant) lane
LEFT JOIN LATERAL (
    SELECT due, hook FROM deliveries d
    WHERE d.state = {Pending} AND d.node IS NULL AND d.sink = lane.sink AND d.tenant = lane.tenant
        AND d.due >= lane.since AND d.due < {BLOCKED}
    ORDER BY due, hook LIMIT 1) d ON true
