-- The schema that the migrations in this folder produce. It is for reading, and is never run.
-- Version 15, without privileges. Every object is in the schema `dispatch`.
--
-- Generated: do not edit. To regenerate it:
--   UPDATE_SCHEMA=1 scripts/with_postgres.sh cargo test --lib schema_sql_is_current -- --include-ignored

CREATE TABLE activity (
    kind bigint NOT NULL,
    minute bigint NOT NULL,
    sink text COLLATE "C" NOT NULL,
    accepted bigint NOT NULL,
    rejected bigint NOT NULL,
    delivered bigint NOT NULL,
    failed bigint NOT NULL,
    dead bigint NOT NULL,
    PRIMARY KEY (kind, minute, sink)
);

CREATE TABLE backlog_bytes (
    tenant text COLLATE "C" NOT NULL,
    bytes bigint NOT NULL
) WITH (autovacuum_vacuum_scale_factor=0, autovacuum_vacuum_threshold=1000);
ALTER TABLE backlog_bytes REPLICA IDENTITY FULL;

CREATE TABLE backlog_scan (
    is_only_row boolean NOT NULL DEFAULT true,
    unmeasured_to bigint,
    CHECK (is_only_row),
    PRIMARY KEY (is_only_row)
);

CREATE TABLE claim_log (
    node bigint NOT NULL,
    id bigint NOT NULL GENERATED ALWAYS AS IDENTITY,
    hooks bigint[] NOT NULL,
    FOREIGN KEY (node) REFERENCES nodes(id) ON DELETE CASCADE,
    PRIMARY KEY (node, id)
);

CREATE TABLE claims (
    path text NOT NULL,
    hook bytea NOT NULL,
    sha256 text NOT NULL,
    gone_at bigint,
    PRIMARY KEY (path)
);
CREATE INDEX claimed ON claims (hook);
CREATE INDEX gone ON claims (gone_at) WHERE gone_at IS NOT NULL;

CREATE TABLE config_log (
    revision bigint NOT NULL,
    nonce bigint NOT NULL DEFAULT uuid_hash_extended(gen_random_uuid(), (0)::bigint),
    tenant text COLLATE "C" NOT NULL,
    name text COLLATE "C",
    PRIMARY KEY (revision)
);
CREATE INDEX config_log_tenant ON config_log (tenant, revision);

CREATE TABLE deliveries (
    hook bigint NOT NULL,
    sink text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    state smallint NOT NULL,
    maybe_stored smallint NOT NULL DEFAULT 0,
    attempts integer NOT NULL DEFAULT 0,
    due bigint NOT NULL,
    node bigint,
    first_at bigint,
    took bigint,
    class text,
    code text,
    receipt text,
    replay text,
    origin smallint NOT NULL DEFAULT 0,
    grace_at bigint,
    delivered_at bigint,
    PRIMARY KEY (hook, sink)
) PARTITION BY RANGE (hook);
CREATE INDEX dead ON deliveries (due, hook, sink) WHERE state = 2;
CREATE INDEX discarded ON deliveries (hook) WHERE state = 3;
CREATE INDEX due ON deliveries (sink, tenant, due, hook) WHERE state = 0;
CREATE INDEX failing ON deliveries (sink, first_at, tenant) WHERE state = 0 AND attempts > 0;
CREATE TRIGGER added AFTER INSERT ON deliveries REFERENCING NEW TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION tally();
CREATE TRIGGER advance_keys_on_delete AFTER DELETE ON deliveries REFERENCING OLD TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION advance_keys();
CREATE TRIGGER advance_keys_on_update AFTER UPDATE ON deliveries REFERENCING NEW TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION advance_keys();
CREATE TRIGGER changed AFTER UPDATE ON deliveries REFERENCING OLD TABLE AS old_rows NEW TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION tally();
CREATE TRIGGER count_backlog_on_delete AFTER DELETE ON deliveries REFERENCING OLD TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION count_backlog();
CREATE TRIGGER count_backlog_on_insert AFTER INSERT ON deliveries REFERENCING NEW TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION count_backlog();
CREATE TRIGGER count_backlog_on_update AFTER UPDATE ON deliveries REFERENCING OLD TABLE AS old_rows NEW TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION count_backlog();
CREATE TRIGGER queue_filtered_for_sweep AFTER DELETE ON deliveries REFERENCING OLD TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION queue_filtered_for_sweep();
CREATE TRIGGER queue_for_sweep AFTER UPDATE ON deliveries REFERENCING NEW TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION queue_for_sweep();
CREATE TRIGGER removed AFTER DELETE ON deliveries REFERENCING OLD TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION tally();

