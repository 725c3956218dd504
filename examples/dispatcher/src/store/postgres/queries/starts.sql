-- The common beginning of claim.sql and next.sql: the due times at which each lane is read.
-- `store/claim/spans.rs` explains it. $1: the lane reads as JSON; $2: the basis of their spans as JSON.
--
-- `hooks` must be locked before `deliveries`, as in `drop_partitions`. The parser locks tables in
-- the order of the text, and a cached plan starts with the outermost query.
WITH locked_first AS (
    SELECT FROM hooks),
basis AS MATERIALIZED (
    -- Empty if changes have been lost, or are about to expire: a mark is replaced after 60 seconds,
    -- and changes are deleted after 120.
    SELECT snapshot, sinks FROM json_to_record($2::text::json) AS mark(xid xid8, at bigint, snapshot pg_snapshot, sinks text[])
    WHERE mark.at > now_ms() - 90000
        AND (SELECT true FROM lane_changes c WHERE c.xid = mark.xid AND c.at = mark.at AND c.sink = '' LIMIT 1)),
change AS MATERIALIZED (
    SELECT sink, tenant, range_agg(int8range(due, last_due, '[]')) AS spans FROM (
        SELECT * FROM lane_changes WHERE xid >= (SELECT pg_snapshot_xmax(snapshot) FROM basis)
        UNION ALL
        SELECT * FROM lane_changes WHERE xid = ANY(ARRAY(SELECT pg_snapshot_xip(snapshot) FROM basis))) unseen
    WHERE last_due IS NOT NULL AND (sink = ANY((SELECT sinks FROM basis)::text[])) IS NOT FALSE
    GROUP BY sink, tenant),
start AS MATERIALIZED (
    SELECT number, sink, tenant, skipped, passes_heads, ordering, max_rows, retry_delay, is_restricted, max_bytes, own_lanes, left_sinks, due,
        CASE WHEN spans IS NULL THEN hook ELSE 0 END AS hook,
        -- Parked deliveries are left out.
        '{[,{BLOCKED})}' * CASE
            WHEN spans IS NULL THEN multirange(int8range(due, NULL))
            WHEN NOT EXISTS(SELECT FROM basis) THEN '{[0,)}'
            -- A join would compare every lane with every change.
            ELSE spans + coalesce(
                (SELECT jsonb_object_agg(ARRAY[c.sink, c.tenant]::text, c.spans) FROM change c) ->> ARRAY[sink, tenant]::text,
                '{}')::int8multirange
        END AS spans
    FROM ROWS FROM (
        json_to_recordset($1::text::json) AS (
            sink text, tenant text, due bigint, hook bigint, spans int8multirange, skipped text[], passes_heads boolean,
            ordering text, max_rows bigint, retry_delay bigint, is_restricted boolean, max_bytes bigint, own_lanes text[], left_sinks text[])
    ) WITH ORDINALITY AS l(
        sink, tenant, due, hook, spans, skipped, passes_heads, ordering, max_rows, retry_delay, is_restricted, max_bytes, own_lanes, left_sinks, number)),
