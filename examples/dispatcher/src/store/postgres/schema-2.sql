-- Version 2, second step; schema-2-inbox.sql is the first. No statement here scans a table.
-- Delivery states: 0 pending, 1 delivered, 2 dead-lettered, 3 discarded.
-- Trigger functions are SECURITY DEFINER, so that they work for any role that may change the table.

-- Autovacuum yields only to a session that has waited for `deadlock_timeout`, which is too long to
-- queue for an exclusive lock. This lock conflicts with vacuum, but not with reads or writes.
CREATE FUNCTION exclude_vacuum(VARIADIC tables text[]) RETURNS void LANGUAGE plpgsql SET lock_timeout = '3s' AS $$
DECLARE
    name text;
BEGIN
    FOREACH name IN ARRAY tables LOOP
        EXECUTE format('LOCK TABLE dispatch.%I IN SHARE UPDATE EXCLUSIVE MODE', name);
    END LOOP;
END $$;

SELECT exclude_vacuum('hooks', 'nodes', 'deliveries', 'tallies');
-- Waits for the transactions that called `enqueue` of version 1.
LOCK TABLE hooks, nodes, deliveries, tallies IN ACCESS EXCLUSIVE MODE;

DROP TRIGGER late ON deliveries;
DROP FUNCTION accept_late();

-- Without a replica identity, a publication FOR ALL TABLES makes UPDATE and DELETE fail.
ALTER TABLE tallies REPLICA IDENTITY FULL;
ALTER TABLE version REPLICA IDENTITY FULL;

-- Every sink that has been a tenant's own, so that a removed tenant's backlog is recognized.
CREATE TABLE tenant_sinks(
    tenant text COLLATE "C" NOT NULL,
    sink   text COLLATE "C" NOT NULL,
    PRIMARY KEY(tenant, sink)
);

---- Nodes

-- The schema version that the node was built for.
ALTER TABLE nodes ADD COLUMN version bigint NOT NULL DEFAULT 1;
-- The start time of the server with which the node last reconciled its claims.
ALTER TABLE nodes ADD COLUMN reconciled_with timestamptz NOT NULL DEFAULT pg_postmaster_start_time();

-- A promoted standby may lack a node's latest transactions. The node must reconcile before it takes
-- deliveries or passes a lane on, or a delivery whose release was lost would be overtaken.
CREATE FUNCTION may_claim(node nodes) RETURNS boolean LANGUAGE sql
    AS 'SELECT node.leased_until > dispatch.now_ms() AND node.reconciled_with = pg_postmaster_start_time()';

-- Features in use that an older node would get wrong.
CREATE TABLE features(name text PRIMARY KEY, min_version bigint NOT NULL);

CREATE FUNCTION reject_outdated_node() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp AS $$
DECLARE
    unsupported text := (SELECT string_agg(name, ', ') FROM features WHERE min_version > new.version);
BEGIN
    IF unsupported IS NOT NULL THEN
        RAISE 'this store uses %, which this version of the dispatcher does not support: upgrade the node', unsupported
            USING ERRCODE = 'feature_not_supported';
    END IF;
    RETURN new;
END $$;
CREATE TRIGGER outdated BEFORE INSERT ON nodes FOR EACH ROW EXECUTE FUNCTION reject_outdated_node();

-- Lists every hook of which a node of version 2 or later may hold a delivery, so that recovery
-- does not scan the backlog. Each claim adds a row, and the node compacts its rows every few
-- seconds. An index on `deliveries.node` would cost three index entries per claimed delivery.
CREATE TABLE claim_log(
    node  bigint NOT NULL REFERENCES nodes ON DELETE CASCADE,
    id    bigint GENERATED ALWAYS AS IDENTITY,
    hooks bigint[] NOT NULL,
    PRIMARY KEY(node, id)
);

---- Strict order

-- The pending deliveries that a claim has read, at sinks with `ordered = true`. Only the head of a
-- key is handed out. The others are parked: their `deliveries.due` is in the year 9999.
CREATE TABLE key_queue(
    hook    bigint NOT NULL,
    sink    text COLLATE "C" NOT NULL,
    tenant  text COLLATE "C" NOT NULL,
    key     text COLLATE "C" NOT NULL,
    due     bigint NOT NULL,             -- `deliveries.due` before it was parked
    is_head smallint NOT NULL,
    PRIMARY KEY(hook, sink)
) WITH (autovacuum_vacuum_scale_factor = 0.02);
-- The first entry of a key is its head or, while it has none, the next head.
CREATE INDEX key_order ON key_queue(key, sink, tenant, is_head DESC, hook);
CREATE UNIQUE INDEX key_heads ON key_queue(sink, tenant, key) WHERE is_head = 1;

