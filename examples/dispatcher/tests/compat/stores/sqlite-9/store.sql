BEGIN TRANSACTION;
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
INSERT INTO "activity" VALUES(0,28928161,'',10,1,4,4,3);
INSERT INTO "activity" VALUES(1,28928161,'acme.managed.log-e3b0c442',0,0,1,0,0);
INSERT INTO "activity" VALUES(1,28928161,'down',0,0,0,1,0);
INSERT INTO "activity" VALUES(1,28928161,'main',0,0,3,0,0);
INSERT INTO "activity" VALUES(1,28928161,'missing',0,0,0,3,3);
INSERT INTO "activity" VALUES(2,28928160,'acme.managed.log-e3b0c442',0,0,1,0,0);
INSERT INTO "activity" VALUES(2,28928160,'down',0,0,0,1,0);
INSERT INTO "activity" VALUES(2,28928160,'main',0,0,3,0,0);
INSERT INTO "activity" VALUES(2,28928160,'missing',0,0,0,3,3);
CREATE TABLE backlog_bytes(tenant TEXT PRIMARY KEY, bytes INTEGER NOT NULL) WITHOUT ROWID;
INSERT INTO "backlog_bytes" VALUES('down',1024);
INSERT INTO "backlog_bytes" VALUES('paused',2712);
CREATE TABLE backlog_scan(unmeasured_to INTEGER);
INSERT INTO "backlog_scan" VALUES(0);
CREATE TABLE claims(
    path    TEXT PRIMARY KEY,
    hook    BLOB NOT NULL,             -- hooks.id
    sha256  TEXT NOT NULL,
    gone_at INTEGER                    -- when its hook was deleted here
) WITHOUT ROWID;
INSERT INTO "claims" VALUES('main/01JGFJN8VY7675F958JCD2C000',X'01941F2AA37E7CC4BF4CC7639A41376C','86224ec4bcb50b7018a6992401e147fdeeb829eeed9a7454edd3b484679b93de',NULL);
CREATE TABLE config_log(
    revision INTEGER PRIMARY KEY,
    nonce    INTEGER NOT NULL DEFAULT (random()),
    tenant   TEXT NOT NULL,
    name     TEXT                      -- of the source; NULL for the tenant itself
);
INSERT INTO "config_log" VALUES(1,-6122677349082166006,'',NULL);
INSERT INTO "config_log" VALUES(2,5807720443756466699,'stored',NULL);
INSERT INTO "config_log" VALUES(3,7489435161040984340,'stored',NULL);
INSERT INTO "config_log" VALUES(4,5276680809141567473,'acme','managed');
CREATE TABLE dedupe_buckets(last_hash INTEGER PRIMARY KEY, entries BLOB NOT NULL);
INSERT INTO "dedupe_buckets" VALUES(4294967295,X'170CD07A00000000000000060735D5C01CBEE4A500000000000000050735D5C05613F2B4000000000000000A0735D5C059BC30E100000000000000040735D5C07D72848F00000000000000020735D5C0812697B100000000000000030735D5C0962509CA00000000000000070735D5C0D167357C00000000000000090735D5C0EA7062C100000000000000080735D5C0');
CREATE TABLE dedupe_keys(
    seq     INTEGER PRIMARY KEY,   -- hooks.seq; the key may outlive its hook
    tenant  TEXT NOT NULL,
    source  TEXT NOT NULL,
    key     TEXT NOT NULL,
    hook    BLOB NOT NULL,         -- hooks.id
    expires INTEGER NOT NULL
);
INSERT INTO "dedupe_keys" VALUES(2,'missing','shop','discarded',X'01941F2AA3047398B03C22F264F233A0',7258118400000);
INSERT INTO "dedupe_keys" VALUES(3,'main','shop','delivered',X'01941F2AA37B7BBDBBA4BBBB10C76B56',7258118400000);
INSERT INTO "dedupe_keys" VALUES(4,'main','shop','large',X'01941F2AA37E7CC4BF4CC7639A41376C',7258118400000);
INSERT INTO "dedupe_keys" VALUES(5,'missing','shop','dead',X'01941F2AA381744DAC590E41D1F59448',7258118400000);
INSERT INTO "dedupe_keys" VALUES(6,'down','shop','retrying',X'01941F2AA385728F96C144E9F9AC01BA',7258118400000);
INSERT INTO "dedupe_keys" VALUES(7,'acme','acme.managed','api',X'01941F2AA38971DEB1D44DEAD7029054',7258118400000);
INSERT INTO "dedupe_keys" VALUES(8,'down','shop','behind',X'01941F2AA40973DFA9EB4831680581E7',7258118400000);
INSERT INTO "dedupe_keys" VALUES(9,'paused','shop','paused',X'01941F2AA40D73A0BE450D03A11B371E',7258118400000);
INSERT INTO "dedupe_keys" VALUES(10,'paused','shop','compressed',X'01941F2AA4127ABAACEB358CF0273849',7258118400000);
CREATE TABLE dedupe_merge(
    salt      BLOB NOT NULL,
    merged_to INTEGER NOT NULL,    -- all keys up to this `seq`
    pass_to   INTEGER NOT NULL,    -- the keys up to this `seq` whose hash is below `next_hash`
    next_hash INTEGER NOT NULL
);
INSERT INTO "dedupe_merge" VALUES(X'6217FDBD3C2ED904BA88EFF46DBB4B0E',5096,5096,0);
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
INSERT INTO "deliveries" VALUES(2,'missing','missing',3,1735689675559,1,1735689675550,0,'config','QueueDoesNotExist',7,NULL,NULL,0,0,NULL);
INSERT INTO "deliveries" VALUES(3,'main','main',1,1735689675673,1,1735689675668,0,NULL,NULL,5,'20a078bb-d099-48a6-859c-ceb61a421c55',NULL,0,NULL,NULL);
INSERT INTO "deliveries" VALUES(4,'main','main',1,1735689675673,1,1735689675668,0,NULL,NULL,5,'55a4af43-2073-4527-9fa4-7a8b98ea130f',NULL,0,NULL,NULL);
INSERT INTO "deliveries" VALUES(5,'missing','missing',2,1735689675846,1,1735689675841,0,'config','QueueDoesNotExist',4,NULL,'01941f2a-a417-7afb-af8f-a418f9df7801',0,0,NULL);
INSERT INTO "deliveries" VALUES(6,'down','down',0,1735689915681,1,1735689675679,0,'transient','ConnectFailed',1,NULL,NULL,0,0,NULL);
INSERT INTO "deliveries" VALUES(7,'acme.managed.log-e3b0c442','acme',1,1735689675661,1,1735689675659,0,NULL,NULL,0,NULL,NULL,0,NULL,NULL);
INSERT INTO "deliveries" VALUES(7,'main','acme',1,1735689675673,1,1735689675668,0,NULL,NULL,5,'951991ad-5c51-4196-a4f1-6c0ea20fe4e8',NULL,0,NULL,NULL);
INSERT INTO "deliveries" VALUES(8,'down','down',0,253402300799999,0,NULL,0,NULL,NULL,NULL,NULL,NULL,0,NULL,NULL);
INSERT INTO "deliveries" VALUES(9,'paused','paused',0,1735689675790,0,NULL,0,NULL,NULL,NULL,NULL,NULL,0,NULL,NULL);
INSERT INTO "deliveries" VALUES(10,'paused','paused',0,1735689675794,0,NULL,0,NULL,NULL,NULL,NULL,NULL,0,NULL,NULL);
CREATE TABLE delivery_pause(id INTEGER PRIMARY KEY CHECK(id = 1), at INTEGER NOT NULL);
CREATE TABLE encryption(
    key_id          TEXT NOT NULL,     -- specs are written with this key
    previous_key_id TEXT,              -- some specs may still have this key
    needs_scrub     INTEGER NOT NULL   -- free space may still hold their earlier form
);
INSERT INTO "encryption" VALUES('e1adbd71c348',NULL,0);
CREATE TABLE ended_tenants(
    tenant    TEXT PRIMARY KEY,
    last_hook INTEGER NOT NULL,
    at        INTEGER NOT NULL,
    epoch     INTEGER NOT NULL
, reused_epoch INTEGER, erased_hook INTEGER, erased_at INTEGER, erasure_stage INTEGER NOT NULL DEFAULT 0, erasure_error TEXT) WITHOUT ROWID;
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
INSERT INTO "failures" VALUES(2,'missing',1735689675559,1,7,'config','not_stored','QueueDoesNotExist','create the queue or correct queue_url; the sink never creates one (sqs:SendMessage on queue http://127.0.0.1:44867/000000000000/missing); SQS message: the specified queue does not exist (request id 883aa5bf-d7d1-44c1-8be1-8816d61553a7)',400,'{"__type":"com.amazonaws.sqs#QueueDoesNotExist","message":"the specified queue does not exist"}');
INSERT INTO "failures" VALUES(5,'missing',1735689675677,1,3,'config','not_stored','QueueDoesNotExist','create the queue or correct queue_url; the sink never creates one (sqs:SendMessage on queue http://127.0.0.1:44867/000000000000/missing); SQS message: the specified queue does not exist (request id 1708acf6-e4da-4a85-a7c7-f3458c47cdf0)',400,'{"__type":"com.amazonaws.sqs#QueueDoesNotExist","message":"the specified queue does not exist"}');
INSERT INTO "failures" VALUES(5,'missing',1735689675846,1,4,'config','not_stored','QueueDoesNotExist','create the queue or correct queue_url; the sink never creates one (sqs:SendMessage on queue http://127.0.0.1:44867/000000000000/missing); SQS message: the specified queue does not exist (request id f6ed8b4c-89d6-4290-8f68-39746bbf4310)',400,'{"__type":"com.amazonaws.sqs#QueueDoesNotExist","message":"the specified queue does not exist"}');
INSERT INTO "failures" VALUES(6,'down',1735689675681,1,1,'transient','not_stored','ConnectFailed','cannot connect to http://127.0.0.1:36267: check endpoint, the queue''s URL, the network, http.proxy and http.root_certificates: error sending request: client error (Connect): tcp connect error: Connection refused (os error 111)',NULL,NULL);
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
INSERT INTO "hooks" VALUES(1,X'01941F2AA2E17090AE3DF65E0CBDC785',1735689675490,'filtered','default','{"received_at":1735689675489,"method":"POST","path":"/webhooks/filtered","headers":[["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/json","event_type":"unwanted","skipped_sinks":["main"],"idempotency_key":"01941f2a-a2e1-7090-ae3d-f65e0cbdc785","verification":["skipped",false],"sha256":"8abea7027febe1734624bbf2827ba86706813ec42b22781a37e0bf2e068ab2ff"}',X'7B2274797065223A22756E77616E746564227D',NULL);
INSERT INTO "hooks" VALUES(2,X'01941F2AA3047398B03C22F264F233A0',1735689675524,'shop','missing','{"received_at":1735689675524,"method":"POST","path":"/webhooks/missing/shop","headers":[["x-event-id","discarded"],["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/octet-stream","dedupe_key":"discarded","idempotency_key":"missing:shop:discarded","verification":["skipped",false],"sha256":"1fcc4b37141c12bdbd26dde9b38274d3722510565931d89e3e43526c2ea68feb"}',X'646973636172646564',NULL);
INSERT INTO "hooks" VALUES(3,X'01941F2AA37B7BBDBBA4BBBB10C76B56',1735689675642,'shop','main','{"received_at":1735689675643,"method":"POST","path":"/webhooks/main/shop","headers":[["x-event-id","delivered"],["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/octet-stream","dedupe_key":"delivered","idempotency_key":"main:shop:delivered","verification":["skipped",false],"sha256":"373e0712c83cffe15ff427b60e788b549f82496fe5fd5391f7921832b04c6b20"}',X'64656C697665726564',NULL);
INSERT INTO "hooks" VALUES(4,X'01941F2AA37E7CC4BF4CC7639A41376C',1735689675646,'shop','main','{"received_at":1735689675646,"method":"POST","path":"/webhooks/main/shop","headers":[["x-event-id","large"],["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/octet-stream","dedupe_key":"large","idempotency_key":"main:shop:large","verification":["skipped",false],"sha256":"86224ec4bcb50b7018a6992401e147fdeeb829eeed9a7454edd3b484679b93de"}',X'6C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C61726765206C6172676520',NULL);
INSERT INTO "hooks" VALUES(5,X'01941F2AA381744DAC590E41D1F59448',1735689675650,'shop','missing','{"received_at":1735689675649,"method":"POST","path":"/webhooks/missing/shop","headers":[["x-event-id","dead"],["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/octet-stream","dedupe_key":"dead","idempotency_key":"missing:shop:dead","verification":["skipped",false],"sha256":"6745480df8578c0112a2ac86e3de0953b58f5112052bfd6e9e406d75fd2ea6cd"}',X'646561643A205AC3BC72696368',NULL);
INSERT INTO "hooks" VALUES(6,X'01941F2AA385728F96C144E9F9AC01BA',1735689675653,'shop','down','{"received_at":1735689675653,"method":"POST","path":"/webhooks/down/shop","headers":[["x-event-id","retrying"],["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/octet-stream","dedupe_key":"retrying","idempotency_key":"down:shop:retrying","verification":["skipped",false],"sha256":"66e11022d98ccacefb7fd99f9eedc2e877da472ad46bad0f331ead6786f76a32"}',X'7265747279696E67',NULL);
INSERT INTO "hooks" VALUES(7,X'01941F2AA38971DEB1D44DEAD7029054',1735689675657,'acme.managed','acme','{"received_at":1735689675657,"method":"POST","path":"/webhooks/acme.managed","headers":[["x-event-id","api"],["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/octet-stream","dedupe_key":"api","idempotency_key":"acme:acme.managed:api","verification":["ok",false],"sha256":"14c2529eb4498c5d1ffd6915d05bf58a91bdda796af59f41d480d11c099d0479"}',X'617069',NULL);
INSERT INTO "hooks" VALUES(8,X'01941F2AA40973DFA9EB4831680581E7',1735689675785,'shop','down','{"received_at":1735689675785,"method":"POST","path":"/webhooks/down/shop","headers":[["x-event-id","behind"],["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/octet-stream","dedupe_key":"behind","idempotency_key":"down:shop:behind","verification":["skipped",false],"sha256":"b1b886ce5f5750a00ae3dd003702a16e4916e6830987e03094cbbf699cb0fae1"}',X'626568696E64',NULL);
INSERT INTO "hooks" VALUES(9,X'01941F2AA40D73A0BE450D03A11B371E',1735689675790,'shop','paused','{"received_at":1735689675789,"method":"POST","path":"/webhooks/paused/shop","headers":[["x-event-id","paused"],["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/octet-stream","dedupe_key":"paused","idempotency_key":"paused:shop:paused","verification":["skipped",false],"sha256":"899e49ab54024ffa4ade59a355ffcb7a3b50291e22d8e7a0d67d79d448d21b05"}',X'FF00706175736564',NULL);
INSERT INTO "hooks" VALUES(10,X'01941F2AA4127ABAACEB358CF0273849',1735689675794,'shop','paused','{"received_at":1735689675794,"method":"POST","path":"/webhooks/paused/shop","headers":[["x-event-id","compressed"],["accept","*/*"],["accept-encoding","gzip, deflate"],["user-agent","Python/3.11 aiohttp/3.14.5"]],"content_type":"application/octet-stream","dedupe_key":"compressed","idempotency_key":"paused:shop:compressed","verification":["skipped",false],"sha256":"163d47962837a3cab98ed51388f1cf4598e502c47885c45c7c44cf772165a3d8"}',X'BF636F6D70726573736564200B00FFFFFFFFFFFFFFFF7C60657373656420',2200);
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
INSERT INTO "key_queue" VALUES(6,'down','down','down/shop',1735689675653,1);
INSERT INTO "key_queue" VALUES(8,'down','down','down/shop',1735689675785,0);
CREATE TABLE last_hooks(
    source TEXT NOT NULL,
    tenant TEXT NOT NULL,
    at     INTEGER NOT NULL,
    PRIMARY KEY(source, tenant)
) WITHOUT ROWID;
INSERT INTO "last_hooks" VALUES('acme.managed','acme',1735689675658);
INSERT INTO "last_hooks" VALUES('filtered','default',1735689675492);
INSERT INTO "last_hooks" VALUES('shop','down',1735689675787);
INSERT INTO "last_hooks" VALUES('shop','main',1735689675647);
INSERT INTO "last_hooks" VALUES('shop','missing',1735689675651);
INSERT INTO "last_hooks" VALUES('shop','paused',1735689675796);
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
CREATE TABLE pauses(sink TEXT PRIMARY KEY, at INTEGER NOT NULL) WITHOUT ROWID;
INSERT INTO "pauses" VALUES('paused',1735689675520);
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
INSERT INTO "quarantine" VALUES(1,X'01941F2AA2E67FD39F4D85A0C40687BA','signed','default',1735689675494,7258118400000,'no_match',803,X'7B22746172676574223A222F776562686F6F6B732F7369676E6564222C2268656164657273223A5B5B22636F6E74656E742D74797065222C226170706C69636174696F6E2F6A736F6E225D2C5B22782D6875622D7369676E61747572652D323536222C227368613235363D36663063343464656130666263383463353532656533383632386163376334333361613937393433366264623830653461316466663035313636353763333764225D2C5B22616363657074222C222A2F2A225D2C5B226163636570742D656E636F64696E67222C22677A69702C206465666C617465225D2C5B22757365722D6167656E74222C22507974686F6E2F332E31312061696F687474702F332E31342E35225D5D7D',X'7B2274797065223A22756E77616E746564227D');
CREATE TABLE quarantine_shares(
    source TEXT NOT NULL,
    tenant TEXT NOT NULL,
    bytes  INTEGER NOT NULL,
    PRIMARY KEY(source, tenant)
) WITHOUT ROWID;
INSERT INTO "quarantine_shares" VALUES('signed','default',803);
CREATE TABLE quarantine_usage(source TEXT PRIMARY KEY, entries INTEGER NOT NULL, bytes INTEGER NOT NULL) WITHOUT ROWID;
INSERT INTO "quarantine_usage" VALUES('',1,803);
INSERT INTO "quarantine_usage" VALUES('signed',1,803);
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
INSERT INTO "rejections" VALUES(28928161,'signed','default','no_match',202,1,1,1735689675496,1735689675496);
CREATE TABLE repeats(
    tenant  TEXT NOT NULL,
    source  TEXT NOT NULL,
    key     TEXT NOT NULL,
    hook    BLOB NOT NULL,          -- hooks.id
    expires INTEGER NOT NULL,
    PRIMARY KEY(tenant, source, key)
) WITHOUT ROWID;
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
INSERT INTO "replays" VALUES('01941f2a-a417-7afb-af8f-a418f9df7801','done','{}',1000,2000,1735689675800,1735689675911,1735689675911,1,1,0,1,0,0,NULL,NULL,1735689675800,0,NULL);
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
CREATE TABLE retention(swept INTEGER NOT NULL);
INSERT INTO "retention" VALUES(0);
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
INSERT INTO "route_log" VALUES(1,2991426590286649601,2);
INSERT INTO "route_log" VALUES(2,-9004860132514173564,2);
INSERT INTO "route_log" VALUES(3,7082785708574548123,2);
INSERT INTO "route_log" VALUES(4,3708750151191980299,2);
CREATE TABLE routes(
    kind  TEXT NOT NULL,               -- source or tenant
    id    TEXT NOT NULL,
    epoch INTEGER NOT NULL,
    route TEXT NOT NULL,               -- JSON
    PRIMARY KEY(kind, id)
);
INSERT INTO "routes" VALUES('source','shop',1,'{"began":1,"changed":1,"formers":[],"is_managed":false,"members":[{"destination":"sqs:941fa66cfc5fe4df17bc10dfae6fc176ab3e3741730978ddbc42e15b1f2e1253","filter":null,"id":"main","is_strict":false,"keeps_order":false,"name":"main"}],"revision":1,"since":1,"source":{"admits_any_tenant":false,"dead_letters_unreadable":false,"event_type":[],"keeps_sinks":false,"tenant":null},"state":"own"}');
INSERT INTO "routes" VALUES('source','signed',1,'{"began":1,"changed":1,"formers":[],"is_managed":false,"members":[{"destination":"sqs:941fa66cfc5fe4df17bc10dfae6fc176ab3e3741730978ddbc42e15b1f2e1253","filter":null,"id":"main","is_strict":false,"keeps_order":false,"name":"main"}],"revision":1,"since":1,"source":{"admits_any_tenant":false,"dead_letters_unreadable":false,"event_type":[{"header":"x-github-event"}],"keeps_sinks":false,"tenant":null},"state":"own"}');
INSERT INTO "routes" VALUES('source','(all sinks)',1,'{"began":1,"changed":1,"formers":[],"is_managed":false,"members":[{"destination":"sqs:646094c8874581147510159ad4b7b6f3132a2486c69dfffe14551d81e91797c9","filter":null,"id":"down","is_strict":true,"keeps_order":true,"name":"down"},{"destination":"sqs:941fa66cfc5fe4df17bc10dfae6fc176ab3e3741730978ddbc42e15b1f2e1253","filter":null,"id":"main","is_strict":false,"keeps_order":false,"name":"main"},{"destination":"sqs:78e88363fbaa8d7b1bf0039b43fec56939721d1f30e1f29d6cd1c3a7d8dfaca3","filter":null,"id":"missing","is_strict":false,"keeps_order":false,"name":"missing"},{"destination":"sqs:48fbfc3df48571921ba8808ade7ec73aa0d8dfe1692907cca5bd20466d47c947","filter":null,"id":"paused","is_strict":false,"keeps_order":false,"name":"paused"}],"revision":1,"since":1,"source":{"admits_any_tenant":false,"dead_letters_unreadable":false,"event_type":[],"keeps_sinks":true,"tenant":"(none)"},"state":"own"}');
INSERT INTO "routes" VALUES('source','filtered',1,'{"began":1,"changed":1,"formers":[],"is_managed":false,"members":[{"destination":"sqs:941fa66cfc5fe4df17bc10dfae6fc176ab3e3741730978ddbc42e15b1f2e1253","filter":{"event_type":"wanted"},"id":"main","is_strict":false,"keeps_order":false,"name":"main"}],"revision":1,"since":1,"source":{"admits_any_tenant":false,"dead_letters_unreadable":false,"event_type":[{"json":"type"}],"keeps_sinks":false,"tenant":null},"state":"own"}');
INSERT INTO "routes" VALUES('tenant','paused',1,'{"began":1,"changed":1,"formers":[],"is_managed":false,"members":[{"destination":"sqs:48fbfc3df48571921ba8808ade7ec73aa0d8dfe1692907cca5bd20466d47c947","filter":null,"id":"paused","is_strict":false,"keeps_order":false,"name":"paused"}],"revision":1,"since":1,"source":{"admits_any_tenant":false,"dead_letters_unreadable":false,"event_type":[],"keeps_sinks":false,"tenant":null},"state":"own"}');
INSERT INTO "routes" VALUES('tenant','main',1,'{"began":1,"changed":1,"formers":[],"is_managed":false,"members":[{"destination":"sqs:941fa66cfc5fe4df17bc10dfae6fc176ab3e3741730978ddbc42e15b1f2e1253","filter":null,"id":"main","is_strict":false,"keeps_order":false,"name":"main"}],"revision":1,"since":1,"source":{"admits_any_tenant":false,"dead_letters_unreadable":false,"event_type":[],"keeps_sinks":false,"tenant":null},"state":"own"}');
INSERT INTO "routes" VALUES('tenant','missing',1,'{"began":1,"changed":1,"formers":[],"is_managed":false,"members":[{"destination":"sqs:78e88363fbaa8d7b1bf0039b43fec56939721d1f30e1f29d6cd1c3a7d8dfaca3","filter":null,"id":"missing","is_strict":false,"keeps_order":false,"name":"missing"}],"revision":1,"since":1,"source":{"admits_any_tenant":false,"dead_letters_unreadable":false,"event_type":[],"keeps_sinks":false,"tenant":null},"state":"own"}');
INSERT INTO "routes" VALUES('tenant','down',1,'{"began":1,"changed":1,"formers":[],"is_managed":false,"members":[{"destination":"sqs:646094c8874581147510159ad4b7b6f3132a2486c69dfffe14551d81e91797c9","filter":null,"id":"down","is_strict":true,"keeps_order":true,"name":"down"}],"revision":1,"since":1,"source":{"admits_any_tenant":false,"dead_letters_unreadable":false,"event_type":[],"keeps_sinks":false,"tenant":null},"state":"own"}');
INSERT INTO "routes" VALUES('tenant','stored',3,'{"began":2,"changed":2,"formers":[],"is_managed":true,"members":[{"destination":"log:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855","filter":null,"id":"stored:replaced","is_strict":false,"keeps_order":false,"name":"stored:out"}],"revision":3,"since":2,"source":{"admits_any_tenant":false,"dead_letters_unreadable":false,"event_type":[],"keeps_sinks":false,"tenant":null},"state":"own"}');
INSERT INTO "routes" VALUES('source','acme.managed',4,'{"began":4,"changed":4,"formers":[],"is_managed":true,"members":[{"destination":"sqs:941fa66cfc5fe4df17bc10dfae6fc176ab3e3741730978ddbc42e15b1f2e1253","filter":null,"id":"main","is_strict":false,"keeps_order":false,"name":"main"},{"destination":"log:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855","filter":null,"id":"acme.managed.log-e3b0c442","is_strict":false,"keeps_order":false,"name":"acme.managed.log-e3b0c442"}],"revision":4,"since":4,"source":{"admits_any_tenant":false,"dead_letters_unreadable":false,"event_type":[],"keeps_sinks":true,"tenant":"acme"},"state":"own"}');
CREATE TABLE sink_names(id TEXT PRIMARY KEY, name TEXT NOT NULL, epoch INTEGER NOT NULL) WITHOUT ROWID;
INSERT INTO "sink_names" VALUES('acme.managed.log-e3b0c442','acme.managed.log-e3b0c442',4);
INSERT INTO "sink_names" VALUES('down','down',1);
INSERT INTO "sink_names" VALUES('main','main',1);
INSERT INTO "sink_names" VALUES('missing','missing',1);
INSERT INTO "sink_names" VALUES('paused','paused',1);
INSERT INTO "sink_names" VALUES('stored:replaced','stored:out',3);
CREATE TABLE sources(
    tenant TEXT NOT NULL,
    name   TEXT NOT NULL,
    spec   TEXT NOT NULL,              -- JSON
    PRIMARY KEY(tenant, name)
) WITHOUT ROWID;
INSERT INTO "sources" VALUES('acme','managed','aes256gcm:e1adbd71c348:1x4JQuBLzK40B0qhXJhURyGtHda+Q8Xc341h0vRPFyo8QO5AUYT9/0VZK0ePcgcnYKEiqa6OII7++PMhkPmsG/8xmoGmyN6arkZQ6E7O1DPfVDIWT2aFRa9Xl49GbPjs/UmteO24PamjntWXERf7Xuh9LUnr1AsodwujMiwiwm9MC0XsawX1JWElEYYTbjXFJGs4TcE9slkFyhDqjtU+RW5UuAfpYypolXqCyQ35qd6e67T5BszPOoTxwyIwc6Tj9Nk');
CREATE TABLE tenant_pauses(tenant TEXT PRIMARY KEY, at INTEGER NOT NULL);
INSERT INTO "tenant_pauses" VALUES('stored',1735689675485);
CREATE TABLE tenant_sinks(tenant TEXT NOT NULL, sink TEXT NOT NULL, PRIMARY KEY(tenant, sink)) WITHOUT ROWID;
CREATE TABLE tenants(
    tenant TEXT PRIMARY KEY,
    spec   TEXT NOT NULL               -- JSON or ciphertext, as `sources.spec` is from now on
) WITHOUT ROWID;
INSERT INTO "tenants" VALUES('stored','aes256gcm:e1adbd71c348:BkuFxI810yfiqEk2IepCJBwp3s1snPUn+1GCqkPPClv1qk8jzqj/K7hG3Lph2UofUnBh5l2zztW///d1k4nIQQcTIg');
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
CREATE INDEX due ON deliveries(sink, tenant, due, hook) WHERE state = 0;
CREATE INDEX expires ON repeats(expires);
CREATE INDEX dead ON deliveries(due, hook, sink, tenant, class, code, maybe_stored) WHERE state = 2;
CREATE INDEX failing ON deliveries(sink, first_at, tenant) WHERE state = 0 AND attempts > 0;
CREATE INDEX claimed ON claims(hook);
CREATE INDEX gone ON claims(gone_at) WHERE gone_at IS NOT NULL;
CREATE UNIQUE INDEX key_heads ON key_queue(sink, tenant, key) WHERE is_head = 1;
CREATE INDEX key_followers ON key_queue(sink, tenant, key, hook) WHERE is_head = 0;
CREATE INDEX quarantine_expiry ON quarantine(expires);
CREATE INDEX quarantine_source ON quarantine(source, seq);
CREATE INDEX outages_seen ON outages(seen_at);
CREATE INDEX dedupe_expiry ON dedupe_keys(expires);
CREATE INDEX routes_epoch ON routes(epoch);
CREATE INDEX sink_names_epoch ON sink_names(epoch);
CREATE INDEX ended_tenants_epoch ON ended_tenants(epoch);
CREATE INDEX reroutes_expiry ON reroutes(at);
CREATE INDEX ended_tenants_erasing ON ended_tenants(tenant) WHERE erasure_stage <> 0;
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
CREATE TRIGGER quarantine_inserted AFTER INSERT ON quarantine BEGIN
    INSERT INTO quarantine_usage VALUES('', 1, new.bytes), (new.source, 1, new.bytes)
    ON CONFLICT(source) DO UPDATE SET entries = entries + 1, bytes = bytes + excluded.bytes;
