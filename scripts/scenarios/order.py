"""Sinks that keep order meet failures, without any option but `ordering_key`.

Four keys send hooks throughout. A request fails, and the destination is unreachable for a
while. Then, each time while a key is blocked, the node is killed, another node takes over
(only on PostgreSQL), and the sink is swapped for one with another name. SQS is a mock;
NATS and Kafka are real servers. For Kafka, run under scripts/with_kafka.sh.

Fails if a hook is lost or overtaken, or if the admin API and the status do not show the
blocked keys.
"""

import asyncio
import json
from argparse import ArgumentParser, Namespace
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from .harness.ledger import Address, Hook
from .harness.link import ORDERED_SINKS, Link
from .harness.node import Config, Node, configuration
from .harness.options import add_sinks, add_size, add_store
from .harness.senders import HttpSender, traffic
from .harness.store import StoreKind, create_store
from .harness.testbed import Testbed, testbed

KEYS = 4
ROUND_TRIP = 0.02


@dataclass
class Trial:
    bed: Testbed
    kind: str
    store_url: str
    link: Link
    sender: HttpSender
    outage_seconds: int

    @property
    def node(self) -> Node:
        return self.sender.nodes[0]

    def config(self, sink_name: str = "main") -> Config:
        sink = self.link.sink | {"ordering_key": {"json": "key"}}
        config = configuration(self.store_url, main=sink) | {"sinks": {sink_name: sink}}
        config["sources"]["main"]["sinks"] = [sink_name]
        return config

    async def block_keys(self) -> None:
        self.link.interrupt()
        await self.node.wait_for("/v1/blocked-keys", lambda keys: keys["entries"])
        await self.node.wait_for(
            "/v1/sinks", lambda status: status["sinks"][0]["blocked_keys"]
        )


async def one_failed_request(trial: Trial) -> None:
    trial.link.fail_next_request()


async def an_outage(trial: Trial) -> None:
    trial.link.interrupt()
    await asyncio.sleep(trial.outage_seconds)
    trial.link.restore()


async def a_kill(trial: Trial) -> None:
    await trial.block_keys()
    await trial.node.kill()
    trial.link.restore()
    await trial.node.restart()


async def another_node(trial: Trial) -> None:
    await trial.block_keys()
    old = trial.node
    trial.sender.nodes = [await Node.start(trial.bed, trial.config(), "successor")]
    await old.shut_down()
    trial.link.restore()


async def a_swap(trial: Trial) -> None:
    await trial.block_keys()
    address = Address(generation=1)
    trial.link = await Link.to_new_sink(trial.bed, trial.kind, address, ROUND_TRIP)
    trial.node.configure(trial.config("renamed"))
    await trial.node.reload()


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, StoreKind.SQLITE, StoreKind.POSTGRES)
    add_sinks(parser, *ORDERED_SINKS)
    add_size(parser, "--outage-seconds", 10, "length of the outage")
    add_size(parser, "--rate", 100, "hooks per second")


def hook_of(key: int) -> Hook:
    return Hook("acme", key=f"key-{key}", body=json.dumps({"key": key}).encode())


async def run_on(kind: str, args: Namespace) -> None:
    faults: list[Callable[[Trial], Awaitable[None]]]
    faults = [one_failed_request, an_outage, a_kill, another_node, a_swap]
    if args.store == StoreKind.SQLITE:
        faults.remove(another_node)

    async with testbed(args.dispatcher) as bed:
        store = await create_store(bed, args.store)
        link = await Link.to_new_sink(bed, kind, Address(), ROUND_TRIP)
        trial = Trial(bed, kind, store.url, link, HttpSender(bed), args.outage_seconds)
        trial.sender.nodes = [await Node.start(bed, trial.config())]

        async with traffic([trial.sender] * KEYS, hook_of, args.rate):
            for fault in faults:
                await bed.ledger.wait_for_more(args.rate // 2)
                await fault(trial)
                await asyncio.sleep(1)
                await bed.ledger.verify()
                name = fault.__name__.replace("_", " ")
                print(f"{kind}: in order after {name} ({len(bed.ledger.hooks)} hooks)")
        await bed.ledger.verify()


async def run(args: Namespace) -> None:
    for kind in args.sinks:
        await run_on(kind, args)