CREATE TABLE deliveries_other PARTITION OF deliveries DEFAULT WITH (fillfactor=45, autovacuum_vacuum_threshold=20000, autovacuum_vacuum_scale_factor=0.002);

CREATE TABLE delivery_pause (
    id bigint NOT NULL,
    at bigint NOT NULL,
    CHECK ((id = 1)),
    PRIMARY KEY (id)
);

CREATE TABLE encryption (
    is_only_row boolean NOT NULL DEFAULT true,
    key_id text NOT NULL,
    previous_key_id text,
    needs_scrub smallint NOT NULL,
    CHECK (is_only_row),
    PRIMARY KEY (is_only_row)
);

CREATE TABLE ended_tenants (
    tenant text COLLATE "C" NOT NULL,
    last_hook bigint NOT NULL,
    at bigint NOT NULL,
    epoch bigint NOT NULL,
    reused_epoch bigint,
    erased_hook bigint,
    erased_at bigint,
    erasure_stage bigint NOT NULL DEFAULT 0,
    erasure_error text,
    PRIMARY KEY (tenant)
);
CREATE INDEX ended_tenants_epoch ON ended_tenants (epoch);
CREATE INDEX ended_tenants_erasing ON ended_tenants (tenant) WHERE erasure_stage <> 0;

CREATE TABLE evictions (
    is_undelivered bigint NOT NULL,
    at bigint NOT NULL,
    age_ms bigint NOT NULL,
    PRIMARY KEY (is_undelivered)
);

CREATE TABLE failures (
    hook bigint NOT NULL,
    sink text COLLATE "C" NOT NULL,
    at bigint NOT NULL,
    attempt bigint NOT NULL,
    took bigint NOT NULL,
    class text NOT NULL,
    outcome text NOT NULL,
    code text NOT NULL,
    reason text NOT NULL,
    status bigint,
    response text,
    PRIMARY KEY (hook, sink, at, attempt)
) PARTITION BY RANGE (hook);

CREATE TABLE failures_other PARTITION OF failures DEFAULT WITH (autovacuum_vacuum_scale_factor=0.02);

CREATE TABLE features (
    name text NOT NULL,
    min_version bigint NOT NULL,
    PRIMARY KEY (name)
);

CREATE TABLE hook_blocks (
    last_hook bigint NOT NULL,
    after_hook bigint NOT NULL,
    min_received_at bigint NOT NULL,
    max_received_at bigint NOT NULL,
    PRIMARY KEY (last_hook)
);

CREATE TABLE hook_bytes (
    day bigint NOT NULL,
    bytes bigint NOT NULL
);
ALTER TABLE hook_bytes REPLICA IDENTITY FULL;

CREATE TABLE hook_terms (
    shard bigint NOT NULL,
    block bigint NOT NULL,
    hashes bytea NOT NULL,
    PRIMARY KEY (shard, block)
);

CREATE TABLE hooks (
    seq bigint NOT NULL,
    id bytea NOT NULL,
    kept_at bigint NOT NULL,
    source text COLLATE "C" NOT NULL,
    tenant text COLLATE "C",
    request text NOT NULL,
    body bytea NOT NULL,
    PRIMARY KEY (seq)
) PARTITION BY RANGE (seq);
CREATE INDEX hooks_id ON hooks (id);
CREATE TRIGGER accepted AFTER INSERT ON hooks REFERENCING NEW TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION tally();
CREATE TRIGGER count_bytes_on_delete AFTER DELETE ON hooks REFERENCING OLD TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION count_bytes();
CREATE TRIGGER count_bytes_on_insert AFTER INSERT ON hooks REFERENCING NEW TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION count_bytes();

CREATE TABLE hooks_other PARTITION OF hooks DEFAULT WITH (autovacuum_vacuum_scale_factor=0.02, toast.autovacuum_vacuum_scale_factor=0.02);