END;
CREATE TRIGGER quarantine_deleted AFTER DELETE ON quarantine BEGIN
    UPDATE quarantine_usage SET entries = entries - 1, bytes = bytes - old.bytes WHERE source IN ('', old.source);
    DELETE FROM quarantine_usage WHERE source = old.source AND entries = 0;
END;
CREATE TRIGGER quarantine_share_grown AFTER INSERT ON quarantine BEGIN
    INSERT INTO quarantine_shares VALUES(new.source, coalesce(new.tenant, 'default'), new.bytes)
    ON CONFLICT(source, tenant) DO UPDATE SET bytes = bytes + excluded.bytes;
END;
CREATE TRIGGER quarantine_share_shrunk AFTER DELETE ON quarantine BEGIN
    UPDATE quarantine_shares SET bytes = bytes - old.bytes WHERE source = old.source AND tenant = coalesce(old.tenant, 'default');
    DELETE FROM quarantine_shares WHERE source = old.source AND tenant = coalesce(old.tenant, 'default') AND bytes = 0;
END;
DELETE FROM "sqlite_sequence";
INSERT INTO "sqlite_sequence" VALUES('transfers',1);
INSERT INTO "sqlite_sequence" VALUES('quarantine',1);
COMMIT;
PRAGMA user_version = 9;
