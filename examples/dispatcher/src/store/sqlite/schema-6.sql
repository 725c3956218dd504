-- Version 6: sinks have ids, and routing keeps a ledger. No statement here scans a table.
-- From now on, each column `sink` holds an id. That of an existing sink is its name.

-- The last 10,000 changes of the active routes.
CREATE TABLE route_log(
    epoch  INTEGER PRIMARY KEY,
    nonce  INTEGER NOT NULL,
    author INTEGER NOT NULL            -- of the routes: 0 there are none, 1 an embedder, 2 `serve`
);

-- The active routes. They continue `route_history` and `tenant_sinks`, which are no longer written.
CREATE TABLE routes(
    kind  TEXT NOT NULL,               -- source or tenant
    id    TEXT NOT NULL,
    epoch INTEGER NOT NULL,
    route TEXT NOT NULL,               -- JSON
    PRIMARY KEY(kind, id)
);
CREATE INDEX routes_epoch ON routes(epoch);

-- Every id that was given to a sink, with its last name.
CREATE TABLE sink_names(id TEXT PRIMARY KEY, name TEXT NOT NULL, epoch INTEGER NOT NULL) WITHOUT ROWID;
CREATE INDEX sink_names_epoch ON sink_names(epoch);

-- The last deletion of each tenant. Later hooks belong to a new tenant of the same name.
CREATE TABLE ended_tenants(
    tenant    TEXT PRIMARY KEY,
    last_hook INTEGER NOT NULL,
    at        INTEGER NOT NULL,
    epoch     INTEGER NOT NULL
) WITHOUT ROWID;
CREATE INDEX ended_tenants_epoch ON ended_tenants(epoch);

ALTER TABLE transfers ADD COLUMN epoch INTEGER NOT NULL DEFAULT 0;

-- 0 selected by the route, 1 moved from another destination, 2 chosen by an operator,
-- 3 selected by a filter that could not read the body.
ALTER TABLE deliveries ADD COLUMN origin INTEGER NOT NULL DEFAULT 0;

-- The deliveries that routing has ended. An entry protects its hook from retention until it expires.
CREATE TABLE reroutes(
    hook       INTEGER NOT NULL,
    sink       TEXT NOT NULL,          -- empty: an early deletion has spared a hook without deliveries
    at         INTEGER NOT NULL,
    successors TEXT NOT NULL,          -- JSON; none: it was filtered out
    PRIMARY KEY(hook, sink, at)
) WITHOUT ROWID;
CREATE INDEX reroutes_expiry ON reroutes(at);

-- When hooks were last deleted before `store.keep` had passed, and how old they were.
CREATE TABLE evictions(
    is_undelivered INTEGER PRIMARY KEY,
    at             INTEGER NOT NULL,
    age_ms         INTEGER NOT NULL
);

PRAGMA user_version = 6;
