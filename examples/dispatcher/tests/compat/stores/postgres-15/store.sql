SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;
CREATE SCHEMA dispatch;
CREATE FUNCTION dispatch.advance_keys() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    AS $$
DECLARE
    ended key_queue[] := ARRAY(
        SELECT q FROM changed c
        CROSS JOIN LATERAL (SELECT q FROM key_queue q WHERE q.hook = c.hook AND q.sink = c.sink LIMIT 1) entry
        WHERE (c.state <> 0 OR TG_OP = 'DELETE') AND c.sink = ANY(ARRAY(
            SELECT sink FROM (SELECT DISTINCT sink FROM changed) s WHERE (SELECT true FROM strict_lanes l WHERE l.sink = s.sink LIMIT 1))));
    heads key_queue[];
BEGIN
    IF cardinality(ended) = 0 THEN
        RETURN NULL;
    END IF;
    PERFORM FROM strict_lanes WHERE (sink, tenant) IN (SELECT sink, tenant FROM unnest(ended))
    ORDER BY sink, tenant FOR UPDATE;
    -- An entry may have been promoted before the lock was granted.
    WITH removed AS (
        DELETE FROM key_queue q USING unnest(ended) e WHERE q.hook = e.hook AND q.sink = e.sink RETURNING q AS entry)
    SELECT array_agg(entry) INTO heads FROM removed WHERE (entry).is_head = 1;
    -- The newer entries are read from the former head on. Only `key_followers` serves these comparisons.
    WITH next AS MATERIALIZED (
        SELECT first.* FROM unnest(heads) h CROSS JOIN LATERAL (
            (SELECT hook, sink, due FROM key_queue q
             WHERE (q.key, q.sink, q.tenant, q.is_head) = (h.key, h.sink, h.tenant, 0) AND q.is_newer < 1
             ORDER BY q.is_newer, q.hook LIMIT 1)
            UNION ALL
            (SELECT hook, sink, due FROM key_queue q
             WHERE (q.key, q.sink, q.tenant, q.is_head) = (h.key, h.sink, h.tenant, 0) AND (q.is_newer, q.hook) > (1, h.hook)
             ORDER BY q.is_newer, q.hook LIMIT 1)
            ORDER BY hook LIMIT 1) first),
    promoted AS (
        UPDATE key_queue q SET is_head = 1 FROM next WHERE q.hook = next.hook AND q.sink = next.sink)
    UPDATE deliveries d SET due = next.due FROM next
    WHERE d.hook = next.hook AND d.sink = next.sink AND d.due = 253402300799999;
    RETURN NULL;
END $$;
CREATE FUNCTION dispatch.advance_sequences() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    AS $$
DECLARE
    identity record;
    highest bigint;
BEGIN
    PERFORM pg_advisory_xact_lock(hashtext('dispatch.sequences'));
    FOR identity IN
        SELECT relname, attname, pg_get_serial_sequence(c.oid::regclass::text, attname)::regclass AS sequence
        FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
        WHERE relnamespace = 'dispatch'::regnamespace AND attidentity <> '' AND NOT attisdropped
            -- Only the store's tables, except `nodes`, whose ids do not come from its sequence.
            AND relname IN ('claim_log', 'inbox', 'quarantine', 'sweep_queue', 'transfers')
    LOOP
        EXECUTE format('SELECT max(%I) FROM %I', identity.attname, identity.relname) INTO highest;
        IF highest > coalesce(pg_sequence_last_value(identity.sequence), 0) THEN
            -- The gap keeps this from undoing a concurrent `nextval`.
            PERFORM setval(identity.sequence, highest + 1000000);
        END IF;
    END LOOP;
END $$;
CREATE FUNCTION dispatch.annotate_hook(hook bigint, members text) RETURNS void
    LANGUAGE plpgsql
    AS $$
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
CREATE FUNCTION dispatch.body_expiry(seq bigint, keep_ms bigint) RETURNS bigint
    LANGUAGE sql
    AS $$SELECT greatest(dispatch.now_ms(), max(due) + keep_ms) FROM dispatch.deliveries WHERE hook = seq$$;
CREATE FUNCTION dispatch.complete_restore() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    AS $$
BEGIN
    DELETE FROM tallies WHERE sink = '';
    INSERT INTO strict_lanes SELECT DISTINCT sink, tenant FROM key_queue ON CONFLICT DO NOTHING;
    PERFORM setval(pg_get_serial_sequence('quarantine', 'seq'), max(seq)) FROM quarantine;
    PERFORM setval(pg_get_serial_sequence('transfers', 'id'), max(id)) FROM transfers;
    ANALYZE hooks, deliveries, failures, repeats;
END $$;
CREATE FUNCTION dispatch.count_backlog() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    AS $$
DECLARE
    unmeasured bigint;
BEGIN
    -- Either this transaction sees the cursor of a concurrent scan, or that scan sees its rows.
    PERFORM pg_advisory_xact_lock_shared(hashtext('dispatch'), hashtext('backlog'));
    SELECT unmeasured_to INTO unmeasured FROM backlog_scan WHERE is_only_row;
    IF unmeasured IS NULL THEN
        RETURN NULL;
    ELSIF TG_OP = 'UPDATE' THEN
        INSERT INTO backlog_bytes SELECT tenant, sum(n * delivery_size(hook)) FROM (
            SELECT tenant, hook, sum(n) AS n
            FROM (SELECT tenant, hook, state, replay, 1 AS n FROM changed UNION ALL SELECT tenant, hook, state, replay, -1 FROM old_rows) c
            WHERE state IN (0, 2) AND replay IS NULL AND hook > unmeasured AND hook > last_ended_hook(tenant)
            GROUP BY tenant, hook HAVING sum(n) <> 0) c
        GROUP BY tenant;
    ELSE
        INSERT INTO backlog_bytes SELECT tenant, sum(delivery_size(hook)) * CASE TG_OP WHEN 'DELETE' THEN -1 ELSE 1 END
        FROM changed WHERE state IN (0, 2) AND replay IS NULL AND hook > unmeasured AND hook > last_ended_hook(tenant) GROUP BY tenant;
    END IF;
    RETURN NULL;
END $$;
CREATE FUNCTION dispatch.count_bytes() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    AS $$
BEGIN
    INSERT INTO hook_bytes
    SELECT day_of(seq), sum(hook_size(request, body)) * CASE TG_OP WHEN 'DELETE' THEN -1 ELSE 1 END
    FROM changed WHERE seq > (SELECT unmeasured_to FROM retention WHERE is_only_row) GROUP BY 1;
    RETURN NULL;
END $$;
CREATE FUNCTION dispatch.count_quarantine() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    AS $$
DECLARE
    sign integer := CASE TG_OP WHEN 'DELETE' THEN -1 ELSE 1 END;
BEGIN
    INSERT INTO quarantine_usage AS u
    SELECT coalesce(source, ''), sign * count(*), sign * sum(bytes) FROM changed
    GROUP BY ROLLUP(source) HAVING count(*) > 0 ORDER BY 1
    ON CONFLICT (source) DO UPDATE SET entries = u.entries + excluded.entries, bytes = u.bytes + excluded.bytes;
    DELETE FROM quarantine_usage WHERE entries = 0 AND source = ANY(ARRAY(SELECT source FROM changed));
    RETURN NULL;
END $$;
CREATE FUNCTION dispatch.day_of(seq bigint) RETURNS bigint
    LANGUAGE sql IMMUTABLE
    AS $$SELECT (seq >> 20) / 86400000$$;
CREATE FUNCTION dispatch.delete_hooks(before bigint, keep_ms bigint, max_bytes bigint, OUT deleted bigint, OUT has_more boolean) RETURNS record
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    SET lock_timeout TO '500ms'
    SET enable_bitmapscan TO 'off'
    AS $$
DECLARE
    start bigint := (SELECT swept_to FROM retention FOR UPDATE);
    bound bigint := greatest(before, 0) << 20;
    unexpired bigint := CASE WHEN max_bytes IS NOT NULL THEN greatest(now_ms() - keep_ms, 0) << 20 ELSE bound END;
    examined bigint[];
    spared bigint[];
    finished bigint[];
    filtered bigint[];
    discarded bytea[];
    -- The range of `examined`. Unlike an array, it lets a generic plan skip partitions.
    first bigint;
    last bigint;
BEGIN
    WITH candidate AS (
        SELECT hook, (SELECT hook_size(request, body) FROM hooks WHERE seq = hook) AS bytes
        FROM (SELECT DISTINCT hook FROM sweep_queue WHERE hook < bound ORDER BY hook LIMIT 1000) queued
        UNION
        (SELECT seq, hook_size(request, body) FROM hooks WHERE seq > start AND seq < bound ORDER BY seq LIMIT 1000)
        ORDER BY hook LIMIT 1000),
    checked AS MATERIALIZED (
        -- Calling `is_finished` would start an executor for each hook.
        SELECT *, (SELECT true FROM reroutes r WHERE r.hook = c.hook LIMIT 1) AS is_rerouted
        FROM candidate c, LATERAL (
            SELECT bool_and(state IN (1, 3)) AS are_all_finished, bool_or(origin <> 2) IS NOT TRUE AS is_filtered
            FROM deliveries d WHERE d.hook = c.hook) d),
    judged AS (
        SELECT *, NOT is_spared AND is_rerouted IS NULL AND are_all_finished IS NOT FALSE AS is_finished
        FROM (SELECT *, is_filtered AND is_rerouted IS NULL AND hook > unexpired AS is_spared FROM checked) c),
    sized AS (
        SELECT *, least(max_bytes, 67108864) > coalesce(
            sum(bytes) FILTER (WHERE is_finished) OVER (ORDER BY hook ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING), 0) AS fits
        FROM judged)
    SELECT array_agg(hook) FILTER (WHERE fits), array_agg(hook) FILTER (WHERE fits AND is_finished),
        array_agg(hook) FILTER (WHERE fits AND is_spared),
        array_agg(hook) FILTER (WHERE fits AND is_finished AND is_filtered),
        min(hook), max(hook) FILTER (WHERE fits), count(*) = 1000 OR count(*) FILTER (WHERE NOT fits) > 0
    INTO examined, finished, spared, filtered, first, last, has_more FROM sized;
    deleted := 0;
    IF examined IS NULL THEN
        RETURN;
    END IF;
    INSERT INTO reroutes SELECT hook, '', hook >> 20, '[]' FROM unnest(spared) hook;
    -- A concurrent resend either waits for this lock or is seen by the second check.
    PERFORM FROM deliveries WHERE hook = ANY(finished) AND hook BETWEEN first AND last FOR UPDATE;
    WITH undelivered AS MATERIALIZED (
        SELECT hook, bool_and(state = 3) AS is_discarded FROM deliveries
        WHERE hook = ANY(finished) AND hook BETWEEN first AND last AND state <> 1 GROUP BY hook
        UNION ALL
        SELECT hook, false FROM reroutes WHERE hook = ANY(finished)
        UNION ALL
        SELECT hook, true FROM unnest(filtered) hook
        WHERE (SELECT true FROM deliveries d WHERE d.hook = hook.hook AND (origin <> 2 OR state NOT IN (1, 3)) LIMIT 1) IS NULL
            AND (SELECT true FROM reroutes r WHERE r.hook = hook.hook LIMIT 1) IS NULL)
    SELECT ARRAY(SELECT seq FROM unnest(finished) seq WHERE seq NOT IN (SELECT hook FROM undelivered WHERE NOT is_discarded)),
        ARRAY(SELECT (SELECT id FROM hooks WHERE seq = hook) FROM undelivered WHERE is_discarded)
    INTO finished, discarded;
    UPDATE claims c SET gone_at = body_expiry(h.seq, keep_ms)
    FROM hooks h WHERE h.seq = ANY(finished) AND c.hook = h.id AND c.gone_at IS NULL;
    DELETE FROM failures WHERE hook = ANY(finished) AND hook BETWEEN first AND last;
    DELETE FROM deliveries WHERE hook = ANY(finished) AND hook BETWEEN first AND last;
    DELETE FROM hooks WHERE seq = ANY(finished) AND seq BETWEEN first AND last;
    GET DIAGNOSTICS deleted = ROW_COUNT;
    IF deleted > 0 AND last > unexpired THEN
        INSERT INTO evictions VALUES (0, now_ms(), now_ms() - (last >> 20))
        ON CONFLICT (is_undelivered) DO UPDATE SET at = excluded.at, age_ms = excluded.age_ms;
    END IF;
    DELETE FROM sweep_queue WHERE hook = ANY(examined);
    UPDATE retention SET swept_to = greatest(swept_to, last);
    IF cardinality(finished) < cardinality(examined) THEN
        -- Deliveries that finished meanwhile saw the previous cursor: see `queue_for_sweep`.
        PERFORM pg_advisory_xact_lock(hashtext('dispatch'), hashtext('sweep'));
        INSERT INTO sweep_queue(hook)
        SELECT hook FROM deliveries WHERE hook = ANY(examined) GROUP BY hook
        HAVING bool_and(state IN (1, 3)) AND NOT EXISTS(SELECT FROM reroutes r WHERE r.hook = deliveries.hook);
    END IF;
    -- An event that was filtered or discarded may be sent again. Last, because an application
    -- that enqueues such an event waits from here to the commit.
    PERFORM forget_dedupe_keys(discarded);
END $$;
CREATE FUNCTION dispatch.delivery_size(hook bigint) RETURNS bigint
    LANGUAGE plpgsql STABLE
    AS $$
BEGIN
    RETURN greatest((SELECT octet_length(body) FROM dispatch.hooks WHERE seq = hook), 512);
