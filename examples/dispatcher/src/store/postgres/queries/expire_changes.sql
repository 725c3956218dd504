-- Deletes up to $2 rows of `lane_changes` that have been visible for $1 milliseconds, as the snapshot
-- of an earlier run shows. A row's own time is not enough, because its transaction may have committed much later.
WITH recorded AS (
    INSERT INTO lane_changes(sink, tenant, due, last_due) VALUES('', pg_current_snapshot()::text, 0, NULL)),
earlier AS MATERIALIZED (
    SELECT tenant::pg_snapshot AS snapshot FROM lane_changes
    WHERE sink = '' AND tenant <> '' AND at < (SELECT now_ms() - $1) ORDER BY at DESC LIMIT 1),
expired AS (
    DELETE FROM lane_changes WHERE ctid = ANY(ARRAY(
        SELECT ctid FROM lane_changes
        WHERE at < (SELECT now_ms() - $1) AND (
            pg_visible_in_snapshot(xid, (SELECT snapshot FROM earlier))
            -- A dump has brought it from another server.
            OR xid >= (SELECT pg_snapshot_xmax(pg_current_snapshot())))
        LIMIT $2 FOR UPDATE SKIP LOCKED))
    RETURNING 1)
SELECT count(*) FROM expired
