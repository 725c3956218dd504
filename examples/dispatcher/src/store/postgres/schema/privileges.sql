-- Returns the REVOKE and GRANT statements to run. $1: the roles that serve; $2: the roles that
-- enqueue; $3: the names of the store's tables and sequences; $4: those of its functions.
WITH relation AS (
    SELECT oid::regclass AS name, relname, relkind, relacl, relowner FROM pg_class
    WHERE relnamespace = 'dispatch'::regnamespace AND (relname = ANY($3) OR relname = 'version')),
routine AS (
    SELECT oid::regprocedure AS name, proname, proacl, proowner FROM pg_proc
    WHERE pronamespace = 'dispatch'::regnamespace AND proname = ANY($4)),
serving AS (
    SELECT unnest($1) AS role
    UNION
    SELECT pg_get_userbyid(grantee)::text FROM relation, aclexplode(relacl)
    WHERE relname = 'nodes' AND privilege_type = 'INSERT' AND grantee NOT IN (0, relowner)),
enqueuing AS (
    SELECT unnest($2) AS role
    UNION
    SELECT pg_get_userbyid(grantee)::text FROM routine, aclexplode(proacl)
    WHERE proname = 'enqueue' AND grantee NOT IN (0, proowner)
    UNION
    -- An explicit grant to PUBLIC stays. A restore without privileges leaves `proacl` null.
    SELECT 'public' FROM pg_proc, aclexplode(proacl)
    WHERE oid = 'dispatch.enqueue(text, text, bytea, text, jsonb, text, text)'::regprocedure AND grantee = 0),
statement(step, sql) AS (
    SELECT 1, format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', name) FROM routine
    UNION ALL
    SELECT 2, format('GRANT USAGE ON SCHEMA dispatch TO %I', role) FROM unnest($1 || $2) role
    UNION ALL
    SELECT 2, format('GRANT USAGE, SELECT, UPDATE ON SEQUENCE %s TO %I', name, role) FROM relation, serving WHERE relkind = 'S'
    UNION ALL
    SELECT 2, format('GRANT SELECT, INSERT, UPDATE, DELETE ON %s TO %I', name, role) FROM relation, serving WHERE relkind <> 'S'
    UNION ALL
    SELECT 2, format('GRANT EXECUTE ON FUNCTION %s TO %I', name, role) FROM routine, serving
    UNION ALL
    SELECT 2, format('GRANT EXECUTE ON FUNCTION %s TO %I', name, role) FROM routine, enqueuing WHERE proname = 'enqueue')
SELECT string_agg(sql, '; ' ORDER BY step) AS sql FROM statement