-- A transaction locks a lane's row here before it changes the lane's part of `key_queue`.
-- Otherwise a delivery could be parked behind a head that is being removed, and stay parked.
CREATE TABLE strict_lanes(
    sink   text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    PRIMARY KEY(sink, tenant)
);

-- Removes deliveries that are no longer pending from `key_queue`, and promotes the next heads.
CREATE FUNCTION advance_keys() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp AS $$
DECLARE
    ended key_queue[] := ARRAY(
        SELECT q FROM changed c
        CROSS JOIN LATERAL (SELECT q FROM key_queue q WHERE q.hook = c.hook AND q.sink = c.sink LIMIT 1) entry
        WHERE c.state <> 0 OR TG_OP = 'DELETE');
BEGIN
    IF cardinality(ended) = 0 THEN
        RETURN NULL;
    END IF;
    PERFORM FROM strict_lanes WHERE (sink, tenant) IN (SELECT sink, tenant FROM unnest(ended))
    ORDER BY sink, tenant FOR UPDATE;
    DELETE FROM key_queue q USING unnest(ended) e WHERE q.hook = e.hook AND q.sink = e.sink;
    WITH next AS MATERIALIZED (
        SELECT first.* FROM (SELECT DISTINCT sink, tenant, key FROM unnest(ended)) e
        CROSS JOIN LATERAL (
            SELECT * FROM key_queue q WHERE (q.sink, q.tenant, q.key) = (e.sink, e.tenant, e.key)
            ORDER BY is_head DESC, hook LIMIT 1) first
        WHERE first.is_head = 0),
    promoted AS (
        UPDATE key_queue q SET is_head = 1 FROM next WHERE q.hook = next.hook AND q.sink = next.sink)
    UPDATE deliveries d SET due = next.due FROM next
    WHERE d.hook = next.hook AND d.sink = next.sink AND d.due = 253402300799999;
    RETURN NULL;
END $$;
CREATE TRIGGER advance_keys_on_update AFTER UPDATE ON deliveries REFERENCING NEW TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION advance_keys();
CREATE TRIGGER advance_keys_on_delete AFTER DELETE ON deliveries REFERENCING OLD TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION advance_keys();

---- Retention

-- One row. Its lock serializes the retention functions.
CREATE TABLE retention(
    is_only_row   boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    swept_to      bigint NOT NULL DEFAULT 0, -- hooks.seq: `delete_hooks` has examined all up to here
    unmeasured_to bigint NOT NULL,           -- hooks.seq: those up to here are not in `hook_bytes` yet
    checked_day   bigint NOT NULL DEFAULT 0, -- `drop_partitions` has examined the days before this one
    checked_at    bigint NOT NULL DEFAULT 0
);
INSERT INTO retention(unmeasured_to) SELECT coalesce(max(seq), 0) FROM hooks;

-- The sweep passes each hook once. A hook that it had to leave is entered here when one of its
-- deliveries finishes, so that old dead letters cost an idle sweep nothing.
CREATE TABLE sweep_queue(
    hook bigint NOT NULL,
    id   bigint GENERATED ALWAYS AS IDENTITY,
    PRIMARY KEY(hook, id)
);

CREATE FUNCTION queue_for_sweep() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp AS $$
BEGIN
    IF EXISTS(SELECT FROM changed WHERE state IN (1, 3)) THEN
        -- Either this transaction sees the cursor of a concurrent sweep, or that sweep sees its rows.
        PERFORM pg_advisory_xact_lock_shared(hashtext('dispatch'), hashtext('sweep'));
        INSERT INTO sweep_queue(hook)
        SELECT DISTINCT hook FROM changed WHERE state IN (1, 3) AND hook <= (SELECT swept_to FROM retention WHERE is_only_row);
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER queue_for_sweep AFTER UPDATE ON deliveries REFERENCING NEW TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION queue_for_sweep();

