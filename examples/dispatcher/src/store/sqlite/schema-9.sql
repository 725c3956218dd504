-- Version 9: requeued deliveries are marked for routing.

-- The requeued deliveries whose sinks may have left their routes.
CREATE TABLE requeued(
    hook INTEGER NOT NULL,
    sink TEXT NOT NULL,
    at   INTEGER NOT NULL,
    PRIMARY KEY(hook, sink, at)
) WITHOUT ROWID;

PRAGMA user_version = 9;
