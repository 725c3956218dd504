-- The schema that the migrations in this folder produce. It is for reading, and is never run.
-- Version 9. `backlog.rs` adds its triggers when a backlog quota is first used.
--
-- Generated: do not edit. To regenerate it:
--   UPDATE_SCHEMA=1 scripts/with_postgres.sh cargo test --lib schema_sql_is_current -- --include-ignored

CREATE TABLE activity(
    kind      INTEGER NOT NULL, -- 0: all sinks, one minute; 1: one sink, one minute; 2: one sink, one hour
    minute    INTEGER NOT NULL,
    sink      TEXT NOT NULL,
    accepted  INTEGER NOT NULL,
    rejected  INTEGER NOT NULL,
    delivered INTEGER NOT NULL,
    failed    INTEGER NOT NULL,
    dead      INTEGER NOT NULL,
    PRIMARY KEY(kind, minute, sink)
) WITHOUT ROWID;

CREATE TABLE backlog_bytes(tenant TEXT PRIMARY KEY, bytes INTEGER NOT NULL) WITHOUT ROWID;

CREATE TABLE backlog_scan(unmeasured_to INTEGER);

CREATE TABLE claims(
    path    TEXT PRIMARY KEY,
    hook    BLOB NOT NULL,             -- hooks.id
    sha256  TEXT NOT NULL,
    gone_at INTEGER                    -- when its hook was deleted here
) WITHOUT ROWID;
CREATE INDEX claimed ON claims(hook);
CREATE INDEX gone ON claims(gone_at) WHERE gone_at IS NOT NULL;

CREATE TABLE config_log(
    revision INTEGER PRIMARY KEY,
    nonce    INTEGER NOT NULL DEFAULT (random()),
    tenant   TEXT NOT NULL,
    name     TEXT                      -- of the source; NULL for the tenant itself
);
CREATE TRIGGER trim_config_log AFTER INSERT ON config_log BEGIN
    DELETE FROM config_log WHERE revision <= new.revision - 10000;
END;

CREATE TABLE dedupe_buckets(last_hash INTEGER PRIMARY KEY, entries BLOB NOT NULL);

CREATE TABLE dedupe_keys(
    seq     INTEGER PRIMARY KEY,   -- hooks.seq; the key may outlive its hook
    tenant  TEXT NOT NULL,
    source  TEXT NOT NULL,
    key     TEXT NOT NULL,
    hook    BLOB NOT NULL,         -- hooks.id
    expires INTEGER NOT NULL
);
CREATE INDEX dedupe_expiry ON dedupe_keys(expires);

CREATE TABLE dedupe_merge(
    salt      BLOB NOT NULL,
    merged_to INTEGER NOT NULL,    -- all keys up to this `seq`
    pass_to   INTEGER NOT NULL,    -- the keys up to this `seq` whose hash is below `next_hash`
    next_hash INTEGER NOT NULL
);

CREATE TABLE deliveries(
    hook         INTEGER NOT NULL,  -- hooks.seq
    sink         TEXT NOT NULL,
    tenant       TEXT NOT NULL,     -- '' where the hook has none
    state        INTEGER NOT NULL,  -- 0 waits, 1 delivered, 2 dead letter
    due          INTEGER NOT NULL,  -- when it is due, or when it ended
    attempts     INTEGER NOT NULL DEFAULT 0,
    first_at     INTEGER,
    maybe_stored INTEGER NOT NULL DEFAULT 0,
    class TEXT, code TEXT, took INTEGER, receipt TEXT, replay TEXT, origin INTEGER NOT NULL DEFAULT 0, grace_at INTEGER, delivered_at INTEGER,              -- of the last attempt: class: code: text
    PRIMARY KEY(hook, sink)
) WITHOUT ROWID;
CREATE INDEX dead ON deliveries(due, hook, sink, tenant, class, code, maybe_stored) WHERE state = 2;
CREATE INDEX due ON deliveries(sink, tenant, due, hook) WHERE state = 0;
CREATE INDEX failing ON deliveries(sink, first_at, tenant) WHERE state = 0 AND attempts > 0;

CREATE TABLE delivery_pause(id INTEGER PRIMARY KEY CHECK(id = 1), at INTEGER NOT NULL);

CREATE TABLE encryption(
    key_id          TEXT NOT NULL,     -- specs are written with this key
    previous_key_id TEXT,              -- some specs may still have this key
    needs_scrub     INTEGER NOT NULL   -- free space may still hold their earlier form
);

