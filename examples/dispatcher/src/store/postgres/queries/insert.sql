-- Stores hooks with a delivery for each of their sinks. $1: the hooks as JSON; $2: their bodies;
-- $3: the lock timeout in milliseconds.
-- Returns a row for each hook that was inserted or whose id is known, and none for a hook whose
-- dedupe key belongs to another.
WITH timeout AS MATERIALIZED (
    SELECT set_config('lock_timeout', $3, true)),
new AS MATERIALIZED (
    SELECT next_hook() AS seq, n.* FROM timeout, (
        SELECT * FROM ROWS FROM (
            json_to_recordset($1::text::json) AS (id text, source text, tenant text, request text, sinks json, key text, ttl_ms bigint),
            unnest($2::bytea[])
        ) WITH ORDINALITY AS n(id, source, tenant, request, sinks, key, ttl_ms, body, number) ORDER BY number) n),
known AS MATERIALIZED (
    SELECT number, h.seq, h.kept_at FROM new
    CROSS JOIN LATERAL (SELECT seq, kept_at FROM hooks WHERE id = decode(new.id, 'hex') LIMIT 1) h),
reserved AS (
    -- Sorted, so that two nodes cannot deadlock.
    INSERT INTO repeats SELECT DISTINCT ON (1, 2, 3)
        coalesce(tenant, 'default'), source, decode(key, 'hex'), decode(id, 'hex'), now_ms() + ttl_ms
    FROM new WHERE key IS NOT NULL ORDER BY 1, 2, 3, number
    ON CONFLICT (tenant, source, key) DO UPDATE SET hook = excluded.hook, expires = excluded.expires
        WHERE repeats.expires <= now_ms()
    RETURNING hook),
accepted AS MATERIALIZED (
    SELECT number, seq, seq >> 20 AS kept_at, tenant, sinks FROM new
    WHERE (key IS NULL OR decode(id, 'hex') IN (SELECT hook FROM reserved)) AND number NOT IN (SELECT number FROM known)),
stored AS (
    INSERT INTO hooks(seq, id, kept_at, source, tenant, request, body)
    SELECT seq, decode(id, 'hex'), seq >> 20, source, tenant, request, body FROM new
    WHERE seq = ANY(ARRAY(SELECT seq FROM accepted))),
added AS (
    INSERT INTO deliveries(hook, sink, tenant, state, due)
    SELECT seq, sink, coalesce(tenant, ''), 0, kept_at FROM accepted, json_array_elements_text(sinks) sink)
SELECT number, seq, kept_at, false AS was_known FROM accepted
UNION ALL
SELECT number, seq, kept_at, true FROM known
