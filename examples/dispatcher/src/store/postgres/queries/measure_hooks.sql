-- The size of the stored hooks. Folds only the days that have changed. `measure_hooks()` rewrites all
-- days, and is needed only while hooks from before version 2 remain to be measured.
WITH changes AS (
    DELETE FROM hook_bytes
    WHERE day = ANY(ARRAY(SELECT day FROM hook_bytes GROUP BY day HAVING count(*) > 1))
        AND (SELECT unmeasured_to <= 0 FROM retention)
    RETURNING *),
folded AS (
    INSERT INTO hook_bytes SELECT day, sum(bytes) FROM changes GROUP BY day HAVING sum(bytes) <> 0)
SELECT CASE WHEN unmeasured_to > 0 THEN measure_hooks()
    ELSE (SELECT coalesce(sum(bytes), 0)::bigint FROM hook_bytes) END AS bytes
FROM retention
