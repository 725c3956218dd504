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
CREATE FUNCTION dispatch.accept_late() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    AS $$
BEGIN
    IF clock_timestamp() > now() + interval '0.5 s' THEN
        UPDATE deliveries SET due = now_ms() WHERE hook = new.hook AND sink = new.sink;
    END IF;
    RETURN NULL;
END $$;
CREATE FUNCTION dispatch.enqueue(source text, tenant text, body bytea, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text) RETURNS uuid
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    AS $_$
#variable_conflict use_column
DECLARE
    hook bigint := next_hook();
    at bigint := hook >> 20;
    first uuid;
    -- Version 7: begins with the time.
    id bytea := set_bit(set_bit(overlay(uuid_send(gen_random_uuid()) PLACING substring(int8send(at) FROM 3) FROM 1), 52, 1), 53, 1);
BEGIN
    IF coalesce(source, '') = '' OR body IS NULL THEN
        RAISE 'dispatch.enqueue needs a source and a body' USING ERRCODE = 'null_value_not_allowed';
    END IF;
    tenant := coalesce(nullif(tenant, ''), 'default');
    IF tenant !~ '^[A-Za-z0-9_-]{1,64}$' THEN
        RAISE 'dispatch.enqueue: expected a tenant of up to 64 letters, digits, dashes and underscores'
            USING ERRCODE = 'invalid_parameter_value';
    END IF;
    dedupe_key := nullif(dedupe_key, '');
    IF dedupe_key IS NOT NULL THEN
        -- As over HTTP: the same event is one hook for three days.
        INSERT INTO repeats VALUES(tenant, source, sha256(convert_to(dedupe_key, 'UTF8')), id, at + 259200000)
        ON CONFLICT ON CONSTRAINT repeats_pkey DO UPDATE SET hook = excluded.hook, expires = excluded.expires
            WHERE repeats.expires <= now_ms();
        IF NOT FOUND THEN
            SELECT encode(r.hook, 'hex')::uuid INTO first FROM repeats r WHERE r.tenant = enqueue.tenant
                AND r.source = enqueue.source AND r.key = sha256(convert_to(dedupe_key, 'UTF8'));
            RETURN first;
        END IF;
    END IF;
    INSERT INTO hooks VALUES(hook, id, at, source, tenant, json_build_object(
        'received_at', at, 'method', 'POST', 'path', '', 'content_type', content_type, 'dedupe_key', dedupe_key,
        'headers', (SELECT coalesce(json_agg(json_build_array(key, value)), '[]') FROM jsonb_each_text(headers)
            -- Nor over HTTP are secrets kept.
            WHERE value IS NOT NULL AND lower(key) !~ '^((proxy-)?authorization|(set-)?cookie|x-(api-key|auth-token|gitlab-token|hook-secret))$'),
        'verification', json_build_array('skipped', false), 'traceparent', traceparent,
        'sha256', encode(sha256(body), 'hex')), body);
    INSERT INTO deliveries(hook, sink, tenant, state, due) VALUES(hook, '(unrouted)', tenant, 0, at);
    PERFORM notify_nodes();
    RETURN encode(id, 'hex')::uuid;
END $_$;
CREATE FUNCTION dispatch.enqueue(source text, tenant text, body json, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text) RETURNS uuid
    LANGUAGE sql
    AS $$ SELECT dispatch.enqueue(source, tenant, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent) $$;
CREATE FUNCTION dispatch.enqueue(source text, tenant text, body jsonb, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text) RETURNS uuid
    LANGUAGE sql
    AS $$ SELECT dispatch.enqueue(source, tenant, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent) $$;
CREATE FUNCTION dispatch.enqueue(source text, tenant text, body text, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text) RETURNS uuid
    LANGUAGE sql
    AS $$ SELECT dispatch.enqueue(source, tenant, convert_to(body, 'UTF8'), content_type, headers, dedupe_key, traceparent) $$;
CREATE FUNCTION dispatch.make_partitions() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    SET lock_timeout TO '100ms'
    AS $$
DECLARE
    day_ms CONSTANT bigint := 86400000;
    part record;
BEGIN
    FOR part IN
        SELECT parent, parent || '_' || day AS name, (day * day_ms) << 20 AS first, ((day + 1) * day_ms) << 20 AS next
        FROM generate_series(now_ms() / day_ms, now_ms() / day_ms + 3) day, unnest(ARRAY['hooks', 'deliveries', 'failures']) parent
        WHERE to_regclass(parent || '_' || day) IS NULL
    LOOP
        BEGIN
            EXECUTE format('CREATE TABLE %I PARTITION OF %I FOR VALUES FROM (%s) TO (%s) '
                || 'WITH (fillfactor = %s, autovacuum_vacuum_scale_factor = 0.02)', part.name, part.parent, part.first, part.next,
                -- A claim then changes no index.
                CASE part.parent WHEN 'deliveries' THEN 70 ELSE 100 END);
        EXCEPTION
            -- The next call tries again. What came before a day had its partition stays where it is.
            WHEN lock_not_available OR check_violation THEN NULL;
        END;
    END LOOP;
END $$;
CREATE FUNCTION dispatch.next_hook() RETURNS bigint
    LANGUAGE sql
    AS $$SELECT (dispatch.now_ms() << 20) | (nextval('dispatch.hook_count') & 1048575)$$;
CREATE FUNCTION dispatch.notify_nodes() RETURNS void
    LANGUAGE sql
    AS $$
    SELECT pg_notify('dispatch', left(setval('notified_at', now_ms())::text, 0)) FROM notified_at WHERE last_value < now_ms() - 50
$$;
CREATE FUNCTION dispatch.now_ms() RETURNS bigint
    LANGUAGE sql PARALLEL SAFE
    AS $$SELECT (extract(epoch FROM clock_timestamp()) * 1000)::bigint$$;
CREATE FUNCTION dispatch.sweep(before bigint, now boolean) RETURNS boolean
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'dispatch', 'pg_temp'
    SET lock_timeout TO '100ms'
    AS $_$
DECLARE
    day_ms CONSTANT bigint := 86400000;
    day bigint;
    last bigint := CASE WHEN now THEN before ELSE before / day_ms * day_ms END << 20;
    needed text;
    stay bigint[];
    size bigint;
    found bigint;
