-- Makes the unclaimed deliveries of the hooks $1 due no earlier than now.
UPDATE deliveries SET due = greatest(due, (SELECT now_ms()))
-- `state + 0` keeps the planner from scanning the index of all pending deliveries.
WHERE hook = ANY($1) AND state + 0 = {Pending} AND node IS NULL
