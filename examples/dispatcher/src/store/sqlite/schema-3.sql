-- Version 3: incremental retention, strict ordering, and the history of tenants' sinks.

-- One row: retention has examined every hook up to this one.
CREATE TABLE retention(swept INTEGER NOT NULL);
INSERT INTO retention VALUES(0);
-- Hooks that retention had to keep, and of which a delivery has finished since.
CREATE TABLE revisits(hook INTEGER PRIMARY KEY);

-- Pending deliveries to sinks with `ordered = true`, from the time that a claim first reaches them.
-- Each key has one head. The other deliveries of the key have `deliveries.due` in the year 9999.
CREATE TABLE key_queue(
    hook    INTEGER NOT NULL,
    sink    TEXT NOT NULL,
    tenant  TEXT NOT NULL,
    key     TEXT NOT NULL,
    due     INTEGER NOT NULL,          -- restored when the delivery becomes the head
    is_head INTEGER NOT NULL,
    PRIMARY KEY(hook, sink)
) WITHOUT ROWID;
CREATE UNIQUE INDEX key_heads ON key_queue(sink, tenant, key) WHERE is_head = 1;
CREATE INDEX key_followers ON key_queue(sink, tenant, key, hook) WHERE is_head = 0;

-- Every sink that a tenant has had of its own. A removed tenant's deliveries to them never move.
CREATE TABLE tenant_sinks(tenant TEXT NOT NULL, sink TEXT NOT NULL, PRIMARY KEY(tenant, sink)) WITHOUT ROWID;
PRAGMA user_version = 3;
