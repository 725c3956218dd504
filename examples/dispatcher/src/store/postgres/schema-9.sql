-- Version 9: strict order does not read the row versions that an open snapshot keeps. No statement
-- here scans hooks or deliveries, or locks a table that `enqueue` uses.

SELECT exclude_vacuum('key_queue');
-- Waits for the running calls of `advance_keys`.
LOCK TABLE ONLY deliveries, key_queue IN ACCESS EXCLUSIVE MODE;

-- A uniqueness check reads all former heads of the key. The lock on `strict_lanes` ensures that there
-- is only one head.
DROP INDEX key_heads;
CREATE INDEX key_heads ON key_queue(sink, tenant, key) WHERE is_head = 1;

-- 1 if the hook is known to be newer than the head of its key. A replayed hook may be older, and
-- older nodes do not compare.
ALTER TABLE key_queue ADD COLUMN is_newer smallint NOT NULL DEFAULT 0;
CREATE INDEX key_followers ON key_queue(key, sink, tenant, is_newer, hook) WHERE is_head = 0;

-- Removes deliveries that are no longer pending from `key_queue`, and promotes the next heads.
-- Sinks that never kept strict order do not read it.
CREATE OR REPLACE FUNCTION advance_keys() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp AS $$
DECLARE
    ended key_queue[] := ARRAY(
        SELECT q FROM changed c
        CROSS JOIN LATERAL (SELECT q FROM key_queue q WHERE q.hook = c.hook AND q.sink = c.sink LIMIT 1) entry
        WHERE (c.state <> 0 OR TG_OP = 'DELETE') AND c.sink = ANY(ARRAY(
            SELECT sink FROM (SELECT DISTINCT sink FROM changed) s WHERE (SELECT true FROM strict_lanes l WHERE l.sink = s.sink LIMIT 1))));
    heads key_queue[];
BEGIN
    IF cardinality(ended) = 0 THEN
        RETURN NULL;
    END IF;
    PERFORM FROM strict_lanes WHERE (sink, tenant) IN (SELECT sink, tenant FROM unnest(ended))
    ORDER BY sink, tenant FOR UPDATE;
    -- An entry may have been promoted before the lock was granted.
    WITH removed AS (
        DELETE FROM key_queue q USING unnest(ended) e WHERE q.hook = e.hook AND q.sink = e.sink RETURNING q AS entry)
    SELECT array_agg(entry) INTO heads FROM removed WHERE (entry).is_head = 1;
    -- The newer entries are read from the former head on. Only `key_followers` serves these comparisons.
    WITH next AS MATERIALIZED (
        SELECT first.* FROM unnest(heads) h CROSS JOIN LATERAL (
            (SELECT hook, sink, due FROM key_queue q
             WHERE (q.key, q.sink, q.tenant, q.is_head) = (h.key, h.sink, h.tenant, 0) AND q.is_newer < 1
             ORDER BY q.is_newer, q.hook LIMIT 1)
            UNION ALL
            (SELECT hook, sink, due FROM key_queue q
             WHERE (q.key, q.sink, q.tenant, q.is_head) = (h.key, h.sink, h.tenant, 0) AND (q.is_newer, q.hook) > (1, h.hook)
             ORDER BY q.is_newer, q.hook LIMIT 1)
            ORDER BY hook LIMIT 1) first),
    promoted AS (
        UPDATE key_queue q SET is_head = 1 FROM next WHERE q.hook = next.hook AND q.sink = next.sink)
    UPDATE deliveries d SET due = next.due FROM next
    WHERE d.hook = next.hook AND d.sink = next.sink AND d.due = 253402300799999;
    RETURN NULL;
END $$;

-- A lane's row of `owners`, which changes twice for each round of deliveries. The index is read
-- backwards, because the current version of a row is usually the last one there.
CREATE FUNCTION owner_of(sink text, tenant text) RETURNS TABLE(row_id tid, node bigint, is_back boolean)
LANGUAGE sql STABLE ROWS 1 AS $$
    SELECT row_id, node, is_back FROM (
        SELECT ctid AS row_id, * FROM dispatch.owners o WHERE o.sink = $1 AND o.tenant <= $2 ORDER BY o.tenant DESC LIMIT 1) last
    WHERE last.tenant = $2
$$;
