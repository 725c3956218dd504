-- Version 15: a duplicate does not requeue a discarded delivery, and an enqueued hook gets the event id
-- that it would have as a request. Every node has version 14 or later.

SELECT exclude_vacuum('key_queue', 'breakers', 'nodes');

CREATE OR REPLACE FUNCTION annotate_hook(hook bigint, members text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    -- A member must not occur twice. Spaces replace this one, so the request grows by `members` alone.
    obsolete text := CASE WHEN members LIKE '"dedupe_key":%' THEN '"dedupe_key" : null, ' ELSE '' END;
BEGIN
    UPDATE dispatch.hooks SET request = '{' || members || replace(substr(request, 2), obsolete, repeat(' ', length(obsolete)))
    WHERE seq = hook AND members IS NOT NULL AND request !~ '"(event_type|skipped_sinks)":';
    IF FOUND THEN
        INSERT INTO dispatch.hook_bytes SELECT dispatch.day_of(hook), octet_length(members)
        FROM dispatch.retention WHERE is_only_row AND hook > unmeasured_to;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION drain_inbox()
 RETURNS TABLE(sink text, tenant text, due bigint, hook bigint)
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'dispatch', 'pg_temp'
AS $$
#variable_conflict use_column
DECLARE
    positions bigint[];
    duplicates bytea[];
    numbers bigint[];
    tenants text[];
BEGIN
    IF NOT pg_try_advisory_xact_lock(hashtext('dispatch'), hashtext('inbox')) THEN
        RETURN;
    END IF;
    positions := ARRAY(SELECT position FROM inbox ORDER BY position LIMIT 1000);
    IF cardinality(positions) = 0 THEN
        RETURN;
    ELSIF cardinality(positions) = 1000 THEN
        positions := positions || next_inbox_turn();
    END IF;
    SELECT array_agg(position), array_agg(id) FILTER (WHERE is_duplicate) INTO positions, duplicates
    FROM (
        SELECT *, sum(bytes) OVER (ORDER BY turn, bytes, position ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS bytes_before
        FROM (
            SELECT position, id, body IS NULL AS is_duplicate, octet_length(body) + coalesce(pg_column_size(headers), 0) AS bytes,
                row_number() OVER (PARTITION BY coalesce(nullif(tenant, ''), 'default') COLLATE "C" ORDER BY position) AS turn
            FROM inbox WHERE position = ANY(positions)) ranked) sized
    WHERE coalesce(bytes_before, 0) < 16777216;
    IF positions IS NULL THEN
        RETURN;
    END IF;

    WITH taken AS (
        DELETE FROM inbox WHERE position = ANY(positions) RETURNING *),
    numbered AS MATERIALIZED (
        SELECT next_hook() AS seq, * FROM (SELECT * FROM taken WHERE body IS NOT NULL ORDER BY position) sorted),
    inserted AS (
        INSERT INTO hooks(seq, id, kept_at, source, tenant, body, request)
        SELECT seq, id, seq >> 20, source, coalesce(nullif(tenant, ''), 'default'), body, json_build_object(
            'received_at', enqueued_at,
            'method', 'POST',
            'path', '',
            'content_type', content_type,
            'dedupe_key', CASE WHEN octet_length(dedupe_key) > 200
                THEN 'sha256:' || encode(sha256(convert_to(dedupe_key, 'UTF8')), 'hex') ELSE nullif(dedupe_key, '') END,
            'headers', coalesce(headers, '[]'),
            'verification', json_build_array('skipped', false),
            'traceparent', traceparent,
            'sha256', encode(sha256(body), 'hex'))
        FROM numbered
        RETURNING seq, tenant)
    SELECT array_agg(seq), array_agg(tenant) INTO numbers, tenants FROM inserted;

    -- As over HTTP, a duplicate requeues the dead letters of its hook.
    IF duplicates IS NOT NULL THEN
        RETURN QUERY
        WITH changed AS (
            UPDATE deliveries SET state = 0, due = now_ms(), attempts = 0, first_at = NULL, replay = NULL,
                origin = CASE origin WHEN 5 THEN 1 ELSE origin END
            WHERE state = 2 AND origin <> 2 AND NOT (origin = 5 AND delivered_at IS NOT NULL)
                AND hook IN (SELECT seq FROM hooks WHERE id = ANY(duplicates))
            RETURNING sink, tenant, due, hook),
        marked AS (
            INSERT INTO requeued SELECT hook, sink, due FROM changed ON CONFLICT DO NOTHING)
        SELECT * FROM changed;
    END IF;

    IF numbers IS NULL THEN
        RETURN NEXT;
    END IF;

    -- Last, so that `due` is close to the commit: claims look back only a short time.
    RETURN QUERY
    WITH added AS (
        INSERT INTO deliveries(hook, sink, tenant, state, due)
        SELECT seq, '(unrouted)', tenant, 0, (SELECT now_ms()) FROM unnest(numbers, tenants) AS new(seq, tenant)
        RETURNING sink, tenant, due, hook)
    SELECT sink, tenant, min(due), min(hook) FROM added GROUP BY sink, tenant;
END $$;

---- Ordering keys

-- `key_queue` is usually empty until a key fails. A plan that is made then would also use `key_order`
-- to find an entry by its hook, and would later read the whole index each time. The predicate is
-- always true, but only a query that has a key implies it.
DROP INDEX key_order;
CREATE INDEX key_order ON key_queue(key, sink, tenant, is_head DESC, hook) WHERE key IS NOT NULL;

---- The minimum version

DROP TABLE breakers;

-- No node registers or renews its lease until the commit, before which the installer checks the live ones.
LOCK TABLE nodes IN SHARE MODE;
DELETE FROM features WHERE min_version < 14;
INSERT INTO features VALUES ('schema version 15', 14);