CREATE TABLE ended_tenants(
    tenant    TEXT PRIMARY KEY,
    last_hook INTEGER NOT NULL,
    at        INTEGER NOT NULL,
    epoch     INTEGER NOT NULL
, reused_epoch INTEGER, erased_hook INTEGER, erased_at INTEGER, erasure_stage INTEGER NOT NULL DEFAULT 0, erasure_error TEXT) WITHOUT ROWID;
CREATE INDEX ended_tenants_epoch ON ended_tenants(epoch);
CREATE INDEX ended_tenants_erasing ON ended_tenants(tenant) WHERE erasure_stage <> 0;

CREATE TABLE evictions(
    is_undelivered INTEGER PRIMARY KEY,
    at             INTEGER NOT NULL,
    age_ms         INTEGER NOT NULL
);

CREATE TABLE failures(
    hook    INTEGER NOT NULL,
    sink    TEXT NOT NULL,
    at      INTEGER NOT NULL,
    attempt INTEGER NOT NULL,      -- 0: it was given up without one
    took    INTEGER NOT NULL,
    class   TEXT NOT NULL,
    outcome TEXT NOT NULL,
    code    TEXT NOT NULL,
    reason  TEXT NOT NULL, status INTEGER, response TEXT,
    PRIMARY KEY(hook, sink, at, attempt)
) WITHOUT ROWID;

CREATE TABLE hook_blocks(
    last_hook       INTEGER PRIMARY KEY,
    after_hook      INTEGER NOT NULL,
    min_received_at INTEGER NOT NULL,
    max_received_at INTEGER NOT NULL
);

CREATE TABLE hook_terms(
    shard  INTEGER NOT NULL,
    block  INTEGER NOT NULL, -- hook_blocks.last_hook
    hashes BLOB NOT NULL,
    PRIMARY KEY(shard, block)
) WITHOUT ROWID;

CREATE TABLE hooks(
    seq      INTEGER PRIMARY KEY,   -- the order in which hooks were accepted
    id       BLOB NOT NULL UNIQUE,
    kept_at  INTEGER NOT NULL,      -- milliseconds of the store's clock
    source   TEXT NOT NULL,
    tenant   TEXT,
    request  TEXT NOT NULL,         -- JSON: method, path, headers, …
    body     BLOB NOT NULL
, body_size INTEGER);

CREATE TABLE inputs(
    input TEXT PRIMARY KEY,
    line  INTEGER NOT NULL,
    bytes INTEGER NOT NULL,
    sha256 BLOB NOT NULL            -- of what stands before this position, to know the input again
) WITHOUT ROWID;

CREATE TABLE key_queue(
    hook    INTEGER NOT NULL,
    sink    TEXT NOT NULL,
    tenant  TEXT NOT NULL,
    key     TEXT NOT NULL,
    due     INTEGER NOT NULL,          -- restored when the delivery becomes the head
    is_head INTEGER NOT NULL,
    PRIMARY KEY(hook, sink)
) WITHOUT ROWID;
CREATE INDEX key_followers ON key_queue(sink, tenant, key, hook) WHERE is_head = 0;
CREATE UNIQUE INDEX key_heads ON key_queue(sink, tenant, key) WHERE is_head = 1;

CREATE TABLE last_hooks(
    source TEXT NOT NULL,
    tenant TEXT NOT NULL,
    at     INTEGER NOT NULL,
    PRIMARY KEY(source, tenant)
) WITHOUT ROWID;

CREATE TABLE maintenance_failures(
    step     TEXT PRIMARY KEY,
    error    TEXT NOT NULL,
    count    INTEGER NOT NULL,
    first_at INTEGER NOT NULL,
    last_at  INTEGER NOT NULL
) WITHOUT ROWID;

CREATE TABLE outages(
    sink         TEXT NOT NULL,
    tenant       TEXT NOT NULL,
    started_at   INTEGER NOT NULL,
    seen_at      INTEGER NOT NULL,
    is_open      INTEGER NOT NULL, -- the circuit breaker, at `seen_at`
    is_throttled INTEGER NOT NULL,
    code         TEXT,
    PRIMARY KEY(sink, tenant, started_at)
) WITHOUT ROWID;
CREATE INDEX outages_seen ON outages(seen_at);

CREATE TABLE pauses(sink TEXT PRIMARY KEY, at INTEGER NOT NULL) WITHOUT ROWID;

