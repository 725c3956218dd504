-- Version 2, first step: `enqueue` writes to an inbox, which nodes drain.
--
-- This step takes no lock that conflicts with an application's transaction, and is committed by
-- itself. Applications then use only `inbox` and `repeats`, so that locks on the other tables,
-- those of schema-2.sql included, cannot block them. It is idempotent, because it runs again if
-- the second step fails.

CREATE TABLE IF NOT EXISTS inbox(
    position     bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    enqueued_at  bigint NOT NULL,
    id           bytea NOT NULL,
    source       text,
    tenant       text,
    content_type text,
    headers      json,
    dedupe_key   text,
    traceparent  text,
    body         bytea                   -- NULL: a duplicate of the hook `id`
) WITH (
    autovacuum_vacuum_scale_factor = 0,
    autovacuum_vacuum_threshold = 1000,
    -- Truncation takes an exclusive lock.
    vacuum_truncate = false
);

CREATE OR REPLACE FUNCTION next_hook() RETURNS bigint LANGUAGE plpgsql AS $$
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

-- The headers that may be stored, as [name, value] pairs. Mirrors `is_ever_forwarded` in Rust.
CREATE OR REPLACE FUNCTION storable_headers(headers jsonb) RETURNS json LANGUAGE plpgsql AS $$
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

-- Reserves a dedupe key for three days. Returns the id of the hook that holds the key.
CREATE OR REPLACE FUNCTION reserve_dedupe_key(of_tenant text, of_source text, digest bytea, id bytea, at bigint)
RETURNS bytea LANGUAGE plpgsql AS $$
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

-- Accepts a hook in the calling transaction and returns its id. PL/pgSQL initializes each
-- expression once per transaction, so whatever can wait is left to `drain_inbox`.
CREATE OR REPLACE FUNCTION enqueue(source text, tenant text, body bytea, content_type text DEFAULT 'application/json',
    headers jsonb DEFAULT '{}', dedupe_key text DEFAULT NULL, traceparent text DEFAULT NULL) RETURNS uuid
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp AS $$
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

-- The other types of tenant and body. An untyped argument still resolves to text. Optional
-- parameters cannot be overloaded: a call that omits them would be ambiguous.
DO $do$
DECLARE
    types record;
BEGIN
    FOR types IN
        SELECT tenant, body
        FROM unnest(ARRAY['text', 'uuid', 'bigint']) tenant, unnest(ARRAY['bytea', 'text', 'json', 'jsonb']) body
        WHERE (tenant, body) <> ('text', 'bytea')
    LOOP
        -- Not LANGUAGE sql, whose body is parsed again for each unprepared call.
        EXECUTE format($function$
            CREATE OR REPLACE FUNCTION enqueue(source text, tenant %s, body %s, content_type text DEFAULT 'application/json',
                headers jsonb DEFAULT '{}', dedupe_key text DEFAULT NULL, traceparent text DEFAULT NULL) RETURNS uuid
            LANGUAGE plpgsql AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, %s, content_type, headers, dedupe_key, traceparent);
            END $$
            $function$,
            types.tenant,
            types.body,
            CASE types.body WHEN 'bytea' THEN 'body' ELSE $$convert_to(body::text, 'UTF8')$$ END);
    END LOOP;
END $do$;

-- Turns up to 1,000 inbox rows, or about 16 MiB, into hooks with an unrouted delivery. Returns the
-- first new pending delivery of each lane, and a row of nulls if it took only duplicates.
--
-- Hooks are numbered here, by one caller at a time. Those of a transaction therefore follow those
-- of every transaction that committed before it, however long either was open.
CREATE OR REPLACE FUNCTION drain_inbox() RETURNS TABLE(sink text, tenant text, due bigint, hook bigint)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp AS $$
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
    SELECT array_agg(position), array_agg(id) FILTER (WHERE is_duplicate) INTO positions, duplicates
    FROM (
        SELECT position, id, body IS NULL AS is_duplicate,
            sum(octet_length(body) + coalesce(pg_column_size(headers), 0))
                OVER (ORDER BY position ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS bytes_before
        FROM inbox ORDER BY position LIMIT 1000) oldest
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
            'dedupe_key', nullif(dedupe_key, ''),
            'headers', coalesce(headers, '[]'),
            'verification', json_build_array('skipped', false),
            'traceparent', traceparent,
            'sha256', encode(sha256(body), 'hex'))
        FROM numbered
        RETURNING seq, tenant)
    SELECT array_agg(seq), array_agg(tenant) INTO numbers, tenants FROM inserted;

    -- As over HTTP, a duplicate requeues the dead-lettered and discarded deliveries of its hook.
    IF duplicates IS NOT NULL THEN
        RETURN QUERY
        UPDATE deliveries SET state = 0, due = now_ms(), attempts = 0, first_at = NULL, replay = NULL
        WHERE state IN (2, 3) AND hook IN (SELECT seq FROM hooks WHERE id = ANY(duplicates))
        RETURNING sink, tenant, due, hook;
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

-- Nodes of version 1 do not know the inbox, but each runs an INSERT on `last_errors`, usually of
-- no rows, more than once a second. This trigger drains the inbox on their behalf.
CREATE OR REPLACE FUNCTION drain_inbox_for_version_1() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp AS $$
BEGIN
    WHILE clock_timestamp() < statement_timestamp() + interval '250 ms' LOOP
        PERFORM drain_inbox();
        EXIT WHEN NOT FOUND;
        NOTIFY dispatch;
    END LOOP;
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER drain_inbox BEFORE INSERT ON last_errors
    FOR EACH STATEMENT
    WHEN (coalesce(current_setting('dispatch.node_version', true), '') = '')
    EXECUTE FUNCTION drain_inbox_for_version_1();
