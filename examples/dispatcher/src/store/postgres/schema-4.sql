-- Version 4: faster retention. It replaces one function, and locks no table.
-- Delivery states: 0 pending, 1 delivered, 2 dead-lettered, 3 discarded.

-- Examines the next 1,000 hooks accepted before this time, or as many as have `max_bytes`, and
-- deletes the finished ones.
CREATE OR REPLACE FUNCTION delete_hooks(before bigint, keep_ms bigint, max_bytes bigint, OUT deleted bigint, OUT has_more boolean)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp SET lock_timeout = '500ms'
-- A bitmap scan would read the whole range before it applies the limit.
SET enable_bitmapscan = off AS $$
DECLARE
    start bigint := (SELECT swept_to FROM retention FOR UPDATE);
    bound bigint := greatest(before, 0) << 20;
    examined bigint[];
    finished bigint[];
    discarded bytea[];
    -- The range of `examined`. Unlike an array, it lets a generic plan skip partitions.
    first bigint;
    last bigint;
BEGIN
    WITH candidate AS (
        SELECT hook, (SELECT hook_size(request, body) FROM hooks WHERE seq = hook) AS bytes
        FROM (SELECT DISTINCT hook FROM sweep_queue WHERE hook < bound ORDER BY hook LIMIT 1000) queued
        UNION
        (SELECT seq, hook_size(request, body) FROM hooks WHERE seq > start AND seq < bound ORDER BY seq LIMIT 1000)
        ORDER BY hook LIMIT 1000),
    checked AS MATERIALIZED (
        -- Calling `is_finished` would start an executor for each hook.
        SELECT *, (SELECT coalesce(bool_and(state IN (1, 3)), true) FROM deliveries d WHERE d.hook = c.hook) AS is_finished
        FROM candidate c),
    sized AS (
        SELECT *, least(max_bytes, 67108864) > coalesce(
            sum(bytes) FILTER (WHERE is_finished) OVER (ORDER BY hook ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING), 0) AS fits
        FROM checked)
    SELECT array_agg(hook) FILTER (WHERE fits), array_agg(hook) FILTER (WHERE fits AND is_finished),
        min(hook), max(hook) FILTER (WHERE fits), count(*) = 1000 OR count(*) FILTER (WHERE NOT fits) > 0
    INTO examined, finished, first, last, has_more FROM sized;
    deleted := 0;
    IF examined IS NULL THEN
        RETURN;
    END IF;

    -- A concurrent resend either waits for this lock or is seen by the second check.
    PERFORM FROM deliveries WHERE hook = ANY(finished) AND hook BETWEEN first AND last FOR UPDATE;
    WITH undelivered AS MATERIALIZED (
        SELECT hook, bool_and(state = 3) AS is_discarded FROM deliveries
        WHERE hook = ANY(finished) AND hook BETWEEN first AND last AND state <> 1 GROUP BY hook)
    SELECT ARRAY(SELECT seq FROM unnest(finished) seq WHERE seq NOT IN (SELECT hook FROM undelivered WHERE NOT is_discarded)),
        ARRAY(SELECT (SELECT id FROM hooks WHERE seq = hook) FROM undelivered WHERE is_discarded)
    INTO finished, discarded;
    UPDATE claims c SET gone_at = body_expiry(h.seq, keep_ms)
    FROM hooks h WHERE h.seq = ANY(finished) AND c.hook = h.id AND c.gone_at IS NULL;
    DELETE FROM failures WHERE hook = ANY(finished) AND hook BETWEEN first AND last;
    DELETE FROM deliveries WHERE hook = ANY(finished) AND hook BETWEEN first AND last;
    DELETE FROM hooks WHERE seq = ANY(finished) AND seq BETWEEN first AND last;
    GET DIAGNOSTICS deleted = ROW_COUNT;
    DELETE FROM sweep_queue WHERE hook = ANY(examined);
    UPDATE retention SET swept_to = greatest(swept_to, last);

    IF cardinality(finished) < cardinality(examined) THEN
        -- Deliveries that finished meanwhile saw the previous cursor: see `queue_for_sweep`.
        PERFORM pg_advisory_xact_lock(hashtext('dispatch'), hashtext('sweep'));
        INSERT INTO sweep_queue(hook)
        SELECT hook FROM deliveries WHERE hook = ANY(examined) GROUP BY hook HAVING bool_and(state IN (1, 3));
    END IF;
    -- An event whose dead letter was discarded may be sent again. Last, because an application
    -- that enqueues such an event waits from here to the commit.
    PERFORM forget_dedupe_keys(discarded);
END $$;
