-- Fills an empty store with {hooks} delivered hooks, accepted at {rate} per second in the year 2100.
-- The store's clock resumes at its newest hook, so these hooks age only while a node runs.
PRAGMA journal_mode = OFF;
PRAGMA cache_size = -300000;
BEGIN;
CREATE TEMP VIEW seed AS
SELECT value AS seq,
    -- Ascending and below new ids, like UUIDv7.
    CAST(char(1) || (100000000000000 + value) AS BLOB) AS id,
    4102444800000 + value * 1000 / {rate} AS at
FROM generate_series(1, {hooks});

INSERT INTO hooks(seq, id, kept_at, source, tenant, request, body)
SELECT seq, id, at, 'github', 'tenant-0',
    iif(seq <= {full_size}, '{request}', '{}'),
    CAST(iif(seq <= {full_size}, '{body}', '') AS BLOB)
FROM seed;

INSERT INTO deliveries(hook, sink, tenant, state, due, attempts)
SELECT seq, 'main', 'tenant-0', 1, at, 1 FROM seed;

INSERT INTO {keys}(tenant, source, key, hook, expires)
SELECT 'tenant-0', 'github', lower(hex(randomblob(18))), id, at + {keep_ms} FROM seed;
COMMIT;
PRAGMA journal_mode = WAL;