END $$;
CREATE FUNCTION dispatch.drain_inbox() RETURNS TABLE(sink text, tenant text, due bigint, hook bigint)
    LANGUAGE plpgsql SECURITY DEFINER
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
CREATE FUNCTION dispatch.drop_empty_day(day bigint) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
DECLARE
    names text[] := ARRAY(
        SELECT name FROM unnest(ARRAY['hooks_' || day, 'deliveries_' || day, 'failures_' || day]) name
        WHERE to_regclass('dispatch.' || name) IS NOT NULL);
    name text;
    has_rows boolean;
BEGIN
    -- Once without the locks, which stop the nodes, and once with them.
    FOR pass IN 1..2 LOOP
        FOREACH name IN ARRAY names LOOP
            EXECUTE format('SELECT EXISTS(SELECT FROM dispatch.%I)', name) INTO has_rows;
            IF has_rows THEN
                RETURN false;
            END IF;
        END LOOP;
        PERFORM dispatch.exclude_vacuum(VARIADIC names || ARRAY['hooks_other', 'deliveries_other', 'failures_other']);
        -- In the order in which ingest and claims lock them.
        LOCK TABLE ONLY dispatch.hooks, ONLY dispatch.deliveries, ONLY dispatch.failures IN ACCESS EXCLUSIVE MODE;
    END LOOP;
    FOREACH name IN ARRAY names LOOP
        EXECUTE format('DROP TABLE dispatch.%I', name);
    END LOOP;
    RETURN true;
END $$;
CREATE FUNCTION dispatch.drop_partitions(before bigint, keep_ms bigint) RETURNS boolean
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    SET lock_timeout TO '100ms'
    AS $$
DECLARE
    today bigint := now_ms() / 86400000;
    day bigint;
BEGIN
    PERFORM FROM retention WHERE checked_at < now_ms() - 600000 FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    FOR day IN SELECT past FROM partitioned_days() past WHERE past < today LOOP
        BEGIN
            IF drop_empty_day(day) THEN
                RETURN true;
            END IF;
        EXCEPTION
            -- An open transaction, such as a backup, uses the tables.
            WHEN lock_not_available THEN EXIT;
        END;
    END LOOP;
    UPDATE retention SET checked_at = now_ms();
    RETURN false;
END $$;
CREATE FUNCTION dispatch.enqueue(source text, tenant bigint, body bytea, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text) RETURNS uuid
    LANGUAGE plpgsql
    AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, body, content_type, headers, dedupe_key, traceparent);
            END $$;
CREATE FUNCTION dispatch.enqueue(source text, tenant bigint, body json, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text) RETURNS uuid
    LANGUAGE plpgsql
    AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent);
            END $$;
CREATE FUNCTION dispatch.enqueue(source text, tenant bigint, body jsonb, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text) RETURNS uuid
    LANGUAGE plpgsql
    AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent);
            END $$;
CREATE FUNCTION dispatch.enqueue(source text, tenant bigint, body text, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text) RETURNS uuid
    LANGUAGE plpgsql
    AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent);
            END $$;
CREATE FUNCTION dispatch.enqueue(source text, tenant text, body bytea, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text) RETURNS uuid
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    AS $$
DECLARE
    at bigint := date_part('epoch', clock_timestamp()) * 1000;
    -- UUID version 7: 48 bits of time, then the version, then random bits.
    id bytea := set_bit(set_bit(substr(int8send(at), 3) || substr(uuid_send(gen_random_uuid()), 7), 52, 1), 53, 1);
    holder bytea;
    stored_headers json;
BEGIN
    IF coalesce(source, '') = '' OR body IS NULL THEN
        RAISE 'dispatch.enqueue needs a source and a body' USING ERRCODE = 'null_value_not_allowed';
    END IF;
    IF octet_length(tenant) > 64 OR tenant ~ '[^A-Za-z0-9_-]' THEN
        RAISE 'dispatch.enqueue: expected a tenant of up to 64 letters, digits, dashes and underscores'
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF octet_length(body) > coalesce(pg_size_bytes(nullif(current_setting('dispatch.max_body_bytes', true), '')), 33554432) THEN
        RAISE 'dispatch.enqueue: a body of % bytes exceeds dispatch.max_body_bytes (default 32 MiB)', octet_length(body)
            USING ERRCODE = 'program_limit_exceeded';
    END IF;
    IF headers <> '{}' THEN
        stored_headers := storable_headers(headers);
    END IF;
    IF octet_length(concat(source, content_type, stored_headers, dedupe_key, traceparent)) > 1048576 THEN
        RAISE 'dispatch.enqueue: the arguments other than the body exceed 1 MiB'
            USING ERRCODE = 'program_limit_exceeded';
    END IF;
    IF dedupe_key <> '' THEN
        holder := reserve_dedupe_key(
            coalesce(nullif(tenant, ''), 'default'), source, sha256(convert_to(dedupe_key, 'UTF8')), id, at);
        IF holder <> id THEN
            id := holder;
            body := NULL;
        END IF;
    END IF;
    INSERT INTO inbox(enqueued_at, id, source, tenant, content_type, headers, dedupe_key, traceparent, body)
    VALUES (at, id, source, tenant, content_type, stored_headers, dedupe_key, traceparent, body);
    -- Saves the query in `notify_nodes`, which notifies at most every 50 ms.
    IF coalesce(pg_sequence_last_value('notified_at'), 0) < at - 50 THEN
        PERFORM notify_nodes();
    END IF;
    RETURN encode(id, 'hex')::uuid;
END $$;
CREATE FUNCTION dispatch.enqueue(source text, tenant text, body json, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text) RETURNS uuid
    LANGUAGE plpgsql
    AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent);
            END $$;
CREATE FUNCTION dispatch.enqueue(source text, tenant text, body jsonb, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text) RETURNS uuid
    LANGUAGE plpgsql
    AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent);
            END $$;
CREATE FUNCTION dispatch.enqueue(source text, tenant text, body text, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text) RETURNS uuid
    LANGUAGE plpgsql
    AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent);
            END $$;
CREATE FUNCTION dispatch.enqueue(source text, tenant uuid, body bytea, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text) RETURNS uuid
    LANGUAGE plpgsql
    AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, body, content_type, headers, dedupe_key, traceparent);
            END $$;
CREATE FUNCTION dispatch.enqueue(source text, tenant uuid, body json, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text) RETURNS uuid
    LANGUAGE plpgsql
    AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent);
            END $$;
CREATE FUNCTION dispatch.enqueue(source text, tenant uuid, body jsonb, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text) RETURNS uuid
    LANGUAGE plpgsql
    AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent);
            END $$;
CREATE FUNCTION dispatch.enqueue(source text, tenant uuid, body text, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text) RETURNS uuid
    LANGUAGE plpgsql
    AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent);
            END $$;
CREATE FUNCTION dispatch.evict_rerouted(keep_ms bigint, max_bytes bigint) RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    SET lock_timeout TO '500ms'
    SET enable_bitmapscan TO 'off'
    AS $$
DECLARE
    evicted bigint[];
    undelivered bigint[];
