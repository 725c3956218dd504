"""What nodes do to a PostgreSQL server that they share with an application.

Each check starts its own server:
  replication  ten days with keep = "1d" under a publication of all tables
  connections  sessions of a node while the synchronous standby is away
  pooler       three nodes behind a session pool of PgBouncer
  takeover     time until the unordered claims of a killed node are delivered
  idle         WAL of an idle store with a year of hooks and 10,000 recently active sinks
  age          server CPU and memory with keep = "365d", after a year and after 3 days
  partitions   server CPU with a year of the daily partitions that earlier releases created
  snapshot     buffers per hook of one strictly ordered key, beside an open snapshot

Fails if a hook is lost, if logical replication or retention stops, or if a node exceeds
`store.max_connections`.
"""

import asyncio
import time
from argparse import ArgumentParser, Namespace
from dataclasses import dataclass, replace

from .harness.checks import poll, require
from .harness.destination import Destination, Fault, Reply, SinkKind
from .harness.ledger import NEVER, Hook
from .harness.node import Config, Node, configuration
from .harness.options import add_size, add_store
from .harness.postgres import (
    NODE_ROLE,
    OWNER_ROLE,
    Server,
    Usage,
    connection_url,
    start_session_pooler,
)
from .harness.report import Table
from .harness.senders import (
    HttpSender,
    enqueue_together,
    send_all,
    send_at_rate,
    traffic,
)
from .harness.store import StoreKind
from .harness.testbed import Testbed, testbed

MAX_CONNECTIONS = 6
POOL_SIZE = 20


@dataclass(frozen=True)
class Cluster:
    bed: Testbed
    args: Namespace
    server: Server
    destination: Destination

    def config(self, sink: Config | None = None, **store: object) -> Config:
        main = self.destination.sink(SinkKind.HTTP) | (sink or {})
        config = configuration(connection_url(NODE_ROLE, self.server), main=main)
        config["store"] |= store
        return config

    async def start(self, config: Config, name: str = "node") -> Node:
        return await Node.start(self.bed, config, name)

    def sender(self, *nodes: Node) -> HttpSender:
        return HttpSender(self.bed, *nodes)


def new_hooks(count: int) -> list[Hook]:
    return [Hook("acme") for _ in range(count)]


async def replication(cluster: Cluster) -> str:
    """Ten days with `keep = "1d"` and a dead letter, under a publication of all tables."""
    server, bed = cluster.server, cluster.bed
    await server.restart_with(wal_level="logical")
    await server.query("CREATE PUBLICATION everything FOR ALL TABLES")
    copy = await Server.primary(bed, "subscriber")
    [tables] = await copy.query(
        "SELECT string_agg(tablename, ', ') FROM pg_tables WHERE schemaname = 'dispatch'"
    )
    await copy.query(f"TRUNCATE {tables}")
    await copy.query(f"""
        CREATE SUBSCRIPTION everything
        CONNECTION '{connection_url(OWNER_ROLE, server)}' PUBLICATION everything
    """)
    node = await cluster.start(cluster.config(keep="1d"))
    failing = Fault(Reply.FAIL, lambda message: message.tenant == "poisoned")
    cluster.destination.faults.append(failing)
    await node.ingest("poisoned/main", b"{}")
    async for _ in poll("a dead letter"):
        await node.post("/v1/dlq", tenant="poisoned")
        if await server.query("SELECT hook FROM deliveries WHERE state = 2"):
            break
    for day in range(1, 11):
        await node.kill()
        await server.pass_days(day)
        await node.restart()
        await send_all(cluster.sender(node), new_hooks(5))
        await cluster.bed.ledger.verify()
        await server.query(f"INSERT INTO public.orders VALUES ('{day}')")
        await copy.wait_until(f"count(*) = {day} FROM public.orders", f"day {day}")
    for each in (server, copy):
        await each.wait_until("count(*) = 6 FROM hooks", "retention")
    return "replicated for 10 days"


async def connections(cluster: Cluster) -> str:
    """One node while the synchronous standby is away."""
    server = cluster.server
    node = await cluster.start(cluster.config(max_connections=MAX_CONNECTIONS))
    sessions = f"SELECT count(*) FROM pg_stat_activity WHERE usename = '{NODE_ROLE}'"
    async with traffic([cluster.sender(node)], lambda _: Hook("acme"), rate=20):
        await server.configure(synchronous_standby_names="away")
        most, deadline = 0, time.monotonic() + cluster.args.seconds
        while time.monotonic() < deadline:
            most = max(most, *await server.query(sessions))
            await asyncio.sleep(0.5)
        await server.configure(synchronous_standby_names="")
    await cluster.bed.ledger.verify()
    require(most <= MAX_CONNECTIONS, f"the node had {most} sessions")
    return f"{most} of {MAX_CONNECTIONS} sessions"


