"""Compares `dispatch.enqueue` with a plain outbox INSERT.

Usage: with_postgres.sh python3 enqueue_cost.py DISPATCHER

Each transaction inserts an order and a 300-byte event. No node runs, just as nothing reads the plain
outbox. The variants alternate for ROUNDS rounds of DURATION seconds, and the median of the rounds'
ratios is reported. PROTOCOL is pgbench's query mode. Exits with 1 if a target is missed.
"""

import os
import re
import subprocess
import sys
import time
from pathlib import Path
from statistics import median

ROUNDS = int(os.environ.get("ROUNDS", "5"))
DURATION = int(os.environ.get("DURATION", "3"))
PROTOCOL = os.environ.get("PROTOCOL", "simple")
URL = os.environ["POSTGRES_URL"] + "postgres"
PROGRAMS = Path(os.environ["POSTGRES_BIN"])

MIN_RATE_RATIO = 0.7
MAX_BULK_RATIO = 20
BULK_ROWS = 100_000

TABLES = """
CREATE TABLE orders(id bigserial PRIMARY KEY, total integer NOT NULL);
CREATE TABLE outbox(id bigserial PRIMARY KEY, source text, tenant text, body text, at timestamptz DEFAULT now());
"""
EVENT = "'orders', 'acme', repeat('x', 300)"
PLAIN = f"INSERT INTO outbox(source, tenant, body) SELECT {EVENT}"
ENQUEUE = f"SELECT dispatch.enqueue({EVENT})"
DEDUPLICATED = f"SELECT dispatch.enqueue({EVENT}, dedupe_key => lastval()::text)"


def execute(sql: str) -> float:
    """Runs and commits the statement, and returns the seconds that it took."""
    start = time.monotonic()
    subprocess.run(
        [PROGRAMS / "psql", "-X", URL, "-c", sql], check=True, stdout=subprocess.DEVNULL
    )
    return time.monotonic() - start


def commit_rate(statement: str, clients: int) -> float:
    script = f"BEGIN;\nINSERT INTO orders(total) VALUES (1);\n{statement};\nCOMMIT;\n"
    options = [
        "--no-vacuum",
        "--file=-",
        f"--client={clients}",
        f"--time={DURATION}",
        f"--protocol={PROTOCOL}",
    ]
    report = subprocess.check_output(
        [str(PROGRAMS / "pgbench"), *options, URL], input=script, text=True
    )
    return float(re.findall(r"tps = ([\d.]+)", report)[0])


def compare_rates(clients: int) -> bool:
    plain, enqueue, deduplicated = [], [], []
    for _ in range(ROUNDS):
        rate = commit_rate(ENQUEUE, clients)
        plain.append(commit_rate(PLAIN, clients))
        enqueue.append(rate / plain[-1])
        deduplicated.append(commit_rate(DEDUPLICATED, clients) / plain[-1])
    print(
        f"{clients} clients: plain INSERT {median(plain):.0f} commits/s; enqueue {median(enqueue):.2f} x "
        f"(rounds {min(enqueue):.2f} to {max(enqueue):.2f}, target {MIN_RATE_RATIO}); "
        f"with a dedupe key {median(deduplicated):.2f} x",
        flush=True,
    )
    return median(enqueue) >= MIN_RATE_RATIO


def compare_bulk() -> bool:
    rows = f" FROM generate_series(1, {BULK_ROWS})"
    plain, enqueue = execute(PLAIN + rows), execute(ENQUEUE + rows)
    print(
        f"{BULK_ROWS} in one statement: plain INSERT {plain:.1f} s; "
        f"enqueue {enqueue / plain:.1f} x as long (target {MAX_BULK_RATIO})"
    )
    return enqueue / plain <= MAX_BULK_RATIO


def main(dispatcher: str) -> int:
    subprocess.run(
        [dispatcher, "schema", "--url", URL], check=True, stdout=subprocess.DEVNULL
    )
    execute(TABLES)
    results = [compare_rates(16), compare_rates(64), compare_bulk()]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
