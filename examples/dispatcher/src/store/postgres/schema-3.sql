-- Version 3: stored tenants, encrypted secrets, backlog sizes, the quarantine, search and activity.
-- No statement here scans a table, or locks one that `enqueue` uses.
-- Delivery states: 0 pending, 1 delivered, 2 dead-lettered, 3 discarded.

SELECT exclude_vacuum('nodes', 'deliveries', 'sources', 'failures');
LOCK TABLE nodes IN ACCESS EXCLUSIVE MODE;
LOCK TABLE deliveries, sources IN SHARE ROW EXCLUSIVE MODE;
LOCK TABLE failures IN ACCESS EXCLUSIVE MODE;

---- Stored configuration

CREATE TABLE tenants(
    tenant text COLLATE "C" PRIMARY KEY,
    spec   text NOT NULL                 -- JSON or ciphertext, as `sources.spec` is from now on
);

-- The id of the node's first `store.secrets_key`.
ALTER TABLE nodes ADD COLUMN key_id text NOT NULL DEFAULT '';

-- One row. Its lock serializes changes to `tenants` and `sources`. An empty key id stands for plaintext.
CREATE TABLE encryption(
    is_only_row     boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    key_id          text NOT NULL,       -- specs are written with this key
    previous_key_id text,                -- some specs may still have this key
    needs_scrub     smallint NOT NULL    -- the change of key has not been completed
);
INSERT INTO encryption(key_id, needs_scrub) VALUES ('', 0);

-- The last 10,000 changes to `tenants` and `sources`, in commit order. Triggers write it, so it
-- includes the changes of older nodes.
CREATE TABLE config_log(
    revision bigint PRIMARY KEY,
    -- A promoted standby may give a revision to another change than the old primary did.
    nonce    bigint NOT NULL DEFAULT uuid_hash_extended(gen_random_uuid(), 0),
    tenant   text COLLATE "C" NOT NULL,
    name     text COLLATE "C"            -- of the source; NULL for the tenant itself
);
CREATE INDEX config_log_tenant ON config_log(tenant, revision);
INSERT INTO config_log(revision, tenant) VALUES (1, '');

CREATE FUNCTION lock_config() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp AS $$
BEGIN
    PERFORM FROM encryption FOR UPDATE;
    RETURN NULL;
END $$;
CREATE TRIGGER lock_config BEFORE INSERT OR UPDATE OR DELETE ON tenants FOR EACH STATEMENT EXECUTE FUNCTION lock_config();
CREATE TRIGGER lock_config BEFORE INSERT OR UPDATE OR DELETE ON sources FOR EACH STATEMENT EXECUTE FUNCTION lock_config();

CREATE FUNCTION log_config() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp AS $$
DECLARE
    changed jsonb := coalesce(to_jsonb(new), to_jsonb(old));
    latest bigint := (SELECT max(revision) + 1 FROM config_log);
BEGIN
    INSERT INTO config_log(revision, tenant, name) VALUES (latest, changed ->> 'tenant', changed ->> 'name');
    DELETE FROM config_log WHERE revision = latest - 10000;
    RETURN NULL;
END $$;
CREATE TRIGGER log_config AFTER INSERT OR UPDATE OR DELETE ON tenants FOR EACH ROW EXECUTE FUNCTION log_config();
CREATE TRIGGER log_config AFTER INSERT OR UPDATE OR DELETE ON sources FOR EACH ROW EXECUTE FUNCTION log_config();

---- Routes

CREATE TABLE tenant_pauses(tenant text COLLATE "C" PRIMARY KEY, at bigint NOT NULL);

-- The sinks of each route, and which of them took the place of earlier ones.
CREATE TABLE route_history(
    kind     text COLLATE "C" NOT NULL, -- source or tenant
    id       text COLLATE "C" NOT NULL,
    revision bigint NOT NULL,
    history  text NOT NULL, -- JSON
    PRIMARY KEY(kind, id)
);

