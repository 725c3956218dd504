-- Version 9: requeued deliveries are marked for routing.

-- The requeued deliveries whose sinks may have left their routes.
CREATE TABLE requeued(
    at   INTEGER NOT NULL,
    hook INTEGER NOT NULL,
    sink TEXT NOT NULL,
    PRIMARY KEY(at, hook, sink)
) WITHOUT ROWID;

PRAGMA user_version = 9;
