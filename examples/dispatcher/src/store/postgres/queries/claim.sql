-- Follows starts.sql. Claims due deliveries. $3: the node; $4: its revision. A row without a hook
-- reports a fenced lane.
lane AS MATERIALIZED (
    SELECT l.*,
        CASE WHEN ordering = 'strict' THEN true ELSE coalesce((
            SELECT true FROM key_queue q WHERE q.is_head = 1 AND q.sink = l.sink AND q.tenant = l.tenant ORDER BY q.key LIMIT 1), false)
        END AS has_key_queues,
        -- The node has not applied the tenant's latest configuration.
        EXISTS(SELECT FROM config_log c WHERE c.revision > $4 AND c.tenant = nullif(l.tenant, ''))
        -- An ordered backlog is moving into or out of the lane.
        OR EXISTS(
            SELECT FROM transfers t WHERE (t.tenant = l.tenant OR t.tenant IS NULL) AND t.is_ordered = 1 AND l.sink IN (t.sink, t.successor))
        -- The same for an ordered trial lane, whose backlog moves without a transfer.
        OR l.own_lanes IS NOT NULL AND EXISTS(
            WITH RECURSIVE trial(sink) AS (
                SELECT '{TRIAL_IDS.0}' COLLATE "C"
                UNION ALL
                SELECT (SELECT min(d.sink) FROM deliveries d WHERE d.state = {Pending} AND d.sink > t.sink AND d.sink < '{TRIAL_IDS.1}')
                FROM trial t WHERE t.sink IS NOT NULL)
            SELECT FROM unnest(l.left_sinks || ARRAY(
                SELECT sink FROM trial WHERE split_part(sink, ' ', 3) = split_part(l.sink, ' ', 3) AND sink <> ALL(l.own_lanes))) earlier
            WHERE (SELECT true FROM deliveries d WHERE d.state = {Pending} AND d.sink = earlier AND d.tenant = l.tenant ORDER BY d.due LIMIT 1))
        OR EXISTS(SELECT FROM tenant_pauses p WHERE p.tenant = {lane_tenant(l.tenant)}) AS is_fenced
    FROM nodes, start l
    LEFT JOIN owner_of(l.sink, l.tenant) o ON true
    WHERE nodes.id = $3 AND may_claim(nodes) AND (ordering = 'none' OR o.node = $3)),
due AS MATERIALIZED (
    SELECT number, has_key_queues, is_restricted, max_bytes, d.* FROM lane CROSS JOIN LATERAL (
        SELECT d.hook, d.sink, d.due FROM deliveries d
        WHERE d.state = {Pending} AND d.node IS NULL AND d.sink = lane.sink AND d.tenant = lane.tenant
            AND (d.due, d.hook) >= (lane.due, lane.hook) AND d.due <= (SELECT now_ms())
            AND (d.attempts = 0 OR d.due <= (SELECT now_ms()) - retry_delay)
            AND (skipped IS NULL OR ((SELECT source FROM hooks WHERE seq = d.hook) = ANY(skipped)) IS NOT TRUE)
        ORDER BY d.due, d.hook LIMIT lane.max_rows FOR UPDATE SKIP LOCKED) d
    WHERE ordering = 'none' AND NOT is_fenced
    UNION ALL
    -- In an ordered lane, skipping a locked delivery would overtake it.
    SELECT number, has_key_queues, is_restricted, max_bytes, d.* FROM lane CROSS JOIN LATERAL (
        -- The spans are disjoint and ascending, and a lateral join reads them in that order.
        SELECT d.* FROM unnest(lane.spans) span CROSS JOIN LATERAL (
            SELECT d.hook, d.sink, d.due FROM deliveries d
            WHERE d.state = {Pending} AND d.node IS NULL AND d.sink = lane.sink AND d.tenant = lane.tenant
                AND d.due >= lower(span) AND d.due <= least(upper(span) - 1, (SELECT now_ms()))
                -- A throttled retry keeps its position, which only strict order protects by its key.
                AND (d.attempts = 0 OR ordering <> 'strict' OR d.due <= (SELECT now_ms()) - retry_delay)
                AND (skipped IS NULL OR ((SELECT source FROM hooks WHERE seq = d.hook) = ANY(skipped)) IS NOT TRUE)
                AND (passes_heads IS NOT TRUE OR d.attempts = 0 OR (SELECT is_head FROM key_queue q WHERE q.hook = d.hook AND q.sink = d.sink) IS DISTINCT FROM 1)
            ORDER BY d.due, d.hook LIMIT lane.max_rows FOR UPDATE) d
        LIMIT lane.max_rows) d
    WHERE ordering <> 'none' AND NOT is_fenced),
sized AS MATERIALIZED (
    SELECT *, sum((SELECT octet_length(body) FROM hooks WHERE seq = hook))
        OVER (PARTITION BY is_restricted ORDER BY number, due, hook ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS bytes_before
    FROM due),
claimed AS (
    -- At least one body, however large.
    UPDATE deliveries d SET node = $3 FROM sized s
    WHERE coalesce(s.bytes_before, 0) < s.max_bytes AND d.hook = s.hook AND d.sink = s.sink
    RETURNING s.number, s.has_key_queues, d.*),
logged AS (
    INSERT INTO claim_log(node, hooks) SELECT $3, array_agg(hook) FROM claimed HAVING count(*) > 0)
SELECT c.number, c.hook, c.due, c.attempts, c.first_at, c.maybe_stored, c.grace_at, c.replay, c.origin, h.id, h.source, h.tenant, h.request, h.body,
    greatest(now_ms() - c.due, 0) AS waited, c.has_key_queues,
    CASE WHEN c.has_key_queues THEN coalesce((SELECT is_head = 1 FROM key_queue q WHERE q.hook = c.hook AND q.sink = c.sink), false) ELSE false END AS is_head,
    CASE WHEN c.has_key_queues AND c.attempts > 0 THEN coalesce((
        SELECT true FROM key_queue head CROSS JOIN LATERAL (
            SELECT FROM key_queue q WHERE (q.key, q.sink, q.tenant, q.is_head) = (head.key, head.sink, head.tenant, 0)
            ORDER BY q.hook LIMIT 1) follower
        WHERE head.hook = c.hook AND head.sink = c.sink AND head.is_head + 0 = 1), false) ELSE false END AS has_followers
FROM (SELECT * FROM claimed UNION ALL SELECT number, false, (NULL::deliveries).* FROM lane WHERE is_fenced) c
LEFT JOIN hooks h ON h.seq = c.hook
