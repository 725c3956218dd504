-- Version 4: stored tenants, encrypted secrets, backlog sizes, the quarantine, search and activity.
-- No statement here scans a table.

---- Stored configuration

CREATE TABLE tenants(
    tenant TEXT PRIMARY KEY,
    spec   TEXT NOT NULL               -- JSON or ciphertext, as `sources.spec` is from now on
) WITHOUT ROWID;

-- One row. An empty key id stands for plaintext.
CREATE TABLE encryption(
    key_id          TEXT NOT NULL,     -- specs are written with this key
    previous_key_id TEXT,              -- some specs may still have this key
    needs_scrub     INTEGER NOT NULL   -- free space may still hold their earlier form
);
INSERT INTO encryption VALUES('', NULL, 0);

-- The last 10,000 changes to `tenants` and `sources`.
CREATE TABLE config_log(
    revision INTEGER PRIMARY KEY,
    nonce    INTEGER NOT NULL DEFAULT (random()),
    tenant   TEXT NOT NULL,
    name     TEXT                      -- of the source; NULL for the tenant itself
);
INSERT INTO config_log(tenant) VALUES('');
CREATE TRIGGER trim_config_log AFTER INSERT ON config_log BEGIN
    DELETE FROM config_log WHERE revision <= new.revision - 10000;
END;
CREATE TRIGGER tenant_inserted AFTER INSERT ON tenants BEGIN
    INSERT INTO config_log(tenant) VALUES(new.tenant);
END;
CREATE TRIGGER tenant_updated AFTER UPDATE ON tenants BEGIN
    INSERT INTO config_log(tenant) VALUES(new.tenant);
END;
CREATE TRIGGER tenant_deleted AFTER DELETE ON tenants BEGIN
    INSERT INTO config_log(tenant) VALUES(old.tenant);
END;
CREATE TRIGGER source_inserted AFTER INSERT ON sources BEGIN
    INSERT INTO config_log(tenant, name) VALUES(new.tenant, new.name);
END;
CREATE TRIGGER source_updated AFTER UPDATE ON sources BEGIN
    INSERT INTO config_log(tenant, name) VALUES(new.tenant, new.name);
END;
CREATE TRIGGER source_deleted AFTER DELETE ON sources BEGIN
    INSERT INTO config_log(tenant, name) VALUES(old.tenant, old.name);
END;

---- Routes

CREATE TABLE tenant_pauses(tenant TEXT PRIMARY KEY, at INTEGER NOT NULL);

-- The sinks of each route, and which of them took the place of earlier ones.
CREATE TABLE route_history(
    kind     TEXT NOT NULL, -- source or tenant
    id       TEXT NOT NULL,
    revision INTEGER NOT NULL,
    history  TEXT NOT NULL, -- JSON
    PRIMARY KEY(kind, id)
);

-- Backlogs that are moving to another sink after a route change.
CREATE TABLE transfers(
    id         INTEGER PRIMARY KEY AUTOINCREMENT,
    sink       TEXT NOT NULL,
    tenant     TEXT, -- NULL: all
    successor  TEXT, -- NULL: none
    is_from_file INTEGER NOT NULL,
    is_ordered INTEGER NOT NULL,
    revision   INTEGER NOT NULL,
    began_at   INTEGER NOT NULL
);

---- Backlog sizes

-- The size of each tenant's pending and dead-lettered deliveries.
CREATE TABLE backlog_bytes(tenant TEXT PRIMARY KEY, bytes INTEGER NOT NULL) WITHOUT ROWID;
-- One row: the hooks up to this one are not in `backlog_bytes`. NULL until a quota is first used.
CREATE TABLE backlog_scan(unmeasured_to INTEGER);
INSERT INTO backlog_scan VALUES(NULL);

---- Quarantine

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

-- The row with an empty source has the totals.
CREATE TABLE quarantine_usage(source TEXT PRIMARY KEY, entries INTEGER NOT NULL, bytes INTEGER NOT NULL) WITHOUT ROWID;
INSERT INTO quarantine_usage VALUES('', 0, 0);
CREATE TRIGGER quarantine_inserted AFTER INSERT ON quarantine BEGIN
    INSERT INTO quarantine_usage VALUES('', 1, new.bytes), (new.source, 1, new.bytes)
    ON CONFLICT(source) DO UPDATE SET entries = entries + 1, bytes = bytes + excluded.bytes;
END;
CREATE TRIGGER quarantine_deleted AFTER DELETE ON quarantine BEGIN
    UPDATE quarantine_usage SET entries = entries - 1, bytes = bytes - old.bytes WHERE source IN ('', old.source);
    DELETE FROM quarantine_usage WHERE source = old.source AND entries = 0;
END;

---- Responses

ALTER TABLE failures ADD COLUMN status INTEGER;
-- The first KiB.
ALTER TABLE failures ADD COLUMN response TEXT;

---- Search index

-- The hooks with `after_hook < seq <= last_hook`.
CREATE TABLE hook_blocks(
    last_hook       INTEGER PRIMARY KEY,
    after_hook      INTEGER NOT NULL,
    min_received_at INTEGER NOT NULL,
    max_received_at INTEGER NOT NULL
);

-- Four bytes for each dedupe key, event type, tenant and source in a block.
CREATE TABLE hook_terms(
    shard  INTEGER NOT NULL,
    block  INTEGER NOT NULL, -- hook_blocks.last_hook
    hashes BLOB NOT NULL,
    PRIMARY KEY(shard, block)
) WITHOUT ROWID;

---- Activity. An empty name stands for none.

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

CREATE TABLE last_hooks(
    source TEXT NOT NULL,
    tenant TEXT NOT NULL,
    at     INTEGER NOT NULL,
    PRIMARY KEY(source, tenant)
) WITHOUT ROWID;

-- The latest run of failures of each step.
CREATE TABLE maintenance_failures(
    step     TEXT PRIMARY KEY,
    error    TEXT NOT NULL,
    count    INTEGER NOT NULL,
    first_at INTEGER NOT NULL,
    last_at  INTEGER NOT NULL
) WITHOUT ROWID;

PRAGMA user_version = 4;
