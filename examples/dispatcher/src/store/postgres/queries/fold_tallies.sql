-- Merges up to $1 new rows of `tallies` into one row per sink and minute. The minutes of those sinks
-- before the last hour become minute 0, and their events move to `activity`. An idle sink gets the
-- same after a day.
WITH clock AS MATERIALIZED (
    SELECT now_ms() / 60000 - 60 AS last_old_minute,
        greatest(now_ms(), (SELECT max(revision) + 1 FROM tallies WHERE revision IS NOT NULL)) AS revision),
new AS MATERIALIZED (
    SELECT ctid AS place, sink, minute FROM tallies WHERE revision IS NULL LIMIT $1),
idle AS MATERIALIZED (
    SELECT sink FROM tallies
    WHERE revision IS NOT NULL AND minute > 0 AND minute < (SELECT last_old_minute - 1440 FROM clock) ORDER BY minute LIMIT 100),
folded AS MATERIALIZED (
    SELECT place FROM (SELECT DISTINCT sink, minute FROM new) n CROSS JOIN LATERAL (
        SELECT ctid AS place FROM tallies t WHERE revision IS NOT NULL AND t.sink = n.sink AND t.minute = n.minute OFFSET 0) same
    UNION
    SELECT place FROM (SELECT sink FROM new UNION SELECT sink FROM idle) s CROSS JOIN LATERAL (
        SELECT ctid AS place FROM tallies t
        WHERE revision IS NOT NULL AND t.sink = s.sink AND t.minute <= (SELECT last_old_minute FROM clock) OFFSET 0) older),
removed AS (
    DELETE FROM tallies WHERE ctid = ANY(ARRAY(SELECT place FROM new UNION ALL SELECT place FROM folded)) RETURNING *),
aged AS (
    SELECT * FROM removed
    WHERE minute > 0 AND minute <= (SELECT last_old_minute FROM clock) AND accepted + delivered + died > 0),
archived AS (
    INSERT INTO activity AS a(kind, minute, sink, accepted, rejected, delivered, failed, dead)
    SELECT {Total}, minute, '', sum(accepted), 0, sum(delivered), 0, sum(died) FROM aged GROUP BY 2
    UNION ALL
    SELECT {SinkByHour}, minute - minute % 60, sink, 0, 0, sum(delivered), 0, sum(died) FROM aged WHERE sink <> '' GROUP BY 2, 3
    ORDER BY 1, 2, 3
    ON CONFLICT (kind, minute, sink) DO UPDATE SET
        accepted = a.accepted + excluded.accepted,
        delivered = a.delivered + excluded.delivered,
        dead = a.dead + excluded.dead),
added AS (
    INSERT INTO tallies
    SELECT sink, CASE WHEN minute > (SELECT last_old_minute FROM clock) THEN minute ELSE 0 END,
        sum(pending), sum(scheduled), sum(dead), sum(delivered), sum(died), sum(accepted), (SELECT revision FROM clock)
    FROM removed GROUP BY 1, 2
    HAVING (sum(pending), sum(scheduled), sum(dead)) <> (0, 0, 0) OR max(minute) > (SELECT last_old_minute FROM clock))
SELECT (SELECT count(*) FROM new) = $1 OR (SELECT count(*) FROM idle) = 100 AS has_more
