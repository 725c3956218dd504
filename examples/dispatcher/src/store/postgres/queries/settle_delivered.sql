-- Settles deliveries as settle.sql does, in the common case that all were delivered and none belongs
-- to a replay. $1: the node; $2 to $8: the columns of the settlements.
WITH locked_first AS (
    SELECT FROM hooks),
holder AS MATERIALIZED (
    SELECT FROM nodes WHERE id = $1 FOR KEY SHARE),
ended AS MATERIALIZED (
    SELECT unnest($2::bigint[]) AS hook, unnest($3::text[]) AS sink, unnest($4::integer[]) AS attempts,
        unnest($5::bigint[]) AS first_at, unnest($6::smallint[]) AS maybe_stored, unnest($7::bigint[]) AS took,
        unnest($8::text[]) AS receipt
    FROM holder)
UPDATE deliveries d SET
    node = NULL,
    state = {Delivered},
    due = (SELECT now_ms()),
    attempts = e.attempts,
    first_at = e.first_at,
    maybe_stored = e.maybe_stored,
    class = NULL,
    code = NULL,
    took = e.took,
    receipt = e.receipt
FROM ended e WHERE d.hook = e.hook AND d.sink = e.sink AND d.node = $1
