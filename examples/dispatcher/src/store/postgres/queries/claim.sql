-- Claims due deliveries. $1: the lane reads as JSON; $2: the node; $3: its revision. A row without
-- a hook reports a fenced lane.
--
-- `hooks` must be locked before `deliveries`, as in `drop_partitions`. The parser locks tables in
-- the order of the text, and a cached plan starts with the outermost query.
WITH locked_first AS (
    SELECT FROM hooks),
lane AS MATERIALIZED (
    -- The previous owner of a lane may have released deliveries before this node's cursor.
    SELECT number, l.sink, l.tenant, ordering, max_rows, retry_delay, is_restricted, max_bytes, skipped, l.hook, CASE WHEN is_acquiring AND NOT o.is_back THEN 0 ELSE l.due END AS due,
        -- The node has not applied the tenant's latest configuration.
        EXISTS(SELECT FROM config_log c WHERE c.revision > $3 AND c.tenant = nullif(l.tenant, ''))
        -- An ordered backlog is moving into or out of the lane.
        OR EXISTS(
            SELECT FROM transfers t WHERE (t.tenant = l.tenant OR t.tenant IS NULL) AND t.is_ordered = 1 AND l.sink IN (t.sink, t.successor))
        OR EXISTS(SELECT FROM tenant_pauses p WHERE p.tenant = coalesce(nullif(l.tenant, ''), 'default')) AS is_fenced
    FROM nodes, ROWS FROM (
        json_to_recordset($1::text::json) AS (
            sink text, tenant text, due bigint, hook bigint, max_rows bigint, retry_delay bigint, is_restricted boolean, max_bytes bigint, ordering text,
            is_acquiring boolean, skipped text[])
    ) WITH ORDINALITY AS l(sink, tenant, due, hook, max_rows, retry_delay, is_restricted, max_bytes, ordering, is_acquiring, skipped, number)
    LEFT JOIN owner_of(l.sink, l.tenant) o ON true
    WHERE nodes.id = $2 AND may_claim(nodes) AND (ordering = 'none' OR o.node = $2)),
due AS MATERIALIZED (
    SELECT number, ordering = 'strict' AS is_strict, is_restricted, max_bytes, d.* FROM lane CROSS JOIN LATERAL (
        SELECT d.hook, d.sink, d.due FROM deliveries d
        WHERE d.state = 0 AND d.node IS NULL AND d.sink = lane.sink AND d.tenant = lane.tenant
            AND (d.due, d.hook) >= (lane.due, lane.hook) AND d.due <= (SELECT now_ms())
            AND (d.attempts = 0 OR d.due <= (SELECT now_ms()) - retry_delay)
            AND (skipped IS NULL OR ((SELECT source FROM hooks WHERE seq = d.hook) = ANY(skipped)) IS NOT TRUE)
        ORDER BY d.due, d.hook LIMIT lane.max_rows FOR UPDATE SKIP LOCKED) d
    WHERE ordering = 'none' AND NOT is_fenced
    UNION ALL
    -- In an ordered lane, skipping a locked delivery would overtake it.
    SELECT number, ordering = 'strict' AS is_strict, is_restricted, max_bytes, d.* FROM lane CROSS JOIN LATERAL (
        SELECT d.hook, d.sink, d.due FROM deliveries d
        WHERE d.state = 0 AND d.node IS NULL AND d.sink = lane.sink AND d.tenant = lane.tenant
            AND (d.due, d.hook) >= (lane.due, lane.hook) AND d.due <= (SELECT now_ms())
            -- A throttled retry keeps its position, which only strict order protects by its key.
            AND (d.attempts = 0 OR ordering <> 'strict' OR d.due <= (SELECT now_ms()) - retry_delay)
            AND (skipped IS NULL OR ((SELECT source FROM hooks WHERE seq = d.hook) = ANY(skipped)) IS NOT TRUE)
        ORDER BY d.due, d.hook LIMIT lane.max_rows FOR UPDATE) d
    WHERE ordering <> 'none' AND NOT is_fenced),
sized AS MATERIALIZED (
    SELECT *, sum((SELECT octet_length(body) FROM hooks WHERE seq = hook))
        OVER (PARTITION BY is_restricted ORDER BY number, due, hook ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS bytes_before
    FROM due),
claimed AS (
    -- At least one body, however large.
    UPDATE deliveries d SET node = $2 FROM sized s
    WHERE coalesce(s.bytes_before, 0) < s.max_bytes AND d.hook = s.hook AND d.sink = s.sink
    RETURNING s.number, s.is_strict, d.*),
logged AS (
    INSERT INTO claim_log(node, hooks) SELECT $2, array_agg(hook) FROM claimed HAVING count(*) > 0)
SELECT c.number, c.hook, c.due, c.attempts, c.first_at, c.maybe_stored, c.grace_at, c.replay, c.origin, h.id, h.source, h.tenant, h.request, h.body,
    CASE WHEN c.is_strict THEN coalesce((SELECT is_head = 1 FROM key_queue q WHERE q.hook = c.hook AND q.sink = c.sink), false) ELSE false END AS is_head
FROM (SELECT * FROM claimed UNION ALL SELECT number, false, (NULL::deliveries).* FROM lane WHERE is_fenced) c
LEFT JOIN hooks h ON h.seq = c.hook
