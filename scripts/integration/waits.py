"""What hooks wait for: with_postgres.sh waits.py DISPATCHER

How long it takes to claim deliveries beside 1,000 and beside 1,000,000 others; and how late hooks are
that are enqueued, 200 a second, while notifications get lost, and while a transaction stays open for OPEN
seconds.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

import psycopg
from rates import Node

OPEN = int(os.environ.get("OPEN", 120))
RATE = 200
STORE = Path("examples/dispatcher/src/store/postgres/queries")
PLANNER = "jit=off plan_cache_mode=force_generic_plan enable_hashjoin=off enable_mergejoin=off enable_seqscan=off"
LANE = [{"sink": "main", "tenant": "acme", "due": 0, "hook": 0, "max_rows": 64, "ordering": "none"}]
ENQUEUE = "SELECT dispatch.enqueue('orders', 'acme', repeat('x', 500))"
FILL = """
WITH hook AS (
    INSERT INTO hooks SELECT next_hook(), uuid_send(gen_random_uuid()), now_ms(), 'orders', 'acme', '{}', repeat('x', 500)::bytea
    FROM generate_series(1, %s) RETURNING seq, kept_at)
INSERT INTO deliveries(hook, sink, tenant, state, due) SELECT seq, 'main', 'acme', 0, kept_at FROM hook
"""


def connect(server, name):
    """With the options of a dispatcher."""
    options = " ".join(f"-c {setting}" for setting in ["search_path=dispatch", *PLANNER.split()])
    return psycopg.connect(server + name, autocommit=True, options=options)


def create(dispatcher, server):
    name = f"waits_{time.time_ns()}"
    with psycopg.connect(server + "postgres", autocommit=True) as db:
        db.execute(f"CREATE DATABASE {name}")
    subprocess.run([dispatcher, "schema", "--url", server + name], check=True, stdout=subprocess.DEVNULL)
    return name


def cost(db):
    """Milliseconds that a claim takes, and a look for tenants with deliveries that wait."""
    db.execute("DEALLOCATE ALL")
    (node,) = db.execute("INSERT INTO nodes(leased_until) VALUES (now_ms() + 600000) RETURNING id").fetchone()
    db.execute(f"PREPARE claim(text, bigint) AS {(STORE / 'claim.sql').read_text()}")
    db.execute(f"PREPARE lanes AS {(STORE / 'lanes.sql').read_text()}")
    took = {f"claim('{json.dumps(LANE)}', {node})": [], "lanes": []}
    for _ in range(101):
        for statement, times in took.items():
            with db.transaction(force_rollback=True):
                plan = db.execute(f"EXPLAIN (ANALYZE, FORMAT JSON) EXECUTE {statement}").fetchone()[0][0]
                times.append(plan["Planning Time"] + plan["Execution Time"])
    db.execute("DELETE FROM nodes WHERE id = %s", [node])
    return "claim {:.1f} ms, look {:.1f} ms".format(*map(median, took.values()))


def late(db, seconds):
    """Enqueues for so long, and returns how late hooks arrived."""
    (start,) = db.execute("SELECT now_ms() << 20").fetchone()
    begin = time.monotonic()
    for number in range(seconds * RATE):
        time.sleep(max(0, begin + number / RATE - time.monotonic()))
        db.execute(ENQUEUE)
    while db.execute("SELECT 1 FROM deliveries WHERE state = 0 UNION ALL SELECT 1 FROM inbox LIMIT 1").fetchone():
        time.sleep(0.1)
    late = """
        SELECT count(*), percentile_disc(ARRAY[0.5, 0.99])
            WITHIN GROUP (ORDER BY due - (request::json ->> 'received_at')::bigint)
        FROM deliveries JOIN hooks ON seq = hook WHERE hook > %s
    """
    count, (half, most) = db.execute(late, [start]).fetchone()
    return f"half of {count} hooks arrive within {half} ms, 99% within {most} ms"


def main(dispatcher):
    server = os.environ["POSTGRES_URL"]
    with connect(server, create(dispatcher, server)) as db:
        for count in (1_000, 999_000):
            db.execute(FILL % count)
            db.execute("VACUUM ANALYZE")
            print(f"{count} more hooks wait: {cost(db)}", flush=True)

    name = create(dispatcher, server)
    with connect(server, name) as db, connect(server, name) as other, tempfile.TemporaryDirectory() as folder:
        sqs = [dispatcher, "sqs", "--addr", "127.0.0.1:0", "--queue", "hooks.fifo"]
        sqs = subprocess.Popen(sqs, stdout=subprocess.PIPE, text=True)
        sqs.stdout.readline()
        node = Node(dispatcher, folder, server + name, sqs.stdout.readline().split()[1], 0)
        try:
            print(f"as usual: {late(db, 10)}; {cost(db)}", flush=True)
            with other.transaction():
                other.execute(ENQUEUE)
                print(f"a transaction is open: {late(db, OPEN)}", flush=True)
                print(f"a transaction was open for {OPEN} s: {late(db, 10)}; {cost(db)}", flush=True)
            db.execute("CREATE OR REPLACE FUNCTION notify_nodes() RETURNS void LANGUAGE sql AS ''")
            print(f"notifications get lost: {late(db, 10)}", flush=True)
        finally:
            for process in (sqs, node.process):
                process.kill()
                process.wait()


if __name__ == "__main__":
    main(str(Path(sys.argv[1]).resolve()))
