-- Sums up to $1 rows of `tallies` by sink and minute. Minutes before the last hour become minute 0.
WITH removed AS (
    DELETE FROM tallies WHERE ctid = ANY(ARRAY(SELECT ctid FROM tallies LIMIT $1)) RETURNING *),
added AS (
    INSERT INTO tallies
    SELECT sink, CASE WHEN minute > (SELECT now_ms() / 60000 - 60) THEN minute ELSE 0 END,
        sum(pending), sum(scheduled), sum(dead), sum(delivered), sum(died), sum(accepted)
    FROM removed GROUP BY 1, 2
    RETURNING sink)
SELECT (SELECT count(*) FROM removed) AS removed, (SELECT count(*) FROM added) AS added
