-- Version 6: sinks have ids, nodes agree on the active routes, and routing keeps a ledger.
-- No statement here scans a table, or locks one that `enqueue` uses.
-- From now on, each column `sink` holds an id, except in `breakers` and `outages`. Until the feature
-- "sink ids" is on, each id is its sink's name.
-- Delivery states: 0 pending, 1 delivered, 2 dead-lettered, 3 discarded.

SELECT exclude_vacuum('deliveries', 'transfers', 'route_history');
LOCK TABLE deliveries, transfers IN ACCESS EXCLUSIVE MODE;

---- Routes

-- The last 10,000 changes of the active routes. The lock of `encryption` serializes them.
CREATE TABLE route_log(
    epoch  bigint PRIMARY KEY,
    nonce  bigint NOT NULL,
    author bigint NOT NULL               -- of the routes: 0 there are none, 1 an embedder, 2 `serve`
);

-- The active routes. They continue `route_history` and `tenant_sinks`, which only older nodes write.
CREATE TABLE routes(
    kind  text COLLATE "C" NOT NULL,     -- source or tenant
    id    text COLLATE "C" NOT NULL,
    epoch bigint NOT NULL,
    route text NOT NULL,                 -- JSON
    PRIMARY KEY(kind, id)
);
CREATE INDEX routes_epoch ON routes(epoch);

-- Every id that was given to a sink, with its last name.
CREATE TABLE sink_names(id text COLLATE "C" PRIMARY KEY, name text COLLATE "C" NOT NULL, epoch bigint NOT NULL);
CREATE INDEX sink_names_epoch ON sink_names(epoch);

-- An older node has changed a route, so the active routes must be derived from its history again.
CREATE FUNCTION forget_routes() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp AS $$
BEGIN
    PERFORM FROM encryption FOR UPDATE;
    IF NOT EXISTS(SELECT FROM features WHERE name = 'sink ids') THEN
        DELETE FROM route_log;
        DELETE FROM routes;
        DELETE FROM sink_names;
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER forget_routes BEFORE INSERT ON route_history FOR EACH STATEMENT EXECUTE FUNCTION forget_routes();

-- What each process that has routes tells the others. Unlike a row of `nodes`, it outlasts a lease.
CREATE TABLE presences(
    id       bigint PRIMARY KEY,         -- its first `nodes.id`
    seen_at  bigint NOT NULL,
    presence text NOT NULL               -- JSON
);

ALTER TABLE transfers ADD COLUMN epoch bigint NOT NULL DEFAULT 0;

-- 0 selected by the route, 1 moved from another destination, 2 chosen by an operator,
-- 3 selected by a filter that could not read the body.
ALTER TABLE deliveries ADD COLUMN origin smallint NOT NULL DEFAULT 0;

---- Deleted tenants

-- The last deletion of each tenant. Later hooks belong to a new tenant of the same name.
CREATE TABLE ended_tenants(
    tenant    text COLLATE "C" PRIMARY KEY,
    last_hook bigint NOT NULL,
    at        bigint NOT NULL,
    epoch     bigint NOT NULL
);
CREATE INDEX ended_tenants_epoch ON ended_tenants(epoch);

-- The hooks up to this one do not count toward the tenant's backlog.
CREATE FUNCTION last_ended_hook(of_tenant text) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN coalesce((SELECT last_hook FROM dispatch.ended_tenants WHERE tenant = coalesce(nullif(of_tenant, ''), 'default')), 0);
END $$;

CREATE OR REPLACE FUNCTION count_backlog() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp AS $$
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
            FROM (SELECT tenant, hook, state, 1 AS n FROM changed UNION ALL SELECT tenant, hook, state, -1 FROM old_rows) c
            WHERE state IN (0, 2) AND hook > unmeasured AND hook > last_ended_hook(tenant)
            GROUP BY tenant, hook HAVING sum(n) <> 0) c
        GROUP BY tenant;
    ELSE
        INSERT INTO backlog_bytes SELECT tenant, sum(delivery_size(hook)) * CASE TG_OP WHEN 'DELETE' THEN -1 ELSE 1 END
        FROM changed WHERE state IN (0, 2) AND hook > unmeasured AND hook > last_ended_hook(tenant) GROUP BY tenant;
    END IF;
    RETURN NULL;
END $$;

-- Turns counting on, adds about 1,000 deliveries that predate it, and compacts `backlog_bytes`.
-- Returns whether there are more to add.
CREATE OR REPLACE FUNCTION measure_backlog() RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp SET lock_timeout = '500ms' SET enable_bitmapscan = off AS $$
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
        FROM deliveries WHERE hook > rest AND hook <= last AND state IN (0, 2) AND hook > last_ended_hook(tenant) GROUP BY tenant;
        UPDATE backlog_scan SET unmeasured_to = rest;
    END IF;
    RETURN rest > 0;
