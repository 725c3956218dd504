BEGIN TRANSACTION;
CREATE TABLE claims(
    path    TEXT PRIMARY KEY,
    hook    BLOB NOT NULL,             -- hooks.id
    sha256  TEXT NOT NULL,
    gone_at INTEGER                    -- when its hook was deleted here
) WITHOUT ROWID;
INSERT INTO "claims" VALUES('main/01JGFJK1CZ667E0D3V4J4VP000',X'01941F29859F7D8BB3B0724D4F97FF5F','86224ec4bcb50b7018a6992401e147fdeeb829eeed9a7454edd3b484679b93de',NULL);
CREATE TABLE deliveries(
    hook         INTEGER NOT NULL,  -- hooks.seq
    sink         TEXT NOT NULL,
    tenant       TEXT NOT NULL,     -- '' where the hook has none
    state        INTEGER NOT NULL,  -- 0 waits, 1 delivered, 2 dead letter
    due          INTEGER NOT NULL,  -- when it is due, or when it ended
    attempts     INTEGER NOT NULL DEFAULT 0,
    first_at     INTEGER,
    maybe_stored INTEGER NOT NULL DEFAULT 0,
    class TEXT, code TEXT, took INTEGER, receipt TEXT, replay TEXT,              -- of the last attempt: class: code: text
    PRIMARY KEY(hook, sink)
) WITHOUT ROWID;
INSERT INTO "deliveries" VALUES(1,'missing','missing',3,1735689602345,1,1735689602316,0,'config','QueueDoesNotExist',28,NULL,NULL);
INSERT INTO "deliveries" VALUES(2,'main','main',1,1735689602548,1,1735689602484,0,NULL,NULL,54,'fbfb0828-12d7-4ae5-9c49-e3935293c3af',NULL);
INSERT INTO "deliveries" VALUES(3,'main','main',1,1735689602561,1,1735689602539,0,NULL,NULL,15,'6728f5bb-02a0-4a2c-be92-e0faeff4060e',NULL);
INSERT INTO "deliveries" VALUES(4,'missing','missing',2,1735689602981,1,1735689602975,0,'config','QueueDoesNotExist',5,NULL,'01941f29-8675-779c-a943-729da2eff7ba');
INSERT INTO "deliveries" VALUES(5,'down','down',0,1735689842573,1,1735689602566,0,'transient','ConnectFailed',1,NULL,NULL);
INSERT INTO "deliveries" VALUES(6,'acme.managed.log-e3b0c442','acme',1,1735689602573,1,1735689602561,0,NULL,NULL,2,NULL,NULL);
INSERT INTO "deliveries" VALUES(6,'main','acme',1,1735689602592,1,1735689602582,0,NULL,NULL,9,'dd03db98-9df2-4c40-8d02-5f3204bf4292',NULL);
INSERT INTO "deliveries" VALUES(7,'down','down',0,253402300799999,0,NULL,0,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "deliveries" VALUES(8,'paused','paused',0,1735689602670,0,NULL,0,NULL,NULL,NULL,NULL,NULL);
CREATE TABLE failures(
    hook    INTEGER NOT NULL,
    sink    TEXT NOT NULL,
    at      INTEGER NOT NULL,
    attempt INTEGER NOT NULL,      -- 0: it was given up without one
    took    INTEGER NOT NULL,
    class   TEXT NOT NULL,
    outcome TEXT NOT NULL,
    code    TEXT NOT NULL,
    reason  TEXT NOT NULL,
    PRIMARY KEY(hook, sink, at, attempt)
) WITHOUT ROWID;
INSERT INTO "failures" VALUES(1,'missing',1735689602345,1,28,'config','not_stored','QueueDoesNotExist','create the queue or correct queue_url; the sink never creates one (queue http://127.0.0.1:40441/000000000000/missing); the service says: the specified queue does not exist');
INSERT INTO "failures" VALUES(4,'missing',1735689602561,1,13,'config','not_stored','QueueDoesNotExist','create the queue or correct queue_url; the sink never creates one (queue http://127.0.0.1:40441/000000000000/missing); the service says: the specified queue does not exist');
INSERT INTO "failures" VALUES(4,'missing',1735689602981,1,5,'config','not_stored','QueueDoesNotExist','create the queue or correct queue_url; the sink never creates one (queue http://127.0.0.1:40441/000000000000/missing); the service says: the specified queue does not exist');
INSERT INTO "failures" VALUES(5,'down',1735689602573,1,1,'transient','not_stored','ConnectFailed','no connection to http://127.0.0.1:47323: check endpoint and the queue''s URL, the network, and http.proxy and http.root_certificates where they are set: error sending request: client error (Connect): tcp connect error: Connection refused (os error 111)');
CREATE TABLE hooks(
    seq      INTEGER PRIMARY KEY,   -- the order in which hooks were accepted
    id       BLOB NOT NULL UNIQUE,
    kept_at  INTEGER NOT NULL,      -- milliseconds of the store's clock
    source   TEXT NOT NULL,
    tenant   TEXT,
    request  TEXT NOT NULL,         -- JSON: method, path, headers, …
    body     BLOB NOT NULL
);
INSERT INTO "hooks" VALUES(1,X'01941F2984EE752CB978F17EACF4CAAB',1735689602286,'shop','missing','{"received_at":1735689602286,"method":"POST","path":"/webhooks/missing/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","discarded"]],"content_type":"application/octet-stream","dedupe_key":"discarded","idempotency_key":"missing:shop:discarded","verification":["skipped",false],"sha256":"1fcc4b37141c12bdbd26dde9b38274d3722510565931d89e3e43526c2ea68feb"}',X'646973636172646564');
INSERT INTO "hooks" VALUES(2,X'01941F29859873A895E572E58B1D1912',1735689602456,'shop','main','{"received_at":1735689602456,"method":"POST","path":"/webhooks/main/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","delivered"]],"content_type":"application/octet-stream","dedupe_key":"delivered","idempotency_key":"main:shop:delivered","verification":["skipped",false],"sha256":"373e0712c83cffe15ff427b60e788b549f82496fe5fd5391f7921832b04c6b20"}',X'64656C697665726564');
INSERT INTO "hooks" VALUES(3,X'01941F29859F7D8BB3B0724D4F97FF5F',1735689602463,'shop','main','{"received_at":1735689602463,"method":"POST","path":"/webhooks/main/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","large"]],"content_type":"application/octet-stream","dedupe_key":"large","idempotency_key":"main:shop:large","verification":["skipped",false],"sha256":"86224ec4bcb50b7018a6992401e147fdeeb829eeed9a7454edd3b484679b93de"}',X'6C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C6172676520');
INSERT INTO "hooks" VALUES(4,X'01941F2985AE74119FC57FC27A3935D2',1735689602483,'shop','missing','{"received_at":1735689602478,"method":"POST","path":"/webhooks/missing/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","dead"]],"content_type":"application/octet-stream","dedupe_key":"dead","idempotency_key":"missing:shop:dead","verification":["skipped",false],"sha256":"6745480df8578c0112a2ac86e3de0953b58f5112052bfd6e9e406d75fd2ea6cd"}',X'646561643A205AC3BC72696368');
INSERT INTO "hooks" VALUES(5,X'01941F2985CF7D64BC3BE339979B7458',1735689602511,'shop','down','{"received_at":1735689602511,"method":"POST","path":"/webhooks/down/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","retrying"]],"content_type":"application/octet-stream","dedupe_key":"retrying","idempotency_key":"down:shop:retrying","verification":["skipped",false],"sha256":"66e11022d98ccacefb7fd99f9eedc2e877da472ad46bad0f331ead6786f76a32"}',X'7265747279696E67');
INSERT INTO "hooks" VALUES(6,X'01941F2985EC73858824BD410B4488E2',1735689602540,'acme.managed','acme','{"received_at":1735689602540,"method":"POST","path":"/webhooks/acme.managed","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","api"]],"content_type":"application/octet-stream","dedupe_key":"api","idempotency_key":"acme:acme.managed:api","verification":["ok",false],"sha256":"14c2529eb4498c5d1ffd6915d05bf58a91bdda796af59f41d480d11c099d0479"}',X'617069');
INSERT INTO "hooks" VALUES(7,X'01941F29865B713AA83648E204DA2F68',1735689602651,'shop','down','{"received_at":1735689602651,"method":"POST","path":"/webhooks/down/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","behind"]],"content_type":"application/octet-stream","dedupe_key":"behind","idempotency_key":"down:shop:behind","verification":["skipped",false],"sha256":"b1b886ce5f5750a00ae3dd003702a16e4916e6830987e03094cbbf699cb0fae1"}',X'626568696E64');
INSERT INTO "hooks" VALUES(8,X'01941F2986697E7681CCC5D7160011F6',1735689602670,'shop','paused','{"received_at":1735689602665,"method":"POST","path":"/webhooks/paused/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","paused"]],"content_type":"application/octet-stream","dedupe_key":"paused","idempotency_key":"paused:shop:paused","verification":["skipped",false],"sha256":"899e49ab54024ffa4ade59a355ffcb7a3b50291e22d8e7a0d67d79d448d21b05"}',X'FF00706175736564');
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
INSERT INTO "key_queue" VALUES(5,'down','down','down/shop',1735689602511,1);
INSERT INTO "key_queue" VALUES(7,'down','down','down/shop',1735689602651,0);
CREATE TABLE pauses(sink TEXT PRIMARY KEY, at INTEGER NOT NULL) WITHOUT ROWID;
INSERT INTO "pauses" VALUES('paused',1735689602276);
CREATE TABLE repeats(
    tenant  TEXT NOT NULL,
    source  TEXT NOT NULL,
    key     TEXT NOT NULL,
    hook    BLOB NOT NULL,          -- hooks.id
    expires INTEGER NOT NULL,
    PRIMARY KEY(tenant, source, key)
) WITHOUT ROWID;
INSERT INTO "repeats" VALUES('acme','acme.managed','api',X'01941F2985EC73858824BD410B4488E2',7258118400000);
INSERT INTO "repeats" VALUES('down','shop','behind',X'01941F29865B713AA83648E204DA2F68',7258118400000);
INSERT INTO "repeats" VALUES('down','shop','retrying',X'01941F2985CF7D64BC3BE339979B7458',7258118400000);
INSERT INTO "repeats" VALUES('main','shop','delivered',X'01941F29859873A895E572E58B1D1912',7258118400000);
INSERT INTO "repeats" VALUES('main','shop','large',X'01941F29859F7D8BB3B0724D4F97FF5F',7258118400000);
INSERT INTO "repeats" VALUES('missing','shop','dead',X'01941F2985AE74119FC57FC27A3935D2',7258118400000);
INSERT INTO "repeats" VALUES('missing','shop','discarded',X'01941F2984EE752CB978F17EACF4CAAB',7258118400000);
INSERT INTO "repeats" VALUES('paused','shop','paused',X'01941F2986697E7681CCC5D7160011F6',7258118400000);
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
) WITHOUT ROWID;
INSERT INTO "replays" VALUES('01941f29-8675-779c-a943-729da2eff7ba','done','{}',1000,2000,1735689602690,1735689603011,1735689603011,1,1,0,1,0,0,NULL);
CREATE TABLE retention(swept INTEGER NOT NULL);
INSERT INTO "retention" VALUES(0);
CREATE TABLE revisits(hook INTEGER PRIMARY KEY);
CREATE TABLE sources(
    tenant TEXT NOT NULL,
    name   TEXT NOT NULL,
    spec   TEXT NOT NULL,              -- JSON
    PRIMARY KEY(tenant, name)
) WITHOUT ROWID;
INSERT INTO "sources" VALUES('acme','managed','{"dedupe":{"header":"X-Event-Id"},"sinks":[{"name":"main","type":"configured"},{"type":"log"}],"verify":{"location":"bearer","secret":"fixture-token","type":"token"}}');
CREATE TABLE tenant_sinks(tenant TEXT NOT NULL, sink TEXT NOT NULL, PRIMARY KEY(tenant, sink)) WITHOUT ROWID;
INSERT INTO "tenant_sinks" VALUES('down','down');
INSERT INTO "tenant_sinks" VALUES('main','main');
INSERT INTO "tenant_sinks" VALUES('missing','missing');
INSERT INTO "tenant_sinks" VALUES('paused','paused');
CREATE INDEX due ON deliveries(sink, tenant, due, hook) WHERE state = 0;
CREATE INDEX expires ON repeats(expires);
CREATE INDEX dead ON deliveries(due, hook, sink, tenant, class, code, maybe_stored) WHERE state = 2;
CREATE INDEX failing ON deliveries(sink, first_at, tenant) WHERE state = 0 AND attempts > 0;
CREATE INDEX claimed ON claims(hook);
CREATE INDEX gone ON claims(gone_at) WHERE gone_at IS NOT NULL;
CREATE UNIQUE INDEX key_heads ON key_queue(sink, tenant, key) WHERE is_head = 1;
CREATE INDEX key_followers ON key_queue(sink, tenant, key, hook) WHERE is_head = 0;
COMMIT;
PRAGMA user_version = 3;