-- Changes in the size of the stored hooks. File sizes cannot enforce `keep_bytes`, because they do
-- not fall when rows are deleted. Writers only append; `measure_hooks` sums the rows.
CREATE TABLE hook_bytes(day bigint NOT NULL, bytes bigint NOT NULL);
ALTER TABLE hook_bytes REPLICA IDENTITY FULL;

CREATE FUNCTION day_of(seq bigint) RETURNS bigint LANGUAGE sql IMMUTABLE
    AS 'SELECT (seq >> 20) / 86400000';
CREATE FUNCTION first_of_day(day bigint) RETURNS bigint LANGUAGE sql IMMUTABLE
    AS 'SELECT (day * 86400000) << 20';
-- The constant stands for the other columns and the index entries.
CREATE FUNCTION hook_size(request text, body bytea) RETURNS bigint LANGUAGE sql IMMUTABLE
    AS 'SELECT 200::bigint + octet_length(request) + octet_length(body)';

CREATE FUNCTION count_bytes() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp AS $$
BEGIN
    INSERT INTO hook_bytes
    SELECT day_of(seq), sum(hook_size(request, body)) * CASE TG_OP WHEN 'DELETE' THEN -1 ELSE 1 END
    FROM changed WHERE seq > (SELECT unmeasured_to FROM retention WHERE is_only_row) GROUP BY 1;
    RETURN NULL;
END $$;
CREATE TRIGGER count_bytes_on_insert AFTER INSERT ON hooks REFERENCING NEW TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION count_bytes();
CREATE TRIGGER count_bytes_on_delete AFTER DELETE ON hooks REFERENCING OLD TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION count_bytes();

-- Returns the size of the stored hooks. Each call adds up to 50,000 that predate version 2.
CREATE FUNCTION measure_hooks() RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp SET enable_bitmapscan = off AS $$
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

-- Whether a hook has neither a pending delivery nor a dead letter.
CREATE FUNCTION is_finished(seq bigint) RETURNS boolean LANGUAGE sql STABLE
    AS 'SELECT coalesce(bool_and(state IN (1, 3)), true) FROM dispatch.deliveries WHERE hook = seq';

-- When the grace period of a deleted hook's claim-check body begins.
CREATE FUNCTION body_expiry(seq bigint, keep_ms bigint) RETURNS bigint LANGUAGE sql
    AS 'SELECT greatest(dispatch.now_ms(), max(due) + keep_ms) FROM dispatch.deliveries WHERE hook = seq';

-- Deletes the dedupe keys of these hooks, except for keys that an application has locked.
CREATE FUNCTION forget_dedupe_keys(ids bytea[]) RETURNS void LANGUAGE sql AS $$
    DELETE FROM dispatch.repeats
    WHERE ctid = ANY(ARRAY(SELECT ctid FROM dispatch.repeats WHERE hook = ANY(ids) FOR UPDATE SKIP LOCKED))
$$;

-- Examines the next 1,000 hooks accepted before this time, or as many as have `max_bytes`, and
-- deletes the finished ones.
CREATE FUNCTION delete_hooks(before bigint, keep_ms bigint, max_bytes bigint, OUT deleted bigint, OUT has_more boolean)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp SET lock_timeout = '500ms'
-- A bitmap scan would read the whole range before it applies the limit.
SET enable_bitmapscan = off AS $$
DECLARE
    start bigint := (SELECT swept_to FROM retention FOR UPDATE);
    bound bigint := greatest(before, 0) << 20;
    examined bigint[];
    finished bigint[];
    discarded bytea[];
