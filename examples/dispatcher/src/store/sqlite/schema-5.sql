-- Version 5: dedupe keys in acceptance order, with an index that is updated in batches.
-- The keys in `repeats` stay valid, and are deleted as they expire.

CREATE TABLE dedupe_keys(
    seq     INTEGER PRIMARY KEY,   -- hooks.seq; the key may outlive its hook
    tenant  TEXT NOT NULL,
    source  TEXT NOT NULL,
    key     TEXT NOT NULL,
    hook    BLOB NOT NULL,         -- hooks.id
    expires INTEGER NOT NULL
);
CREATE INDEX dedupe_expiry ON dedupe_keys(expires);

-- A bucket covers the hashes after the previous bucket's `last_hash`. Its entries are sorted, and have
-- 16 big-endian bytes each: the hash (4), `dedupe_keys.seq` (8), and the expiry in unix minutes (4).
CREATE TABLE dedupe_buckets(last_hash INTEGER PRIMARY KEY, entries BLOB NOT NULL);

-- One row: which keys are known to be in the buckets.
CREATE TABLE dedupe_merge(
    salt      BLOB NOT NULL,
    merged_to INTEGER NOT NULL,    -- all keys up to this `seq`
    pass_to   INTEGER NOT NULL,    -- the keys up to this `seq` whose hash is below `next_hash`
    next_hash INTEGER NOT NULL
);
INSERT INTO dedupe_merge VALUES(randomblob(16), 0, 0, 0);

PRAGMA user_version = 5;
