-- The first unclaimed pending delivery of every lane, by one index lookup per lane.
WITH RECURSIVE lane AS (
    (SELECT sink, tenant, due, hook FROM deliveries WHERE state = {Pending} AND node IS NULL ORDER BY sink, tenant, due, hook LIMIT 1)
    UNION ALL
    SELECT next.* FROM lane CROSS JOIN LATERAL (
        SELECT d.sink, d.tenant, d.due, d.hook FROM deliveries d
        WHERE d.state = {Pending} AND d.node IS NULL AND (d.sink, d.tenant) > (lane.sink, lane.tenant)
        ORDER BY d.sink, d.tenant, d.due, d.hook LIMIT 1) next)
SELECT * FROM lane