BEGIN
    WITH candidate AS (
        (SELECT DISTINCT hook FROM sweep_queue WHERE hook < bound ORDER BY hook LIMIT 1000)
        UNION
        (SELECT seq FROM hooks WHERE seq > start AND seq < bound ORDER BY seq LIMIT 1000)
        ORDER BY hook LIMIT 1000),
    checked AS MATERIALIZED (
        SELECT hook, is_finished(hook) FROM candidate),
    sized AS (
        SELECT *, least(max_bytes, 67108864) > coalesce(
            sum((SELECT hook_size(request, body) FROM hooks WHERE seq = hook)) FILTER (WHERE is_finished)
                OVER (ORDER BY hook ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING), 0) AS fits
        FROM checked)
    SELECT array_agg(hook) FILTER (WHERE fits), array_agg(hook) FILTER (WHERE fits AND is_finished),
        count(*) = 1000 OR count(*) FILTER (WHERE NOT fits) > 0
    INTO examined, finished, has_more FROM sized;
    deleted := 0;
    IF examined IS NULL THEN
        RETURN;
    END IF;

    -- A concurrent resend either waits for this lock or is seen by the second check.
    PERFORM FROM deliveries WHERE hook = ANY(finished) FOR UPDATE;
    finished := ARRAY(SELECT seq FROM unnest(finished) seq WHERE is_finished(seq));
    discarded := ARRAY(
        SELECT (SELECT id FROM hooks WHERE seq = hook) FROM deliveries WHERE hook = ANY(finished) AND state = 3);
    UPDATE claims c SET gone_at = body_expiry(h.seq, keep_ms)
    FROM hooks h WHERE h.seq = ANY(finished) AND c.hook = h.id AND c.gone_at IS NULL;
    DELETE FROM failures WHERE hook = ANY(finished);
    DELETE FROM deliveries WHERE hook = ANY(finished);
    DELETE FROM hooks WHERE seq = ANY(finished);
    GET DIAGNOSTICS deleted = ROW_COUNT;
    DELETE FROM sweep_queue WHERE hook = ANY(examined);
    UPDATE retention SET swept_to = greatest(swept_to, (SELECT max(seq) FROM unnest(examined) seq));

    IF cardinality(finished) < cardinality(examined) THEN
        -- Deliveries that finished meanwhile saw the previous cursor: see `queue_for_sweep`.
        PERFORM pg_advisory_xact_lock(hashtext('dispatch'), hashtext('sweep'));
        INSERT INTO sweep_queue(hook)
        SELECT hook FROM deliveries WHERE hook = ANY(examined) GROUP BY hook HAVING bool_and(state IN (1, 3));
    END IF;
    -- An event whose dead letter was discarded may be sent again. Last, because an application
    -- that enqueues such an event waits from here to the commit.
    PERFORM forget_dedupe_keys(discarded);
END $$;

-- The unfinished hooks of a day; NULL if they are too many or too large to move under a lock.
CREATE FUNCTION hooks_to_move(day bigint) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    unfinished bigint[];
BEGIN
    -- Each branch has a partial index.
    EXECUTE format('SELECT ARRAY(SELECT hook FROM dispatch.%1$I WHERE state = 0 '
        || 'UNION ALL SELECT hook FROM dispatch.%1$I WHERE state = 2 LIMIT 10001)', 'deliveries_' || day)
    INTO unfinished;
    IF cardinality(unfinished) > 10000 THEN
        RETURN NULL;
    END IF;
    IF (SELECT sum(octet_length(body)) FROM dispatch.hooks WHERE seq = ANY(unfinished)) > 16777216 THEN
        RETURN NULL;
    END IF;
    RETURN unfinished;
END $$;

-- Drops the partitions of one day that ended before this time, and moves its unfinished hooks to
-- the default partitions. Returns whether it did. A day that cannot be dropped is left to
-- `delete_hooks`, and examined again after ten minutes.
CREATE FUNCTION drop_partitions(before bigint, keep_ms bigint) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp SET lock_timeout = '100ms' AS $$
DECLARE
    first_kept_day bigint := before / 86400000;
    old_day bigint;
    moved bigint[];
    discarded bytea[];
    parent text;
