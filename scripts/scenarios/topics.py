"""A dispatcher whose Kafka sink has a topic for each of many tenants.

All tenants send their first hook together, and then the hooks follow a Zipf distribution.
Run it under scripts/with_kafka.sh, with a binary that has the feature `kafka`.

Fails if a hook is lost, altered or dead-lettered, or reaches another tenant's topic.
"""

import random
import secrets
import time
from argparse import ArgumentParser, Namespace

from .harness.brokers import kafka_topics
from .harness.checks import require
from .harness.ledger import Address, Hook, random_id
from .harness.node import Node, configuration
from .harness.options import add_sinks, add_size, add_store
from .harness.report import MIB, Table
from .harness.senders import HttpSender, send_all
from .harness.store import StoreKind, create_store
from .harness.testbed import testbed


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, *StoreKind)
    add_sinks(parser, "kafka")
    add_size(parser, "--tenants", 1_000, "tenants, each with a topic")
    add_size(parser, "--hooks", 5_000, "hooks after the first of each tenant")


async def run(args: Namespace) -> None:
    prefix = secrets.token_hex(4)
    tenants = [f"{prefix}-{number}" for number in range(args.tenants)]
    weights = [1 / rank for rank in range(1, args.tenants + 1)]
    phases = {
        "first hooks": tenants,
        "later hooks": random.Random(1).choices(tenants, weights, k=args.hooks),
    }

    async with testbed(args.dispatcher) as bed:
        brokers = await kafka_topics(bed, {name: Address(name) for name in tenants})
        sink = {"kind": "kafka", "brokers": brokers, "topic": "{tenant_id}"}
        store = await create_store(bed, args.store)
        node = await Node.start(bed, configuration(store.url, main=sink))

        table = Table("      phase", "hooks", "seconds", "threads", "files", "peak RSS")
        for phase, senders in phases.items():
            hooks = [Hook(name, body=f'"{random_id()}"'.encode()) for name in senders]
            started_at = time.monotonic()
            await send_all(HttpSender(bed, node), hooks)
            await bed.ledger.verify()
            table.row(
                phase,
                len(hooks),
                f"{time.monotonic() - started_at:.1f}",
                node.process_counter("status", "Threads"),
                node.descriptors(),
                f"{node.process_counter('status', 'VmHWM') * 1024 / MIB:.0f} MiB",
            )

        dead = (await node.api("GET", "/v1/dlq"))["total"]
        require(dead == 0, f"the dispatcher dead-lettered {dead} hooks")
        await node.shut_down()
