-- The changes of all counts, by sink and minute. Up to 10,000 hooks in the inbox count as unrouted.
SELECT sink, minute, sum(pending)::bigint AS pending, sum(scheduled)::bigint AS scheduled, sum(dead)::bigint AS dead,
    sum(delivered)::bigint AS delivered, sum(died)::bigint AS died, sum(accepted)::bigint AS accepted
FROM tallies GROUP BY sink, minute
UNION ALL
SELECT '(unrouted)', 0, count(*), 0, 0, 0, 0, 0
FROM (SELECT FROM inbox WHERE body IS NOT NULL ORDER BY position LIMIT 10000) enqueued HAVING count(*) > 0
ORDER BY minute
