-- Follows starts.sql. Returns one JSON object: the first unclaimed pending delivery of each lane, the
-- changes since the basis, and the snapshot in which both were read.
next AS (
    SELECT start.sink, start.tenant, d.due, d.hook FROM start CROSS JOIN LATERAL (
        SELECT due, hook FROM deliveries d
        WHERE d.state = 0 AND d.node IS NULL AND d.sink = start.sink AND d.tenant = start.tenant
            AND (d.due, d.hook) >= (start.due, start.hook)
            -- Not parked.
            AND d.due < 253402300799999
            AND (skipped IS NULL OR ((SELECT source FROM hooks WHERE seq = d.hook) = ANY(skipped)) IS NOT TRUE)
        ORDER BY due, hook LIMIT 1) d)
SELECT json_build_object(
    'cursors', (SELECT coalesce(json_agg(next), '[]') FROM next),
    'changes', (SELECT coalesce(json_agg(change), '[]') FROM change),
    'snapshot', (SELECT pg_current_snapshot()::text FROM basis))::text AS next