-- Backlogs that are moving to another sink after a route change.
CREATE TABLE transfers(
    id         bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    sink       text COLLATE "C" NOT NULL,
    tenant     text COLLATE "C", -- NULL: all
    successor  text COLLATE "C", -- NULL: none
    is_from_file bigint NOT NULL,
    is_ordered bigint NOT NULL,
    revision   bigint NOT NULL,
    began_at   bigint NOT NULL
);
CREATE INDEX transfers_tenant ON transfers(tenant);

-- The fingerprint of the routes in the node's file, and when the node announced it.
ALTER TABLE nodes ADD COLUMN routes text, ADD COLUMN routes_at bigint;
-- The fingerprint and the revision by which all its writes are routed.
ALTER TABLE nodes ADD COLUMN applied_routes text, ADD COLUMN applied_revision bigint;

---- Backlog sizes

-- Changes in the size of each tenant's pending and dead-lettered deliveries. Writers only append;
-- `measure_backlog` sums the rows.
CREATE TABLE backlog_bytes(tenant text COLLATE "C" NOT NULL, bytes bigint NOT NULL)
    WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
ALTER TABLE backlog_bytes REPLICA IDENTITY FULL;

CREATE TABLE backlog_scan(
    is_only_row   boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    -- hooks.seq: those up to here are not in `backlog_bytes`. NULL until a quota is first used.
    unmeasured_to bigint
);
INSERT INTO backlog_scan DEFAULT VALUES;

CREATE FUNCTION delivery_size(hook bigint) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN greatest((SELECT octet_length(body) FROM dispatch.hooks WHERE seq = hook), 512);
END $$;

CREATE FUNCTION count_backlog() RETURNS trigger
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
            WHERE state IN (0, 2) AND hook > unmeasured
            GROUP BY tenant, hook HAVING sum(n) <> 0) c
        GROUP BY tenant;
    ELSE
        INSERT INTO backlog_bytes SELECT tenant, sum(delivery_size(hook)) * CASE TG_OP WHEN 'DELETE' THEN -1 ELSE 1 END
        FROM changed WHERE state IN (0, 2) AND hook > unmeasured GROUP BY tenant;
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER count_backlog_on_insert AFTER INSERT ON deliveries REFERENCING NEW TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION count_backlog();
CREATE TRIGGER count_backlog_on_update AFTER UPDATE ON deliveries REFERENCING NEW TABLE AS changed OLD TABLE AS old_rows
    FOR EACH STATEMENT EXECUTE FUNCTION count_backlog();
CREATE TRIGGER count_backlog_on_delete AFTER DELETE ON deliveries REFERENCING OLD TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION count_backlog();

-- Turns counting on, adds about 1,000 deliveries that predate it, and compacts `backlog_bytes`.
-- Returns whether there are more to add.
CREATE FUNCTION measure_backlog() RETURNS boolean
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
        FROM deliveries WHERE hook > rest AND hook <= last AND state IN (0, 2) GROUP BY tenant;
        UPDATE backlog_scan SET unmeasured_to = rest;
    END IF;
    RETURN rest > 0;
END $$;

---- Filters

-- A filter may remove the last pending delivery of a hook that the sweep has passed.
CREATE FUNCTION queue_filtered_for_sweep() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp AS $$
BEGIN
    IF EXISTS(SELECT FROM changed WHERE state = 0) THEN
        PERFORM pg_advisory_xact_lock_shared(hashtext('dispatch'), hashtext('sweep'));
        INSERT INTO sweep_queue(hook)
        SELECT DISTINCT hook FROM changed WHERE state = 0 AND hook <= (SELECT swept_to FROM retention WHERE is_only_row);
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER queue_filtered_for_sweep AFTER DELETE ON deliveries REFERENCING OLD TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION queue_filtered_for_sweep();