BEGIN
    PERFORM FROM retention WHERE checked_day <> first_kept_day OR checked_at < now_ms() - 600000 FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    FOR old_day IN
        SELECT day
        FROM pg_inherits JOIN pg_class ON pg_class.oid = inhrelid, CAST(substring(relname FROM '_([0-9]{1,9})$') AS bigint) day
        WHERE inhparent IN ('hooks'::regclass, 'deliveries'::regclass, 'failures'::regclass) AND day < first_kept_day
        GROUP BY day HAVING count(*) = 3 ORDER BY day
    LOOP
        BEGIN
            moved := hooks_to_move(old_day);
            CONTINUE WHEN moved IS NULL;
            EXECUTE format('UPDATE claims c SET gone_at = body_expiry(h.seq, $2) FROM %I h '
                || 'WHERE c.hook = h.id AND c.gone_at IS NULL AND h.seq <> ALL($1)', 'hooks_' || old_day)
            USING moved, keep_ms;
            EXECUTE format('SELECT ARRAY(SELECT id FROM %I JOIN %I ON seq = hook WHERE state = 3 AND hook <> ALL($1))',
                'hooks_' || old_day, 'deliveries_' || old_day)
            INTO discarded USING moved;

            PERFORM exclude_vacuum('hooks_other', 'deliveries_other', 'failures_other',
                'hooks_' || old_day, 'deliveries_' || old_day, 'failures_' || old_day);
            -- In the order in which ingest and claims lock them.
            LOCK TABLE ONLY hooks, ONLY deliveries, ONLY failures IN ACCESS EXCLUSIVE MODE;
            IF (hooks_to_move(old_day) <@ moved) IS NOT TRUE THEN
                RAISE lock_not_available USING MESSAGE = 'a hook was requeued meanwhile';
            END IF;
            FOREACH parent IN ARRAY ARRAY['hooks', 'deliveries', 'failures'] LOOP
                EXECUTE format('ALTER TABLE %I DETACH PARTITION %I', parent, parent || '_' || old_day);
                EXECUTE format('INSERT INTO %I SELECT * FROM %I WHERE %I = ANY($1)',
                    parent || '_other', parent || '_' || old_day, CASE parent WHEN 'hooks' THEN 'seq' ELSE 'hook' END)
                USING moved;
                EXECUTE format('DROP TABLE %I', parent || '_' || old_day);
            END LOOP;
            DELETE FROM hook_bytes WHERE day = old_day;
            INSERT INTO hook_bytes SELECT old_day, coalesce(sum(hook_size(request, body)), 0)
            FROM hooks_other WHERE seq = ANY(moved) AND seq > (SELECT unmeasured_to FROM retention);
            PERFORM forget_dedupe_keys(discarded);
            RETURN true;
        EXCEPTION
            -- An open transaction, such as a backup, uses the tables.
            WHEN lock_not_available THEN EXIT;
        END;
    END LOOP;
    UPDATE retention SET checked_day = first_kept_day, checked_at = now_ms();
    RETURN false;
END $$;

-- One step of retention, as nodes of version 1 call it. Returns whether there is more to delete.
CREATE OR REPLACE FUNCTION sweep(before bigint, now boolean) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp AS $$
DECLARE
    keep_ms bigint := greatest(now_ms() - before, 0);
BEGIN
    PERFORM measure_hooks();
    IF drop_partitions(before, keep_ms) THEN
        RETURN true;
    END IF;
    RETURN (delete_hooks(CASE WHEN now THEN before ELSE before / 86400000 * 86400000 END, keep_ms, NULL)).has_more;
EXCEPTION
    WHEN lock_not_available THEN RETURN false;
END $$;

-- Creates the partitions of today and the next three days. The hooks of a day without partitions
-- go to the default partitions, where `delete_hooks` finds them.
CREATE OR REPLACE FUNCTION make_partitions() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp SET lock_timeout = '100ms' AS $$
DECLARE
    today bigint := now_ms() / 86400000;
    part record;
BEGIN
    -- Creating a partition scans the default one under an exclusive lock, which would stall ingest.
    IF pg_relation_size('hooks_other') + pg_relation_size('deliveries_other') + pg_relation_size('failures_other') > 134217728 THEN
        RETURN;
    END IF;
    FOR part IN
        SELECT parent, day FROM generate_series(today, today + 3) day, unnest(ARRAY['hooks', 'deliveries', 'failures']) parent
        WHERE to_regclass(parent || '_' || day) IS NULL
    LOOP
        CONTINUE WHEN EXISTS(SELECT FROM hooks WHERE seq >= first_of_day(part.day) AND seq < first_of_day(part.day + 1));
        PERFORM exclude_vacuum('hooks_other', 'deliveries_other', 'failures_other');
        LOCK TABLE ONLY hooks, ONLY deliveries, ONLY failures IN ACCESS EXCLUSIVE MODE;
        EXECUTE format('CREATE TABLE IF NOT EXISTS %I PARTITION OF %I FOR VALUES FROM (%s) TO (%s) '
            || 'WITH (fillfactor = %s, autovacuum_vacuum_scale_factor = 0.02)',
            part.parent || '_' || part.day, part.parent, first_of_day(part.day), first_of_day(part.day + 1),
            -- With room in the page, a claim changes no index.
            CASE part.parent WHEN 'deliveries' THEN 70 ELSE 100 END);
    END LOOP;
EXCEPTION
    -- The tables are in use, or the day's first hook has just arrived. The next call tries again.
    WHEN lock_not_available OR check_violation THEN NULL;
END $$;