CREATE TABLE quarantine(
    seq         INTEGER PRIMARY KEY AUTOINCREMENT,
    id          BLOB NOT NULL UNIQUE,
    source      TEXT NOT NULL,
    tenant      TEXT,
    received_at INTEGER NOT NULL,
    expires     INTEGER NOT NULL,
    reason      TEXT NOT NULL,
    bytes       INTEGER NOT NULL,      -- counted toward the limits
    head        BLOB NOT NULL,
    body        BLOB NOT NULL
);
CREATE INDEX quarantine_expiry ON quarantine(expires);
CREATE INDEX quarantine_source ON quarantine(source, seq);
CREATE TRIGGER quarantine_deleted AFTER DELETE ON quarantine BEGIN
    UPDATE quarantine_usage SET entries = entries - 1, bytes = bytes - old.bytes WHERE source IN ('', old.source);
    DELETE FROM quarantine_usage WHERE source = old.source AND entries = 0;
END;
CREATE TRIGGER quarantine_inserted AFTER INSERT ON quarantine BEGIN
    INSERT INTO quarantine_usage VALUES('', 1, new.bytes), (new.source, 1, new.bytes)
    ON CONFLICT(source) DO UPDATE SET entries = entries + 1, bytes = bytes + excluded.bytes;
END;
CREATE TRIGGER quarantine_share_grown AFTER INSERT ON quarantine BEGIN
    INSERT INTO quarantine_shares VALUES(new.source, coalesce(new.tenant, 'default'), new.bytes)
    ON CONFLICT(source, tenant) DO UPDATE SET bytes = bytes + excluded.bytes;
END;
CREATE TRIGGER quarantine_share_shrunk AFTER DELETE ON quarantine BEGIN
    UPDATE quarantine_shares SET bytes = bytes - old.bytes WHERE source = old.source AND tenant = coalesce(old.tenant, 'default');
    DELETE FROM quarantine_shares WHERE source = old.source AND tenant = coalesce(old.tenant, 'default') AND bytes = 0;
END;

CREATE TABLE quarantine_shares(
    source TEXT NOT NULL,
    tenant TEXT NOT NULL,
    bytes  INTEGER NOT NULL,
    PRIMARY KEY(source, tenant)
) WITHOUT ROWID;

CREATE TABLE quarantine_usage(source TEXT PRIMARY KEY, entries INTEGER NOT NULL, bytes INTEGER NOT NULL) WITHOUT ROWID;

CREATE TABLE rejections(
    minute         INTEGER NOT NULL,
    source         TEXT NOT NULL,
    tenant         TEXT NOT NULL,
    reason         TEXT NOT NULL,
    status         INTEGER NOT NULL,
    is_quarantined INTEGER NOT NULL,
    count          INTEGER NOT NULL,
    first_at       INTEGER NOT NULL,
    last_at        INTEGER NOT NULL,
    PRIMARY KEY(minute, source, tenant, reason, status, is_quarantined)
) WITHOUT ROWID;

CREATE TABLE repeats(
    tenant  TEXT NOT NULL,
    source  TEXT NOT NULL,
    key     TEXT NOT NULL,
    hook    BLOB NOT NULL,          -- hooks.id
    expires INTEGER NOT NULL,
    PRIMARY KEY(tenant, source, key)
) WITHOUT ROWID;
CREATE INDEX expires ON repeats(expires);

CREATE TABLE replay_entries(
    replay  TEXT NOT NULL,
    sink    TEXT NOT NULL,             -- empty: it goes to no sink
    tenant  TEXT NOT NULL,
    dead_at INTEGER NOT NULL,          -- 0 unless it is a dead letter
    hook    INTEGER NOT NULL,
    repeats TEXT NOT NULL,             -- the sink of the delivery to repeat; empty: the hook gets new ones
    PRIMARY KEY(replay, sink, tenant, dead_at, hook, repeats)
) WITHOUT ROWID;

CREATE TABLE replays(
    id          TEXT PRIMARY KEY,
    state       TEXT NOT NULL,         -- running, paused, done, cancelled or failed
    filter      TEXT NOT NULL,         -- JSON
    rate        INTEGER NOT NULL,      -- dead letters a second
    max_lag_ms  INTEGER NOT NULL,
    created_at  INTEGER NOT NULL,
    updated_at  INTEGER NOT NULL,
    finished_at INTEGER,
    total       INTEGER NOT NULL,      -- dead letters that matched at first
    moved       INTEGER NOT NULL DEFAULT 0,
    delivered   INTEGER NOT NULL DEFAULT 0,
    dead        INTEGER NOT NULL DEFAULT 0,
    -- As they were when it was last resumed.
    delivered_before INTEGER NOT NULL DEFAULT 0,
    dead_before INTEGER NOT NULL DEFAULT 0,
    error       TEXT
, cutoff INTEGER, listed_cutoff INTEGER, expired INTEGER NOT NULL DEFAULT 0, waiting TEXT) WITHOUT ROWID;

