-- Marks the seeded hooks as indexed for search, which would take a node minutes. Ingest never reads
-- the index, and seeded hooks have no terms worth finding.
INSERT INTO hook_blocks(last_hook, after_hook, min_received_at, max_received_at)
SELECT hook, coalesce(lag(hook) OVER (ORDER BY hook), 0), 0, due
FROM deliveries
WHERE hook % 1024 = 0