CREATE TABLE inbox (
    position bigint NOT NULL GENERATED ALWAYS AS IDENTITY,
    enqueued_at bigint NOT NULL,
    id bytea NOT NULL,
    source text,
    tenant text,
    content_type text,
    headers json,
    dedupe_key text,
    traceparent text,
    body bytea,
    PRIMARY KEY ("position")
) WITH (autovacuum_vacuum_scale_factor=0, autovacuum_vacuum_threshold=1000, vacuum_truncate=false);
CREATE INDEX inbox_tenant ON inbox (COALESCE(NULLIF(tenant, ''::text), 'default'::text) COLLATE "C", "position");

CREATE TABLE inbox_turn (
    id bigint NOT NULL,
    after text COLLATE "C" NOT NULL,
    CHECK ((id = 1)),
    PRIMARY KEY (id)
);

CREATE TABLE key_queue (
    hook bigint NOT NULL,
    sink text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    due bigint NOT NULL,
    is_head smallint NOT NULL,
    is_newer smallint NOT NULL DEFAULT 0,
    PRIMARY KEY (hook, sink)
) WITH (autovacuum_vacuum_scale_factor=0.02);
CREATE INDEX key_followers ON key_queue (key, sink, tenant, is_newer, hook) WHERE is_head = 0;
CREATE INDEX key_heads ON key_queue (sink, tenant, key) WHERE is_head = 1;
CREATE INDEX key_order ON key_queue (key, sink, tenant, is_head DESC, hook) WHERE key IS NOT NULL;

CREATE UNLOGGED TABLE lane_changes (
    sink text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    due bigint NOT NULL,
    xid xid8 NOT NULL DEFAULT pg_current_xact_id(),
    at bigint NOT NULL DEFAULT now_ms(),
    last_due bigint DEFAULT '253402300799998'::bigint
);
ALTER TABLE lane_changes REPLICA IDENTITY FULL;
CREATE INDEX lane_changes_xid ON lane_changes (xid);

CREATE TABLE last_errors (
    sink text COLLATE "C" NOT NULL,
    at bigint NOT NULL,
    error text NOT NULL,
    changed_at bigint NOT NULL DEFAULT 0,
    PRIMARY KEY (sink)
);
CREATE INDEX last_errors_changed ON last_errors (changed_at);
CREATE TRIGGER stamp_error BEFORE INSERT OR UPDATE ON last_errors
    FOR EACH ROW EXECUTE FUNCTION stamp_error();

CREATE TABLE last_hooks (
    source text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    at bigint NOT NULL,
    PRIMARY KEY (source, tenant)
);

CREATE TABLE maintenance_failures (
    step text COLLATE "C" NOT NULL,
    error text NOT NULL,
    count bigint NOT NULL,
    first_at bigint NOT NULL,
    last_at bigint NOT NULL,
    PRIMARY KEY (step)
);

CREATE TABLE nodes (
    id bigint NOT NULL GENERATED ALWAYS AS IDENTITY,
    leased_until bigint NOT NULL,
    version bigint NOT NULL DEFAULT 1,
    reconciled_with timestamp with time zone NOT NULL DEFAULT pg_postmaster_start_time(),
    key_id text NOT NULL DEFAULT ''::text,
    routes text,
    routes_at bigint,
    applied_routes text,
    applied_revision bigint,
    presence bigint,
    PRIMARY KEY (id)
);
CREATE TRIGGER outdated BEFORE INSERT ON nodes
    FOR EACH ROW EXECUTE FUNCTION reject_outdated_node();

CREATE TABLE outages (
    sink text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    started_at bigint NOT NULL,
    seen_at bigint NOT NULL,
    is_open bigint NOT NULL,
    is_throttled bigint NOT NULL,
    code text,
    PRIMARY KEY (sink, tenant, started_at)
);
CREATE INDEX outages_seen ON outages (seen_at);

CREATE TABLE owners (
    sink text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    node bigint NOT NULL,
    is_back boolean NOT NULL,
    PRIMARY KEY (sink, tenant)
);

CREATE TABLE pauses (
    sink text COLLATE "C" NOT NULL,
    at bigint NOT NULL,
    PRIMARY KEY (sink)
);

