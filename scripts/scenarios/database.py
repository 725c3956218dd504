"""What nodes do to a PostgreSQL server that they share with an application.

Each check starts its own server:
  replication  ten days with keep = "1d" under a publication of all tables
  connections  sessions of a node while the synchronous standby is away
  takeover     time until the unordered claims of a killed node are delivered
  snapshot     buffers per hook of one strictly ordered key, beside an open snapshot

Fails if a hook is lost, if logical replication or retention stops, or if a node exceeds
`store.max_connections`.
"""

import asyncio
import time
from argparse import ArgumentParser, Namespace
from dataclasses import dataclass

from .harness.checks import poll, require
from .harness.destination import Destination, Fault, Reply, SinkKind
from .harness.ledger import NEVER, Hook
from .harness.node import Config, Node, configuration
from .harness.options import add_size, add_store
from .harness.postgres import (
    NODE_ROLE,
    OWNER_ROLE,
    Server,
    connection_url,
)
from .harness.report import Table
from .harness.senders import (
    HttpSender,
    enqueue_together,
    send_all,
    traffic,
)
from .harness.store import StoreKind
from .harness.testbed import Testbed, testbed

MAX_CONNECTIONS = 6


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
    check.__name__: check for check in (replication, connections, takeover, snapshot)
}


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, StoreKind.POSTGRES)
    parser.add_argument(
        "--checks", choices=CHECKS, nargs="+", default=CHECKS, help="default: all"
    )
    add_size(parser, "--hooks", 3000, "hooks beside the open snapshot")
    add_size(parser, "--seconds", 60, "length of the standby's absence")


async def run(args: Namespace) -> None:
    table = Table("      check", "result")
    for name in args.checks:
        async with testbed(args.dispatcher) as bed:
            destination = await Destination.start(bed)
            server = await Server.primary(bed)
            cluster = Cluster(bed, args, server, destination)
            table.row(name, await CHECKS[name](cluster))
