BEGIN TRANSACTION;
CREATE TABLE claims(
    path    TEXT PRIMARY KEY,
    hook    BLOB NOT NULL,             -- hooks.id
    sha256  TEXT NOT NULL,
    gone_at INTEGER                    -- when its hook was deleted here
) WITHOUT ROWID;
INSERT INTO "claims" VALUES('main/01JGFJK0FW5VETJFGTF735Y000',X'01941F2981FC786C93D2FEB8382DCDB4','86224ec4bcb50b7018a6992401e147fdeeb829eeed9a7454edd3b484679b93de',NULL);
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
INSERT INTO "deliveries" VALUES(1,'missing','missing',3,1735689601406,1,1735689601357,0,'config','QueueDoesNotExist',48,NULL,NULL);
INSERT INTO "deliveries" VALUES(2,'main','main',1,1735689601580,1,1735689601524,0,NULL,NULL,56,'c6358255-3d4c-4d05-98ef-837dc75c9bb6',NULL);
INSERT INTO "deliveries" VALUES(3,'main','main',1,1735689601635,1,1735689601537,0,NULL,NULL,96,'1fe87269-2b33-4ce3-9d07-2e0eb1cdcbc6',NULL);
INSERT INTO "deliveries" VALUES(4,'missing','missing',2,1735689602082,1,1735689602045,0,'config','QueueDoesNotExist',36,NULL,'01941f29-8332-7e21-b8b1-2e89b8337336');
INSERT INTO "deliveries" VALUES(5,'down','down',0,1735689871269,1,1735689601579,0,'transient','ConnectFailed',41,NULL,NULL);
INSERT INTO "deliveries" VALUES(6,'acme.managed.log-e3b0c442','acme',1,1735689601590,1,1735689601590,0,NULL,NULL,0,NULL,NULL);
INSERT INTO "deliveries" VALUES(6,'main','acme',1,1735689601635,1,1735689601590,0,NULL,NULL,44,'496ebe27-7d83-4ec9-83ce-fd1f376c9114',NULL);
INSERT INTO "deliveries" VALUES(7,'down','down',0,1735689869365,1,1735689601829,0,'transient','ConnectFailed',25,NULL,NULL);
INSERT INTO "deliveries" VALUES(8,'paused','paused',0,1735689601837,0,NULL,0,NULL,NULL,NULL,NULL,NULL);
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
INSERT INTO "failures" VALUES(1,'missing',1735689601406,1,48,'config','not_stored','QueueDoesNotExist','create the queue or correct queue_url; the sink never creates one (queue http://127.0.0.1:34607/000000000000/missing); the service says: the specified queue does not exist');
INSERT INTO "failures" VALUES(4,'missing',1735689601621,1,41,'config','not_stored','QueueDoesNotExist','create the queue or correct queue_url; the sink never creates one (queue http://127.0.0.1:34607/000000000000/missing); the service says: the specified queue does not exist');
INSERT INTO "failures" VALUES(4,'missing',1735689602082,1,36,'config','not_stored','QueueDoesNotExist','create the queue or correct queue_url; the sink never creates one (queue http://127.0.0.1:34607/000000000000/missing); the service says: the specified queue does not exist');
INSERT INTO "failures" VALUES(5,'down',1735689601621,1,41,'transient','not_stored','ConnectFailed','no connection to http://127.0.0.1:51613: check endpoint and the queue''s URL, the network, and http.proxy and http.root_certificates where they are set: error sending request: client error (Connect): tcp connect error: Connection refused (os error 111)');
INSERT INTO "failures" VALUES(7,'down',1735689601854,1,25,'transient','not_stored','ConnectFailed','no connection to http://127.0.0.1:51613: check endpoint and the queue''s URL, the network, and http.proxy and http.root_certificates where they are set: error sending request: client error (Connect): tcp connect error: Connection refused (os error 111)');
CREATE TABLE hooks(
    seq      INTEGER PRIMARY KEY,   -- the order in which hooks were accepted
    id       BLOB NOT NULL UNIQUE,
    kept_at  INTEGER NOT NULL,      -- milliseconds of the store's clock
    source   TEXT NOT NULL,
    tenant   TEXT,
    request  TEXT NOT NULL,         -- JSON: method, path, headers, …
    body     BLOB NOT NULL
);
INSERT INTO "hooks" VALUES(1,X'01941F29814B730D990EDAFC1BA3F3DD',1735689601355,'shop','missing','{"received_at":1735689601355,"method":"POST","path":"/webhooks/missing/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","discarded"]],"content_type":"application/octet-stream","dedupe_key":"discarded","idempotency_key":"missing:shop:discarded","verification":["skipped",false],"sha256":"1fcc4b37141c12bdbd26dde9b38274d3722510565931d89e3e43526c2ea68feb"}',X'646973636172646564');
INSERT INTO "hooks" VALUES(2,X'01941F2981EE7A4A8CEE987B07AAF448',1735689601518,'shop','main','{"received_at":1735689601518,"method":"POST","path":"/webhooks/main/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","delivered"]],"content_type":"application/octet-stream","dedupe_key":"delivered","idempotency_key":"main:shop:delivered","verification":["skipped",false],"sha256":"373e0712c83cffe15ff427b60e788b549f82496fe5fd5391f7921832b04c6b20"}',X'64656C697665726564');
INSERT INTO "hooks" VALUES(3,X'01941F2981FC786C93D2FEB8382DCDB4',1735689601533,'shop','main','{"received_at":1735689601532,"method":"POST","path":"/webhooks/main/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","large"]],"content_type":"application/octet-stream","dedupe_key":"large","idempotency_key":"main:shop:large","verification":["skipped",false],"sha256":"86224ec4bcb50b7018a6992401e147fdeeb829eeed9a7454edd3b484679b93de"}',X'6C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C6172676520');
INSERT INTO "hooks" VALUES(4,X'01941F2982037C668CA25D7295BA0FC6',1735689601548,'shop','missing','{"received_at":1735689601539,"method":"POST","path":"/webhooks/missing/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","dead"]],"content_type":"application/octet-stream","dedupe_key":"dead","idempotency_key":"missing:shop:dead","verification":["skipped",false],"sha256":"6745480df8578c0112a2ac86e3de0953b58f5112052bfd6e9e406d75fd2ea6cd"}',X'646561643A205AC3BC72696368');
INSERT INTO "hooks" VALUES(5,X'01941F29822271EB80648B28FBCA7BBC',1735689601570,'shop','down','{"received_at":1735689601570,"method":"POST","path":"/webhooks/down/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","retrying"]],"content_type":"application/octet-stream","dedupe_key":"retrying","idempotency_key":"down:shop:retrying","verification":["skipped",false],"sha256":"66e11022d98ccacefb7fd99f9eedc2e877da472ad46bad0f331ead6786f76a32"}',X'7265747279696E67');
INSERT INTO "hooks" VALUES(6,X'01941F29822E7BDB8AA2A1794FCC0568',1735689601582,'acme.managed','acme','{"received_at":1735689601581,"method":"POST","path":"/webhooks/acme.managed","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","api"]],"content_type":"application/octet-stream","dedupe_key":"api","idempotency_key":"acme:acme.managed:api","verification":["ok",false],"sha256":"14c2529eb4498c5d1ffd6915d05bf58a91bdda796af59f41d480d11c099d0479"}',X'617069');
INSERT INTO "hooks" VALUES(7,X'01941F2983187B599F9E378BBFA942E8',1735689601816,'shop','down','{"received_at":1735689601816,"method":"POST","path":"/webhooks/down/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","behind"]],"content_type":"application/octet-stream","dedupe_key":"behind","idempotency_key":"down:shop:behind","verification":["skipped",false],"sha256":"b1b886ce5f5750a00ae3dd003702a16e4916e6830987e03094cbbf699cb0fae1"}',X'626568696E64');
INSERT INTO "hooks" VALUES(8,X'01941F29832C7E2897C1FAE2C6C8B881',1735689601837,'shop','paused','{"received_at":1735689601836,"method":"POST","path":"/webhooks/paused/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","paused"]],"content_type":"application/octet-stream","dedupe_key":"paused","idempotency_key":"paused:shop:paused","verification":["skipped",false],"sha256":"899e49ab54024ffa4ade59a355ffcb7a3b50291e22d8e7a0d67d79d448d21b05"}',X'FF00706175736564');
CREATE TABLE inputs(
    input TEXT PRIMARY KEY,
    line  INTEGER NOT NULL,
    bytes INTEGER NOT NULL,
    sha256 BLOB NOT NULL            -- of what stands before this position, to know the input again
) WITHOUT ROWID;
CREATE TABLE pauses(sink TEXT PRIMARY KEY, at INTEGER NOT NULL) WITHOUT ROWID;
INSERT INTO "pauses" VALUES('paused',1735689601352);
CREATE TABLE repeats(
    tenant  TEXT NOT NULL,
    source  TEXT NOT NULL,
    key     TEXT NOT NULL,
    hook    BLOB NOT NULL,          -- hooks.id
    expires INTEGER NOT NULL,
    PRIMARY KEY(tenant, source, key)
) WITHOUT ROWID;
INSERT INTO "repeats" VALUES('acme','acme.managed','api',X'01941F29822E7BDB8AA2A1794FCC0568',7258118400000);
INSERT INTO "repeats" VALUES('down','shop','behind',X'01941F2983187B599F9E378BBFA942E8',7258118400000);
INSERT INTO "repeats" VALUES('down','shop','retrying',X'01941F29822271EB80648B28FBCA7BBC',7258118400000);
INSERT INTO "repeats" VALUES('main','shop','delivered',X'01941F2981EE7A4A8CEE987B07AAF448',7258118400000);
INSERT INTO "repeats" VALUES('main','shop','large',X'01941F2981FC786C93D2FEB8382DCDB4',7258118400000);
INSERT INTO "repeats" VALUES('missing','shop','dead',X'01941F2982037C668CA25D7295BA0FC6',7258118400000);
INSERT INTO "repeats" VALUES('missing','shop','discarded',X'01941F29814B730D990EDAFC1BA3F3DD',7258118400000);
INSERT INTO "repeats" VALUES('paused','shop','paused',X'01941F29832C7E2897C1FAE2C6C8B881',7258118400000);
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
INSERT INTO "replays" VALUES('01941f29-8332-7e21-b8b1-2e89b8337336','done','{}',1000,2000,1735689601843,1735689602101,1735689602101,1,1,0,1,0,0,NULL);
CREATE TABLE sources(
    tenant TEXT NOT NULL,
    name   TEXT NOT NULL,
    spec   TEXT NOT NULL,              -- JSON
    PRIMARY KEY(tenant, name)
) WITHOUT ROWID;
INSERT INTO "sources" VALUES('acme','managed','{"dedupe":{"header":"X-Event-Id"},"sinks":[{"name":"main","type":"configured"},{"type":"log"}],"verify":{"location":"bearer","secret":"fixture-token","type":"token"}}');
CREATE INDEX due ON deliveries(sink, tenant, due, hook) WHERE state = 0;
CREATE INDEX expires ON repeats(expires);
CREATE INDEX dead ON deliveries(due, hook, sink, tenant, class, code, maybe_stored) WHERE state = 2;
CREATE INDEX failing ON deliveries(sink, first_at, tenant) WHERE state = 0 AND attempts > 0;
CREATE INDEX claimed ON claims(hook);
CREATE INDEX gone ON claims(gone_at) WHERE gone_at IS NOT NULL;
COMMIT;
PRAGMA user_version = 2;