-- Adds JSON members to the request of an enqueued hook, once: its event type and skipped sinks,
-- which are not known until a node routes it.
CREATE FUNCTION annotate_hook(hook bigint, members text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE dispatch.hooks SET request = '{' || members || substr(request, 2)
    WHERE seq = hook AND members IS NOT NULL AND request !~ '"(event_type|skipped_sinks)":';
    IF FOUND THEN
        INSERT INTO dispatch.hook_bytes SELECT dispatch.day_of(hook), octet_length(members)
        FROM dispatch.retention WHERE is_only_row AND hook > unmeasured_to;
    END IF;
END $$;

---- Quarantine

CREATE TABLE quarantine(
    seq         bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    id          bytea NOT NULL UNIQUE,
    source      text COLLATE "C" NOT NULL,
    tenant      text COLLATE "C",
    received_at bigint NOT NULL,
    expires     bigint NOT NULL,
    reason      text NOT NULL,
    bytes       bigint NOT NULL,         -- counted toward the limits
    head        bytea NOT NULL,
    body        bytea NOT NULL
);
CREATE INDEX quarantine_expiry ON quarantine(expires);
CREATE INDEX quarantine_source ON quarantine(source, seq);

-- The row with an empty source has the totals, and is locked first.
CREATE TABLE quarantine_usage(source text COLLATE "C" PRIMARY KEY, entries bigint NOT NULL, bytes bigint NOT NULL);
INSERT INTO quarantine_usage VALUES ('', 0, 0);

CREATE FUNCTION count_quarantine() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp AS $$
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
CREATE TRIGGER count_quarantine_on_insert AFTER INSERT ON quarantine REFERENCING NEW TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION count_quarantine();
CREATE TRIGGER count_quarantine_on_delete AFTER DELETE ON quarantine REFERENCING OLD TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION count_quarantine();

---- Responses

ALTER TABLE failures ADD COLUMN status bigint;
-- The first KiB.
ALTER TABLE failures ADD COLUMN response text;

---- Search index

-- The hooks with `after_hook < seq <= last_hook`.
CREATE TABLE hook_blocks(
    last_hook       bigint PRIMARY KEY,
    after_hook      bigint NOT NULL,
    min_received_at bigint NOT NULL,
    max_received_at bigint NOT NULL
);

-- Four bytes for each dedupe key, event type, tenant and source in a block.
CREATE TABLE hook_terms(
    shard  bigint NOT NULL,
    block  bigint NOT NULL, -- hook_blocks.last_hook
    hashes bytea NOT NULL,
    PRIMARY KEY(shard, block)
);

---- Activity. An empty name stands for none.

CREATE TABLE activity(
    kind      bigint NOT NULL, -- 0: all sinks, one minute; 1: one sink, one minute; 2: one sink, one hour
    minute    bigint NOT NULL,
    sink      text COLLATE "C" NOT NULL,
    accepted  bigint NOT NULL,
    rejected  bigint NOT NULL,
    delivered bigint NOT NULL,
    failed    bigint NOT NULL,
    dead      bigint NOT NULL,
    PRIMARY KEY(kind, minute, sink)
);

CREATE TABLE outages(
    sink         text COLLATE "C" NOT NULL,
    tenant       text COLLATE "C" NOT NULL,
    started_at   bigint NOT NULL,
    seen_at      bigint NOT NULL,
    is_open      bigint NOT NULL, -- the circuit breaker, at `seen_at`
    is_throttled bigint NOT NULL,
    code         text,
    PRIMARY KEY(sink, tenant, started_at)
);
CREATE INDEX outages_seen ON outages(seen_at);

CREATE TABLE rejections(
    minute         bigint NOT NULL,
    source         text COLLATE "C" NOT NULL,
    tenant         text COLLATE "C" NOT NULL,
    reason         text COLLATE "C" NOT NULL,
    status         bigint NOT NULL,
    is_quarantined bigint NOT NULL,
    count          bigint NOT NULL,
    first_at       bigint NOT NULL,
    last_at        bigint NOT NULL,
    PRIMARY KEY(minute, source, tenant, reason, status, is_quarantined)
);

CREATE TABLE last_hooks(
    source text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    at     bigint NOT NULL,
    PRIMARY KEY(source, tenant)
);

-- The latest run of failures of each step.
CREATE TABLE maintenance_failures(
    step     text COLLATE "C" PRIMARY KEY,
    error    text NOT NULL,
    count    bigint NOT NULL,
    first_at bigint NOT NULL,
    last_at  bigint NOT NULL
);
