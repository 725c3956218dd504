-- Version 11: an ordered claim reads only the due times at which deliveries may be pending. No
-- statement here scans a table, or locks one that `enqueue` uses.

SELECT exclude_vacuum('lane_changes');

-- The change has left no unclaimed pending delivery that is due after `last_due`; null if it has left
-- none at all. The default is for the running calls of the previous `tally`.
ALTER TABLE lane_changes ADD COLUMN last_due bigint DEFAULT 253402300799998;

-- Also fills `last_due`.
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
        INSERT INTO dispatch.lane_changes(sink, tenant, due, last_due)
        SELECT sink, tenant, min(due), max(due) FILTER (WHERE sign = 1) FROM changed
        WHERE state = 0 AND node IS NULL AND due < 253402300799999
        GROUP BY sink, tenant HAVING (SELECT true FROM dispatch.nodes WHERE version >= 10 LIMIT 1);
    ELSE
        INSERT INTO dispatch.tallies SELECT sink, minute, waits, failed, dead, greatest(delivered, 0), greatest(dead, 0), 0 FROM (
            SELECT sink, sum(n * (state = 0)::integer) AS waits, sum(n * (state = 0 AND attempts > 0)::integer) AS failed,
                sum(n * (state = 2)::integer) AS dead, sum(n * (state = 1)::integer) AS delivered
            FROM (SELECT sink, state, attempts, 1 AS n FROM changed UNION ALL SELECT sink, state, attempts, -1 FROM old_rows) c
            GROUP BY sink) c
        WHERE (waits, failed, dead, delivered) <> (0, 0, 0, 0);
        INSERT INTO dispatch.lane_changes(sink, tenant, due, last_due)
        SELECT sink, tenant, min(due), max(due) FILTER (WHERE is_new) FROM (
            SELECT sink, tenant, state, node, due, true AS is_new FROM changed
            UNION ALL SELECT sink, tenant, state, node, due, false FROM old_rows) c
        WHERE state = 0 AND node IS NULL AND due < 253402300799999
        GROUP BY sink, tenant HAVING (SELECT true FROM dispatch.nodes WHERE version >= 10 LIMIT 1);
    END IF;
    RETURN NULL;
END $$;