CREATE TABLE requeued(
    hook INTEGER NOT NULL,
    sink TEXT NOT NULL,
    at   INTEGER NOT NULL,
    PRIMARY KEY(hook, sink, at)
) WITHOUT ROWID;

CREATE TABLE reroutes(
    hook       INTEGER NOT NULL,
    sink       TEXT NOT NULL,          -- empty: an early deletion has spared a hook without deliveries
    at         INTEGER NOT NULL,
    successors TEXT NOT NULL, delivered_at INTEGER,          -- JSON; none: it was filtered out
    PRIMARY KEY(hook, sink, at)
) WITHOUT ROWID;
CREATE INDEX reroutes_expiry ON reroutes(at);

CREATE TABLE retention(swept INTEGER NOT NULL);

CREATE TABLE revisits(hook INTEGER PRIMARY KEY);

CREATE TABLE route_history(
    kind     TEXT NOT NULL, -- source or tenant
    id       TEXT NOT NULL,
    revision INTEGER NOT NULL,
    history  TEXT NOT NULL, -- JSON
    PRIMARY KEY(kind, id)
);

CREATE TABLE route_log(
    epoch  INTEGER PRIMARY KEY,
    nonce  INTEGER NOT NULL,
    author INTEGER NOT NULL            -- of the routes: 0 there are none, 1 an embedder, 2 `serve`
);

CREATE TABLE routes(
    kind  TEXT NOT NULL,               -- source or tenant
    id    TEXT NOT NULL,
    epoch INTEGER NOT NULL,
    route TEXT NOT NULL,               -- JSON
    PRIMARY KEY(kind, id)
);
CREATE INDEX routes_epoch ON routes(epoch);

CREATE TABLE sink_names(id TEXT PRIMARY KEY, name TEXT NOT NULL, epoch INTEGER NOT NULL) WITHOUT ROWID;
CREATE INDEX sink_names_epoch ON sink_names(epoch);

CREATE TABLE sources(
    tenant TEXT NOT NULL,
    name   TEXT NOT NULL,
    spec   TEXT NOT NULL,              -- JSON
    PRIMARY KEY(tenant, name)
) WITHOUT ROWID;
CREATE TRIGGER source_deleted AFTER DELETE ON sources BEGIN
    INSERT INTO config_log(tenant, name) VALUES(old.tenant, old.name);
END;
CREATE TRIGGER source_inserted AFTER INSERT ON sources BEGIN
    INSERT INTO config_log(tenant, name) VALUES(new.tenant, new.name);
END;
CREATE TRIGGER source_updated AFTER UPDATE ON sources BEGIN
    INSERT INTO config_log(tenant, name) VALUES(new.tenant, new.name);
END;

CREATE TABLE tenant_pauses(tenant TEXT PRIMARY KEY, at INTEGER NOT NULL);

CREATE TABLE tenant_sinks(tenant TEXT NOT NULL, sink TEXT NOT NULL, PRIMARY KEY(tenant, sink)) WITHOUT ROWID;

CREATE TABLE tenants(
    tenant TEXT PRIMARY KEY,
    spec   TEXT NOT NULL               -- JSON or ciphertext, as `sources.spec` is from now on
) WITHOUT ROWID;
CREATE TRIGGER tenant_deleted AFTER DELETE ON tenants BEGIN
    INSERT INTO config_log(tenant) VALUES(old.tenant);
END;
CREATE TRIGGER tenant_inserted AFTER INSERT ON tenants BEGIN
    INSERT INTO config_log(tenant) VALUES(new.tenant);
END;
CREATE TRIGGER tenant_updated AFTER UPDATE ON tenants BEGIN
    INSERT INTO config_log(tenant) VALUES(new.tenant);
END;

CREATE TABLE transfers(
    id         INTEGER PRIMARY KEY AUTOINCREMENT,
    sink       TEXT NOT NULL,
    tenant     TEXT, -- NULL: all
    successor  TEXT, -- NULL: none
    is_from_file INTEGER NOT NULL,
    is_ordered INTEGER NOT NULL,
    revision   INTEGER NOT NULL,
    began_at   INTEGER NOT NULL
, epoch INTEGER NOT NULL DEFAULT 0);
