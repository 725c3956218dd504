-- An SQLite store has all its events in `activity`. Here those of the last hour belong in `tallies`,
-- from where fold_tallies.sql moves them back.
WITH moved AS (
    INSERT INTO tallies(sink, minute, pending, scheduled, dead, accepted, delivered, died)
    SELECT sink, minute, 0, 0, 0, accepted,
        CASE WHEN kind = {SinkByMinute} THEN delivered ELSE 0 END, CASE WHEN kind = {SinkByMinute} THEN dead ELSE 0 END
    FROM activity WHERE kind IN ({Total}, {SinkByMinute}) AND (SELECT now_ms() / 60000) - minute BETWEEN 0 AND 59
    RETURNING *)
INSERT INTO activity AS a(kind, minute, sink, accepted, rejected, delivered, failed, dead)
SELECT bucket.*, -sum(accepted), 0, -sum(delivered), 0, -sum(died)
FROM moved m, LATERAL (
    VALUES ({Total}, m.minute, ''), ({SinkByMinute}, m.minute, m.sink), ({SinkByHour}, m.minute - m.minute % 60, m.sink)
) bucket(kind, minute, sink)
WHERE bucket.kind = {Total} OR m.sink <> ''
GROUP BY 1, 2, 3
ON CONFLICT (kind, minute, sink) DO UPDATE SET
    accepted = a.accepted + excluded.accepted,
    delivered = a.delivered + excluded.delivered,
    dead = a.dead + excluded.dead
