-- Releases the deliveries and lanes that the database assigns to a node and the node does not hold.
-- $1: the node; $2: its deliveries in flight, as JSON. Returns the released deliveries.
WITH in_flight AS MATERIALIZED (
    SELECT * FROM json_to_recordset($2::text::json) AS f(hook bigint, sink text, tenant text)),
logged AS (
    DELETE FROM claim_log WHERE node = $1 RETURNING hooks),
held AS MATERIALIZED (
    SELECT unnest(hooks) AS hook FROM logged),
compacted AS (
    INSERT INTO claim_log(node, hooks) SELECT id, array_agg(hook) FROM nodes, in_flight WHERE id = $1 GROUP BY id),
disowned AS (
    UPDATE owners SET node = -node WHERE node = $1 AND (sink, tenant) NOT IN (SELECT sink, tenant FROM in_flight)),
reconciled AS (
    UPDATE nodes SET reconciled_with = DEFAULT WHERE id = $1 AND reconciled_with <> pg_postmaster_start_time())
UPDATE deliveries SET node = NULL
WHERE hook = ANY(ARRAY(SELECT hook FROM held)) AND node = $1 AND (hook, sink) NOT IN (SELECT hook, sink FROM in_flight)
    -- Unlike the array, the range lets the plan skip partitions.
    AND hook BETWEEN (SELECT min(hook) FROM held) AND (SELECT max(hook) FROM held)
RETURNING sink, tenant, due, hook
