-- Version 5: cheaper claims of a backlog. It blocks neither reads nor writes, and rewrites no row.

-- The partitions that will still get rows.
DO $$
DECLARE
    name text;
BEGIN
    FOR name IN
        SELECT 'deliveries_' || day FROM generate_series(now_ms() / 86400000, now_ms() / 86400000 + 3) day
        WHERE to_regclass('deliveries_' || day) IS NOT NULL
    LOOP
        PERFORM exclude_vacuum(name);
        EXECUTE format('ALTER TABLE %I SET (fillfactor = 45)', name);
    END LOOP;
END $$;

-- Creates the partitions of today and the next three days. The hooks of a day without partitions
-- go to the default partitions, where `delete_hooks` finds them.
CREATE OR REPLACE FUNCTION make_partitions() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = dispatch, pg_temp SET lock_timeout = '100ms' AS $$
DECLARE
    today bigint := now_ms() / 86400000;
    part record;
BEGIN
    -- Creating a partition scans the default one under an exclusive lock, which would stall ingest.
    IF pg_relation_size('hooks_other') + pg_relation_size('deliveries_other') + pg_relation_size('failures_other') > 134217728 THEN
        RETURN;
    END IF;
    FOR part IN
        SELECT parent, day FROM generate_series(today, today + 3) day, unnest(ARRAY['hooks', 'deliveries', 'failures']) parent
        WHERE to_regclass(parent || '_' || day) IS NULL
    LOOP
        CONTINUE WHEN EXISTS(SELECT FROM hooks WHERE seq >= first_of_day(part.day) AND seq < first_of_day(part.day + 1));
        PERFORM exclude_vacuum('hooks_other', 'deliveries_other', 'failures_other');
        LOCK TABLE ONLY hooks, ONLY deliveries, ONLY failures IN ACCESS EXCLUSIVE MODE;
        EXECUTE format('CREATE TABLE IF NOT EXISTS %I PARTITION OF %I FOR VALUES FROM (%s) TO (%s) '
            || 'WITH (fillfactor = %s, autovacuum_vacuum_scale_factor = 0.02)',
            part.parent || '_' || part.day, part.parent, first_of_day(part.day), first_of_day(part.day + 1),
            -- With room for a second version of every row in the page, a claim changes no index.
            CASE part.parent WHEN 'deliveries' THEN 45 ELSE 100 END);
    END LOOP;
EXCEPTION
    -- The tables are in use, or the day's first hook has just arrived. The next call tries again.
    WHEN lock_not_available OR check_violation THEN NULL;
END $$;
