-- The schema of 33c5491, with rows derived from its code: that program did not yet use its store.
BEGIN TRANSACTION;
CREATE TABLE deliveries(
    hook         INTEGER NOT NULL,  -- hooks.seq
    sink         TEXT NOT NULL,
    tenant       TEXT NOT NULL,     -- '' where the hook has none
    state        INTEGER NOT NULL,  -- 0 waits, 1 delivered, 2 dead letter
    due          INTEGER NOT NULL,  -- when it is due, or when it ended
    attempts     INTEGER NOT NULL DEFAULT 0,
    first_at     INTEGER,
    maybe_stored INTEGER NOT NULL DEFAULT 0,
    error        TEXT,              -- of the last attempt: class: code: text
    PRIMARY KEY(hook, sink)
) WITHOUT ROWID;
INSERT INTO "deliveries" VALUES(2,'main','main',1,1735689601580,1,1735689601524,0,NULL);
INSERT INTO "deliveries" VALUES(4,'missing','missing',2,1735689602082,1,1735689602045,0,'config: QueueDoesNotExist: create the queue or correct queue_url; the sink never creates one (queue http://127.0.0.1:34607/000000000000/missing); the service says: the specified queue does not exist');
INSERT INTO "deliveries" VALUES(5,'down','down',0,1735689871269,1,1735689601579,0,'transient: ConnectFailed: no connection to http://127.0.0.1:51613: check endpoint and the queue''s URL, the network, and http.proxy and http.root_certificates where they are set: error sending request: client error (Connect): tcp connect error: Connection refused (os error 111)');
INSERT INTO "deliveries" VALUES(7,'down','down',0,1735689601816,0,NULL,0,NULL);
CREATE TABLE hooks(
    seq      INTEGER PRIMARY KEY,   -- the order in which hooks were accepted
    id       BLOB NOT NULL UNIQUE,
    kept_at  INTEGER NOT NULL,      -- milliseconds of the store's clock
    source   TEXT NOT NULL,
    tenant   TEXT,
    request  TEXT NOT NULL,         -- JSON: method, path, headers, …
    body     BLOB NOT NULL
);
INSERT INTO "hooks" VALUES(2,X'01941F2981EE7A4A8CEE987B07AAF448',1735689601518,'shop','main','{"received_at":1735689601518,"method":"POST","path":"/webhooks/main/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","delivered"]],"content_type":"application/octet-stream","dedupe_key":"delivered","verification":["skipped",false],"sha256":"373e0712c83cffe15ff427b60e788b549f82496fe5fd5391f7921832b04c6b20"}',X'64656C697665726564');
INSERT INTO "hooks" VALUES(4,X'01941F2982037C668CA25D7295BA0FC6',1735689601548,'shop','missing','{"received_at":1735689601539,"method":"POST","path":"/webhooks/missing/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","dead"]],"content_type":"application/octet-stream","dedupe_key":"dead","verification":["skipped",false],"sha256":"6745480df8578c0112a2ac86e3de0953b58f5112052bfd6e9e406d75fd2ea6cd"}',X'646561643A205AC3BC72696368');
INSERT INTO "hooks" VALUES(5,X'01941F29822271EB80648B28FBCA7BBC',1735689601570,'shop','down','{"received_at":1735689601570,"method":"POST","path":"/webhooks/down/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","retrying"]],"content_type":"application/octet-stream","dedupe_key":"retrying","verification":["skipped",false],"sha256":"66e11022d98ccacefb7fd99f9eedc2e877da472ad46bad0f331ead6786f76a32"}',X'7265747279696E67');
INSERT INTO "hooks" VALUES(7,X'01941F2983187B599F9E378BBFA942E8',1735689601816,'shop','down','{"received_at":1735689601816,"method":"POST","path":"/webhooks/down/shop","headers":[["accept-encoding","identity"],["user-agent","Python-urllib/3.11"],["x-event-id","behind"]],"content_type":"application/octet-stream","dedupe_key":"behind","verification":["skipped",false],"sha256":"b1b886ce5f5750a00ae3dd003702a16e4916e6830987e03094cbbf699cb0fae1"}',X'626568696E64');
CREATE TABLE inputs(name TEXT PRIMARY KEY, line INTEGER NOT NULL, bytes INTEGER NOT NULL) WITHOUT ROWID;
INSERT INTO "inputs" VALUES('/data/hooks.ndjson',4,512);
CREATE TABLE repeats(
    tenant  TEXT NOT NULL,
    source  TEXT NOT NULL,
    key     TEXT NOT NULL,
    hook    BLOB NOT NULL,          -- hooks.id
    expires INTEGER NOT NULL,
    PRIMARY KEY(tenant, source, key)
) WITHOUT ROWID;
INSERT INTO "repeats" VALUES('down','shop','behind',X'01941F2983187B599F9E378BBFA942E8',7258118400000);
INSERT INTO "repeats" VALUES('down','shop','retrying',X'01941F29822271EB80648B28FBCA7BBC',7258118400000);
INSERT INTO "repeats" VALUES('main','shop','delivered',X'01941F2981EE7A4A8CEE987B07AAF448',7258118400000);
INSERT INTO "repeats" VALUES('missing','shop','dead',X'01941F2982037C668CA25D7295BA0FC6',7258118400000);
CREATE INDEX due ON deliveries(sink, tenant, due, hook) WHERE state = 0;
CREATE INDEX expires ON repeats(expires);
COMMIT;
PRAGMA user_version = 1;
