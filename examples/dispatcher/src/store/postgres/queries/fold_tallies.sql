-- Sums up to $1 rows of `tallies` by sink and minute. Minutes before the last hour become minute 0,
-- and their events move to `activity`.
WITH clock AS MATERIALIZED (
    SELECT now_ms() / 60000 - 60 AS last_old_minute),
removed AS (
    DELETE FROM tallies WHERE ctid = ANY(ARRAY(SELECT ctid FROM tallies LIMIT $1)) RETURNING *),
aged AS (
    SELECT * FROM removed
    WHERE minute > 0 AND minute <= (SELECT last_old_minute FROM clock) AND accepted + delivered + died > 0),
archived AS (
    INSERT INTO activity AS a(kind, minute, sink, accepted, rejected, delivered, failed, dead)
    SELECT 0, minute, '', sum(accepted), 0, sum(delivered), 0, sum(died) FROM aged GROUP BY 2
    UNION ALL
    SELECT 2, minute - minute % 60, sink, 0, 0, sum(delivered), 0, sum(died) FROM aged WHERE sink <> '' GROUP BY 2, 3
    ORDER BY 1, 2, 3
    ON CONFLICT (kind, minute, sink) DO UPDATE SET
        accepted = a.accepted + excluded.accepted,
        delivered = a.delivered + excluded.delivered,
        dead = a.dead + excluded.dead),
added AS (
    INSERT INTO tallies
    SELECT sink, CASE WHEN minute > (SELECT last_old_minute FROM clock) THEN minute ELSE 0 END,
        sum(pending), sum(scheduled), sum(dead), sum(delivered), sum(died), sum(accepted)
    FROM removed GROUP BY 1, 2
    RETURNING sink)
SELECT (SELECT count(*) FROM removed) AS removed, (SELECT count(*) FROM added) AS added