CREATE TABLE presences (
    id bigint NOT NULL,
    seen_at bigint NOT NULL,
    presence text NOT NULL,
    PRIMARY KEY (id)
);

CREATE TABLE quarantine (
    seq bigint NOT NULL GENERATED ALWAYS AS IDENTITY,
    id bytea NOT NULL,
    source text COLLATE "C" NOT NULL,
    tenant text COLLATE "C",
    received_at bigint NOT NULL,
    expires bigint NOT NULL,
    reason text NOT NULL,
    bytes bigint NOT NULL,
    head bytea NOT NULL,
    body bytea NOT NULL,
    UNIQUE (id),
    PRIMARY KEY (seq)
);
CREATE INDEX quarantine_expiry ON quarantine (expires);
CREATE INDEX quarantine_source ON quarantine (source, seq);
CREATE TRIGGER count_quarantine_on_delete AFTER DELETE ON quarantine REFERENCING OLD TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION count_quarantine();
CREATE TRIGGER count_quarantine_on_insert AFTER INSERT ON quarantine REFERENCING NEW TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION count_quarantine();
CREATE TRIGGER share_deleted AFTER DELETE ON quarantine REFERENCING OLD TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION share_quarantine();
CREATE TRIGGER share_inserted AFTER INSERT ON quarantine REFERENCING NEW TABLE AS changed
    FOR EACH STATEMENT EXECUTE FUNCTION share_quarantine();

CREATE TABLE quarantine_shares (
    source text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    bytes bigint NOT NULL,
    PRIMARY KEY (source, tenant)
);

CREATE TABLE quarantine_usage (
    source text COLLATE "C" NOT NULL,
    entries bigint NOT NULL,
    bytes bigint NOT NULL,
    PRIMARY KEY (source)
);

CREATE TABLE rejections (
    minute bigint NOT NULL,
    source text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    reason text COLLATE "C" NOT NULL,
    status bigint NOT NULL,
    is_quarantined bigint NOT NULL,
    count bigint NOT NULL,
    first_at bigint NOT NULL,
    last_at bigint NOT NULL,
    PRIMARY KEY (minute, source, tenant, reason, status, is_quarantined)
);

CREATE TABLE repeats (
    tenant text COLLATE "C" NOT NULL,
    source text COLLATE "C" NOT NULL,
    key bytea NOT NULL,
    hook bytea NOT NULL,
    expires bigint NOT NULL,
    PRIMARY KEY (tenant, source, key)
);
CREATE INDEX expires ON repeats (expires);
CREATE INDEX repeated ON repeats (hook);

CREATE TABLE replay_entries (
    replay text COLLATE "C" NOT NULL,
    sink text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    dead_at bigint NOT NULL,
    hook bigint NOT NULL,
    repeats text COLLATE "C" NOT NULL,
    PRIMARY KEY (replay, sink, tenant, dead_at, hook, repeats)
);

CREATE TABLE replays (
    id text NOT NULL,
    state text NOT NULL,
    filter text NOT NULL,
    rate bigint NOT NULL,
    max_lag_ms bigint NOT NULL,
    created_at bigint NOT NULL,
    updated_at bigint NOT NULL,
    finished_at bigint,
    total bigint NOT NULL,
    moved bigint NOT NULL DEFAULT 0,
    delivered bigint NOT NULL DEFAULT 0,
    dead bigint NOT NULL DEFAULT 0,
    delivered_before bigint NOT NULL DEFAULT 0,
    dead_before bigint NOT NULL DEFAULT 0,
    error text,
    cutoff bigint,
    listed_cutoff bigint,
    expired bigint NOT NULL DEFAULT 0,
    waiting text,
    PRIMARY KEY (id)
);
CREATE UNIQUE INDEX one_replay ON replays (filter) WHERE finished_at IS NULL;

CREATE TABLE reports (
    node bigint NOT NULL,
    process bigint NOT NULL,
    sink text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    report text NOT NULL,
    PRIMARY KEY (node, tenant, sink)
);

CREATE TABLE requeued (
    hook bigint NOT NULL,
    sink text COLLATE "C" NOT NULL,
    at bigint NOT NULL,
    PRIMARY KEY (hook, sink, at)
);