async def pooler(cluster: Cluster) -> str:
    """Three nodes behind a session pool."""
    url = await start_session_pooler(cluster.bed, cluster.server, POOL_SIZE)
    config = cluster.config(url=url, max_connections=MAX_CONNECTIONS)
    sender = cluster.sender(*[await cluster.start(config, name) for name in "abc"])
    hooks = new_hooks(cluster.args.hooks)
    await send_all(sender, hooks)
    await cluster.bed.ledger.verify()
    slowest = max(hook.ingest_latency for hook in hooks)
    return f"{sender.retries} retries, slowest response {slowest:.2f} s"


async def takeover(cluster: Cluster) -> str:
    """The unordered claims of a node that is killed."""
    await cluster.server.wait_until(
        "now() > pg_postmaster_start_time() + interval '15 s'", "a lease period"
    )
    victim = await cluster.start(cluster.config(), "victim")
    with cluster.destination.inject(Fault(delay=NEVER)):
        await send_all(cluster.sender(victim), new_hooks(12))
        await cluster.server.wait_until("count(node) = 12 FROM deliveries", "claims")
        await cluster.start(cluster.config(), "survivor")
        await victim.kill()
    killed_at = time.monotonic()
    await cluster.server.wait_until("bool_and(state = 1) FROM deliveries", "delivery")
    await cluster.bed.ledger.verify()
    return f"delivered after {time.monotonic() - killed_at:.1f} s"


async def idle(cluster: Cluster) -> str:
    """WAL of an idle store with a year of hooks, whose 10,000 sinks were active for the last hour."""
    server = cluster.server
    await server.query("""
        INSERT INTO tallies SELECT 'sink-' || sink, now_ms() / 60000 - age, 0, 0, 0, 1, 0, 0
        FROM generate_series(59, 0, -1) age, generate_series(1, 10000) sink
    """)
    await server.query("""
        INSERT INTO hooks SELECT at << 20, uuid_send(gen_random_uuid()), at, 'main', 'acme', '{}', ''
        FROM (SELECT now_ms() - age * 86400000::bigint AS at FROM generate_series(1, 364) age) days
    """)
    await cluster.start(cluster.config(keep="365d"))
    await server.wait_until("count(*) = 0 FROM tallies WHERE revision IS NULL", "folds")
    await server.query("VACUUM ANALYZE")
    [start] = await server.query("SELECT pg_current_wal_insert_lsn()")
    await asyncio.sleep(cluster.args.seconds)
    [size] = await server.query(f"SELECT pg_current_wal_insert_lsn() - '{start}'")
    return f"{size / cluster.args.seconds / 1000:.2f} KB of WAL per second"


async def live_traffic_cost(cluster: Cluster, node: Node) -> Usage:
    """What the server uses for `--hooks` at 200 per second, after a warm-up."""
    await send_all(cluster.sender(node), new_hooks(500))
    before = await cluster.server.usage()
    await send_at_rate(cluster.sender(node), new_hooks(cluster.args.hooks), 200)
    await cluster.bed.ledger.verify()
    after = await cluster.server.usage()
    return replace(after, cpu_seconds=after.cpu_seconds - before.cpu_seconds)


def compare(costs: list[Usage]) -> str:
    first, last = costs
    cpu, memory = (
        last.cpu_seconds / first.cpu_seconds,
        last.most_bytes / first.most_bytes,
    )
    return f"{cpu:.2f} x the CPU, {memory:.2f} x the memory"


async def age(cluster: Cluster) -> str:
    """Server CPU per hook and memory with `keep = "365d"`, after a year and after 3 days."""
    server, costs = cluster.server, []
    node = await cluster.start(cluster.config(keep="365d"))
    for first, last in ((1, 3), (4, 365)):
        await node.kill()
        for day in range(first, last + 1):
            await server.pass_days(day)
            await server.query("""
                SELECT enqueue('main', 'acme', '{}'); SELECT drain_inbox();
                UPDATE deliveries SET state = 1 WHERE state = 0
            """)
        await node.restart()
        costs.append(await live_traffic_cost(cluster, node))
    return compare(costs)