BEGIN
    PERFORM FROM retention FOR UPDATE;
    -- An entry whose hook is unfinished frees nothing, and must not hide the others.
    evicted := ARRAY(
        SELECT hook FROM (
            SELECT hook, sum((SELECT hook_size(request, body) FROM hooks WHERE seq = hook))
                OVER (ORDER BY at, hook ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS bytes_before
            FROM (SELECT hook, at FROM reroutes WHERE is_finished(hook) ORDER BY at LIMIT 1000) oldest) sized
        WHERE coalesce(bytes_before, 0) < least(max_bytes, 67108864));
    -- A concurrent resend either waits for this lock or is seen by the second check.
    PERFORM FROM deliveries WHERE hook = ANY(evicted) FOR UPDATE;
    evicted := ARRAY(SELECT DISTINCT seq FROM unnest(evicted) seq WHERE is_finished(seq));
    undelivered := ARRAY(
        SELECT seq FROM unnest(evicted) seq WHERE NOT EXISTS(SELECT FROM deliveries WHERE hook = seq AND state = 1));
    INSERT INTO evictions
    SELECT (seq = ANY(undelivered))::integer, now_ms(), now_ms() - (max(seq) >> 20) FROM unnest(evicted) seq GROUP BY 1
    ON CONFLICT (is_undelivered) DO UPDATE SET at = excluded.at, age_ms = excluded.age_ms;
    UPDATE claims c SET gone_at = body_expiry(h.seq, keep_ms)
    FROM hooks h WHERE h.seq = ANY(evicted) AND c.hook = h.id AND c.gone_at IS NULL;
    -- Only its sender can still recover such a hook.
    PERFORM forget_dedupe_keys(ARRAY(SELECT id FROM hooks WHERE seq = ANY(undelivered)));
    DELETE FROM reroutes WHERE hook = ANY(evicted);
    DELETE FROM failures WHERE hook = ANY(evicted);
    DELETE FROM deliveries WHERE hook = ANY(evicted);
    DELETE FROM hooks WHERE seq = ANY(evicted);
    RETURN cardinality(evicted);
END $$;
CREATE FUNCTION dispatch.exclude_vacuum(VARIADIC tables text[]) RETURNS void
    LANGUAGE plpgsql
    SET lock_timeout TO '3s'
    AS $$
DECLARE
    name text;
BEGIN
    FOREACH name IN ARRAY tables LOOP
        EXECUTE format('LOCK TABLE dispatch.%I IN SHARE UPDATE EXCLUSIVE MODE', name);
    END LOOP;
END $$;
CREATE FUNCTION dispatch.expire_reroutes(before bigint) RETURNS boolean
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    SET lock_timeout TO '500ms'
    AS $$
DECLARE
    swept bigint := (SELECT swept_to FROM retention FOR UPDATE);
    hooks bigint[];
BEGIN
    WITH expired AS (
        DELETE FROM reroutes WHERE ctid = ANY(ARRAY(SELECT ctid FROM reroutes WHERE at < before ORDER BY at LIMIT 1000))
        RETURNING hook)
    SELECT array_agg(hook) INTO hooks FROM expired;
    INSERT INTO sweep_queue(hook) SELECT DISTINCT hook FROM unnest(hooks) hook WHERE hook <= swept;
    RETURN coalesce(cardinality(hooks), 0) = 1000;
END $$;
CREATE FUNCTION dispatch.forget_dedupe_keys(ids bytea[]) RETURNS void
    LANGUAGE sql
    AS $$
    DELETE FROM dispatch.repeats
    WHERE ctid = ANY(ARRAY(SELECT ctid FROM dispatch.repeats WHERE hook = ANY(ids) FOR UPDATE SKIP LOCKED))
$$;
CREATE FUNCTION dispatch.hook_size(request text, body bytea) RETURNS bigint
    LANGUAGE sql IMMUTABLE
    AS $$SELECT 200::bigint + octet_length(request) + octet_length(body)$$;
CREATE FUNCTION dispatch.is_finished(seq bigint) RETURNS boolean
    LANGUAGE sql STABLE
    AS $$SELECT coalesce(bool_and(state IN (1, 3)), true) FROM dispatch.deliveries WHERE hook = seq$$;
CREATE FUNCTION dispatch.last_ended_hook(of_tenant text) RETURNS bigint
    LANGUAGE plpgsql STABLE
    AS $$
BEGIN
    RETURN coalesce((SELECT last_hook FROM dispatch.ended_tenants WHERE tenant = coalesce(nullif(of_tenant, ''), 'default')), 0);
END $$;
CREATE FUNCTION dispatch.lock_config() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    AS $$
BEGIN
    PERFORM FROM encryption FOR UPDATE;
    RETURN NULL;
END $$;
CREATE FUNCTION dispatch.log_config() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    AS $$
DECLARE
    changed jsonb := coalesce(to_jsonb(new), to_jsonb(old));
    latest bigint := (SELECT max(revision) + 1 FROM config_log);
BEGIN
    INSERT INTO config_log(revision, tenant, name) VALUES (latest, changed ->> 'tenant', changed ->> 'name');
    DELETE FROM config_log WHERE revision = latest - 10000;
    RETURN NULL;
END $$;
SET default_tablespace = '';
SET default_table_access_method = heap;
CREATE TABLE dispatch.nodes (
    id bigint NOT NULL,
    leased_until bigint NOT NULL,
    version bigint DEFAULT 1 NOT NULL,
    reconciled_with timestamp with time zone DEFAULT pg_postmaster_start_time() NOT NULL,
    key_id text DEFAULT ''::text NOT NULL,
    routes text,
    routes_at bigint,
    applied_routes text,
    applied_revision bigint,
    presence bigint
);
CREATE FUNCTION dispatch.may_claim(node dispatch.nodes) RETURNS boolean
    LANGUAGE sql
    AS $$SELECT node.leased_until > dispatch.now_ms() AND node.reconciled_with = pg_postmaster_start_time()$$;
CREATE FUNCTION dispatch.measure_backlog() RETURNS boolean
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    SET lock_timeout TO '500ms'
    SET enable_bitmapscan TO 'off'
    AS $$
DECLARE
    last bigint := (SELECT coalesce(unmeasured_to, 9223372036854775807) FROM backlog_scan FOR UPDATE);
    rest bigint := coalesce((SELECT hook - 1 FROM deliveries WHERE hook <= last ORDER BY hook DESC OFFSET 1000 LIMIT 1), 0);
BEGIN
    WITH changes AS (
        DELETE FROM backlog_bytes WHERE ctid = ANY(ARRAY(
            SELECT unnest(array_agg(ctid)) FROM backlog_bytes GROUP BY tenant HAVING count(*) > 1))
        RETURNING *)
    INSERT INTO backlog_bytes SELECT tenant, sum(bytes) FROM changes GROUP BY tenant HAVING sum(bytes) <> 0;
    IF last > 0 THEN
        PERFORM pg_advisory_xact_lock(hashtext('dispatch'), hashtext('backlog'));
        INSERT INTO backlog_bytes SELECT tenant, sum(delivery_size(hook))
        FROM deliveries WHERE hook > rest AND hook <= last AND state IN (0, 2) AND replay IS NULL
            AND hook > last_ended_hook(tenant) GROUP BY tenant;
        UPDATE backlog_scan SET unmeasured_to = rest;
    END IF;
    RETURN rest > 0;
END $$;
CREATE FUNCTION dispatch.measure_hooks() RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    SET enable_bitmapscan TO 'off'
    AS $$
DECLARE
    last bigint := (SELECT unmeasured_to FROM retention FOR UPDATE);
BEGIN
    IF last > 0 THEN
        WITH batch AS MATERIALIZED (
            SELECT seq, hook_size(request, body) AS bytes FROM hooks WHERE seq <= last ORDER BY seq DESC LIMIT 50000),
        counted AS (
            INSERT INTO hook_bytes SELECT day_of(seq), sum(bytes) FROM batch GROUP BY 1)
        UPDATE retention SET unmeasured_to = (SELECT coalesce(min(seq) - 1, 0) FROM batch);
    END IF;
    WITH changes AS (DELETE FROM hook_bytes RETURNING *)
    INSERT INTO hook_bytes SELECT day, sum(bytes) FROM changes GROUP BY day HAVING sum(bytes) <> 0;
    RETURN (SELECT coalesce(sum(bytes), 0) FROM hook_bytes);
END $$;
CREATE FUNCTION dispatch.next_hook() RETURNS bigint
    LANGUAGE plpgsql
    AS $$
DECLARE
    counter bigint := nextval('dispatch.hook_count') & 1048575;
BEGIN
    -- After the counter wraps, numbers ascend only from the next millisecond on. Concurrent
    -- sessions draw the values that follow zero, so they wait too.
    IF counter < 16 THEN
        PERFORM pg_sleep(0.001);
    END IF;
    RETURN (dispatch.now_ms() << 20) | counter;
END $$;
CREATE FUNCTION dispatch.next_inbox_turn() RETURNS bigint[]
    LANGUAGE plpgsql
    AS $$
DECLARE
    last_name text COLLATE "C" := (SELECT after FROM dispatch.inbox_turn);
    names text[];
    next_name text;
BEGIN
    WHILE coalesce(cardinality(names), 0) < 250 LOOP
        SELECT coalesce(nullif(tenant, ''), 'default') COLLATE "C" INTO last_name FROM dispatch.inbox
        WHERE coalesce(nullif(tenant, ''), 'default') COLLATE "C" > last_name ORDER BY 1 LIMIT 1;
        EXIT WHEN last_name IS NULL;
        names := names || last_name;
    END LOOP;
    next_name := coalesce(last_name, '');
    UPDATE dispatch.inbox_turn SET after = next_name WHERE after <> next_name;
    -- As a range, so that only the index by tenant has this order.
    RETURN ARRAY(
        SELECT position FROM unnest(names) name CROSS JOIN LATERAL (
            SELECT position, coalesce(nullif(tenant, ''), 'default') COLLATE "C" AS own FROM dispatch.inbox
            WHERE coalesce(nullif(tenant, ''), 'default') COLLATE "C" >= name
            ORDER BY own, position LIMIT 500 / cardinality(names)) first
        WHERE own = name);
END $$;
CREATE FUNCTION dispatch.notify_nodes() RETURNS void
    LANGUAGE sql
    AS $$
    SELECT pg_notify('dispatch', left(setval('notified_at', now_ms())::text, 0)) FROM notified_at WHERE last_value < now_ms() - 50
$$;
CREATE FUNCTION dispatch.now_ms() RETURNS bigint
    LANGUAGE sql PARALLEL SAFE
    AS $$SELECT (extract(epoch FROM clock_timestamp()) * 1000)::bigint$$;
CREATE FUNCTION dispatch.owner_of(sink text, tenant text) RETURNS TABLE(row_id tid, node bigint, is_back boolean)
    LANGUAGE sql STABLE ROWS 1
    AS $_$
    SELECT row_id, node, is_back FROM (
        SELECT ctid AS row_id, * FROM dispatch.owners o WHERE o.sink = $1 AND o.tenant <= $2 ORDER BY o.tenant DESC LIMIT 1) last
    WHERE last.tenant = $2
$_$;
CREATE FUNCTION dispatch.partitioned_days() RETURNS SETOF bigint
    LANGUAGE sql STABLE
    AS $_$
    SELECT day
    FROM pg_inherits JOIN pg_class ON pg_class.oid = inhrelid, CAST(substring(relname FROM '_([0-9]{1,9})$') AS bigint) day
    WHERE inhparent IN ('dispatch.hooks'::regclass, 'dispatch.deliveries'::regclass, 'dispatch.failures'::regclass) AND day > 0
    GROUP BY day ORDER BY day
$_$;
CREATE FUNCTION dispatch.queue_filtered_for_sweep() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    AS $$
BEGIN
    IF EXISTS(SELECT FROM changed WHERE state = 0) THEN
        PERFORM pg_advisory_xact_lock_shared(hashtext('dispatch'), hashtext('sweep'));
        INSERT INTO sweep_queue(hook)
        SELECT DISTINCT hook FROM changed WHERE state = 0 AND hook <= (SELECT swept_to FROM retention WHERE is_only_row);
    END IF;
    RETURN NULL;
END $$;
CREATE FUNCTION dispatch.queue_for_sweep() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    AS $$
BEGIN
    IF EXISTS(SELECT FROM changed WHERE state IN (1, 3)) THEN
        -- Either this transaction sees the cursor of a concurrent sweep, or that sweep sees its rows.
        PERFORM pg_advisory_xact_lock_shared(hashtext('dispatch'), hashtext('sweep'));
        INSERT INTO sweep_queue(hook)
        SELECT DISTINCT hook FROM changed WHERE state IN (1, 3) AND hook <= (SELECT swept_to FROM retention WHERE is_only_row);
    END IF;
    RETURN NULL;
END $$;
CREATE FUNCTION dispatch.reject_outdated_node() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    AS $$
DECLARE
    unsupported text := (SELECT string_agg(name, ', ') FROM features WHERE min_version > new.version);
BEGIN
    IF unsupported IS NOT NULL THEN
        RAISE 'this store uses %, which this version of the dispatcher does not support: upgrade the node', unsupported
            USING ERRCODE = 'feature_not_supported';
    END IF;
    RETURN new;
END $$;
CREATE FUNCTION dispatch.reserve_dedupe_key(of_tenant text, of_source text, digest bytea, id bytea, at bigint) RETURNS bytea
    LANGUAGE plpgsql
    AS $$
DECLARE
    holder dispatch.repeats;
BEGIN
    LOOP
        -- DO UPDATE would lock a live key. Reading first would make serializable transactions
        -- with different keys conflict.
        INSERT INTO dispatch.repeats VALUES (of_tenant, of_source, digest, id, at + 259200000)
        ON CONFLICT DO NOTHING;
        IF FOUND THEN
            RETURN id;
        END IF;
        SELECT * INTO holder FROM dispatch.repeats
        WHERE tenant = of_tenant AND source = of_source AND key = digest;
        IF holder.expires > at THEN
            RETURN holder.hook;
        END IF;
        DELETE FROM dispatch.repeats
        WHERE tenant = of_tenant AND source = of_source AND key = digest AND expires <= at;
    END LOOP;
END $$;
CREATE FUNCTION dispatch.share_quarantine() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    AS $$
BEGIN
    INSERT INTO quarantine_shares AS s
    SELECT source, coalesce(tenant, 'default'), sum(bytes) * CASE TG_OP WHEN 'DELETE' THEN -1 ELSE 1 END FROM changed GROUP BY 1, 2
    ON CONFLICT (source, tenant) DO UPDATE SET bytes = s.bytes + excluded.bytes;
    DELETE FROM quarantine_shares s USING changed c
    WHERE s.source = c.source AND s.tenant = coalesce(c.tenant, 'default') AND s.bytes = 0;
    RETURN NULL;
END $$;
CREATE FUNCTION dispatch.stamp_error() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    new.changed_at := dispatch.now_ms();
    RETURN new;
END $$;
CREATE FUNCTION dispatch.storable_headers(headers jsonb) RETURNS json
    LANGUAGE plpgsql
    AS $$
BEGIN
    IF jsonb_typeof(headers) <> 'object' THEN
        RAISE 'dispatch.enqueue: headers must be a JSON object, not a JSON %', jsonb_typeof(headers)
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    RETURN (
        SELECT json_agg(json_build_array(key, value))
        FROM jsonb_each_text(headers), lower(key COLLATE "C") AS name
        WHERE value IS NOT NULL
            AND name NOT LIKE 'x-ankusa-%'
            AND name NOT IN (
                'authorization', 'connection', 'content-length', 'content-type', 'cookie', 'expect',
                'host', 'keep-alive', 'proxy-authorization', 'set-cookie', 'te', 'trailer',
                'transfer-encoding', 'upgrade', 'x-api-key', 'x-auth-token', 'x-gitlab-token',
                'x-hook-secret', 'x-telegram-bot-api-secret-token'));
END $$;
CREATE FUNCTION dispatch.tally() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
DECLARE
    minute bigint := dispatch.now_ms() / 60000;
    sign integer := CASE TG_OP WHEN 'DELETE' THEN -1 ELSE 1 END;
BEGIN
    IF TG_TABLE_NAME = 'hooks' THEN
        INSERT INTO dispatch.tallies SELECT '', minute, 0, 0, 0, 0, 0, count(*) FROM changed;
    ELSIF TG_OP <> 'UPDATE' THEN
        INSERT INTO dispatch.tallies SELECT sink, minute, sign * count(*) FILTER (WHERE state = 0),
            sign * count(*) FILTER (WHERE state = 0 AND attempts > 0), sign * count(*) FILTER (WHERE state = 2), 0, 0, 0
        FROM changed WHERE state IN (0, 2) GROUP BY sink;
        INSERT INTO dispatch.lane_changes(sink, tenant, due, last_due)
        SELECT sink, tenant, min(due), max(due) FILTER (WHERE sign = 1) FROM changed
        WHERE state = 0 AND node IS NULL AND due < 253402300799999
        GROUP BY sink, tenant HAVING (SELECT true FROM dispatch.nodes WHERE version >= 10 LIMIT 1);
    ELSE
        INSERT INTO dispatch.tallies SELECT sink, minute, waits, failed, dead, greatest(delivered, 0), greatest(dead, 0), 0 FROM (
            SELECT sink, sum(n * (state = 0)::integer) AS waits, sum(n * (state = 0 AND attempts > 0)::integer) AS failed,
                sum(n * (state = 2)::integer) AS dead,
                sum(n * (state = 1 AND due IS DISTINCT FROM delivered_at)::integer) AS delivered
            FROM (
                SELECT sink, state, attempts, due, delivered_at, 1 AS n FROM changed
                UNION ALL SELECT sink, state, attempts, due, delivered_at, -1 FROM old_rows) c
            GROUP BY sink) c
        WHERE (waits, failed, dead, delivered) <> (0, 0, 0, 0);
        INSERT INTO dispatch.lane_changes(sink, tenant, due, last_due)
        SELECT sink, tenant, min(due), max(due) FILTER (WHERE is_new) FROM (
            SELECT sink, tenant, state, node, due, true AS is_new FROM changed
            UNION ALL SELECT sink, tenant, state, node, due, false FROM old_rows) c
        WHERE state = 0 AND node IS NULL AND due < 253402300799999
        GROUP BY sink, tenant HAVING (SELECT true FROM dispatch.nodes WHERE version >= 10 LIMIT 1);
    END IF;
    RETURN NULL;
END $$;
CREATE TABLE dispatch.activity (
    kind bigint NOT NULL,
    minute bigint NOT NULL,
    sink text NOT NULL COLLATE pg_catalog."C",
    accepted bigint NOT NULL,
    rejected bigint NOT NULL,
    delivered bigint NOT NULL,
    failed bigint NOT NULL,
    dead bigint NOT NULL
);
CREATE TABLE dispatch.deliveries (
    hook bigint NOT NULL,
    sink text NOT NULL COLLATE pg_catalog."C",
    tenant text NOT NULL COLLATE pg_catalog."C",
    state smallint NOT NULL,
    maybe_stored smallint DEFAULT 0 NOT NULL,
    attempts integer DEFAULT 0 NOT NULL,
    due bigint NOT NULL,
    node bigint,
    first_at bigint,
    took bigint,
    class text,
    code text,
    receipt text,
    replay text,
    origin smallint DEFAULT 0 NOT NULL,
    grace_at bigint,
    delivered_at bigint
)
PARTITION BY RANGE (hook);
CREATE TABLE dispatch.inbox (
    "position" bigint NOT NULL,
    enqueued_at bigint NOT NULL,
    id bytea NOT NULL,
    source text,
    tenant text,
    content_type text,
    headers json,
    dedupe_key text,
    traceparent text,
    body bytea
)
WITH (autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='1000', vacuum_truncate='false');
CREATE TABLE dispatch.pauses (
    sink text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL
);
CREATE TABLE dispatch.replays (
    id text NOT NULL,
    state text NOT NULL,
    filter text NOT NULL,
    rate bigint NOT NULL,
    max_lag_ms bigint NOT NULL,
    created_at bigint NOT NULL,
    updated_at bigint NOT NULL,
    finished_at bigint,
    total bigint NOT NULL,
    moved bigint DEFAULT 0 NOT NULL,
    delivered bigint DEFAULT 0 NOT NULL,
    dead bigint DEFAULT 0 NOT NULL,
    delivered_before bigint DEFAULT 0 NOT NULL,
    dead_before bigint DEFAULT 0 NOT NULL,
    error text,
    cutoff bigint,
    listed_cutoff bigint,
    expired bigint DEFAULT 0 NOT NULL,
    waiting text
);
CREATE TABLE dispatch.tallies (
    sink text NOT NULL COLLATE pg_catalog."C",
    minute bigint NOT NULL,
    pending bigint NOT NULL,
    scheduled bigint NOT NULL,
    dead bigint NOT NULL,
    delivered bigint NOT NULL,
    died bigint NOT NULL,
    accepted bigint NOT NULL,
    revision bigint
)
WITH (autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='1000');
ALTER TABLE ONLY dispatch.tallies REPLICA IDENTITY FULL;
CREATE TABLE dispatch.tenant_pauses (
    tenant text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL
);
CREATE VIEW dispatch.backlog AS
 WITH RECURSIVE lane AS (
        ( SELECT deliveries.sink,
            deliveries.tenant,
            deliveries.due
           FROM dispatch.deliveries
          WHERE (deliveries.state = 0)
          ORDER BY deliveries.sink, deliveries.tenant, deliveries.due
         LIMIT 1)
        UNION ALL
         SELECT next.sink,
            next.tenant,
            next.due
           FROM (lane
             CROSS JOIN LATERAL ( SELECT d.sink,
                    d.tenant,
                    d.due
                   FROM dispatch.deliveries d
                  WHERE ((d.state = 0) AND (ROW(d.sink, d.tenant) > ROW(lane.sink, lane.tenant)))
                  ORDER BY d.sink, d.tenant, d.due
                 LIMIT 1) next)
        ), oldest AS (
         SELECT min(lane.due) AS due
           FROM lane
          WHERE ((NOT (EXISTS ( SELECT
                   FROM dispatch.pauses p
                  WHERE (p.sink = lane.sink)))) AND (NOT (EXISTS ( SELECT
                   FROM dispatch.tenant_pauses p
                  WHERE (p.tenant = COALESCE(NULLIF(lane.tenant, ''::text), 'default'::text))))))
        ), enqueued AS (
         SELECT count(*) AS hooks,
            min(inbox.enqueued_at) AS since
           FROM dispatch.inbox
          WHERE (inbox.body IS NOT NULL)
        ), replaying AS (
         SELECT (COALESCE(sum(GREATEST(((replays.total - replays.moved) - replays.expired), (1)::bigint)), (0)::numeric))::bigint AS entries
           FROM dispatch.replays
          WHERE (replays.state = 'running'::text)
        )
 SELECT (((( SELECT COALESCE(sum(tallies.pending), (0)::numeric) AS "coalesce"
           FROM dispatch.tallies))::bigint + enqueued.hooks) + replaying.entries) AS pending,
    ((( SELECT COALESCE(sum(tallies.pending), (0)::numeric) AS "coalesce"
           FROM dispatch.tallies
          WHERE (tallies.sink = '(unrouted)'::text)))::bigint + enqueued.hooks) AS enqueued,
    (GREATEST((EXTRACT(epoch FROM clock_timestamp()) - ((LEAST(oldest.due, enqueued.since))::numeric / 1000.0)), (0)::numeric))::double precision AS oldest_seconds
   FROM oldest,
    enqueued,
    replaying;
CREATE TABLE dispatch.backlog_bytes (
    tenant text NOT NULL COLLATE pg_catalog."C",
    bytes bigint NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='1000');
ALTER TABLE ONLY dispatch.backlog_bytes REPLICA IDENTITY FULL;
CREATE TABLE dispatch.backlog_scan (
    is_only_row boolean DEFAULT true NOT NULL,
    unmeasured_to bigint,
    CONSTRAINT backlog_scan_is_only_row_check CHECK (is_only_row)
);
CREATE TABLE dispatch.claim_log (
    node bigint NOT NULL,
    id bigint NOT NULL,
    hooks bigint[] NOT NULL
);
ALTER TABLE dispatch.claim_log ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME dispatch.claim_log_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE dispatch.claims (
    path text NOT NULL,
    hook bytea NOT NULL,
    sha256 text NOT NULL,
    gone_at bigint
);
CREATE TABLE dispatch.config_log (
    revision bigint NOT NULL,
    nonce bigint DEFAULT uuid_hash_extended(gen_random_uuid(), (0)::bigint) NOT NULL,
    tenant text NOT NULL COLLATE pg_catalog."C",
    name text COLLATE pg_catalog."C"
);
CREATE TABLE dispatch.deliveries_other (
    hook bigint NOT NULL,
    sink text NOT NULL COLLATE pg_catalog."C",
    tenant text NOT NULL COLLATE pg_catalog."C",
    state smallint NOT NULL,
    maybe_stored smallint DEFAULT 0 NOT NULL,
    attempts integer DEFAULT 0 NOT NULL,
    due bigint NOT NULL,
    node bigint,
    first_at bigint,
    took bigint,
    class text,
    code text,
    receipt text,
    replay text,
    origin smallint DEFAULT 0 NOT NULL,
    grace_at bigint,
    delivered_at bigint
)
WITH (fillfactor='45', autovacuum_vacuum_threshold='20000', autovacuum_vacuum_scale_factor='0.002');
CREATE TABLE dispatch.delivery_pause (
    id bigint NOT NULL,
    at bigint NOT NULL,
    CONSTRAINT delivery_pause_id_check CHECK ((id = 1))
);
CREATE TABLE dispatch.encryption (
    is_only_row boolean DEFAULT true NOT NULL,
    key_id text NOT NULL,
    previous_key_id text,
    needs_scrub smallint NOT NULL,
    CONSTRAINT encryption_is_only_row_check CHECK (is_only_row)
);
CREATE TABLE dispatch.ended_tenants (
    tenant text NOT NULL COLLATE pg_catalog."C",
    last_hook bigint NOT NULL,
    at bigint NOT NULL,
    epoch bigint NOT NULL,
    reused_epoch bigint,
    erased_hook bigint,
    erased_at bigint,
    erasure_stage bigint DEFAULT 0 NOT NULL,
    erasure_error text
);
CREATE TABLE dispatch.evictions (
    is_undelivered bigint NOT NULL,
    at bigint NOT NULL,
    age_ms bigint NOT NULL
);
CREATE TABLE dispatch.failures (
    hook bigint NOT NULL,
    sink text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL,
    attempt bigint NOT NULL,
    took bigint NOT NULL,
    class text NOT NULL,
    outcome text NOT NULL,
    code text NOT NULL,
    reason text NOT NULL,
    status bigint,
    response text
)
PARTITION BY RANGE (hook);
CREATE TABLE dispatch.failures_other (
    hook bigint NOT NULL,
    sink text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL,
    attempt bigint NOT NULL,
    took bigint NOT NULL,
    class text NOT NULL,
    outcome text NOT NULL,
    code text NOT NULL,
    reason text NOT NULL,
    status bigint,
    response text
)
WITH (autovacuum_vacuum_scale_factor='0.02');
CREATE TABLE dispatch.features (
    name text NOT NULL,
    min_version bigint NOT NULL
);
CREATE TABLE dispatch.hook_blocks (
    last_hook bigint NOT NULL,
    after_hook bigint NOT NULL,
    min_received_at bigint NOT NULL,
    max_received_at bigint NOT NULL
);
CREATE TABLE dispatch.hook_bytes (
    day bigint NOT NULL,
    bytes bigint NOT NULL
);
ALTER TABLE ONLY dispatch.hook_bytes REPLICA IDENTITY FULL;
CREATE SEQUENCE dispatch.hook_count
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
CREATE TABLE dispatch.hook_terms (
    shard bigint NOT NULL,
    block bigint NOT NULL,
    hashes bytea NOT NULL
);
CREATE TABLE dispatch.hooks (
    seq bigint NOT NULL,
    id bytea NOT NULL,
    kept_at bigint NOT NULL,
    source text NOT NULL COLLATE pg_catalog."C",
    tenant text COLLATE pg_catalog."C",
    request text NOT NULL,
    body bytea NOT NULL
)
PARTITION BY RANGE (seq);
CREATE TABLE dispatch.hooks_other (
    seq bigint NOT NULL,
    id bytea NOT NULL,
    kept_at bigint NOT NULL,
    source text NOT NULL COLLATE pg_catalog."C",
    tenant text COLLATE pg_catalog."C",
    request text NOT NULL,
    body bytea NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0.02', toast.autovacuum_vacuum_scale_factor='0.02');
ALTER TABLE dispatch.inbox ALTER COLUMN "position" ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME dispatch.inbox_position_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE dispatch.inbox_turn (
    id bigint NOT NULL,
    after text NOT NULL COLLATE pg_catalog."C",
    CONSTRAINT inbox_turn_id_check CHECK ((id = 1))
);
CREATE TABLE dispatch.key_queue (
    hook bigint NOT NULL,
    sink text NOT NULL COLLATE pg_catalog."C",
    tenant text NOT NULL COLLATE pg_catalog."C",
    key text NOT NULL COLLATE pg_catalog."C",
    due bigint NOT NULL,
    is_head smallint NOT NULL,
    is_newer smallint DEFAULT 0 NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0.02');
CREATE UNLOGGED TABLE dispatch.lane_changes (
    sink text NOT NULL COLLATE pg_catalog."C",
    tenant text NOT NULL COLLATE pg_catalog."C",
    due bigint NOT NULL,
    xid xid8 DEFAULT pg_current_xact_id() NOT NULL,
    at bigint DEFAULT dispatch.now_ms() NOT NULL,
    last_due bigint DEFAULT '253402300799998'::bigint
);
ALTER TABLE ONLY dispatch.lane_changes REPLICA IDENTITY FULL;
CREATE TABLE dispatch.last_errors (
    sink text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL,
    error text NOT NULL,
    changed_at bigint DEFAULT 0 NOT NULL
);
CREATE TABLE dispatch.last_hooks (
    source text NOT NULL COLLATE pg_catalog."C",
    tenant text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL
);
CREATE TABLE dispatch.maintenance_failures (
    step text NOT NULL COLLATE pg_catalog."C",
    error text NOT NULL,
    count bigint NOT NULL,
    first_at bigint NOT NULL,
    last_at bigint NOT NULL
);
ALTER TABLE dispatch.nodes ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME dispatch.nodes_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE SEQUENCE dispatch.notified_at
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
CREATE TABLE dispatch.outages (
    sink text NOT NULL COLLATE pg_catalog."C",
    tenant text NOT NULL COLLATE pg_catalog."C",
    started_at bigint NOT NULL,
    seen_at bigint NOT NULL,
    is_open bigint NOT NULL,
    is_throttled bigint NOT NULL,
    code text
);
CREATE TABLE dispatch.owners (
    sink text NOT NULL COLLATE pg_catalog."C",
    tenant text NOT NULL COLLATE pg_catalog."C",
    node bigint NOT NULL,
    is_back boolean NOT NULL
);
CREATE TABLE dispatch.presences (
    id bigint NOT NULL,
    seen_at bigint NOT NULL,
    presence text NOT NULL
);
CREATE TABLE dispatch.quarantine (
    seq bigint NOT NULL,
    id bytea NOT NULL,
    source text NOT NULL COLLATE pg_catalog."C",
    tenant text COLLATE pg_catalog."C",
    received_at bigint NOT NULL,
    expires bigint NOT NULL,
    reason text NOT NULL,
    bytes bigint NOT NULL,
    head bytea NOT NULL,
    body bytea NOT NULL
);
ALTER TABLE dispatch.quarantine ALTER COLUMN seq ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME dispatch.quarantine_seq_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE dispatch.quarantine_shares (
    source text NOT NULL COLLATE pg_catalog."C",
    tenant text NOT NULL COLLATE pg_catalog."C",
    bytes bigint NOT NULL
);
CREATE TABLE dispatch.quarantine_usage (
    source text NOT NULL COLLATE pg_catalog."C",
    entries bigint NOT NULL,
    bytes bigint NOT NULL
);
CREATE TABLE dispatch.rejections (
    minute bigint NOT NULL,
    source text NOT NULL COLLATE pg_catalog."C",
    tenant text NOT NULL COLLATE pg_catalog."C",
    reason text NOT NULL COLLATE pg_catalog."C",
    status bigint NOT NULL,
    is_quarantined bigint NOT NULL,
    count bigint NOT NULL,
    first_at bigint NOT NULL,
    last_at bigint NOT NULL
);
CREATE TABLE dispatch.repeats (
    tenant text NOT NULL COLLATE pg_catalog."C",
    source text NOT NULL COLLATE pg_catalog."C",
    key bytea NOT NULL,
    hook bytea NOT NULL,
    expires bigint NOT NULL
);
CREATE TABLE dispatch.replay_entries (
    replay text NOT NULL COLLATE pg_catalog."C",
    sink text NOT NULL COLLATE pg_catalog."C",
    tenant text NOT NULL COLLATE pg_catalog."C",
    dead_at bigint NOT NULL,
    hook bigint NOT NULL,
    repeats text NOT NULL COLLATE pg_catalog."C"
);
CREATE TABLE dispatch.reports (
    node bigint NOT NULL,
    process bigint NOT NULL,
    sink text NOT NULL COLLATE pg_catalog."C",
    tenant text NOT NULL COLLATE pg_catalog."C",
    report text NOT NULL
);
CREATE TABLE dispatch.requeued (
    hook bigint NOT NULL,
    sink text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL
);
CREATE TABLE dispatch.reroutes (
    hook bigint NOT NULL,
    sink text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL,
    successors text NOT NULL,
    delivered_at bigint
);
CREATE TABLE dispatch.resumes (
    sink text NOT NULL COLLATE pg_catalog."C",
    tenant text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL
);
CREATE TABLE dispatch.retention (
    is_only_row boolean DEFAULT true NOT NULL,
    swept_to bigint DEFAULT 0 NOT NULL,
    unmeasured_to bigint NOT NULL,
    checked_at bigint DEFAULT 0 NOT NULL,
    CONSTRAINT retention_is_only_row_check CHECK (is_only_row)
);
CREATE TABLE dispatch.route_history (
    kind text NOT NULL COLLATE pg_catalog."C",
    id text NOT NULL COLLATE pg_catalog."C",
    revision bigint NOT NULL,
    history text NOT NULL
);
CREATE TABLE dispatch.route_log (
    epoch bigint NOT NULL,
    nonce bigint NOT NULL,
    author bigint NOT NULL
);
CREATE TABLE dispatch.routes (
    kind text NOT NULL COLLATE pg_catalog."C",
    id text NOT NULL COLLATE pg_catalog."C",
    epoch bigint NOT NULL,
    route text NOT NULL
);
CREATE TABLE dispatch.sink_names (
    id text NOT NULL COLLATE pg_catalog."C",
    name text NOT NULL COLLATE pg_catalog."C",
    epoch bigint NOT NULL
);
CREATE TABLE dispatch.sources (
    tenant text NOT NULL COLLATE pg_catalog."C",
    name text NOT NULL COLLATE pg_catalog."C",
    spec text NOT NULL
);
CREATE TABLE dispatch.strict_lanes (
    sink text NOT NULL COLLATE pg_catalog."C",
    tenant text NOT NULL COLLATE pg_catalog."C"
);
CREATE TABLE dispatch.sweep_queue (
    hook bigint NOT NULL,
    id bigint NOT NULL
);
ALTER TABLE dispatch.sweep_queue ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME dispatch.sweep_queue_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE dispatch.tenant_sinks (
    tenant text NOT NULL COLLATE pg_catalog."C",
    sink text NOT NULL COLLATE pg_catalog."C"
);
CREATE TABLE dispatch.tenants (
    tenant text NOT NULL COLLATE pg_catalog."C",
    spec text NOT NULL
);
CREATE TABLE dispatch.transfers (
    id bigint NOT NULL,
    sink text NOT NULL COLLATE pg_catalog."C",
    tenant text COLLATE pg_catalog."C",
    successor text COLLATE pg_catalog."C",
    is_from_file bigint NOT NULL,
    is_ordered bigint NOT NULL,
    revision bigint NOT NULL,
    began_at bigint NOT NULL,
    epoch bigint NOT NULL
);
ALTER TABLE dispatch.transfers ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME dispatch.transfers_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE dispatch.version (
    version bigint NOT NULL
);
ALTER TABLE ONLY dispatch.version REPLICA IDENTITY FULL;
ALTER TABLE ONLY dispatch.deliveries ATTACH PARTITION dispatch.deliveries_other DEFAULT;
ALTER TABLE ONLY dispatch.failures ATTACH PARTITION dispatch.failures_other DEFAULT;
ALTER TABLE ONLY dispatch.hooks ATTACH PARTITION dispatch.hooks_other DEFAULT;
INSERT INTO dispatch.activity VALUES (0, 28928160, '', 0, 1, 0, 4, 0);
INSERT INTO dispatch.activity VALUES (1, 28928160, 'down', 0, 0, 0, 1, 0);
INSERT INTO dispatch.activity VALUES (1, 28928160, 'missing', 0, 0, 0, 3, 0);
INSERT INTO dispatch.activity VALUES (2, 28928160, 'down', 0, 0, 0, 1, 0);
INSERT INTO dispatch.activity VALUES (2, 28928160, 'missing', 0, 0, 0, 3, 0);
INSERT INTO dispatch.backlog_bytes VALUES ('paused', 2712);
INSERT INTO dispatch.backlog_bytes VALUES ('down', 1024);
INSERT INTO dispatch.backlog_scan VALUES (true, 0);
INSERT INTO dispatch.claims VALUES ('main/01JGFJK1T44ZD3A0QQ21DSC000', '\x01941f2987447ab284f21c3793ac56a7', '86224ec4bcb50b7018a6992401e147fdeeb829eeed9a7454edd3b484679b93de', NULL);
INSERT INTO dispatch.config_log VALUES (1, 6224215837819426403, '', NULL);
INSERT INTO dispatch.config_log VALUES (2, -5131522055796036650, 'stored', NULL);
INSERT INTO dispatch.config_log VALUES (3, 5583207616441317608, 'stored', NULL);
INSERT INTO dispatch.config_log VALUES (4, 7137764969326910504, 'acme', 'managed');
INSERT INTO dispatch.deliveries_other VALUES (1820002460904718339, 'missing', 'missing', 3, 0, 1, 1735689602799, NULL, 1735689602796, 1, 'config', 'QueueDoesNotExist', NULL, NULL, 0, 0, NULL);
INSERT INTO dispatch.deliveries_other VALUES (1820002461051518984, 'acme.managed.log-e3b0c442', 'acme', 1, 0, 1, 1735689602906, NULL, 1735689602905, 0, NULL, NULL, NULL, NULL, 0, NULL, NULL);
INSERT INTO dispatch.deliveries_other VALUES (1820002461036838917, 'main', 'main', 1, 0, 1, 1735689602907, NULL, 1735689602906, 0, NULL, NULL, 'f69ccfbb-de73-4f49-ac51-2048794c9ff2', NULL, 0, NULL, NULL);
INSERT INTO dispatch.deliveries_other VALUES (1820002461031596036, 'main', 'main', 1, 0, 1, 1735689602907, NULL, 1735689602906, 0, NULL, NULL, '3ca819a5-dbab-40dc-bb3f-45df8ff897f9', NULL, 0, NULL, NULL);
INSERT INTO dispatch.deliveries_other VALUES (1820002461051518984, 'main', 'acme', 1, 0, 1, 1735689602907, NULL, 1735689602906, 0, NULL, NULL, '9cd7d72d-0c88-4db9-800e-4303cd1d4457', NULL, 0, NULL, NULL);
INSERT INTO dispatch.deliveries_other VALUES (1820002461046276103, 'down', 'down', 0, 0, 1, 1735689842927, NULL, 1735689602924, 0, 'transient', 'ConnectFailed', NULL, NULL, 0, 0, NULL);
INSERT INTO dispatch.deliveries_other VALUES (1820002461177348105, 'down', 'down', 0, 0, 0, 253402300799999, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 0, NULL, NULL);
INSERT INTO dispatch.deliveries_other VALUES (1820002461181542410, 'paused', 'paused', 0, 0, 0, 1735689603025, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 0, NULL, NULL);
INSERT INTO dispatch.deliveries_other VALUES (1820002461184688139, 'paused', 'paused', 0, 0, 0, 1735689603028, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 0, NULL, NULL);
INSERT INTO dispatch.deliveries_other VALUES (1820002461043130374, 'missing', 'missing', 2, 0, 1, 1735689603171, NULL, 1735689603167, 0, 'config', 'QueueDoesNotExist', NULL, '01941f29-87d7-7479-95bb-0ee10dc7ed23', 0, 0, NULL);
INSERT INTO dispatch.encryption VALUES (true, 'e1adbd71c348', NULL, 0);
INSERT INTO dispatch.failures_other VALUES (1820002460904718339, 'missing', 1735689602800, 1, 1, 'config', 'not_stored', 'QueueDoesNotExist', 'create the queue or correct queue_url; the sink never creates one (sqs:SendMessage on queue http://127.0.0.1:37669/000000000000/missing); SQS message: the specified queue does not exist (request id 3714903b-e1a4-4d7a-9d06-da6fdd209a00)', 400, '{"__type":"com.amazonaws.sqs#QueueDoesNotExist","message":"the specified queue does not exist"}');
INSERT INTO dispatch.failures_other VALUES (1820002461043130374, 'missing', 1735689602916, 1, 0, 'config', 'not_stored', 'QueueDoesNotExist', 'create the queue or correct queue_url; the sink never creates one (sqs:SendMessage on queue http://127.0.0.1:37669/000000000000/missing); SQS message: the specified queue does not exist (request id a05714db-87dc-47df-8bb2-83b0b95987a1)', 400, '{"__type":"com.amazonaws.sqs#QueueDoesNotExist","message":"the specified queue does not exist"}');
INSERT INTO dispatch.failures_other VALUES (1820002461046276103, 'down', 1735689602927, 1, 0, 'transient', 'not_stored', 'ConnectFailed', 'cannot connect to http://127.0.0.1:44815: check endpoint, the queue''s URL, the network, http.proxy and http.root_certificates: error sending request: client error (Connect): tcp connect error: Connection refused (os error 111)', NULL, NULL);
INSERT INTO dispatch.failures_other VALUES (1820002461043130374, 'missing', 1735689603171, 1, 0, 'config', 'not_stored', 'QueueDoesNotExist', 'create the queue or correct queue_url; the sink never creates one (sqs:SendMessage on queue http://127.0.0.1:37669/000000000000/missing); SQS message: the specified queue does not exist (request id 53eff3bd-6584-45b7-98c6-78704d0a5b25)', 400, '{"__type":"com.amazonaws.sqs#QueueDoesNotExist","message":"the specified queue does not exist"}');
INSERT INTO dispatch.features VALUES ('schema version 15', 14);
INSERT INTO dispatch.hook_bytes VALUES (20089, 8623);
INSERT INTO dispatch.hooks_other VALUES (1820002460873261058, '\x01941f2986a57b019eb0cbcf013d7f2d', 1735689602731, 'filtered', 'default', '{"received_at":1735689602725,"method":"POST","path":"/webhooks/filtered","headers":[["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/json","event_type":"unwanted","skipped_sinks":["main"],"idempotency_key":"01941f29-86a5-7b01-9eb0-cbcf013d7f2d","verification":["skipped",false],"sha256":"8abea7027febe1734624bbf2827ba86706813ec42b22781a37e0bf2e068ab2ff"}', '\x7b2274797065223a22756e77616e746564227d');
INSERT INTO dispatch.hooks_other VALUES (1820002460904718339, '\x01941f2986c07f3dbb1e43876999f94b', 1735689602761, 'shop', 'missing', '{"received_at":1735689602752,"method":"POST","path":"/webhooks/missing/shop","headers":[["x-event-id","discarded"],["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/octet-stream","dedupe_key":"discarded","idempotency_key":"missing:shop:discarded","verification":["skipped",false],"sha256":"1fcc4b37141c12bdbd26dde9b38274d3722510565931d89e3e43526c2ea68feb"}', '\x646973636172646564');
INSERT INTO dispatch.hooks_other VALUES (1820002461031596036, '\x01941f29873f78f3828746be138df38e', 1735689602882, 'shop', 'main', '{"received_at":1735689602879,"method":"POST","path":"/webhooks/main/shop","headers":[["x-event-id","delivered"],["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/octet-stream","dedupe_key":"delivered","idempotency_key":"main:shop:delivered","verification":["skipped",false],"sha256":"373e0712c83cffe15ff427b60e788b549f82496fe5fd5391f7921832b04c6b20"}', '\x64656c697665726564');
INSERT INTO dispatch.hooks_other VALUES (1820002461036838917, '\x01941f2987447ab284f21c3793ac56a7', 1735689602887, 'shop', 'main', '{"received_at":1735689602884,"method":"POST","path":"/webhooks/main/shop","headers":[["x-event-id","large"],["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/octet-stream","dedupe_key":"large","idempotency_key":"main:shop:large","verification":["skipped",false],"sha256":"86224ec4bcb50b7018a6992401e147fdeeb829eeed9a7454edd3b484679b93de"}', '\x6c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c6172676520');
INSERT INTO dispatch.hooks_other VALUES (1820002461043130374, '\x01941f29874a7c88bea6f45060f7a35a', 1735689602893, 'shop', 'missing', '{"received_at":1735689602890,"method":"POST","path":"/webhooks/missing/shop","headers":[["x-event-id","dead"],["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/octet-stream","dedupe_key":"dead","idempotency_key":"missing:shop:dead","verification":["skipped",false],"sha256":"6745480df8578c0112a2ac86e3de0953b58f5112052bfd6e9e406d75fd2ea6cd"}', '\x646561643a205ac3bc72696368');
INSERT INTO dispatch.hooks_other VALUES (1820002461046276103, '\x01941f29874e7cb6bfe2765f4f916b85', 1735689602896, 'shop', 'down', '{"received_at":1735689602894,"method":"POST","path":"/webhooks/down/shop","headers":[["x-event-id","retrying"],["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/octet-stream","dedupe_key":"retrying","idempotency_key":"down:shop:retrying","verification":["skipped",false],"sha256":"66e11022d98ccacefb7fd99f9eedc2e877da472ad46bad0f331ead6786f76a32"}', '\x7265747279696e67');
INSERT INTO dispatch.hooks_other VALUES (1820002461051518984, '\x01941f29875174e8a0d3519686cbc458', 1735689602901, 'acme.managed', 'acme', '{"received_at":1735689602897,"method":"POST","path":"/webhooks/acme.managed","headers":[["x-event-id","api"],["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/octet-stream","dedupe_key":"api","idempotency_key":"acme:acme.managed:api","verification":["ok",false],"sha256":"14c2529eb4498c5d1ffd6915d05bf58a91bdda796af59f41d480d11c099d0479"}', '\x617069');
INSERT INTO dispatch.hooks_other VALUES (1820002461177348105, '\x01941f2987ca7938ab1db941e90c024e', 1735689603021, 'shop', 'down', '{"received_at":1735689603018,"method":"POST","path":"/webhooks/down/shop","headers":[["x-event-id","behind"],["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/octet-stream","dedupe_key":"behind","idempotency_key":"down:shop:behind","verification":["skipped",false],"sha256":"b1b886ce5f5750a00ae3dd003702a16e4916e6830987e03094cbbf699cb0fae1"}', '\x626568696e64');
INSERT INTO dispatch.hooks_other VALUES (1820002461181542410, '\x01941f2987cf7f96bda428ce13b8ac97', 1735689603025, 'shop', 'paused', '{"received_at":1735689603023,"method":"POST","path":"/webhooks/paused/shop","headers":[["x-event-id","paused"],["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/octet-stream","dedupe_key":"paused","idempotency_key":"paused:shop:paused","verification":["skipped",false],"sha256":"899e49ab54024ffa4ade59a355ffcb7a3b50291e22d8e7a0d67d79d448d21b05"}', '\xff00706175736564');
INSERT INTO dispatch.hooks_other VALUES (1820002461184688139, '\x01941f2987d273d29307dbeb35860207', 1735689603028, 'shop', 'paused', '{"received_at":1735689603026,"method":"POST","path":"/webhooks/paused/shop","headers":[["x-event-id","compressed"],["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/octet-stream","dedupe_key":"compressed","idempotency_key":"paused:shop:compressed","verification":["skipped",false],"sha256":"163d47962837a3cab98ed51388f1cf4598e502c47885c45c7c44cf772165a3d8"}', '\x636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420636f6d7072657373656420');
INSERT INTO dispatch.inbox OVERRIDING SYSTEM VALUE VALUES (1, 1735689608646, '\x01941f299dc67b05a7ad94cd38ee64ba', 'shop', 'main', 'application/json', NULL, 'sql', NULL, '\x73716c');
INSERT INTO dispatch.inbox_turn VALUES (1, '');
INSERT INTO dispatch.key_queue VALUES (1820002461046276103, 'down', 'down', 'down/shop', 1735689602896, 1, 0);
INSERT INTO dispatch.key_queue VALUES (1820002461177348105, 'down', 'down', 'down/shop', 1735689603021, 0, 1);
INSERT INTO dispatch.lane_changes VALUES ('', '756:756:', 0, '756', 1735689602596, NULL);
INSERT INTO dispatch.lane_changes VALUES ('', '', 0, '757', 1735689602598, NULL);
INSERT INTO dispatch.lane_changes VALUES ('missing', 'missing', 1735689602761, '779', 1735689602762, 1735689602761);
INSERT INTO dispatch.lane_changes VALUES ('missing', 'missing', 1735689602761, '780', 1735689602774, NULL);
INSERT INTO dispatch.lane_changes VALUES ('main', 'main', 1735689602882, '784', 1735689602882, 1735689602882);
INSERT INTO dispatch.lane_changes VALUES ('main', 'main', 1735689602882, '785', 1735689602885, NULL);
INSERT INTO dispatch.lane_changes VALUES ('down', 'down', 1735689602896, '789', 1735689602896, 1735689602896);
INSERT INTO dispatch.lane_changes VALUES ('down', 'down', 1735689602896, '791', 1735689602900, NULL);
INSERT INTO dispatch.lane_changes VALUES ('acme.managed.log-e3b0c442', 'acme', 1735689602901, '790', 1735689602901, 1735689602901);
INSERT INTO dispatch.lane_changes VALUES ('acme.managed.log-e3b0c442', 'acme', 1735689602901, '793', 1735689602905, NULL);
INSERT INTO dispatch.lane_changes VALUES ('down', 'down', 1735689842927, '797', 1735689602927, 1735689842927);
INSERT INTO dispatch.lane_changes VALUES ('down', 'down', 1735689603021, '798', 1735689603021, 1735689603021);
INSERT INTO dispatch.lane_changes VALUES ('down', 'down', 1735689603021, '799', 1735689603024, NULL);
INSERT INTO dispatch.lane_changes VALUES ('paused', 'paused', 1735689603025, '800', 1735689603025, 1735689603025);
INSERT INTO dispatch.lane_changes VALUES ('paused', 'paused', 1735689603028, '804', 1735689603029, 1735689603028);
INSERT INTO dispatch.lane_changes VALUES ('missing', 'missing', 1735689603139, '808', 1735689603143, 1735689603139);
INSERT INTO dispatch.lane_changes VALUES ('missing', 'missing', 1735689603139, '809', 1735689603146, NULL);
INSERT INTO dispatch.last_errors VALUES ('down', 1735689602928, '{"class":"transient","outcome":"not_stored","code":"ConnectFailed","reason":"cannot connect to http://127.0.0.1:44815: check endpoint, the queue''s URL, the network, http.proxy and http.root_certificates: error sending request: client error (Connect): tcp connect error: Connection refused (os error 111)","at":1735689602928,"since":1735689602928,"hook":"01941f29-874e-7cb6-bfe2-765f4f916b85"}', 1735689603509);
INSERT INTO dispatch.last_errors VALUES ('missing', 1735689603171, '{"class":"config","outcome":"not_stored","code":"QueueDoesNotExist","reason":"create the queue or correct queue_url; the sink never creates one (sqs:SendMessage on queue http://127.0.0.1:37669/000000000000/missing); SQS message: the specified queue does not exist (request id 53eff3bd-6584-45b7-98c6-78704d0a5b25)","at":1735689603171,"since":1735689602800,"hook":"01941f29-874a-7c88-bea6-f45060f7a35a"}', 1735689603509);
INSERT INTO dispatch.last_hooks VALUES ('acme.managed', 'acme', 1735689602901);
INSERT INTO dispatch.last_hooks VALUES ('filtered', 'default', 1735689602733);
INSERT INTO dispatch.last_hooks VALUES ('shop', 'down', 1735689603021);
INSERT INTO dispatch.last_hooks VALUES ('shop', 'main', 1735689602889);
INSERT INTO dispatch.last_hooks VALUES ('shop', 'missing', 1735689602893);
INSERT INTO dispatch.last_hooks VALUES ('shop', 'paused', 1735689603029);
INSERT INTO dispatch.pauses VALUES ('paused', 1735689602747);
INSERT INTO dispatch.quarantine OVERRIDING SYSTEM VALUE VALUES (1, '\x01941f2986ae750388e62f70e0b0e094', 'signed', 'default', 1735689602734, 7258118400000, 'no_match', 803, '\x7b22746172676574223a222f776562686f6f6b732f7369676e6564222c2268656164657273223a5b5b22636f6e74656e742d74797065222c226170706c69636174696f6e2f6a736f6e225d2c5b22782d6875622d7369676e61747572652d323536222c227368613235363d36663063343464656130666263383463353532656533383632386163376334333361613937393433366264623830653461316466663035313636353763333764225d2c5b22616363657074222c222a2f2a225d2c5b226163636570742d656e636f64696e67222c22677a69702c206465666c617465225d2c5b22757365722d6167656e74222c22507974686f6e2f332e31312061696f687474702f332e31342e35225d5d7d', '\x7b2274797065223a22756e77616e746564227d');
INSERT INTO dispatch.quarantine_shares VALUES ('signed', 'default', 803);
INSERT INTO dispatch.quarantine_usage VALUES ('', 1, 803);
INSERT INTO dispatch.quarantine_usage VALUES ('signed', 1, 803);
INSERT INTO dispatch.rejections VALUES (28928160, 'signed', 'default', 'no_match', 202, 1, 1, 1735689602737, 1735689602737);
INSERT INTO dispatch.repeats VALUES ('missing', 'shop', '\x1fcc4b37141c12bdbd26dde9b38274d3722510565931d89e3e43526c2ea68feb', '\x01941f2986c07f3dbb1e43876999f94b', 7258118400000);
INSERT INTO dispatch.repeats VALUES ('main', 'shop', '\x373e0712c83cffe15ff427b60e788b549f82496fe5fd5391f7921832b04c6b20', '\x01941f29873f78f3828746be138df38e', 7258118400000);
INSERT INTO dispatch.repeats VALUES ('main', 'shop', '\xd35c416a85b807e9b5384915d6ebb4a9f7352713efd89857b45a242f473728a9', '\x01941f2987447ab284f21c3793ac56a7', 7258118400000);
INSERT INTO dispatch.repeats VALUES ('missing', 'shop', '\x28a3a5e81d1e89f0efc70b63bf717b921373fc7fac70bc1b7e4d466799c0c6b0', '\x01941f29874a7c88bea6f45060f7a35a', 7258118400000);
INSERT INTO dispatch.repeats VALUES ('down', 'shop', '\x66e11022d98ccacefb7fd99f9eedc2e877da472ad46bad0f331ead6786f76a32', '\x01941f29874e7cb6bfe2765f4f916b85', 7258118400000);
INSERT INTO dispatch.repeats VALUES ('acme', 'acme.managed', '\x14c2529eb4498c5d1ffd6915d05bf58a91bdda796af59f41d480d11c099d0479', '\x01941f29875174e8a0d3519686cbc458', 7258118400000);
INSERT INTO dispatch.repeats VALUES ('down', 'shop', '\xb1b886ce5f5750a00ae3dd003702a16e4916e6830987e03094cbbf699cb0fae1', '\x01941f2987ca7938ab1db941e90c024e', 7258118400000);
INSERT INTO dispatch.repeats VALUES ('paused', 'shop', '\xa7a9dc5bcf71adb2edc202814060a5ab6fca515382e9f1133dcc47d52d9090a2', '\x01941f2987cf7f96bda428ce13b8ac97', 7258118400000);
INSERT INTO dispatch.repeats VALUES ('paused', 'shop', '\x9da308c2e4bc33afa72df5c088b5fc5673c477f3ef21d6bdaa358393834f9804', '\x01941f2987d273d29307dbeb35860207', 7258118400000);
INSERT INTO dispatch.repeats VALUES ('main', 'shop', '\x4ec7c53222c8a758c722e2111541035ce700d5ae7bd0898c5f1b1a743e6450fd', '\x01941f299dc67b05a7ad94cd38ee64ba', 7258118400000);
INSERT INTO dispatch.replays VALUES ('01941f29-87d7-7479-95bb-0ee10dc7ed23', 'done', '{}', 1000, 2000, 1735689603032, 1735689603242, 1735689603242, 1, 1, 0, 1, 0, 0, NULL, NULL, 1735689603032, 0, NULL);
INSERT INTO dispatch.reports VALUES (1820002460726460417, 1820002460726460417, 'e52b1a8352c0c2c1f6b75d84a151223a', '~sample', '{"at":1735689602737,"user_agent":"Python/3.11 aiohttp/3.14.5","headers":["host","content-type","x-hub-signature-256","accept","accept-encoding","user-agent","content-length"],"verification":"github","expected":"header:x-hub-signature-256","missing_headers":[],"resembles":[],"clock_offset_ms":null,"tolerance_ms":null}');
INSERT INTO dispatch.reports VALUES (1820002460726460417, 1820002460726460417, 'down', '', '{"open_until":null,"succeeded_at":null,"worked_at":null,"concurrency":8,"is_adaptive":false,"limited_by":null,"oldest_claimed":null,"rate_uses":[]}');
INSERT INTO dispatch.reports VALUES (1820002460726460417, 1820002460726460417, 'down', 'down', '{"state":"failing","next_try_at":null,"error":{"class":"transient","outcome":"not_stored","code":"ConnectFailed","reason":"cannot connect to http://127.0.0.1:44815: check endpoint, the queue''s URL, the network, http.proxy and http.root_certificates: error sending request: client error (Connect): tcp connect error: Connection refused (os error 111)","at":1735689602924,"since":1735689602924,"hook":"01941f29-874e-7cb6-bfe2-765f4f916b85"}}');
INSERT INTO dispatch.retention VALUES (true, 0, 0, 1735689608420);
INSERT INTO dispatch.route_log VALUES (1, -806695514964237702, 2);
INSERT INTO dispatch.route_log VALUES (2, 4368299650119401890, 2);
INSERT INTO dispatch.route_log VALUES (3, -2032892302293778023, 2);
INSERT INTO dispatch.route_log VALUES (4, -8181226188385778708, 2);
INSERT INTO dispatch.route_log VALUES (5, 3885411930494783668, 2);
INSERT INTO dispatch.routes VALUES ('source', 'shop', 1, '{"began":1,"changed":1,"formers":[],"is_managed":false,"members":[{"destination":"sqs:996921a3bda1ed47ce0f49c5423856424407449742fb939756e7cf6ab61958d2","filter":null,"id":"main","is_strict":false,"keeps_order":false,"name":"main"}],"revision":1,"since":1,"source":{"admits_any_tenant":false,"dead_letters_unreadable":true,"event_id":[{"header":"x-event-id"}],"event_type":[],"keeps_sinks":false,"tenant":null},"state":"own"}');
INSERT INTO dispatch.routes VALUES ('source', '(all sinks)', 1, '{"addresses":{"down":"sqs:d76a3375ab8663baec89c52e496b49aae018948d01b157a381aa8eeace46993c","main":"sqs:996921a3bda1ed47ce0f49c5423856424407449742fb939756e7cf6ab61958d2","missing":"sqs:c3aa3dd73c7cc4bc16f829069361385a898552d4f5dff985a56dfac09fb59efa","paused":"sqs:79aeb0cebe9a605ae6000439e50afb41bf85c4882d2f543bf1a9659fbfd28db0"},"began":1,"changed":1,"formers":[],"is_managed":false,"members":[{"destination":"sqs:d76a3375ab8663baec89c52e496b49aae018948d01b157a381aa8eeace46993c","filter":null,"id":"down","is_strict":true,"keeps_order":true,"name":"down"},{"destination":"sqs:996921a3bda1ed47ce0f49c5423856424407449742fb939756e7cf6ab61958d2","filter":null,"id":"main","is_strict":false,"keeps_order":false,"name":"main"},{"destination":"sqs:c3aa3dd73c7cc4bc16f829069361385a898552d4f5dff985a56dfac09fb59efa","filter":null,"id":"missing","is_strict":false,"keeps_order":false,"name":"missing"},{"destination":"sqs:79aeb0cebe9a605ae6000439e50afb41bf85c4882d2f543bf1a9659fbfd28db0","filter":null,"id":"paused","is_strict":false,"keeps_order":false,"name":"paused"}],"revision":1,"since":1,"source":{"admits_any_tenant":false,"dead_letters_unreadable":true,"event_type":[],"keeps_sinks":true,"tenant":"(none)"},"state":"own"}');
INSERT INTO dispatch.routes VALUES ('source', 'filtered', 1, '{"began":1,"changed":1,"formers":[],"is_managed":false,"members":[{"destination":"sqs:996921a3bda1ed47ce0f49c5423856424407449742fb939756e7cf6ab61958d2","filter":{"event_type":"wanted"},"id":"main","is_strict":false,"keeps_order":false,"name":"main"}],"revision":1,"since":1,"source":{"admits_any_tenant":false,"dead_letters_unreadable":true,"event_type":[{"json":"type"}],"keeps_sinks":false,"tenant":null},"state":"own"}');
INSERT INTO dispatch.routes VALUES ('source', 'signed', 1, '{"began":1,"changed":1,"formers":[],"is_managed":false,"members":[{"destination":"sqs:996921a3bda1ed47ce0f49c5423856424407449742fb939756e7cf6ab61958d2","filter":null,"id":"main","is_strict":false,"keeps_order":false,"name":"main"}],"revision":1,"since":1,"source":{"admits_any_tenant":false,"dead_letters_unreadable":true,"event_id":[{"header":"x-github-delivery"}],"event_type":[{"header":"x-github-event"}],"keeps_sinks":false,"tenant":null},"state":"own"}');
INSERT INTO dispatch.routes VALUES ('tenant', 'main', 1, '{"began":1,"changed":1,"formers":[],"is_managed":false,"members":[{"destination":"sqs:996921a3bda1ed47ce0f49c5423856424407449742fb939756e7cf6ab61958d2","filter":null,"id":"main","is_strict":false,"keeps_order":false,"name":"main"}],"revision":1,"since":1,"source":{"admits_any_tenant":false,"dead_letters_unreadable":false,"event_type":[],"keeps_sinks":false,"tenant":null},"state":"own"}');
INSERT INTO dispatch.routes VALUES ('tenant', 'missing', 1, '{"began":1,"changed":1,"formers":[],"is_managed":false,"members":[{"destination":"sqs:c3aa3dd73c7cc4bc16f829069361385a898552d4f5dff985a56dfac09fb59efa","filter":null,"id":"missing","is_strict":false,"keeps_order":false,"name":"missing"}],"revision":1,"since":1,"source":{"admits_any_tenant":false,"dead_letters_unreadable":false,"event_type":[],"keeps_sinks":false,"tenant":null},"state":"own"}');
INSERT INTO dispatch.routes VALUES ('tenant', 'down', 1, '{"began":1,"changed":1,"formers":[],"is_managed":false,"members":[{"destination":"sqs:d76a3375ab8663baec89c52e496b49aae018948d01b157a381aa8eeace46993c","filter":null,"id":"down","is_strict":true,"keeps_order":true,"name":"down"}],"revision":1,"since":1,"source":{"admits_any_tenant":false,"dead_letters_unreadable":false,"event_type":[],"keeps_sinks":false,"tenant":null},"state":"own"}');
INSERT INTO dispatch.routes VALUES ('tenant', 'paused', 1, '{"began":1,"changed":1,"formers":[],"is_managed":false,"members":[{"destination":"sqs:79aeb0cebe9a605ae6000439e50afb41bf85c4882d2f543bf1a9659fbfd28db0","filter":null,"id":"paused","is_strict":false,"keeps_order":false,"name":"paused"}],"revision":1,"since":1,"source":{"admits_any_tenant":false,"dead_letters_unreadable":false,"event_type":[],"keeps_sinks":false,"tenant":null},"state":"own"}');
INSERT INTO dispatch.routes VALUES ('tenant', 'stored', 3, '{"began":2,"changed":2,"formers":[],"is_managed":true,"members":[{"destination":"log:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855","filter":null,"id":"stored:replaced","is_strict":false,"keeps_order":false,"name":"stored:out"}],"revision":3,"since":2,"source":{"admits_any_tenant":false,"dead_letters_unreadable":false,"event_type":[],"keeps_sinks":false,"tenant":null},"state":"own"}');
INSERT INTO dispatch.routes VALUES ('source', 'acme.managed', 4, '{"began":4,"changed":4,"formers":[],"is_managed":true,"members":[{"destination":"sqs:996921a3bda1ed47ce0f49c5423856424407449742fb939756e7cf6ab61958d2","filter":null,"id":"main","is_strict":false,"keeps_order":false,"name":"main"},{"destination":"log:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855","filter":null,"id":"acme.managed.log-e3b0c442","is_strict":false,"keeps_order":false,"name":"acme.managed.log-e3b0c442"}],"revision":4,"since":4,"source":{"admits_any_tenant":false,"dead_letters_unreadable":true,"event_id":[{"header":"x-event-id"}],"event_type":[],"keeps_sinks":true,"tenant":"acme"},"state":"own"}');
INSERT INTO dispatch.sink_names VALUES ('down', 'down', 1);
INSERT INTO dispatch.sink_names VALUES ('main', 'main', 1);
INSERT INTO dispatch.sink_names VALUES ('missing', 'missing', 1);
INSERT INTO dispatch.sink_names VALUES ('paused', 'paused', 1);
INSERT INTO dispatch.sink_names VALUES ('stored:replaced', 'stored:out', 3);
INSERT INTO dispatch.sink_names VALUES ('acme.managed.log-e3b0c442', 'acme.managed.log-e3b0c442', 4);
INSERT INTO dispatch.sources VALUES ('acme', 'managed', 'aes256gcm:e1adbd71c348:HTYyy+rA1njbt/GJTKYeCEdW+CgDmQgXgmAi50oCFP23s4RuSynB/jArFOR8lxhG6Wr3aZC5IlKd+2LPV2byuGdIQsBLc3+UloBJk0af+1Nz+9NvDTX7pK2XXROt71ZVYnWBA3eJNygXObtvUalYs9ZZKEfeYoJ8ilQJBMscppPY/ncEL+aaUmcEAJRhvlUr3ePyKsvElSywTOsjFDwKuwiS1APxmYtpkisPkJYvRVhqJk2mU+JX050RUT6edZK+9nE');
INSERT INTO dispatch.strict_lanes VALUES ('down', 'down');
INSERT INTO dispatch.tallies VALUES ('main', 28928160, 0, 0, 0, 3, 0, 0, 1735689606356);
INSERT INTO dispatch.tallies VALUES ('missing', 28928160, 0, 0, 1, 0, 3, 0, 1735689606356);
INSERT INTO dispatch.tallies VALUES ('down', 28928160, 2, 1, 0, 0, 0, 0, 1735689606356);
INSERT INTO dispatch.tallies VALUES ('', 28928160, 0, 0, 0, 0, 0, 10, 1735689606356);
INSERT INTO dispatch.tallies VALUES ('acme.managed.log-e3b0c442', 28928160, 0, 0, 0, 1, 0, 0, 1735689606356);
INSERT INTO dispatch.tallies VALUES ('paused', 28928160, 2, 0, 0, 0, 0, 0, 1735689606356);
INSERT INTO dispatch.tenant_pauses VALUES ('stored', 1735689602723);
INSERT INTO dispatch.tenants VALUES ('stored', 'aes256gcm:e1adbd71c348:aSDR1SDA51ek5S0H92Kr5k3YePau97hoMIFd65DXxvpuYbU90SS0lPsJV96yKrlaeGq705Fe9B6rrG7sQDK4Tq6g1w');
INSERT INTO dispatch.version VALUES (1);
INSERT INTO dispatch.version VALUES (2);
INSERT INTO dispatch.version VALUES (3);
INSERT INTO dispatch.version VALUES (4);
INSERT INTO dispatch.version VALUES (5);
INSERT INTO dispatch.version VALUES (6);
INSERT INTO dispatch.version VALUES (7);
INSERT INTO dispatch.version VALUES (8);
INSERT INTO dispatch.version VALUES (9);
INSERT INTO dispatch.version VALUES (10);
INSERT INTO dispatch.version VALUES (11);
INSERT INTO dispatch.version VALUES (12);
INSERT INTO dispatch.version VALUES (13);
INSERT INTO dispatch.version VALUES (14);
INSERT INTO dispatch.version VALUES (15);
SELECT pg_catalog.setval('dispatch.claim_log_id_seq', 9, true);
SELECT pg_catalog.setval('dispatch.hook_count', 11, true);
SELECT pg_catalog.setval('dispatch.inbox_position_seq', 1, true);
SELECT pg_catalog.setval('dispatch.nodes_id_seq', 1, false);
SELECT pg_catalog.setval('dispatch.notified_at', 1735689608649, true);
SELECT pg_catalog.setval('dispatch.quarantine_seq_seq', 1, true);
SELECT pg_catalog.setval('dispatch.sweep_queue_id_seq', 1, false);
SELECT pg_catalog.setval('dispatch.transfers_id_seq', 1, true);
ALTER TABLE ONLY dispatch.activity
    ADD CONSTRAINT activity_pkey PRIMARY KEY (kind, minute, sink);
ALTER TABLE ONLY dispatch.backlog_scan
    ADD CONSTRAINT backlog_scan_pkey PRIMARY KEY (is_only_row);
ALTER TABLE ONLY dispatch.claim_log
    ADD CONSTRAINT claim_log_pkey PRIMARY KEY (node, id);
ALTER TABLE ONLY dispatch.claims
    ADD CONSTRAINT claims_pkey PRIMARY KEY (path);
ALTER TABLE ONLY dispatch.config_log
    ADD CONSTRAINT config_log_pkey PRIMARY KEY (revision);
ALTER TABLE ONLY dispatch.deliveries
    ADD CONSTRAINT deliveries_pkey PRIMARY KEY (hook, sink);
ALTER TABLE ONLY dispatch.deliveries_other
    ADD CONSTRAINT deliveries_other_pkey PRIMARY KEY (hook, sink);
ALTER TABLE ONLY dispatch.delivery_pause
    ADD CONSTRAINT delivery_pause_pkey PRIMARY KEY (id);
ALTER TABLE ONLY dispatch.encryption
    ADD CONSTRAINT encryption_pkey PRIMARY KEY (is_only_row);
ALTER TABLE ONLY dispatch.ended_tenants
    ADD CONSTRAINT ended_tenants_pkey PRIMARY KEY (tenant);
ALTER TABLE ONLY dispatch.evictions
    ADD CONSTRAINT evictions_pkey PRIMARY KEY (is_undelivered);
ALTER TABLE ONLY dispatch.failures
    ADD CONSTRAINT failures_pkey PRIMARY KEY (hook, sink, at, attempt);
ALTER TABLE ONLY dispatch.failures_other
    ADD CONSTRAINT failures_other_pkey PRIMARY KEY (hook, sink, at, attempt);
ALTER TABLE ONLY dispatch.features
    ADD CONSTRAINT features_pkey PRIMARY KEY (name);
ALTER TABLE ONLY dispatch.hook_blocks
    ADD CONSTRAINT hook_blocks_pkey PRIMARY KEY (last_hook);
ALTER TABLE ONLY dispatch.hook_terms
    ADD CONSTRAINT hook_terms_pkey PRIMARY KEY (shard, block);
ALTER TABLE ONLY dispatch.hooks
    ADD CONSTRAINT hooks_pkey PRIMARY KEY (seq);
ALTER TABLE ONLY dispatch.hooks_other
    ADD CONSTRAINT hooks_other_pkey PRIMARY KEY (seq);
ALTER TABLE ONLY dispatch.inbox
    ADD CONSTRAINT inbox_pkey PRIMARY KEY ("position");
ALTER TABLE ONLY dispatch.inbox_turn
    ADD CONSTRAINT inbox_turn_pkey PRIMARY KEY (id);
ALTER TABLE ONLY dispatch.key_queue
    ADD CONSTRAINT key_queue_pkey PRIMARY KEY (hook, sink);
ALTER TABLE ONLY dispatch.last_errors
    ADD CONSTRAINT last_errors_pkey PRIMARY KEY (sink);
ALTER TABLE ONLY dispatch.last_hooks
    ADD CONSTRAINT last_hooks_pkey PRIMARY KEY (source, tenant);
ALTER TABLE ONLY dispatch.maintenance_failures
    ADD CONSTRAINT maintenance_failures_pkey PRIMARY KEY (step);
ALTER TABLE ONLY dispatch.nodes
    ADD CONSTRAINT nodes_pkey PRIMARY KEY (id);
ALTER TABLE ONLY dispatch.outages
    ADD CONSTRAINT outages_pkey PRIMARY KEY (sink, tenant, started_at);
ALTER TABLE ONLY dispatch.owners
    ADD CONSTRAINT owners_pkey PRIMARY KEY (sink, tenant);
ALTER TABLE ONLY dispatch.pauses
    ADD CONSTRAINT pauses_pkey PRIMARY KEY (sink);
ALTER TABLE ONLY dispatch.presences
    ADD CONSTRAINT presences_pkey PRIMARY KEY (id);
ALTER TABLE ONLY dispatch.quarantine
    ADD CONSTRAINT quarantine_id_key UNIQUE (id);
ALTER TABLE ONLY dispatch.quarantine
    ADD CONSTRAINT quarantine_pkey PRIMARY KEY (seq);
ALTER TABLE ONLY dispatch.quarantine_shares
    ADD CONSTRAINT quarantine_shares_pkey PRIMARY KEY (source, tenant);
ALTER TABLE ONLY dispatch.quarantine_usage
    ADD CONSTRAINT quarantine_usage_pkey PRIMARY KEY (source);
ALTER TABLE ONLY dispatch.rejections
    ADD CONSTRAINT rejections_pkey PRIMARY KEY (minute, source, tenant, reason, status, is_quarantined);
ALTER TABLE ONLY dispatch.repeats
    ADD CONSTRAINT repeats_pkey PRIMARY KEY (tenant, source, key);
ALTER TABLE ONLY dispatch.replay_entries
    ADD CONSTRAINT replay_entries_pkey PRIMARY KEY (replay, sink, tenant, dead_at, hook, repeats);
ALTER TABLE ONLY dispatch.replays
    ADD CONSTRAINT replays_pkey PRIMARY KEY (id);
ALTER TABLE ONLY dispatch.reports
    ADD CONSTRAINT reports_pkey PRIMARY KEY (node, tenant, sink);
ALTER TABLE ONLY dispatch.requeued
    ADD CONSTRAINT requeued_pkey PRIMARY KEY (hook, sink, at);
ALTER TABLE ONLY dispatch.reroutes
    ADD CONSTRAINT reroutes_pkey PRIMARY KEY (hook, sink, at);
ALTER TABLE ONLY dispatch.resumes
    ADD CONSTRAINT resumes_pkey PRIMARY KEY (sink, tenant);
ALTER TABLE ONLY dispatch.retention
    ADD CONSTRAINT retention_pkey PRIMARY KEY (is_only_row);
ALTER TABLE ONLY dispatch.route_history
    ADD CONSTRAINT route_history_pkey PRIMARY KEY (kind, id);
ALTER TABLE ONLY dispatch.route_log
    ADD CONSTRAINT route_log_pkey PRIMARY KEY (epoch);
ALTER TABLE ONLY dispatch.routes
    ADD CONSTRAINT routes_pkey PRIMARY KEY (kind, id);
ALTER TABLE ONLY dispatch.sink_names
    ADD CONSTRAINT sink_names_pkey PRIMARY KEY (id);
ALTER TABLE ONLY dispatch.sources
    ADD CONSTRAINT sources_pkey PRIMARY KEY (tenant, name);
ALTER TABLE ONLY dispatch.strict_lanes
    ADD CONSTRAINT strict_lanes_pkey PRIMARY KEY (sink, tenant);
ALTER TABLE ONLY dispatch.sweep_queue
    ADD CONSTRAINT sweep_queue_pkey PRIMARY KEY (hook, id);
ALTER TABLE ONLY dispatch.tenant_pauses
    ADD CONSTRAINT tenant_pauses_pkey PRIMARY KEY (tenant);
ALTER TABLE ONLY dispatch.tenant_sinks
    ADD CONSTRAINT tenant_sinks_pkey PRIMARY KEY (tenant, sink);
ALTER TABLE ONLY dispatch.tenants
    ADD CONSTRAINT tenants_pkey PRIMARY KEY (tenant);
ALTER TABLE ONLY dispatch.transfers
    ADD CONSTRAINT transfers_pkey PRIMARY KEY (id);
CREATE INDEX claimed ON dispatch.claims USING btree (hook);
CREATE INDEX config_log_tenant ON dispatch.config_log USING btree (tenant, revision);
CREATE INDEX dead ON ONLY dispatch.deliveries USING btree (due, hook, sink) WHERE (state = 2);
CREATE INDEX deliveries_other_due_hook_sink_idx ON dispatch.deliveries_other USING btree (due, hook, sink) WHERE (state = 2);
CREATE INDEX discarded ON ONLY dispatch.deliveries USING btree (hook) WHERE (state = 3);
CREATE INDEX deliveries_other_hook_idx ON dispatch.deliveries_other USING btree (hook) WHERE (state = 3);
CREATE INDEX failing ON ONLY dispatch.deliveries USING btree (sink, first_at, tenant) WHERE ((state = 0) AND (attempts > 0));
CREATE INDEX deliveries_other_sink_first_at_tenant_idx ON dispatch.deliveries_other USING btree (sink, first_at, tenant) WHERE ((state = 0) AND (attempts > 0));
CREATE INDEX due ON ONLY dispatch.deliveries USING btree (sink, tenant, due, hook) WHERE (state = 0);
CREATE INDEX deliveries_other_sink_tenant_due_hook_idx ON dispatch.deliveries_other USING btree (sink, tenant, due, hook) WHERE (state = 0);
CREATE INDEX ended_tenants_epoch ON dispatch.ended_tenants USING btree (epoch);
CREATE INDEX ended_tenants_erasing ON dispatch.ended_tenants USING btree (tenant) WHERE (erasure_stage <> 0);
CREATE INDEX expires ON dispatch.repeats USING btree (expires);
CREATE INDEX gone ON dispatch.claims USING btree (gone_at) WHERE (gone_at IS NOT NULL);
CREATE INDEX hooks_id ON ONLY dispatch.hooks USING btree (id);
CREATE INDEX hooks_other_id_idx ON dispatch.hooks_other USING btree (id);
CREATE INDEX inbox_tenant ON dispatch.inbox USING btree (COALESCE(NULLIF(tenant, ''::text), 'default'::text) COLLATE "C", "position");
CREATE INDEX key_followers ON dispatch.key_queue USING btree (key, sink, tenant, is_newer, hook) WHERE (is_head = 0);
CREATE INDEX key_heads ON dispatch.key_queue USING btree (sink, tenant, key) WHERE (is_head = 1);
CREATE INDEX key_order ON dispatch.key_queue USING btree (key, sink, tenant, is_head DESC, hook) WHERE (key IS NOT NULL);
CREATE INDEX lane_changes_xid ON dispatch.lane_changes USING btree (xid);
CREATE INDEX last_errors_changed ON dispatch.last_errors USING btree (changed_at);
CREATE UNIQUE INDEX one_replay ON dispatch.replays USING btree (filter) WHERE (finished_at IS NULL);
CREATE INDEX outages_seen ON dispatch.outages USING btree (seen_at);
CREATE INDEX quarantine_expiry ON dispatch.quarantine USING btree (expires);
CREATE INDEX quarantine_source ON dispatch.quarantine USING btree (source, seq);
CREATE INDEX repeated ON dispatch.repeats USING btree (hook);
CREATE INDEX reroutes_expiry ON dispatch.reroutes USING btree (at);
CREATE INDEX routes_epoch ON dispatch.routes USING btree (epoch);
CREATE INDEX sink_names_epoch ON dispatch.sink_names USING btree (epoch);
CREATE INDEX tallies_changed ON dispatch.tallies USING btree (revision) WHERE (revision IS NOT NULL);
CREATE INDEX tallies_minute ON dispatch.tallies USING btree (minute) WHERE ((revision IS NOT NULL) AND (minute > 0));
CREATE INDEX tallies_new ON dispatch.tallies USING btree (revision) WHERE (revision IS NULL);
CREATE INDEX tallies_sink ON dispatch.tallies USING btree (sink, minute) WHERE (revision IS NOT NULL);
CREATE INDEX transfers_tenant ON dispatch.transfers USING btree (tenant);
ALTER INDEX dispatch.dead ATTACH PARTITION dispatch.deliveries_other_due_hook_sink_idx;
ALTER INDEX dispatch.discarded ATTACH PARTITION dispatch.deliveries_other_hook_idx;
ALTER INDEX dispatch.deliveries_pkey ATTACH PARTITION dispatch.deliveries_other_pkey;
ALTER INDEX dispatch.failing ATTACH PARTITION dispatch.deliveries_other_sink_first_at_tenant_idx;
ALTER INDEX dispatch.due ATTACH PARTITION dispatch.deliveries_other_sink_tenant_due_hook_idx;
ALTER INDEX dispatch.failures_pkey ATTACH PARTITION dispatch.failures_other_pkey;
ALTER INDEX dispatch.hooks_id ATTACH PARTITION dispatch.hooks_other_id_idx;
ALTER INDEX dispatch.hooks_pkey ATTACH PARTITION dispatch.hooks_other_pkey;
CREATE TRIGGER accepted AFTER INSERT ON dispatch.hooks REFERENCING NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.tally();
CREATE TRIGGER added AFTER INSERT ON dispatch.deliveries REFERENCING NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.tally();
CREATE TRIGGER advance_keys_on_delete AFTER DELETE ON dispatch.deliveries REFERENCING OLD TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.advance_keys();
CREATE TRIGGER advance_keys_on_update AFTER UPDATE ON dispatch.deliveries REFERENCING NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.advance_keys();
CREATE TRIGGER changed AFTER UPDATE ON dispatch.deliveries REFERENCING OLD TABLE AS old_rows NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.tally();
CREATE TRIGGER count_backlog_on_delete AFTER DELETE ON dispatch.deliveries REFERENCING OLD TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.count_backlog();
CREATE TRIGGER count_backlog_on_insert AFTER INSERT ON dispatch.deliveries REFERENCING NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.count_backlog();
CREATE TRIGGER count_backlog_on_update AFTER UPDATE ON dispatch.deliveries REFERENCING OLD TABLE AS old_rows NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.count_backlog();
CREATE TRIGGER count_bytes_on_delete AFTER DELETE ON dispatch.hooks REFERENCING OLD TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.count_bytes();
CREATE TRIGGER count_bytes_on_insert AFTER INSERT ON dispatch.hooks REFERENCING NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.count_bytes();
CREATE TRIGGER count_quarantine_on_delete AFTER DELETE ON dispatch.quarantine REFERENCING OLD TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.count_quarantine();
CREATE TRIGGER count_quarantine_on_insert AFTER INSERT ON dispatch.quarantine REFERENCING NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.count_quarantine();
CREATE TRIGGER lock_config BEFORE INSERT OR DELETE OR UPDATE ON dispatch.sources FOR EACH STATEMENT EXECUTE FUNCTION dispatch.lock_config();
CREATE TRIGGER lock_config BEFORE INSERT OR DELETE OR UPDATE ON dispatch.tenants FOR EACH STATEMENT EXECUTE FUNCTION dispatch.lock_config();
CREATE TRIGGER log_config AFTER INSERT OR DELETE OR UPDATE ON dispatch.sources FOR EACH ROW EXECUTE FUNCTION dispatch.log_config();
CREATE TRIGGER log_config AFTER INSERT OR DELETE OR UPDATE ON dispatch.tenants FOR EACH ROW EXECUTE FUNCTION dispatch.log_config();
CREATE TRIGGER outdated BEFORE INSERT ON dispatch.nodes FOR EACH ROW EXECUTE FUNCTION dispatch.reject_outdated_node();
CREATE TRIGGER queue_filtered_for_sweep AFTER DELETE ON dispatch.deliveries REFERENCING OLD TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.queue_filtered_for_sweep();
CREATE TRIGGER queue_for_sweep AFTER UPDATE ON dispatch.deliveries REFERENCING NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.queue_for_sweep();
CREATE TRIGGER removed AFTER DELETE ON dispatch.deliveries REFERENCING OLD TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.tally();
CREATE TRIGGER share_deleted AFTER DELETE ON dispatch.quarantine REFERENCING OLD TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.share_quarantine();
CREATE TRIGGER share_inserted AFTER INSERT ON dispatch.quarantine REFERENCING NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.share_quarantine();
CREATE TRIGGER stamp_error BEFORE INSERT OR UPDATE ON dispatch.last_errors FOR EACH ROW EXECUTE FUNCTION dispatch.stamp_error();
ALTER TABLE ONLY dispatch.claim_log
    ADD CONSTRAINT claim_log_node_fkey FOREIGN KEY (node) REFERENCES dispatch.nodes(id) ON DELETE CASCADE;
REVOKE ALL ON FUNCTION dispatch.advance_keys() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.advance_sequences() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.annotate_hook(hook bigint, members text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.body_expiry(seq bigint, keep_ms bigint) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.complete_restore() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.count_backlog() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.count_bytes() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.count_quarantine() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.day_of(seq bigint) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.delete_hooks(before bigint, keep_ms bigint, max_bytes bigint, OUT deleted bigint, OUT has_more boolean) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.delivery_size(hook bigint) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.drain_inbox() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.drop_empty_day(day bigint) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.drop_partitions(before bigint, keep_ms bigint) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.enqueue(source text, tenant bigint, body bytea, content_type text, headers jsonb, dedupe_key text, traceparent text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.enqueue(source text, tenant bigint, body json, content_type text, headers jsonb, dedupe_key text, traceparent text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.enqueue(source text, tenant bigint, body jsonb, content_type text, headers jsonb, dedupe_key text, traceparent text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.enqueue(source text, tenant bigint, body text, content_type text, headers jsonb, dedupe_key text, traceparent text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.enqueue(source text, tenant text, body bytea, content_type text, headers jsonb, dedupe_key text, traceparent text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.enqueue(source text, tenant text, body json, content_type text, headers jsonb, dedupe_key text, traceparent text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.enqueue(source text, tenant text, body jsonb, content_type text, headers jsonb, dedupe_key text, traceparent text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.enqueue(source text, tenant text, body text, content_type text, headers jsonb, dedupe_key text, traceparent text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.enqueue(source text, tenant uuid, body bytea, content_type text, headers jsonb, dedupe_key text, traceparent text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.enqueue(source text, tenant uuid, body json, content_type text, headers jsonb, dedupe_key text, traceparent text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.enqueue(source text, tenant uuid, body jsonb, content_type text, headers jsonb, dedupe_key text, traceparent text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.enqueue(source text, tenant uuid, body text, content_type text, headers jsonb, dedupe_key text, traceparent text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.evict_rerouted(keep_ms bigint, max_bytes bigint) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.exclude_vacuum(VARIADIC tables text[]) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.expire_reroutes(before bigint) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.forget_dedupe_keys(ids bytea[]) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.hook_size(request text, body bytea) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.is_finished(seq bigint) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.last_ended_hook(of_tenant text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.lock_config() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.log_config() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.may_claim(node dispatch.nodes) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.measure_backlog() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.measure_hooks() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.next_hook() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.next_inbox_turn() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.notify_nodes() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.now_ms() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.owner_of(sink text, tenant text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.partitioned_days() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.queue_filtered_for_sweep() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.queue_for_sweep() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.reject_outdated_node() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.reserve_dedupe_key(of_tenant text, of_source text, digest bytea, id bytea, at bigint) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.share_quarantine() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.stamp_error() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.storable_headers(headers jsonb) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.tally() FROM PUBLIC;