CREATE TABLE reroutes (
    hook bigint NOT NULL,
    sink text COLLATE "C" NOT NULL,
    at bigint NOT NULL,
    successors text NOT NULL,
    delivered_at bigint,
    PRIMARY KEY (hook, sink, at)
);
CREATE INDEX reroutes_expiry ON reroutes (at);

CREATE TABLE resumes (
    sink text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    at bigint NOT NULL,
    PRIMARY KEY (sink, tenant)
);

CREATE TABLE retention (
    is_only_row boolean NOT NULL DEFAULT true,
    swept_to bigint NOT NULL DEFAULT 0,
    unmeasured_to bigint NOT NULL,
    checked_at bigint NOT NULL DEFAULT 0,
    CHECK (is_only_row),
    PRIMARY KEY (is_only_row)
);

CREATE TABLE route_history (
    kind text COLLATE "C" NOT NULL,
    id text COLLATE "C" NOT NULL,
    revision bigint NOT NULL,
    history text NOT NULL,
    PRIMARY KEY (kind, id)
);

CREATE TABLE route_log (
    epoch bigint NOT NULL,
    nonce bigint NOT NULL,
    author bigint NOT NULL,
    PRIMARY KEY (epoch)
);

CREATE TABLE routes (
    kind text COLLATE "C" NOT NULL,
    id text COLLATE "C" NOT NULL,
    epoch bigint NOT NULL,
    route text NOT NULL,
    PRIMARY KEY (kind, id)
);
CREATE INDEX routes_epoch ON routes (epoch);

CREATE TABLE sink_names (
    id text COLLATE "C" NOT NULL,
    name text COLLATE "C" NOT NULL,
    epoch bigint NOT NULL,
    PRIMARY KEY (id)
);
CREATE INDEX sink_names_epoch ON sink_names (epoch);

CREATE TABLE sources (
    tenant text COLLATE "C" NOT NULL,
    name text COLLATE "C" NOT NULL,
    spec text NOT NULL,
    PRIMARY KEY (tenant, name)
);
CREATE TRIGGER lock_config BEFORE INSERT OR DELETE OR UPDATE ON sources
    FOR EACH STATEMENT EXECUTE FUNCTION lock_config();
CREATE TRIGGER log_config AFTER INSERT OR DELETE OR UPDATE ON sources
    FOR EACH ROW EXECUTE FUNCTION log_config();

CREATE TABLE strict_lanes (
    sink text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    PRIMARY KEY (sink, tenant)
);

CREATE TABLE sweep_queue (
    hook bigint NOT NULL,
    id bigint NOT NULL GENERATED ALWAYS AS IDENTITY,
    PRIMARY KEY (hook, id)
);

CREATE TABLE tallies (
    sink text COLLATE "C" NOT NULL,
    minute bigint NOT NULL,
    pending bigint NOT NULL,
    scheduled bigint NOT NULL,
    dead bigint NOT NULL,
    delivered bigint NOT NULL,
    died bigint NOT NULL,
    accepted bigint NOT NULL,
    revision bigint
) WITH (autovacuum_vacuum_scale_factor=0, autovacuum_vacuum_threshold=1000);
ALTER TABLE tallies REPLICA IDENTITY FULL;
CREATE INDEX tallies_changed ON tallies (revision) WHERE revision IS NOT NULL;
CREATE INDEX tallies_minute ON tallies (minute) WHERE revision IS NOT NULL AND minute > 0;
CREATE INDEX tallies_new ON tallies (revision) WHERE revision IS NULL;
CREATE INDEX tallies_sink ON tallies (sink, minute) WHERE revision IS NOT NULL;

CREATE TABLE tenant_pauses (
    tenant text COLLATE "C" NOT NULL,
    at bigint NOT NULL,
    PRIMARY KEY (tenant)
);

CREATE TABLE tenant_sinks (
    tenant text COLLATE "C" NOT NULL,
    sink text COLLATE "C" NOT NULL,
    PRIMARY KEY (tenant, sink)
);

CREATE TABLE tenants (
    tenant text COLLATE "C" NOT NULL,
    spec text NOT NULL,
    PRIMARY KEY (tenant)
);
CREATE TRIGGER lock_config BEFORE INSERT OR DELETE OR UPDATE ON tenants
    FOR EACH STATEMENT EXECUTE FUNCTION lock_config();
