-- The oldest work that the lanes do not show: a delivery in backoff at one of the sinks $1, or a hook
-- in the inbox.
SELECT least(min(failing.first_at), (SELECT enqueued_at FROM inbox ORDER BY position LIMIT 1)) AS since
FROM unnest($1::text[]) name CROSS JOIN LATERAL (
    SELECT first_at FROM deliveries
    WHERE state = {Pending} AND attempts > 0 AND sink = name AND first_at > 0
    ORDER BY first_at LIMIT 1) failing