END $$;

---- The ledger and retention

-- The deliveries that routing has ended. An entry protects its hook from retention until it expires.
CREATE TABLE reroutes(
    hook       bigint NOT NULL,
    sink       text COLLATE "C" NOT NULL, -- empty: an early deletion has spared a hook without deliveries
    at         bigint NOT NULL,
    successors text NOT NULL,            -- JSON; none: it was filtered out
    PRIMARY KEY(hook, sink, at)
);
CREATE INDEX reroutes_expiry ON reroutes(at);

-- When hooks were last deleted before `store.keep` had passed, and how old they were.
CREATE TABLE evictions(
    is_undelivered bigint PRIMARY KEY,
    at             bigint NOT NULL,
    age_ms         bigint NOT NULL
);

-- Examines the next 1,000 hooks accepted before this time, or as many as have `max_bytes`, and
-- deletes the finished ones. With `max_bytes` it spares the hooks without deliveries that have not expired.
CREATE OR REPLACE FUNCTION delete_hooks(before bigint, keep_ms bigint, max_bytes bigint, OUT deleted bigint, OUT has_more boolean)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp SET lock_timeout = '500ms'
-- A bitmap scan would read the whole range before it applies the limit.
SET enable_bitmapscan = off AS $$
DECLARE
    start bigint := (SELECT swept_to FROM retention FOR UPDATE);
    bound bigint := greatest(before, 0) << 20;
    unexpired bigint := CASE WHEN max_bytes IS NOT NULL THEN greatest(now_ms() - keep_ms, 0) << 20 ELSE bound END;
    examined bigint[];
    spared bigint[];
    finished bigint[];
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
        SELECT *, (SELECT bool_and(state IN (1, 3)) FROM deliveries d WHERE d.hook = c.hook) AS are_all_finished,
            (SELECT true FROM reroutes r WHERE r.hook = c.hook LIMIT 1) AS is_rerouted
        FROM candidate c),
    judged AS (
        SELECT *, NOT is_spared AND is_rerouted IS NULL AND are_all_finished IS NOT FALSE AS is_finished
        FROM (SELECT *, are_all_finished IS NULL AND is_rerouted IS NULL AND hook > unexpired AS is_spared FROM checked) c),
    sized AS (
        SELECT *, least(max_bytes, 67108864) > coalesce(
            sum(bytes) FILTER (WHERE is_finished) OVER (ORDER BY hook ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING), 0) AS fits
        FROM judged)
    SELECT array_agg(hook) FILTER (WHERE fits), array_agg(hook) FILTER (WHERE fits AND is_finished),
        array_agg(hook) FILTER (WHERE fits AND is_spared),
        min(hook), max(hook) FILTER (WHERE fits), count(*) = 1000 OR count(*) FILTER (WHERE NOT fits) > 0
    INTO examined, finished, spared, first, last, has_more FROM sized;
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
        SELECT hook, false FROM reroutes WHERE hook = ANY(finished))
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
    -- An event whose dead letter was discarded may be sent again. Last, because an application
    -- that enqueues such an event waits from here to the commit.
    PERFORM forget_dedupe_keys(discarded);
END $$;

-- Deletes up to 1,000 entries of the ledger that were made before this time. Returns whether there may be more.
CREATE FUNCTION expire_reroutes(before bigint) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp SET lock_timeout = '500ms' AS $$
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

-- The last resort of `keep_bytes`: deletes about `max_bytes` of the finished hooks that only the
-- ledger protects, the oldest entries first. Returns how many.
CREATE FUNCTION evict_rerouted(keep_ms bigint, max_bytes bigint) RETURNS bigint
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp SET lock_timeout = '500ms' SET enable_bitmapscan = off AS $$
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

-- The hooks of a day that must stay; NULL if they are too many or too large to move under a lock.
CREATE OR REPLACE FUNCTION hooks_to_move(day bigint) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    unfinished bigint[];
BEGIN
    -- Each branch has an index.
    EXECUTE format('SELECT ARRAY(SELECT hook FROM dispatch.%1$I WHERE state = 0 '
        || 'UNION ALL SELECT hook FROM dispatch.%1$I WHERE state = 2 '
        || 'UNION ALL SELECT hook FROM dispatch.reroutes WHERE hook >= $1 AND hook < $2 LIMIT 10001)', 'deliveries_' || day)
    INTO unfinished USING dispatch.first_of_day(day), dispatch.first_of_day(day + 1);
    IF cardinality(unfinished) > 10000 THEN
        RETURN NULL;
    END IF;
    IF (SELECT sum(octet_length(body)) FROM dispatch.hooks WHERE seq = ANY(unfinished)) > 16777216 THEN
        RETURN NULL;
    END IF;
    RETURN unfinished;
END $$;