CREATE TRIGGER log_config AFTER INSERT OR DELETE OR UPDATE ON tenants
    FOR EACH ROW EXECUTE FUNCTION log_config();

CREATE TABLE transfers (
    id bigint NOT NULL GENERATED ALWAYS AS IDENTITY,
    sink text COLLATE "C" NOT NULL,
    tenant text COLLATE "C",
    successor text COLLATE "C",
    is_from_file bigint NOT NULL,
    is_ordered bigint NOT NULL,
    revision bigint NOT NULL,
    began_at bigint NOT NULL,
    epoch bigint NOT NULL,
    PRIMARY KEY (id)
);
CREATE INDEX transfers_tenant ON transfers (tenant);

CREATE TABLE version (
    version bigint NOT NULL
);
ALTER TABLE version REPLICA IDENTITY FULL;

CREATE SEQUENCE hook_count;

CREATE SEQUENCE notified_at;

CREATE FUNCTION advance_keys()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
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

CREATE FUNCTION advance_sequences()
 RETURNS void
 LANGUAGE plpgsql
 SECURITY DEFINER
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

CREATE FUNCTION annotate_hook(hook bigint, members text)
 RETURNS void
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

CREATE FUNCTION body_expiry(seq bigint, keep_ms bigint)
 RETURNS bigint
 LANGUAGE sql
AS $$SELECT greatest(dispatch.now_ms(), max(due) + keep_ms) FROM dispatch.deliveries WHERE hook = seq$$;

CREATE FUNCTION complete_restore()
 RETURNS void
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'dispatch', 'pg_temp'
AS $$
BEGIN
    DELETE FROM tallies WHERE sink = '';
    INSERT INTO strict_lanes SELECT DISTINCT sink, tenant FROM key_queue ON CONFLICT DO NOTHING;
    PERFORM setval(pg_get_serial_sequence('quarantine', 'seq'), max(seq)) FROM quarantine;
    PERFORM setval(pg_get_serial_sequence('transfers', 'id'), max(id)) FROM transfers;
    ANALYZE hooks, deliveries, failures, repeats;
END $$;

CREATE FUNCTION count_backlog()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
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

CREATE FUNCTION count_bytes()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'dispatch', 'pg_temp'
AS $$
BEGIN
    INSERT INTO hook_bytes
    SELECT day_of(seq), sum(hook_size(request, body)) * CASE TG_OP WHEN 'DELETE' THEN -1 ELSE 1 END
    FROM changed WHERE seq > (SELECT unmeasured_to FROM retention WHERE is_only_row) GROUP BY 1;
    RETURN NULL;
END $$;

CREATE FUNCTION count_quarantine()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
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

CREATE FUNCTION day_of(seq bigint)
 RETURNS bigint
 LANGUAGE sql
 IMMUTABLE
AS $$SELECT (seq >> 20) / 86400000$$;

CREATE FUNCTION delete_hooks(before bigint, keep_ms bigint, max_bytes bigint, OUT deleted bigint, OUT has_more boolean)
 RETURNS record
 LANGUAGE plpgsql
 SECURITY DEFINER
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

CREATE FUNCTION delivery_size(hook bigint)
 RETURNS bigint
 LANGUAGE plpgsql
 STABLE
AS $$
BEGIN
    RETURN greatest((SELECT octet_length(body) FROM dispatch.hooks WHERE seq = hook), 512);
END $$;

CREATE FUNCTION drain_inbox()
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

CREATE FUNCTION drop_empty_day(day bigint)
 RETURNS boolean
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

CREATE FUNCTION drop_partitions(before bigint, keep_ms bigint)
 RETURNS boolean
 LANGUAGE plpgsql
 SECURITY DEFINER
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

CREATE FUNCTION enqueue(source text, tenant bigint, body bytea, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text)
 RETURNS uuid
 LANGUAGE plpgsql
AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, body, content_type, headers, dedupe_key, traceparent);
            END $$;

CREATE FUNCTION enqueue(source text, tenant bigint, body json, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text)
 RETURNS uuid
 LANGUAGE plpgsql
AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent);
            END $$;

CREATE FUNCTION enqueue(source text, tenant bigint, body jsonb, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text)
 RETURNS uuid
 LANGUAGE plpgsql
AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent);
            END $$;

