-- The tables of consumer.py, consumer.mjs and endpoint.py.

CREATE TABLE handled_hooks (
    idempotency_key text PRIMARY KEY, -- Prefixed with the tenant.
    webhook_id text UNIQUE, -- Set only by endpoint.py.
    handled_at timestamptz NOT NULL DEFAULT now()
);

-- Stands for your application's data.
CREATE TABLE customers (
    id text PRIMARY KEY,
    paid bigint NOT NULL DEFAULT 0
);
