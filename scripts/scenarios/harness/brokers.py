"""Kafka topics and NATS streams whose messages are recorded as they arrive."""

import asyncio
import os
import uuid

import nats
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from nats.aio.msg import Msg

from .checks import STALL_TIMEOUT, ScenarioError
from .ledger import Address, Message
from .node import Config
from .servers import start_server
from .testbed import HOST, Testbed


async def kafka_sink(bed: Testbed, address: Address) -> Config:
    """Creates a topic at KAFKA_BROKERS, and returns a sink for it."""
    topic = f"scenario-{uuid.uuid4()}"
    brokers = await kafka_topics(bed, {topic: address})
    return {"kind": "kafka", "brokers": brokers, "topic": topic}


async def kafka_topics(bed: Testbed, topics: dict[str, Address]) -> list[str]:
    """Creates the topics at KAFKA_BROKERS, and returns those brokers."""
    brokers = os.environ.get("KAFKA_BROKERS")
    if not brokers:
        raise ScenarioError("KAFKA_BROKERS is not set; use scripts/with_kafka.sh")
    admin = AdminClient({"bootstrap.servers": brokers})
    new_topics = [NewTopic(topic, num_partitions=1) for topic in topics]
    for created in admin.create_topics(new_topics).values():
        await asyncio.to_thread(created.result, STALL_TIMEOUT)

    consumer = Consumer(
        {
            "bootstrap.servers": brokers,
            "group.id": str(uuid.uuid4()),
            "enable.auto.commit": False,
        }
    )
    bed.cleanup.callback(consumer.close)
    consumer.assign([TopicPartition(topic, partition=0, offset=0) for topic in topics])

    async def consume() -> None:
        while True:
            for record in consumer.consume(1_000, timeout=0):
                if not record.error() and (value := record.value()):
                    address = topics[str(record.topic())]
                    bed.ledger.record_arrival(Message.decode(address, value))
            await asyncio.sleep(0.05)

    bed.cleanup.callback(asyncio.create_task(consume()).cancel)
    return brokers.split(",")


async def nats_sink(bed: Testbed, address: Address) -> Config:
    """Starts a server with one stream, and returns a sink for it."""
    port = bed.reserve_port()
    store = f"--store_dir={bed.directory}/nats-{port}"
    options = ["--jetstream", f"--addr={HOST}", f"--port={port}", store]
    await start_server(bed, port, "nats-server", *options)
    server = f"{HOST}:{port}"
    client = await nats.connect(server)
    bed.cleanup.push_async_callback(client.close)
    await client.jetstream().add_stream(name="HOOKS", subjects=["hooks"])

    async def record(message: Msg) -> None:
        bed.ledger.record_arrival(Message.decode(address, message.data))

    # A plain subscription also sees the duplicates that the stream would drop.
    await client.subscribe("hooks", cb=record)
    await client.flush()
    return {"kind": "nats", "servers": [server], "subject": "hooks"}