async def partitions(cluster: Cluster) -> str:
    """The same for a store that was upgraded after a year, and for one without daily partitions."""
    server = cluster.server
    node = await cluster.start(cluster.config(keep="365d"))
    costs = [await live_traffic_cost(cluster, node)]
    await node.kill()
    [today] = await server.query("SELECT now_ms() / 86400000")
    for day in range(today - 364, today):
        first, end = (each * 86_400_000 << 20 for each in (day, day + 1))
        for table in ("hooks", "deliveries", "failures"):
            await server.query(
                f"CREATE TABLE {table}_{day} PARTITION OF {table} FOR VALUES FROM ({first}) TO ({end})"
            )
        await server.query(f"""
            INSERT INTO hooks VALUES({first}, uuid_send(gen_random_uuid()), {first >> 20}, 'main', 'acme', '{{}}', '')
        """)
    await node.restart()
    costs.append(await live_traffic_cost(cluster, node))
    return compare(costs)


async def count_buffers(server: Server) -> None:
    await server.restart_with(shared_preload_libraries="pg_stat_statements")
    await server.query("CREATE EXTENSION pg_stat_statements SCHEMA public")


async def take_buffers(server: Server) -> float:
    """The buffers that all statements have accessed since the last call."""
    [buffers] = await server.query(
        "SELECT sum(shared_blks_hit + shared_blks_read) FROM public.pg_stat_statements"
    )
    await server.query("SELECT public.pg_stat_statements_reset()")
    return float(buffers)


async def polls(cluster: Cluster) -> str:
    """Buffers per second of an idle node, without a backlog and with 10,000 tenants in backoff."""
    server, rates = cluster.server, []
    await count_buffers(server)
    await cluster.start(cluster.config())
    for tenants in (0, 10_000):
        await server.query(f"""
            INSERT INTO deliveries(hook, sink, tenant, state, due)
            SELECT next_hook(), 'main', 'tenant-' || number, 0, now_ms() + 86400000
            FROM generate_series(1, {tenants}) number
        """)
        await server.query("VACUUM ANALYZE")
        # The node reads each new lane once.
        await asyncio.sleep(5)
        await take_buffers(server)
        await asyncio.sleep(cluster.args.seconds)
        rates.append(await take_buffers(server) / cluster.args.seconds)
    return f"{rates[1] / rates[0]:.1f} x the usual {rates[0]:.0f} buffers per second"


async def snapshot(cluster: Cluster) -> str:
    """Buffers per strictly ordered hook of one key, after `--hooks` beside an open snapshot."""
    server, sample, batch = cluster.server, 300, 400
    await count_buffers(server)
    node = await cluster.start(cluster.config({"ordered": True}))

    async def deliver(count: int) -> float:
        await node.pause("main")
        await send_all(cluster.sender(node), new_hooks(count))
        await take_buffers(server)
        await node.resume("main")
        await cluster.bed.ledger.verify()
        return await take_buffers(server) / count

    async def deliver_batch() -> float:
        url = connection_url(OWNER_ROLE, server)
        await take_buffers(server)
        await enqueue_together(cluster.bed, url, new_hooks(batch))
        await cluster.bed.ledger.verify()
        return await take_buffers(server) / batch

    usual, usual_batch = await deliver(sample), await deliver_batch()
    async with server.open_snapshot():
        during = await deliver(cluster.args.hooks)
        after, after_batch = await deliver(sample), await deliver_batch()
    return (
        f"{after / usual:.1f} x the usual {usual:.0f} buffers; {during / usual:.1f} x for the backlog before; "
        f"{after_batch / usual_batch:.1f} x the usual {usual_batch:.0f} for {batch} hooks enqueued together"
    )


CHECKS = {
    check.__name__: check
    for check in (
        replication,
        connections,
        pooler,
        takeover,
        idle,
        age,
        partitions,
        polls,
        snapshot,
    )
}


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, StoreKind.POSTGRES)
    parser.add_argument(
        "--checks", choices=CHECKS, nargs="+", default=CHECKS, help="default: all"
    )
    add_size(parser, "--hooks", 3000, "hooks of each measurement")
    add_size(parser, "--seconds", 60, "length of the standby's absence, and of idling")


async def run(args: Namespace) -> None:
    table = Table("      check", "result")
    for name in args.checks:
        async with testbed(args.dispatcher) as bed:
            destination = await Destination.start(bed)
            server = await Server.primary(bed)
            cluster = Cluster(bed, args, server, destination)
            table.row(name, await CHECKS[name](cluster))
