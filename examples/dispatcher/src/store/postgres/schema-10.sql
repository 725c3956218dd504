-- Version 10: a poll reads only the lanes that have changed. No statement here locks an existing table.

-- A transaction has added, changed or removed an unclaimed pending delivery of the lane, and none that
-- was due before `due`. Nodes read every lane after a crash or a failover, so it needs no WAL.
CREATE UNLOGGED TABLE lane_changes(
    sink text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    due bigint NOT NULL,
    xid xid8 NOT NULL DEFAULT pg_current_xact_id(),
    at bigint NOT NULL DEFAULT now_ms());
ALTER TABLE lane_changes REPLICA IDENTITY FULL;
CREATE INDEX lane_changes_xid ON lane_changes(xid);

-- Also fills `lane_changes`, but only while a node exists that reads and empties it. Parked deliveries
-- are left out.
CREATE OR REPLACE FUNCTION tally() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    minute bigint := dispatch.now_ms() / 60000;
    sign integer := CASE TG_OP WHEN 'DELETE' THEN -1 ELSE 1 END;
BEGIN
    IF TG_TABLE_NAME = 'hooks' THEN
        INSERT INTO dispatch.tallies SELECT '', minute, 0, 0, 0, 0, 0, count(*) FROM changed;
    ELSIF TG_OP <> 'UPDATE' THEN
        INSERT INTO dispatch.tallies SELECT sink, minute, sign * count(*) FILTER (WHERE state = 0),
            sign * count(*) FILTER (WHERE state = 0 AND attempts > 0), sign * count(*) FILTER (WHERE state = 2), 0, 0, 0
        FROM changed WHERE state IN (0, 2) GROUP BY sink;
        INSERT INTO dispatch.lane_changes SELECT sink, tenant, min(due) FROM changed
        WHERE state = 0 AND node IS NULL AND due < 253402300799999
        GROUP BY sink, tenant HAVING (SELECT true FROM dispatch.nodes WHERE version >= 10 LIMIT 1);
    ELSE
        INSERT INTO dispatch.tallies SELECT sink, minute, waits, failed, dead, greatest(delivered, 0), greatest(dead, 0), 0 FROM (
            SELECT sink, sum(n * (state = 0)::integer) AS waits, sum(n * (state = 0 AND attempts > 0)::integer) AS failed,
                sum(n * (state = 2)::integer) AS dead, sum(n * (state = 1)::integer) AS delivered
            FROM (SELECT sink, state, attempts, 1 AS n FROM changed UNION ALL SELECT sink, state, attempts, -1 FROM old_rows) c
            GROUP BY sink) c
        WHERE (waits, failed, dead, delivered) <> (0, 0, 0, 0);
        INSERT INTO dispatch.lane_changes SELECT sink, tenant, min(due)
        FROM (SELECT sink, tenant, state, node, due FROM changed UNION ALL SELECT sink, tenant, state, node, due FROM old_rows) c
        WHERE state = 0 AND node IS NULL AND due < 253402300799999
        GROUP BY sink, tenant HAVING (SELECT true FROM dispatch.nodes WHERE version >= 10 LIMIT 1);
    END IF;
    RETURN NULL;
END $$;
