-- Enters claimed deliveries of strict lanes in `key_queue`, and parks those that are not heads.
-- $1: the deliveries as JSON; $2: the node; $3: the due time of a parked delivery. Returns the
-- heads. The caller has locked their `strict_lanes`.
WITH claimed AS MATERIALIZED (
    SELECT c.*, d.due, d.replay, (SELECT is_head FROM key_queue q WHERE q.hook = c.hook AND q.sink = c.sink) AS entered_as
    FROM json_to_recordset($1::text::json) AS c(hook bigint, sink text, tenant text, key text)
    CROSS JOIN LATERAL (SELECT due, replay FROM deliveries d WHERE d.hook = c.hook AND d.sink = c.sink AND d.node = $2 LIMIT 1) d),
keyed AS MATERIALIZED (
    -- The key's head is looked up once, for its oldest delivery.
    SELECT *, CASE WHEN hook = min(hook) OVER (PARTITION BY sink, tenant, key) THEN coalesce((
        SELECT q.hook FROM key_queue q WHERE (q.sink, q.tenant, q.key) = (c.sink, c.tenant, c.key)
        ORDER BY is_head DESC, hook LIMIT 1), hook) END AS found_head
    FROM claimed c WHERE entered_as IS DISTINCT FROM 1),
challenged AS MATERIALIZED (
    -- The oldest hook of a key takes the place of a head that is not in flight, unless it is replayed.
    -- Whoever has locked that head may be waiting for `strict_lanes`.
    SELECT k.*, CASE WHEN found_head > hook AND replay IS NULL AND entered_as IS NULL THEN (
        SELECT d.hook FROM deliveries d
        WHERE d.hook = k.found_head AND d.sink = k.sink
            AND (d.node IS NULL OR (d.hook, d.sink) IN (SELECT hook, sink FROM claimed))
            AND coalesce(k.hook < (
                SELECT q.hook FROM key_queue q WHERE (q.sink, q.tenant, q.key, q.is_head) = (k.sink, k.tenant, k.key, 0)
                ORDER BY q.hook LIMIT 1), true)
        FOR NO KEY UPDATE SKIP LOCKED) END AS displaced
    FROM keyed k),
decided AS MATERIALIZED (
    SELECT *, entered_as IS NULL AND hook = head AS is_head, hook > head AS is_newer FROM (
        SELECT *, max(CASE WHEN displaced IS NULL THEN found_head ELSE hook END) OVER (PARTITION BY sink, tenant, key) AS head
        FROM challenged) keys),
demoted AS (
    UPDATE key_queue q SET is_head = 0, is_newer = 1 FROM decided c WHERE q.hook = c.displaced AND q.sink = c.sink),
entered AS (
    INSERT INTO key_queue(hook, sink, tenant, key, due, is_head, is_newer)
    SELECT hook, sink, tenant, key, due, is_head::integer, is_newer::integer FROM decided WHERE entered_as IS NULL),
parked AS (
    -- Each delivery that is not a head parks itself, and a new head the one that it displaces.
    UPDATE deliveries d SET node = NULL, due = $3 FROM decided c
    WHERE (NOT c.is_head OR c.displaced IS NOT NULL) AND d.hook = coalesce(c.displaced, c.hook) AND d.sink = c.sink)
SELECT hook, sink FROM decided WHERE is_head
UNION ALL
(SELECT hook, sink FROM claimed WHERE entered_as = 1 EXCEPT SELECT displaced, sink FROM decided)
