-- Requeues the dead letters of the hook with the id $1, except those to sinks
-- outside its route and failed exports, and returns them.
WITH changed AS (
    UPDATE deliveries SET state = {Pending}, due = now_ms(), attempts = 0, first_at = NULL, replay = NULL,
        origin = CASE origin WHEN {Returned} THEN {Moved} ELSE origin END
    WHERE state = {Dead} AND origin <> {Directed} AND NOT (origin = {Returned} AND delivered_at IS NOT NULL)
        AND hook = (SELECT seq FROM hooks WHERE id = $1 LIMIT 1)
    RETURNING sink, tenant, due, hook),
marked AS (
    INSERT INTO requeued SELECT hook, sink, due FROM changed ON CONFLICT DO NOTHING)
SELECT * FROM changed
