-- Follows starts.sql. Returns one JSON object: the first unclaimed pending delivery of each span, the
-- changes since the basis, and the snapshot in which both were read. Run it after all writes of its
-- transaction, which the snapshot may count as seen.
found AS (
    SELECT start.sink, start.tenant, d.due, d.hook, upper(span) AS until
    FROM start, unnest(spans) span CROSS JOIN LATERAL (
        SELECT due, hook FROM deliveries d
        WHERE d.state = {Pending} AND d.node IS NULL AND d.sink = start.sink AND d.tenant = start.tenant
            AND (d.due, d.hook) >= (lower(span), start.hook) AND d.due < upper(span)
            AND (skipped IS NULL OR ((SELECT source FROM hooks WHERE seq = d.hook) = ANY(skipped)) IS NOT TRUE)
            AND (passes_heads IS NOT TRUE OR d.attempts = 0 OR (SELECT is_head FROM key_queue q WHERE q.hook = d.hook AND q.sink = d.sink) IS DISTINCT FROM 1)
        ORDER BY due, hook LIMIT 1) d),
changed AS (
    SELECT sink, tenant, lower(span) AS due, 0 AS hook, upper(span) AS until FROM change, unnest(spans) span)
SELECT json_build_object(
    'found', (SELECT coalesce(json_agg(found), '[]') FROM found),
    'changed', (SELECT coalesce(json_agg(changed), '[]') FROM changed),
    'snapshot', (SELECT pg_current_snapshot()::text FROM basis))::text AS next
