"""An upgrade of a store that an earlier release left in the middle of a transfer.

The earlier release swaps a tenant's ordered sink and is killed while a request to the
old destination is in flight. Every hook must arrive at the new destination, in order.
"""

import asyncio
from argparse import ArgumentParser, Namespace

from .harness.checks import poll, require
from .harness.destination import Behavior, Destination, SinkKind
from .harness.ledger import Hook, Ledger
from .harness.node import Config, Node, configuration
from .harness.options import add_baseline, add_size, add_store
from .harness.senders import HttpSender, send_in_key_order
from .harness.store import PostgresStore, Store, StoreKind, create_store
from .harness.testbed import testbed

TENANT = "acme"
OLD_SINK, NEW_SINK = "out", "next"


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, *StoreKind)
    add_size(parser, "--backlog", 200, "pending hooks at the swap")
    add_size(parser, "--hooks", 20, "hooks sent after the upgrade")
    add_baseline(parser)


def ordered_sink(destination: Destination, name: str) -> Config:
    # A timeout would end the request that keeps the transfer open.
    return destination.sink(SinkKind.HTTP, name=name, ordered=True, timeout_ms=300_000)


def new_hooks(count: int) -> list[Hook]:
    return [Hook(TENANT, key=TENANT) for _ in range(count)]


async def pending_at(store: Store, sink: str) -> int:
    return await store.count(f"deliveries WHERE state = 0 AND sink = '{TENANT}:{sink}'")


async def require_open_transfer(store: Store) -> None:
    transfers = await store.count(f"transfers WHERE sink = '{TENANT}:{OLD_SINK}'")
    require(transfers > 0, "the baseline left no open transfer")
    left, moved = await pending_at(store, OLD_SINK), await pending_at(store, NEW_SINK)
    require(left > 0, "the baseline left no pending delivery at the old sink")
    print(f"open transfer: {left} pending at the old sink, {moved} at the new one")


async def run(args: Namespace) -> None:
    async with testbed() as bed:
        ledger = Ledger()
        hanging = await Destination.start(bed, Ledger())
        hanging.default = Behavior(release=asyncio.Event())
        # The ledger counts only the arrivals at this destination.
        successor = await Destination.start(bed, ledger)
        store = await create_store(bed, args.store, args.baseline)
        config = configuration(store.url, main={"kind": "log"})

        old = await Node.start(bed, args.baseline, config, "old")
        require(await old.has_tenant_api(), "the baseline has no tenant API")
        await old.put_sinks(TENANT, ordered_sink(hanging, OLD_SINK))
        await send_in_key_order(HttpSender(bed, ledger, old), new_hooks(args.backlog))
        async for _ in poll("a request to the old destination"):
            if hanging.in_flight:
                break
        await old.put_sinks(TENANT, ordered_sink(successor, NEW_SINK))
        # The delivery in flight cannot move, so the backlog ends up split.
        async for _ in poll("the baseline to move a part of the backlog"):
            if await pending_at(store, NEW_SINK):
                break
        await old.kill()
        await require_open_transfer(store)
        require(not ledger.first_arrivals, "hooks overtook the request in flight")

        if isinstance(store, PostgresStore):
            await store.migrate(args.dispatcher)
        new = await Node.start(bed, args.dispatcher, config, "new")
        await send_in_key_order(HttpSender(bed, ledger, new), new_hooks(args.hooks))

        await ledger.verify()
        await new.wait_until_drained()
        async for _ in poll("the transfer to end"):
            if await store.count("transfers") == 0:
                break
        dead = await store.count("deliveries WHERE state = 2")
        require(dead == 0, f"{dead} deliveries were dead-lettered")
        require(ledger.duplicates == 0, f"{ledger.duplicates} hooks arrived twice")
        print(f"all {len(ledger.hooks)} hooks arrived at the new destination, in order")
