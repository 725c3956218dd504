-- Defines `seed`: {hooks} hooks, accepted at {rate} per second until now.
CREATE VIEW public.seed AS
SELECT n, at, (at << 20) | (n & 1048575) AS seq,
    -- Ascending and below new ids, like UUIDv7.
    int8send(at << 16) || int8send(n) AS id
FROM (SELECT generate_series(1, {hooks}::bigint) AS n) numbers,
    LATERAL (SELECT {now_ms} - ({hooks} - n) * 1000 / {rate} AS at) times;

-- Building the indexes afterwards is faster than maintaining them.
CREATE PROCEDURE public.fill(target regclass, statement text) LANGUAGE plpgsql
SET maintenance_work_mem = '1GB' AS $$
DECLARE
    drop_indexes text;
    create_indexes text;
BEGIN
    SELECT
        string_agg(CASE WHEN conname IS NULL
            THEN format('DROP INDEX %s', indexrelid::regclass)
            ELSE format('ALTER TABLE %s DROP CONSTRAINT %I', target, conname) END, ';'),
        string_agg(CASE WHEN conname IS NULL
            THEN replace(pg_get_indexdef(indexrelid), ' ON ONLY ', ' ON ')
            ELSE format('ALTER TABLE %s ADD CONSTRAINT %I %s', target, conname, pg_get_constraintdef(c.oid)) END, ';')
    INTO drop_indexes, create_indexes
    FROM pg_index LEFT JOIN pg_constraint c ON conindid = indexrelid
    WHERE indrelid = target;
    EXECUTE drop_indexes;
    EXECUTE statement;
    EXECUTE create_indexes;
END $$;

CREATE PROCEDURE public.fill_hooks() LANGUAGE plpgsql AS $$
BEGIN
    CALL public.fill('hooks', $sql$
        INSERT INTO hooks(seq, id, kept_at, source, tenant, request, body)
        SELECT seq, id, at, 'github', 'tenant-0',
            CASE WHEN n <= {full_size} THEN '{request}' ELSE '{}' END,
            CASE WHEN n <= {full_size} THEN '{body}'::bytea ELSE '' END
        FROM public.seed $sql$);
END $$;

-- Skips the triggers, which count only unfinished deliveries.
CREATE PROCEDURE public.fill_deliveries() LANGUAGE plpgsql SET session_replication_role = replica AS $$
BEGIN
    CALL public.fill('deliveries', $sql$
        INSERT INTO deliveries(hook, sink, tenant, state, due, attempts)
        SELECT seq, 'main', 'tenant-0', 1, at, 1 FROM public.seed $sql$);
END $$;

CREATE PROCEDURE public.fill_repeats() LANGUAGE plpgsql AS $$
BEGIN
    CALL public.fill('repeats', $sql$
        INSERT INTO repeats(tenant, source, key, hook, expires)
        SELECT 'tenant-0', 'github', sha256(id), id, at + {keep_ms} FROM public.seed $sql$);
END $$;