CREATE FUNCTION enqueue(source text, tenant bigint, body text, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text)
 RETURNS uuid
 LANGUAGE plpgsql
AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent);
            END $$;

CREATE FUNCTION enqueue(source text, tenant text, body bytea, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text)
 RETURNS uuid
 LANGUAGE plpgsql
 SECURITY DEFINER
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

CREATE FUNCTION enqueue(source text, tenant text, body json, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text)
 RETURNS uuid
 LANGUAGE plpgsql
AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent);
            END $$;

CREATE FUNCTION enqueue(source text, tenant text, body jsonb, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text)
 RETURNS uuid
 LANGUAGE plpgsql
AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent);
            END $$;

CREATE FUNCTION enqueue(source text, tenant text, body text, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text)
 RETURNS uuid
 LANGUAGE plpgsql
AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent);
            END $$;

CREATE FUNCTION enqueue(source text, tenant uuid, body bytea, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text)
 RETURNS uuid
 LANGUAGE plpgsql
AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, body, content_type, headers, dedupe_key, traceparent);
            END $$;

CREATE FUNCTION enqueue(source text, tenant uuid, body json, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text)
 RETURNS uuid
 LANGUAGE plpgsql
AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent);
            END $$;

CREATE FUNCTION enqueue(source text, tenant uuid, body jsonb, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text)
 RETURNS uuid
 LANGUAGE plpgsql
AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent);
            END $$;

CREATE FUNCTION enqueue(source text, tenant uuid, body text, content_type text DEFAULT 'application/json'::text, headers jsonb DEFAULT '{}'::jsonb, dedupe_key text DEFAULT NULL::text, traceparent text DEFAULT NULL::text)
 RETURNS uuid
 LANGUAGE plpgsql
AS $$
            BEGIN
                RETURN dispatch.enqueue(source, tenant::text, convert_to(body::text, 'UTF8'), content_type, headers, dedupe_key, traceparent);
            END $$;

CREATE FUNCTION evict_rerouted(keep_ms bigint, max_bytes bigint)
 RETURNS bigint
 LANGUAGE plpgsql
 SECURITY DEFINER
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

CREATE FUNCTION exclude_vacuum(VARIADIC tables text[])
 RETURNS void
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

CREATE FUNCTION expire_reroutes(before bigint)
 RETURNS boolean
 LANGUAGE plpgsql
 SECURITY DEFINER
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

CREATE FUNCTION forget_dedupe_keys(ids bytea[])
 RETURNS void
 LANGUAGE sql
AS $$
    DELETE FROM dispatch.repeats
    WHERE ctid = ANY(ARRAY(SELECT ctid FROM dispatch.repeats WHERE hook = ANY(ids) FOR UPDATE SKIP LOCKED))
$$;

CREATE FUNCTION hook_size(request text, body bytea)
 RETURNS bigint
 LANGUAGE sql
 IMMUTABLE
AS $$SELECT 200::bigint + octet_length(request) + octet_length(body)$$;

CREATE FUNCTION is_finished(seq bigint)
 RETURNS boolean
 LANGUAGE sql
 STABLE
AS $$SELECT coalesce(bool_and(state IN (1, 3)), true) FROM dispatch.deliveries WHERE hook = seq$$;

CREATE FUNCTION last_ended_hook(of_tenant text)
 RETURNS bigint
 LANGUAGE plpgsql
 STABLE
AS $$
BEGIN
    RETURN coalesce((SELECT last_hook FROM dispatch.ended_tenants WHERE tenant = coalesce(nullif(of_tenant, ''), 'default')), 0);
END $$;

CREATE FUNCTION lock_config()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
 SET search_path TO 'dispatch', 'pg_temp'
AS $$
BEGIN
    PERFORM FROM encryption FOR UPDATE;
    RETURN NULL;
END $$;

CREATE FUNCTION log_config()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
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

CREATE FUNCTION may_claim(node nodes)
 RETURNS boolean
 LANGUAGE sql
AS $$SELECT node.leased_until > dispatch.now_ms() AND node.reconciled_with = pg_postmaster_start_time()$$;

CREATE FUNCTION measure_backlog()
 RETURNS boolean
 LANGUAGE plpgsql
 SECURITY DEFINER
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