BEGIN
    FOR day IN
        SELECT substr(relname, 7)::bigint FROM pg_inherits JOIN pg_class ON pg_class.oid = inhrelid
        WHERE inhparent = 'hooks'::regclass AND relname ~ '^hooks_[0-9]+$' AND (substr(relname, 7)::bigint + 1) * day_ms <= before
    LOOP
        BEGIN
            -- Each half has an index.
            needed := format('SELECT coalesce(array_agg(hook), ''{}'') FROM (SELECT hook FROM %1$I WHERE state = 0 '
                || 'UNION SELECT hook FROM %1$I WHERE state = 2 LIMIT 10001) d', 'deliveries_' || day);
            EXECUTE needed INTO stay;
            EXECUTE format('SELECT coalesce(sum(octet_length(body)), 0) FROM %I WHERE seq = ANY($1)', 'hooks_' || day) USING stay INTO size;
            CONTINUE WHEN cardinality(stay) > 10000 OR size > 16777216;
            EXECUTE format('UPDATE claims SET gone_at = now_ms() WHERE gone_at IS NULL '
                || 'AND EXISTS(SELECT 1 FROM %I WHERE id = claims.hook AND seq <> ALL($1))', 'hooks_' || day) USING stay;
            -- An event whose dead letters were discarded may come again.
            EXECUTE format('DELETE FROM repeats WHERE hook IN (SELECT id FROM %I WHERE seq IN (SELECT hook FROM %I WHERE state = 3) '
                || 'AND seq <> ALL($1))', 'hooks_' || day, 'deliveries_' || day) USING stay;
            -- In the order in which hooks are kept and claimed, and for a moment: nothing is searched meanwhile.
            LOCK TABLE ONLY hooks, ONLY deliveries, ONLY failures IN ACCESS EXCLUSIVE MODE;
            EXECUTE needed INTO stay;
            -- Somebody may have sent one again since.
            EXECUTE format('UPDATE claims SET gone_at = NULL WHERE hook IN (SELECT id FROM %I WHERE seq = ANY($1))', 'hooks_' || day) USING stay;
            EXECUTE format('ALTER TABLE hooks DETACH PARTITION %I', 'hooks_' || day);
            EXECUTE format('ALTER TABLE deliveries DETACH PARTITION %I', 'deliveries_' || day);
            EXECUTE format('ALTER TABLE failures DETACH PARTITION %I', 'failures_' || day);
            EXECUTE format('INSERT INTO hooks_other SELECT * FROM %I WHERE seq = ANY($1)', 'hooks_' || day) USING stay;
            EXECUTE format('INSERT INTO deliveries_other SELECT * FROM %I WHERE hook = ANY($1)', 'deliveries_' || day) USING stay;
            EXECUTE format('INSERT INTO failures_other SELECT * FROM %I WHERE hook = ANY($1)', 'failures_' || day) USING stay;
            EXECUTE format('DROP TABLE %I, %I, %I', 'hooks_' || day, 'deliveries_' || day, 'failures_' || day);
            RETURN true;
        EXCEPTION
            -- A transaction is open that uses the tables, such as a backup: its hooks are deleted one by one.
            WHEN lock_not_available THEN EXIT;
        END;
    END LOOP;
    CREATE TEMP TABLE old ON COMMIT DROP AS
        SELECT seq, id FROM hooks WHERE seq < last
        AND NOT EXISTS(SELECT 1 FROM deliveries WHERE hook = seq AND state IN (0, 2)) ORDER BY seq LIMIT 5000;
    GET DIAGNOSTICS found = ROW_COUNT;
    -- Whoever sends one again waits, or has done so.
    PERFORM FROM deliveries WHERE hook IN (SELECT seq FROM old) FOR UPDATE;
    DELETE FROM old WHERE EXISTS(SELECT 1 FROM deliveries WHERE hook = seq AND state IN (0, 2));
    UPDATE claims SET gone_at = now_ms() WHERE gone_at IS NULL AND hook IN (SELECT id FROM old);
    DELETE FROM repeats WHERE hook IN (SELECT id FROM old JOIN deliveries ON hook = seq WHERE state = 3);
    DELETE FROM failures WHERE hook IN (SELECT seq FROM old);
    DELETE FROM deliveries WHERE hook IN (SELECT seq FROM old);
    DELETE FROM hooks WHERE seq IN (SELECT seq FROM old);
    RETURN found = 5000;
EXCEPTION
    -- A transaction is open that uses the tables: the next sweep tries again.
    WHEN lock_not_available THEN RETURN false;
END $_$;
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
    ELSE
        INSERT INTO dispatch.tallies SELECT sink, minute, waits, failed, dead, greatest(delivered, 0), greatest(dead, 0), 0 FROM (
            SELECT sink, sum(n * (state = 0)::integer) AS waits, sum(n * (state = 0 AND attempts > 0)::integer) AS failed,
                sum(n * (state = 2)::integer) AS dead, sum(n * (state = 1)::integer) AS delivered
            FROM (SELECT sink, state, attempts, 1 AS n FROM changed UNION ALL SELECT sink, state, attempts, -1 FROM old_rows) c
            GROUP BY sink) c
        WHERE (waits, failed, dead, delivered) <> (0, 0, 0, 0);
    END IF;
    RETURN NULL;
