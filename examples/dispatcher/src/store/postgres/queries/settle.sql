-- Settles the deliveries that their node still holds. $1: the settlements as JSON; $2: how many
-- failures of a delivery are stored. Returns the deliveries that are pending again.
--
-- The node's row is locked first, so that a node that was declared dead does not even lock a
-- delivery, which would obstruct the next owner of the lane.
WITH locked_first AS (
    SELECT FROM hooks),
ended AS MATERIALIZED (
    SELECT e.* FROM nodes, json_to_recordset($1::text::json) AS e(
        hook bigint, node bigint, holder bigint, sink text, state smallint, backoff_ms bigint, was_tried boolean, attempts integer,
        first_at bigint, maybe_stored boolean, class text, outcome text, code text, reason text, took_ms bigint, receipt text,
        status bigint, response text, grace_at bigint)
    WHERE nodes.id = e.node FOR KEY SHARE OF nodes),
settled AS (
    UPDATE deliveries d SET
        node = NULL,
        state = e.state,
        due = CASE WHEN e.state = {Pending} AND e.backoff_ms = 0 THEN d.due ELSE now_ms() + e.backoff_ms END,
        attempts = e.attempts,
        first_at = CASE WHEN e.was_tried THEN e.first_at ELSE d.first_at END,
        maybe_stored = e.maybe_stored::integer,
        grace_at = CASE WHEN e.was_tried THEN e.grace_at ELSE d.grace_at END,
        class = CASE WHEN e.was_tried THEN e.class ELSE d.class END,
        code = CASE WHEN e.was_tried THEN e.code ELSE d.code END,
        took = CASE WHEN e.was_tried THEN e.took_ms ELSE d.took END,
        receipt = e.receipt
    FROM ended e WHERE d.hook = e.hook AND d.sink = e.sink AND d.node = e.holder
    RETURNING d.hook, d.sink, d.tenant, d.state, d.due, d.attempts, d.replay, d.took, d.class, e.outcome, d.code, e.reason,
        e.status, e.response),
failed AS (
    INSERT INTO failures SELECT hook, sink, now_ms(), attempts, took, class, outcome, code, reason, status, response
    FROM settled WHERE reason IS NOT NULL ON CONFLICT DO NOTHING),
excess AS MATERIALIZED (
    -- This statement does not see the failure that it adds.
    SELECT f.* FROM settled s CROSS JOIN LATERAL (
        SELECT hook, sink, at, attempt FROM failures WHERE hook = s.hook AND sink = s.sink
        ORDER BY at DESC, attempt DESC OFFSET $2::bigint - 1) f
    WHERE s.reason IS NOT NULL),
trimmed AS (
    DELETE FROM failures f USING excess e WHERE (f.hook, f.sink, f.at, f.attempt) = (e.hook, e.sink, e.at, e.attempt)),
replayed AS (
    UPDATE replays r SET delivered = r.delivered + s.delivered, dead = r.dead + s.dead
    FROM (
        SELECT replay, count(*) FILTER (WHERE state = {Delivered}) AS delivered, count(*) FILTER (WHERE state = {Dead}) AS dead
        FROM settled WHERE replay IS NOT NULL AND state <> {Pending} GROUP BY replay) s
    WHERE r.id = s.replay)
SELECT sink, tenant, due, hook FROM settled WHERE state = {Pending}