CREATE FUNCTION measure_hooks()
 RETURNS bigint
 LANGUAGE plpgsql
 SECURITY DEFINER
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

CREATE FUNCTION next_hook()
 RETURNS bigint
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

CREATE FUNCTION next_inbox_turn()
 RETURNS bigint[]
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

CREATE FUNCTION notify_nodes()
 RETURNS void
 LANGUAGE sql
AS $$
    SELECT pg_notify('dispatch', left(setval('notified_at', now_ms())::text, 0)) FROM notified_at WHERE last_value < now_ms() - 50
$$;

CREATE FUNCTION now_ms()
 RETURNS bigint
 LANGUAGE sql
 PARALLEL SAFE
AS $$SELECT (extract(epoch FROM clock_timestamp()) * 1000)::bigint$$;

CREATE FUNCTION owner_of(sink text, tenant text)
 RETURNS TABLE(row_id tid, node bigint, is_back boolean)
 LANGUAGE sql
 STABLE ROWS 1
AS $$
    SELECT row_id, node, is_back FROM (
        SELECT ctid AS row_id, * FROM dispatch.owners o WHERE o.sink = $1 AND o.tenant <= $2 ORDER BY o.tenant DESC LIMIT 1) last
    WHERE last.tenant = $2
$$;

CREATE FUNCTION partitioned_days()
 RETURNS SETOF bigint
 LANGUAGE sql
 STABLE
AS $$
    SELECT day
    FROM pg_inherits JOIN pg_class ON pg_class.oid = inhrelid, CAST(substring(relname FROM '_([0-9]{1,9})$') AS bigint) day
    WHERE inhparent IN ('dispatch.hooks'::regclass, 'dispatch.deliveries'::regclass, 'dispatch.failures'::regclass) AND day > 0
    GROUP BY day ORDER BY day
$$;

CREATE FUNCTION queue_filtered_for_sweep()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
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

CREATE FUNCTION queue_for_sweep()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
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

CREATE FUNCTION reject_outdated_node()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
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

CREATE FUNCTION reserve_dedupe_key(of_tenant text, of_source text, digest bytea, id bytea, at bigint)
 RETURNS bytea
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

CREATE FUNCTION share_quarantine()
 RETURNS trigger
 LANGUAGE plpgsql
 SECURITY DEFINER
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

CREATE FUNCTION stamp_error()
 RETURNS trigger
 LANGUAGE plpgsql
AS $$
BEGIN
    new.changed_at := dispatch.now_ms();
    RETURN new;
END $$;

CREATE FUNCTION storable_headers(headers jsonb)
 RETURNS json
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

CREATE FUNCTION tally()
 RETURNS trigger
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

CREATE VIEW backlog AS
WITH RECURSIVE lane AS (
    (SELECT sink, tenant, due FROM deliveries WHERE state = 0 ORDER BY sink, tenant, due LIMIT 1)
    UNION ALL
    SELECT next.* FROM lane CROSS JOIN LATERAL (
        SELECT d.sink, d.tenant, d.due FROM deliveries d
        WHERE d.state = 0 AND (d.sink, d.tenant) > (lane.sink, lane.tenant)
        ORDER BY d.sink, d.tenant, d.due LIMIT 1) next),
oldest AS (
    SELECT min(due) AS due FROM lane
    WHERE NOT EXISTS(SELECT FROM pauses p WHERE p.sink = lane.sink)
        AND NOT EXISTS(SELECT FROM tenant_pauses p WHERE p.tenant = coalesce(nullif(lane.tenant, ''), 'default'))),
enqueued AS (
    SELECT count(*) AS hooks, min(enqueued_at) AS since FROM inbox WHERE body IS NOT NULL),
replaying AS (
    SELECT coalesce(sum(greatest(total - moved - expired, 1)), 0)::bigint AS entries FROM replays WHERE state = 'running')
SELECT (SELECT coalesce(sum(pending), 0) FROM tallies)::bigint + hooks + entries AS pending,
    (SELECT coalesce(sum(pending), 0) FROM tallies WHERE sink = '(unrouted)')::bigint + hooks AS enqueued,
    greatest(extract(epoch FROM clock_timestamp()) - least(due, since) / 1000.0, 0)::double precision AS oldest_seconds
FROM oldest, enqueued, replaying;