END $$;
SET default_tablespace = '';
SET default_table_access_method = heap;
CREATE TABLE dispatch.breakers (
    sink text NOT NULL COLLATE pg_catalog."C",
    tenant text NOT NULL COLLATE pg_catalog."C",
    until bigint NOT NULL
);
CREATE TABLE dispatch.claims (
    path text NOT NULL,
    hook bytea NOT NULL,
    sha256 text NOT NULL,
    gone_at bigint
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
    replay text
)
PARTITION BY RANGE (hook);
CREATE TABLE dispatch.deliveries_20089 (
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
    replay text
)
WITH (fillfactor='70', autovacuum_vacuum_scale_factor='0.02');
CREATE TABLE dispatch.deliveries_20090 (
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
    replay text
)
WITH (fillfactor='70', autovacuum_vacuum_scale_factor='0.02');
CREATE TABLE dispatch.deliveries_20091 (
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
    replay text
)
WITH (fillfactor='70', autovacuum_vacuum_scale_factor='0.02');
CREATE TABLE dispatch.deliveries_20092 (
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
    replay text
)
WITH (fillfactor='70', autovacuum_vacuum_scale_factor='0.02');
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
    replay text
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
    reason text NOT NULL
)
PARTITION BY RANGE (hook);
CREATE TABLE dispatch.failures_20089 (
    hook bigint NOT NULL,
    sink text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL,
    attempt bigint NOT NULL,
    took bigint NOT NULL,
    class text NOT NULL,
    outcome text NOT NULL,
    code text NOT NULL,
    reason text NOT NULL
)
WITH (fillfactor='100', autovacuum_vacuum_scale_factor='0.02');
CREATE TABLE dispatch.failures_20090 (
    hook bigint NOT NULL,
    sink text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL,
    attempt bigint NOT NULL,
    took bigint NOT NULL,
    class text NOT NULL,
    outcome text NOT NULL,
    code text NOT NULL,
    reason text NOT NULL
)
WITH (fillfactor='100', autovacuum_vacuum_scale_factor='0.02');
CREATE TABLE dispatch.failures_20091 (
    hook bigint NOT NULL,
    sink text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL,
    attempt bigint NOT NULL,
    took bigint NOT NULL,
    class text NOT NULL,
    outcome text NOT NULL,
    code text NOT NULL,
    reason text NOT NULL
)
WITH (fillfactor='100', autovacuum_vacuum_scale_factor='0.02');
CREATE TABLE dispatch.failures_20092 (
    hook bigint NOT NULL,
    sink text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL,
    attempt bigint NOT NULL,
    took bigint NOT NULL,
    class text NOT NULL,
    outcome text NOT NULL,
    code text NOT NULL,
    reason text NOT NULL
)
WITH (fillfactor='100', autovacuum_vacuum_scale_factor='0.02');
CREATE TABLE dispatch.failures_other (
    hook bigint NOT NULL,
    sink text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL,
    attempt bigint NOT NULL,
    took bigint NOT NULL,
    class text NOT NULL,
    outcome text NOT NULL,
    code text NOT NULL,
    reason text NOT NULL
);
CREATE SEQUENCE dispatch.hook_count
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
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
CREATE TABLE dispatch.hooks_20089 (
    seq bigint NOT NULL,
    id bytea NOT NULL,
    kept_at bigint NOT NULL,
    source text NOT NULL COLLATE pg_catalog."C",
    tenant text COLLATE pg_catalog."C",
    request text NOT NULL,
    body bytea NOT NULL
)
WITH (fillfactor='100', autovacuum_vacuum_scale_factor='0.02');
CREATE TABLE dispatch.hooks_20090 (
    seq bigint NOT NULL,
    id bytea NOT NULL,
    kept_at bigint NOT NULL,
    source text NOT NULL COLLATE pg_catalog."C",
    tenant text COLLATE pg_catalog."C",
    request text NOT NULL,
    body bytea NOT NULL
)
WITH (fillfactor='100', autovacuum_vacuum_scale_factor='0.02');
CREATE TABLE dispatch.hooks_20091 (
    seq bigint NOT NULL,
    id bytea NOT NULL,
    kept_at bigint NOT NULL,
    source text NOT NULL COLLATE pg_catalog."C",
    tenant text COLLATE pg_catalog."C",
    request text NOT NULL,
    body bytea NOT NULL
)
WITH (fillfactor='100', autovacuum_vacuum_scale_factor='0.02');
CREATE TABLE dispatch.hooks_20092 (
    seq bigint NOT NULL,
    id bytea NOT NULL,
    kept_at bigint NOT NULL,
    source text NOT NULL COLLATE pg_catalog."C",
    tenant text COLLATE pg_catalog."C",
    request text NOT NULL,
    body bytea NOT NULL
)
WITH (fillfactor='100', autovacuum_vacuum_scale_factor='0.02');
CREATE TABLE dispatch.hooks_other (
    seq bigint NOT NULL,
    id bytea NOT NULL,
    kept_at bigint NOT NULL,
    source text NOT NULL COLLATE pg_catalog."C",
    tenant text COLLATE pg_catalog."C",
    request text NOT NULL,
    body bytea NOT NULL
);
CREATE TABLE dispatch.last_errors (
    sink text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL,
    error text NOT NULL
);
CREATE TABLE dispatch.nodes (
    id bigint NOT NULL,
    leased_until bigint NOT NULL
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
CREATE TABLE dispatch.owners (
    sink text NOT NULL COLLATE pg_catalog."C",
    tenant text NOT NULL COLLATE pg_catalog."C",
    node bigint NOT NULL,
    is_back boolean NOT NULL
);
CREATE TABLE dispatch.pauses (
    sink text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL
);
CREATE TABLE dispatch.repeats (
    tenant text NOT NULL COLLATE pg_catalog."C",
    source text NOT NULL COLLATE pg_catalog."C",
    key bytea NOT NULL,
    hook bytea NOT NULL,
    expires bigint NOT NULL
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
    error text
);
CREATE TABLE dispatch.sources (
    tenant text NOT NULL COLLATE pg_catalog."C",
    name text NOT NULL COLLATE pg_catalog."C",
    spec text NOT NULL
);
CREATE TABLE dispatch.tallies (
    sink text NOT NULL COLLATE pg_catalog."C",
    minute bigint NOT NULL,
    pending bigint NOT NULL,
    scheduled bigint NOT NULL,
    dead bigint NOT NULL,
    delivered bigint NOT NULL,
    died bigint NOT NULL,
    accepted bigint NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='1000');
CREATE TABLE dispatch.version (
    version bigint NOT NULL
);
ALTER TABLE ONLY dispatch.deliveries ATTACH PARTITION dispatch.deliveries_20089 FOR VALUES FROM ('1820002458009600000') TO ('1820093054976000000');
ALTER TABLE ONLY dispatch.deliveries ATTACH PARTITION dispatch.deliveries_20090 FOR VALUES FROM ('1820093054976000000') TO ('1820183651942400000');
ALTER TABLE ONLY dispatch.deliveries ATTACH PARTITION dispatch.deliveries_20091 FOR VALUES FROM ('1820183651942400000') TO ('1820274248908800000');
ALTER TABLE ONLY dispatch.deliveries ATTACH PARTITION dispatch.deliveries_20092 FOR VALUES FROM ('1820274248908800000') TO ('1820364845875200000');
ALTER TABLE ONLY dispatch.deliveries ATTACH PARTITION dispatch.deliveries_other DEFAULT;
ALTER TABLE ONLY dispatch.failures ATTACH PARTITION dispatch.failures_20089 FOR VALUES FROM ('1820002458009600000') TO ('1820093054976000000');
ALTER TABLE ONLY dispatch.failures ATTACH PARTITION dispatch.failures_20090 FOR VALUES FROM ('1820093054976000000') TO ('1820183651942400000');
ALTER TABLE ONLY dispatch.failures ATTACH PARTITION dispatch.failures_20091 FOR VALUES FROM ('1820183651942400000') TO ('1820274248908800000');
ALTER TABLE ONLY dispatch.failures ATTACH PARTITION dispatch.failures_20092 FOR VALUES FROM ('1820274248908800000') TO ('1820364845875200000');
ALTER TABLE ONLY dispatch.failures ATTACH PARTITION dispatch.failures_other DEFAULT;
ALTER TABLE ONLY dispatch.hooks ATTACH PARTITION dispatch.hooks_20089 FOR VALUES FROM ('1820002458009600000') TO ('1820093054976000000');
ALTER TABLE ONLY dispatch.hooks ATTACH PARTITION dispatch.hooks_20090 FOR VALUES FROM ('1820093054976000000') TO ('1820183651942400000');
ALTER TABLE ONLY dispatch.hooks ATTACH PARTITION dispatch.hooks_20091 FOR VALUES FROM ('1820183651942400000') TO ('1820274248908800000');
ALTER TABLE ONLY dispatch.hooks ATTACH PARTITION dispatch.hooks_20092 FOR VALUES FROM ('1820274248908800000') TO ('1820364845875200000');
ALTER TABLE ONLY dispatch.hooks ATTACH PARTITION dispatch.hooks_other DEFAULT;
INSERT INTO dispatch.claims VALUES ('main/01JGFJK3PM60W8VCEADVN2E000', '\x01941f298ed47063a871a57473254bdd', '86224ec4bcb50b7018a6992401e147fdeeb829eeed9a7454edd3b484679b93de', NULL);
INSERT INTO dispatch.deliveries_20089 VALUES (1820002462869749761, 'missing', 'missing', 3, 0, 1, 1735689604719, NULL, 1735689604681, 32, 'config', 'QueueDoesNotExist', NULL, NULL);
INSERT INTO dispatch.deliveries_20089 VALUES (1820002463061639170, 'main', 'main', 1, 0, 1, 1735689604899, NULL, 1735689604833, 56, NULL, NULL, 'ef76bb88-8e59-44c4-8ba2-4817168f92d2', NULL);
INSERT INTO dispatch.deliveries_20089 VALUES (1820002463067930627, 'main', 'main', 1, 0, 1, 1735689604939, NULL, 1735689604860, 76, NULL, NULL, '4cc1eec5-7015-4ff5-815f-baca66a96553', NULL);
INSERT INTO dispatch.deliveries_20089 VALUES (1820002463100436485, 'down', 'down', 0, 0, 1, 1735689856392, NULL, 1735689604892, 44, 'transient', 'ConnectFailed', NULL, NULL);
INSERT INTO dispatch.deliveries_20089 VALUES (1820002463146573830, 'acme.managed.log-e3b0c442', 'acme', 1, 0, 1, 1735689604946, NULL, 1735689604938, 7, NULL, NULL, NULL, NULL);
INSERT INTO dispatch.deliveries_20089 VALUES (1820002463146573830, 'main', 'acme', 1, 0, 1, 1735689604971, NULL, 1735689604937, 28, NULL, NULL, 'e145fc5e-0262-48d2-8a33-0474846667bf', NULL);
INSERT INTO dispatch.deliveries_20089 VALUES (1820002463300714504, 'paused', 'paused', 0, 0, 0, 1735689605046, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO dispatch.deliveries_20089 VALUES (1820002463289180167, 'down', 'down', 0, 0, 1, 1735689905090, NULL, 1735689605049, 35, 'transient', 'ConnectFailed', NULL, NULL);
INSERT INTO dispatch.deliveries_20089 VALUES (1820002463083659268, 'missing', 'missing', 2, 0, 1, 1735689605185, NULL, 1735689605154, 30, 'config', 'QueueDoesNotExist', NULL, '01941f29-8fb9-76e5-908a-2167f1f61b56');
INSERT INTO dispatch.deliveries_20089 VALUES (1820002469082562569, '(unrouted)', 'main', 0, 0, 0, 1735689610560, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO dispatch.failures_20089 VALUES (1820002462869749761, 'missing', 1735689604720, 1, 32, 'config', 'not_stored', 'QueueDoesNotExist', 'create the queue or correct queue_url; the sink never creates one (queue http://127.0.0.1:37315/000000000000/missing); the service says: the specified queue does not exist');
INSERT INTO dispatch.failures_20089 VALUES (1820002463100436485, 'down', 1735689604940, 1, 44, 'transient', 'not_stored', 'ConnectFailed', 'no connection to http://127.0.0.1:46067: check endpoint and the queue''s URL, the network, and http.proxy and http.root_certificates where they are set: error sending request: client error (Connect): tcp connect error: Connection refused (os error 111)');
INSERT INTO dispatch.failures_20089 VALUES (1820002463083659268, 'missing', 1735689604940, 1, 44, 'config', 'not_stored', 'QueueDoesNotExist', 'create the queue or correct queue_url; the sink never creates one (queue http://127.0.0.1:37315/000000000000/missing); the service says: the specified queue does not exist');
INSERT INTO dispatch.failures_20089 VALUES (1820002463289180167, 'down', 1735689605090, 1, 35, 'transient', 'not_stored', 'ConnectFailed', 'no connection to http://127.0.0.1:46067: check endpoint and the queue''s URL, the network, and http.proxy and http.root_certificates where they are set: error sending request: client error (Connect): tcp connect error: Connection refused (os error 111)');
INSERT INTO dispatch.failures_20089 VALUES (1820002463083659268, 'missing', 1735689605186, 1, 30, 'config', 'not_stored', 'QueueDoesNotExist', 'create the queue or correct queue_url; the sink never creates one (queue http://127.0.0.1:37315/000000000000/missing); the service says: the specified queue does not exist');
INSERT INTO dispatch.hooks_20089 VALUES (1820002462869749761, '\x01941f298e0f77cabac1e90e3bf4bf5d', 1735689604635, 'shop', 'missing', '{"received_at":1735689604623,"method":"POST","path":"/webhooks/missing/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","discarded"]],"content_type":"application/octet-stream","dedupe_key":"discarded","idempotency_key":"missing:shop:discarded","verification":["skipped",false],"sha256":"1fcc4b37141c12bdbd26dde9b38274d3722510565931d89e3e43526c2ea68feb"}', '\x646973636172646564');
INSERT INTO dispatch.hooks_20089 VALUES (1820002463061639170, '\x01941f298ed07793bf0ada1e40203c87', 1735689604818, 'shop', 'main', '{"received_at":1735689604816,"method":"POST","path":"/webhooks/main/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","delivered"]],"content_type":"application/octet-stream","dedupe_key":"delivered","idempotency_key":"main:shop:delivered","verification":["skipped",false],"sha256":"373e0712c83cffe15ff427b60e788b549f82496fe5fd5391f7921832b04c6b20"}', '\x64656c697665726564');
INSERT INTO dispatch.hooks_20089 VALUES (1820002463067930627, '\x01941f298ed47063a871a57473254bdd', 1735689604824, 'shop', 'main', '{"received_at":1735689604820,"method":"POST","path":"/webhooks/main/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","large"]],"content_type":"application/octet-stream","dedupe_key":"large","idempotency_key":"main:shop:large","verification":["skipped",false],"sha256":"86224ec4bcb50b7018a6992401e147fdeeb829eeed9a7454edd3b484679b93de"}', '\x6c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c61726765206c6172676520');
INSERT INTO dispatch.hooks_20089 VALUES (1820002463083659268, '\x01941f298ee47346977f103f4eca36e3', 1735689604839, 'shop', 'missing', '{"received_at":1735689604836,"method":"POST","path":"/webhooks/missing/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","dead"]],"content_type":"application/octet-stream","dedupe_key":"dead","idempotency_key":"missing:shop:dead","verification":["skipped",false],"sha256":"6745480df8578c0112a2ac86e3de0953b58f5112052bfd6e9e406d75fd2ea6cd"}', '\x646561643a205ac3bc72696368');
INSERT INTO dispatch.hooks_20089 VALUES (1820002463100436485, '\x01941f298ef47fd291065f42bbbc7aa0', 1735689604855, 'shop', 'down', '{"received_at":1735689604852,"method":"POST","path":"/webhooks/down/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","retrying"]],"content_type":"application/octet-stream","dedupe_key":"retrying","idempotency_key":"down:shop:retrying","verification":["skipped",false],"sha256":"66e11022d98ccacefb7fd99f9eedc2e877da472ad46bad0f331ead6786f76a32"}', '\x7265747279696e67');
INSERT INTO dispatch.hooks_20089 VALUES (1820002463146573830, '\x01941f298efd7790a01c1f22d4c273b9', 1735689604899, 'acme.managed', 'acme', '{"received_at":1735689604861,"method":"POST","path":"/webhooks/acme.managed","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","api"]],"content_type":"application/octet-stream","dedupe_key":"api","idempotency_key":"acme:acme.managed:api","verification":["ok",false],"sha256":"14c2529eb4498c5d1ffd6915d05bf58a91bdda796af59f41d480d11c099d0479"}', '\x617069');
INSERT INTO dispatch.hooks_20089 VALUES (1820002463289180167, '\x01941f298faa73e09e4f3fc300a54167', 1735689605035, 'shop', 'down', '{"received_at":1735689605033,"method":"POST","path":"/webhooks/down/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","behind"]],"content_type":"application/octet-stream","dedupe_key":"behind","idempotency_key":"down:shop:behind","verification":["skipped",false],"sha256":"b1b886ce5f5750a00ae3dd003702a16e4916e6830987e03094cbbf699cb0fae1"}', '\x626568696e64');
INSERT INTO dispatch.hooks_20089 VALUES (1820002463300714504, '\x01941f298fb57772bc6d38f07395919f', 1735689605046, 'shop', 'paused', '{"received_at":1735689605045,"method":"POST","path":"/webhooks/paused/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","paused"]],"content_type":"application/octet-stream","dedupe_key":"paused","idempotency_key":"paused:shop:paused","verification":["skipped",false],"sha256":"899e49ab54024ffa4ade59a355ffcb7a3b50291e22d8e7a0d67d79d448d21b05"}', '\xff00706175736564');
INSERT INTO dispatch.hooks_20089 VALUES (1820002469082562569, '\x01941f29a540748cb9dc0313c3e7225d', 1735689610560, 'shop', 'main', '{"received_at" : 1735689610560, "method" : "POST", "path" : "", "content_type" : "application/json", "dedupe_key" : "sql", "headers" : [], "verification" : ["skipped", false], "traceparent" : null, "sha256" : "4ec7c53222c8a758c722e2111541035ce700d5ae7bd0898c5f1b1a743e6450fd"}', '\x73716c');
INSERT INTO dispatch.last_errors VALUES ('down', 1735689605096, '{"class":"transient","outcome":"not_stored","code":"ConnectFailed","reason":"no connection to http://127.0.0.1:46067: check endpoint and the queue''s URL, the network, and http.proxy and http.root_certificates where they are set: error sending request: client error (Connect): tcp connect error: Connection refused (os error 111)","at":1735689605096,"since":1735689604946,"hook":"01941f29-8faa-73e0-9e4f-3fc300a54167"}');
INSERT INTO dispatch.last_errors VALUES ('missing', 1735689605190, '{"class":"config","outcome":"not_stored","code":"QueueDoesNotExist","reason":"create the queue or correct queue_url; the sink never creates one (queue http://127.0.0.1:37315/000000000000/missing); the service says: the specified queue does not exist","at":1735689605190,"since":1735689604730,"hook":"01941f29-8ee4-7346-977f-103f4eca36e3"}');
INSERT INTO dispatch.nodes OVERRIDING SYSTEM VALUE VALUES (1, 1735689625247);
INSERT INTO dispatch.owners VALUES ('missing', 'missing', -1, false);
INSERT INTO dispatch.owners VALUES ('down', 'down', -1, false);
INSERT INTO dispatch.owners VALUES ('main', 'main', -1, false);
INSERT INTO dispatch.owners VALUES ('acme.managed.log-e3b0c442', 'acme', -1, false);
INSERT INTO dispatch.pauses VALUES ('paused', 1735689604606);
INSERT INTO dispatch.repeats VALUES ('missing', 'shop', '\x1fcc4b37141c12bdbd26dde9b38274d3722510565931d89e3e43526c2ea68feb', '\x01941f298e0f77cabac1e90e3bf4bf5d', 7258118400000);
INSERT INTO dispatch.repeats VALUES ('main', 'shop', '\x373e0712c83cffe15ff427b60e788b549f82496fe5fd5391f7921832b04c6b20', '\x01941f298ed07793bf0ada1e40203c87', 7258118400000);
INSERT INTO dispatch.repeats VALUES ('main', 'shop', '\xd35c416a85b807e9b5384915d6ebb4a9f7352713efd89857b45a242f473728a9', '\x01941f298ed47063a871a57473254bdd', 7258118400000);
INSERT INTO dispatch.repeats VALUES ('missing', 'shop', '\x28a3a5e81d1e89f0efc70b63bf717b921373fc7fac70bc1b7e4d466799c0c6b0', '\x01941f298ee47346977f103f4eca36e3', 7258118400000);
INSERT INTO dispatch.repeats VALUES ('down', 'shop', '\x66e11022d98ccacefb7fd99f9eedc2e877da472ad46bad0f331ead6786f76a32', '\x01941f298ef47fd291065f42bbbc7aa0', 7258118400000);
INSERT INTO dispatch.repeats VALUES ('acme', 'acme.managed', '\x14c2529eb4498c5d1ffd6915d05bf58a91bdda796af59f41d480d11c099d0479', '\x01941f298efd7790a01c1f22d4c273b9', 7258118400000);
INSERT INTO dispatch.repeats VALUES ('down', 'shop', '\xb1b886ce5f5750a00ae3dd003702a16e4916e6830987e03094cbbf699cb0fae1', '\x01941f298faa73e09e4f3fc300a54167', 7258118400000);
INSERT INTO dispatch.repeats VALUES ('paused', 'shop', '\xa7a9dc5bcf71adb2edc202814060a5ab6fca515382e9f1133dcc47d52d9090a2', '\x01941f298fb57772bc6d38f07395919f', 7258118400000);
INSERT INTO dispatch.repeats VALUES ('main', 'shop', '\x4ec7c53222c8a758c722e2111541035ce700d5ae7bd0898c5f1b1a743e6450fd', '\x01941f29a540748cb9dc0313c3e7225d', 7258118400000);
INSERT INTO dispatch.replays VALUES ('01941f29-8fb9-76e5-908a-2167f1f61b56', 'done', '{}', 1000, 2000, 1735689605057, 1735689605212, 1735689605212, 1, 1, 0, 1, 0, 0, NULL);
INSERT INTO dispatch.sources VALUES ('acme', 'managed', '{"dedupe":{"header":"X-Event-Id"},"sinks":[{"name":"main","type":"configured"},{"type":"log"}],"verify":{"location":"bearer","secret":"fixture-token","type":"token"}}');
INSERT INTO dispatch.tallies VALUES ('', 28928160, 0, 0, 0, 0, 0, 1);
INSERT INTO dispatch.tallies VALUES ('missing', 28928160, 1, 0, 0, 0, 0, 0);
INSERT INTO dispatch.tallies VALUES ('missing', 28928160, -1, 0, 1, 0, 1, 0);
INSERT INTO dispatch.tallies VALUES ('missing', 28928160, 0, 0, -1, 0, 0, 0);
INSERT INTO dispatch.tallies VALUES ('', 28928160, 0, 0, 0, 0, 0, 1);
INSERT INTO dispatch.tallies VALUES ('main', 28928160, 1, 0, 0, 0, 0, 0);
INSERT INTO dispatch.tallies VALUES ('', 28928160, 0, 0, 0, 0, 0, 1);
INSERT INTO dispatch.tallies VALUES ('main', 28928160, 1, 0, 0, 0, 0, 0);
INSERT INTO dispatch.tallies VALUES ('', 28928160, 0, 0, 0, 0, 0, 1);
INSERT INTO dispatch.tallies VALUES ('missing', 28928160, 1, 0, 0, 0, 0, 0);
INSERT INTO dispatch.tallies VALUES ('', 28928160, 0, 0, 0, 0, 0, 1);
INSERT INTO dispatch.tallies VALUES ('down', 28928160, 1, 0, 0, 0, 0, 0);
INSERT INTO dispatch.tallies VALUES ('main', 28928160, -1, 0, 0, 1, 0, 0);
INSERT INTO dispatch.tallies VALUES ('', 28928160, 0, 0, 0, 0, 0, 1);
INSERT INTO dispatch.tallies VALUES ('acme.managed.log-e3b0c442', 28928160, 1, 0, 0, 0, 0, 0);
INSERT INTO dispatch.tallies VALUES ('main', 28928160, 1, 0, 0, 0, 0, 0);
INSERT INTO dispatch.tallies VALUES ('missing', 28928160, -1, 0, 1, 0, 1, 0);
INSERT INTO dispatch.tallies VALUES ('down', 28928160, 0, 1, 0, 0, 0, 0);
INSERT INTO dispatch.tallies VALUES ('main', 28928160, -1, 0, 0, 1, 0, 0);
INSERT INTO dispatch.tallies VALUES ('acme.managed.log-e3b0c442', 28928160, -1, 0, 0, 1, 0, 0);
INSERT INTO dispatch.tallies VALUES ('main', 28928160, -1, 0, 0, 1, 0, 0);
INSERT INTO dispatch.tallies VALUES ('', 28928160, 0, 0, 0, 0, 0, 1);
INSERT INTO dispatch.tallies VALUES ('down', 28928160, 1, 0, 0, 0, 0, 0);
INSERT INTO dispatch.tallies VALUES ('', 28928160, 0, 0, 0, 0, 0, 1);
INSERT INTO dispatch.tallies VALUES ('paused', 28928160, 1, 0, 0, 0, 0, 0);
INSERT INTO dispatch.tallies VALUES ('down', 28928160, 0, 1, 0, 0, 0, 0);
INSERT INTO dispatch.tallies VALUES ('missing', 28928160, 1, 0, -1, 0, 0, 0);
INSERT INTO dispatch.tallies VALUES ('missing', 28928160, -1, 0, 1, 0, 1, 0);
INSERT INTO dispatch.tallies VALUES ('', 28928160, 0, 0, 0, 0, 0, 1);
INSERT INTO dispatch.tallies VALUES ('(unrouted)', 28928160, 1, 0, 0, 0, 0, 0);
INSERT INTO dispatch.version VALUES (1);
SELECT pg_catalog.setval('dispatch.hook_count', 9, true);
SELECT pg_catalog.setval('dispatch.nodes_id_seq', 1, true);
SELECT pg_catalog.setval('dispatch.notified_at', 1735689610566, true);
ALTER TABLE ONLY dispatch.breakers
    ADD CONSTRAINT breakers_pkey PRIMARY KEY (sink, tenant);
ALTER TABLE ONLY dispatch.claims
    ADD CONSTRAINT claims_pkey PRIMARY KEY (path);
ALTER TABLE ONLY dispatch.deliveries
    ADD CONSTRAINT deliveries_pkey PRIMARY KEY (hook, sink);
ALTER TABLE ONLY dispatch.deliveries_20089
    ADD CONSTRAINT deliveries_20089_pkey PRIMARY KEY (hook, sink);
ALTER TABLE ONLY dispatch.deliveries_20090
    ADD CONSTRAINT deliveries_20090_pkey PRIMARY KEY (hook, sink);
ALTER TABLE ONLY dispatch.deliveries_20091
    ADD CONSTRAINT deliveries_20091_pkey PRIMARY KEY (hook, sink);
ALTER TABLE ONLY dispatch.deliveries_20092
    ADD CONSTRAINT deliveries_20092_pkey PRIMARY KEY (hook, sink);
ALTER TABLE ONLY dispatch.deliveries_other
    ADD CONSTRAINT deliveries_other_pkey PRIMARY KEY (hook, sink);
ALTER TABLE ONLY dispatch.failures
    ADD CONSTRAINT failures_pkey PRIMARY KEY (hook, sink, at, attempt);
ALTER TABLE ONLY dispatch.failures_20089
    ADD CONSTRAINT failures_20089_pkey PRIMARY KEY (hook, sink, at, attempt);
ALTER TABLE ONLY dispatch.failures_20090
    ADD CONSTRAINT failures_20090_pkey PRIMARY KEY (hook, sink, at, attempt);
ALTER TABLE ONLY dispatch.failures_20091
    ADD CONSTRAINT failures_20091_pkey PRIMARY KEY (hook, sink, at, attempt);
ALTER TABLE ONLY dispatch.failures_20092
    ADD CONSTRAINT failures_20092_pkey PRIMARY KEY (hook, sink, at, attempt);
ALTER TABLE ONLY dispatch.failures_other
    ADD CONSTRAINT failures_other_pkey PRIMARY KEY (hook, sink, at, attempt);
ALTER TABLE ONLY dispatch.hooks
    ADD CONSTRAINT hooks_pkey PRIMARY KEY (seq);
ALTER TABLE ONLY dispatch.hooks_20089
    ADD CONSTRAINT hooks_20089_pkey PRIMARY KEY (seq);
ALTER TABLE ONLY dispatch.hooks_20090
    ADD CONSTRAINT hooks_20090_pkey PRIMARY KEY (seq);
ALTER TABLE ONLY dispatch.hooks_20091
    ADD CONSTRAINT hooks_20091_pkey PRIMARY KEY (seq);
ALTER TABLE ONLY dispatch.hooks_20092
    ADD CONSTRAINT hooks_20092_pkey PRIMARY KEY (seq);
ALTER TABLE ONLY dispatch.hooks_other
    ADD CONSTRAINT hooks_other_pkey PRIMARY KEY (seq);
ALTER TABLE ONLY dispatch.last_errors
    ADD CONSTRAINT last_errors_pkey PRIMARY KEY (sink);
ALTER TABLE ONLY dispatch.nodes
    ADD CONSTRAINT nodes_pkey PRIMARY KEY (id);
ALTER TABLE ONLY dispatch.owners
    ADD CONSTRAINT owners_pkey PRIMARY KEY (sink, tenant);
ALTER TABLE ONLY dispatch.pauses
    ADD CONSTRAINT pauses_pkey PRIMARY KEY (sink);
ALTER TABLE ONLY dispatch.repeats
    ADD CONSTRAINT repeats_pkey PRIMARY KEY (tenant, source, key);
ALTER TABLE ONLY dispatch.replays
    ADD CONSTRAINT replays_pkey PRIMARY KEY (id);
ALTER TABLE ONLY dispatch.sources
    ADD CONSTRAINT sources_pkey PRIMARY KEY (tenant, name);
CREATE INDEX claimed ON dispatch.claims USING btree (hook);
CREATE INDEX dead ON ONLY dispatch.deliveries USING btree (due, hook, sink) WHERE (state = 2);
CREATE INDEX deliveries_20089_due_hook_sink_idx ON dispatch.deliveries_20089 USING btree (due, hook, sink) WHERE (state = 2);
CREATE INDEX discarded ON ONLY dispatch.deliveries USING btree (hook) WHERE (state = 3);
CREATE INDEX deliveries_20089_hook_idx ON dispatch.deliveries_20089 USING btree (hook) WHERE (state = 3);
CREATE INDEX failing ON ONLY dispatch.deliveries USING btree (sink, first_at, tenant) WHERE ((state = 0) AND (attempts > 0));
CREATE INDEX deliveries_20089_sink_first_at_tenant_idx ON dispatch.deliveries_20089 USING btree (sink, first_at, tenant) WHERE ((state = 0) AND (attempts > 0));
CREATE INDEX due ON ONLY dispatch.deliveries USING btree (sink, tenant, due, hook) WHERE (state = 0);
CREATE INDEX deliveries_20089_sink_tenant_due_hook_idx ON dispatch.deliveries_20089 USING btree (sink, tenant, due, hook) WHERE (state = 0);
CREATE INDEX deliveries_20090_due_hook_sink_idx ON dispatch.deliveries_20090 USING btree (due, hook, sink) WHERE (state = 2);
CREATE INDEX deliveries_20090_hook_idx ON dispatch.deliveries_20090 USING btree (hook) WHERE (state = 3);
CREATE INDEX deliveries_20090_sink_first_at_tenant_idx ON dispatch.deliveries_20090 USING btree (sink, first_at, tenant) WHERE ((state = 0) AND (attempts > 0));
CREATE INDEX deliveries_20090_sink_tenant_due_hook_idx ON dispatch.deliveries_20090 USING btree (sink, tenant, due, hook) WHERE (state = 0);
CREATE INDEX deliveries_20091_due_hook_sink_idx ON dispatch.deliveries_20091 USING btree (due, hook, sink) WHERE (state = 2);
CREATE INDEX deliveries_20091_hook_idx ON dispatch.deliveries_20091 USING btree (hook) WHERE (state = 3);
CREATE INDEX deliveries_20091_sink_first_at_tenant_idx ON dispatch.deliveries_20091 USING btree (sink, first_at, tenant) WHERE ((state = 0) AND (attempts > 0));
CREATE INDEX deliveries_20091_sink_tenant_due_hook_idx ON dispatch.deliveries_20091 USING btree (sink, tenant, due, hook) WHERE (state = 0);
CREATE INDEX deliveries_20092_due_hook_sink_idx ON dispatch.deliveries_20092 USING btree (due, hook, sink) WHERE (state = 2);
CREATE INDEX deliveries_20092_hook_idx ON dispatch.deliveries_20092 USING btree (hook) WHERE (state = 3);
CREATE INDEX deliveries_20092_sink_first_at_tenant_idx ON dispatch.deliveries_20092 USING btree (sink, first_at, tenant) WHERE ((state = 0) AND (attempts > 0));
CREATE INDEX deliveries_20092_sink_tenant_due_hook_idx ON dispatch.deliveries_20092 USING btree (sink, tenant, due, hook) WHERE (state = 0);
CREATE INDEX deliveries_other_due_hook_sink_idx ON dispatch.deliveries_other USING btree (due, hook, sink) WHERE (state = 2);
CREATE INDEX deliveries_other_hook_idx ON dispatch.deliveries_other USING btree (hook) WHERE (state = 3);
CREATE INDEX deliveries_other_sink_first_at_tenant_idx ON dispatch.deliveries_other USING btree (sink, first_at, tenant) WHERE ((state = 0) AND (attempts > 0));
CREATE INDEX deliveries_other_sink_tenant_due_hook_idx ON dispatch.deliveries_other USING btree (sink, tenant, due, hook) WHERE (state = 0);
CREATE INDEX expires ON dispatch.repeats USING btree (expires);
CREATE INDEX gone ON dispatch.claims USING btree (gone_at) WHERE (gone_at IS NOT NULL);
CREATE INDEX hooks_id ON ONLY dispatch.hooks USING btree (id);
CREATE INDEX hooks_20089_id_idx ON dispatch.hooks_20089 USING btree (id);
CREATE INDEX hooks_20090_id_idx ON dispatch.hooks_20090 USING btree (id);
CREATE INDEX hooks_20091_id_idx ON dispatch.hooks_20091 USING btree (id);
CREATE INDEX hooks_20092_id_idx ON dispatch.hooks_20092 USING btree (id);
CREATE INDEX hooks_other_id_idx ON dispatch.hooks_other USING btree (id);
CREATE UNIQUE INDEX one_replay ON dispatch.replays USING btree (filter) WHERE (finished_at IS NULL);
CREATE INDEX repeated ON dispatch.repeats USING btree (hook);
ALTER INDEX dispatch.dead ATTACH PARTITION dispatch.deliveries_20089_due_hook_sink_idx;
ALTER INDEX dispatch.discarded ATTACH PARTITION dispatch.deliveries_20089_hook_idx;
ALTER INDEX dispatch.deliveries_pkey ATTACH PARTITION dispatch.deliveries_20089_pkey;
ALTER INDEX dispatch.failing ATTACH PARTITION dispatch.deliveries_20089_sink_first_at_tenant_idx;
ALTER INDEX dispatch.due ATTACH PARTITION dispatch.deliveries_20089_sink_tenant_due_hook_idx;
ALTER INDEX dispatch.dead ATTACH PARTITION dispatch.deliveries_20090_due_hook_sink_idx;
ALTER INDEX dispatch.discarded ATTACH PARTITION dispatch.deliveries_20090_hook_idx;
ALTER INDEX dispatch.deliveries_pkey ATTACH PARTITION dispatch.deliveries_20090_pkey;
ALTER INDEX dispatch.failing ATTACH PARTITION dispatch.deliveries_20090_sink_first_at_tenant_idx;
ALTER INDEX dispatch.due ATTACH PARTITION dispatch.deliveries_20090_sink_tenant_due_hook_idx;
ALTER INDEX dispatch.dead ATTACH PARTITION dispatch.deliveries_20091_due_hook_sink_idx;
ALTER INDEX dispatch.discarded ATTACH PARTITION dispatch.deliveries_20091_hook_idx;
ALTER INDEX dispatch.deliveries_pkey ATTACH PARTITION dispatch.deliveries_20091_pkey;
ALTER INDEX dispatch.failing ATTACH PARTITION dispatch.deliveries_20091_sink_first_at_tenant_idx;
ALTER INDEX dispatch.due ATTACH PARTITION dispatch.deliveries_20091_sink_tenant_due_hook_idx;
ALTER INDEX dispatch.dead ATTACH PARTITION dispatch.deliveries_20092_due_hook_sink_idx;
ALTER INDEX dispatch.discarded ATTACH PARTITION dispatch.deliveries_20092_hook_idx;
ALTER INDEX dispatch.deliveries_pkey ATTACH PARTITION dispatch.deliveries_20092_pkey;
ALTER INDEX dispatch.failing ATTACH PARTITION dispatch.deliveries_20092_sink_first_at_tenant_idx;
ALTER INDEX dispatch.due ATTACH PARTITION dispatch.deliveries_20092_sink_tenant_due_hook_idx;
ALTER INDEX dispatch.dead ATTACH PARTITION dispatch.deliveries_other_due_hook_sink_idx;
ALTER INDEX dispatch.discarded ATTACH PARTITION dispatch.deliveries_other_hook_idx;
ALTER INDEX dispatch.deliveries_pkey ATTACH PARTITION dispatch.deliveries_other_pkey;
ALTER INDEX dispatch.failing ATTACH PARTITION dispatch.deliveries_other_sink_first_at_tenant_idx;
ALTER INDEX dispatch.due ATTACH PARTITION dispatch.deliveries_other_sink_tenant_due_hook_idx;
ALTER INDEX dispatch.failures_pkey ATTACH PARTITION dispatch.failures_20089_pkey;
ALTER INDEX dispatch.failures_pkey ATTACH PARTITION dispatch.failures_20090_pkey;
ALTER INDEX dispatch.failures_pkey ATTACH PARTITION dispatch.failures_20091_pkey;
ALTER INDEX dispatch.failures_pkey ATTACH PARTITION dispatch.failures_20092_pkey;
ALTER INDEX dispatch.failures_pkey ATTACH PARTITION dispatch.failures_other_pkey;
ALTER INDEX dispatch.hooks_id ATTACH PARTITION dispatch.hooks_20089_id_idx;
ALTER INDEX dispatch.hooks_pkey ATTACH PARTITION dispatch.hooks_20089_pkey;
ALTER INDEX dispatch.hooks_id ATTACH PARTITION dispatch.hooks_20090_id_idx;
ALTER INDEX dispatch.hooks_pkey ATTACH PARTITION dispatch.hooks_20090_pkey;
ALTER INDEX dispatch.hooks_id ATTACH PARTITION dispatch.hooks_20091_id_idx;
ALTER INDEX dispatch.hooks_pkey ATTACH PARTITION dispatch.hooks_20091_pkey;
ALTER INDEX dispatch.hooks_id ATTACH PARTITION dispatch.hooks_20092_id_idx;
ALTER INDEX dispatch.hooks_pkey ATTACH PARTITION dispatch.hooks_20092_pkey;
ALTER INDEX dispatch.hooks_id ATTACH PARTITION dispatch.hooks_other_id_idx;
ALTER INDEX dispatch.hooks_pkey ATTACH PARTITION dispatch.hooks_other_pkey;
CREATE TRIGGER accepted AFTER INSERT ON dispatch.hooks REFERENCING NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.tally();
CREATE TRIGGER added AFTER INSERT ON dispatch.deliveries REFERENCING NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.tally();
CREATE TRIGGER changed AFTER UPDATE ON dispatch.deliveries REFERENCING OLD TABLE AS old_rows NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.tally();
CREATE CONSTRAINT TRIGGER late AFTER INSERT ON dispatch.deliveries DEFERRABLE INITIALLY DEFERRED FOR EACH ROW WHEN (((new.sink = '(unrouted)'::text) AND (new.state = 0))) EXECUTE FUNCTION dispatch.accept_late();
CREATE TRIGGER removed AFTER DELETE ON dispatch.deliveries REFERENCING OLD TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION dispatch.tally();
REVOKE ALL ON FUNCTION dispatch.accept_late() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.enqueue(source text, tenant text, body bytea, content_type text, headers jsonb, dedupe_key text, traceparent text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.enqueue(source text, tenant text, body json, content_type text, headers jsonb, dedupe_key text, traceparent text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.enqueue(source text, tenant text, body jsonb, content_type text, headers jsonb, dedupe_key text, traceparent text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.enqueue(source text, tenant text, body text, content_type text, headers jsonb, dedupe_key text, traceparent text) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.make_partitions() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.next_hook() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.notify_nodes() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.now_ms() FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.sweep(before bigint, now boolean) FROM PUBLIC;
REVOKE ALL ON FUNCTION dispatch.tally() FROM PUBLIC;
