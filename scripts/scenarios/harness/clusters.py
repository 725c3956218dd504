"""Three-node NATS and Kafka clusters, with replicated hooks and dead letters."""

import asyncio
import json
import subprocess
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from functools import cached_property, partial
from pathlib import Path
from typing import Self, TypeVar

import aiohttp
import nats
from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from nats.js import JetStreamContext

from .checks import STALL_TIMEOUT, ScenarioError, poll, require, wait_until
from .node import Config
from .options import REPOSITORY
from .servers import kill, start_process
from .testbed import HOST, Testbed, run_command

NODES = range(3)
# The topics, or the streams and their subjects.
HOOKS = "hooks"
DEAD_LETTERS = "dead"
# The durable consumer, or the prefix of a topic's consumer group.
GROUP = "workers"
PARTITIONS = 6
# Seconds. Three JVMs start slowly on a busy machine.
START_TIMEOUT = 180
REQUEST_TIMEOUT = 5

T = TypeVar("T")


class NotReadyError(Exception):
    """A node or a worker is starting or catching up."""


TRANSIENT_ERRORS = (
    NotReadyError,
    OSError,
    aiohttp.ClientError,
    nats.errors.Error,
    KafkaException,
)


class Cluster(ABC):
    def __init__(self, bed: Testbed) -> None:
        self._bed = bed
        self.addresses = self._reserve_addresses()
        self._peer_addresses = self._reserve_addresses()
        self._commands: list[list[str | Path]] = []
        self._running: dict[int, asyncio.subprocess.Process] = {}

    @classmethod
    async def start(cls, bed: Testbed) -> Self:
        cluster = cls(bed)
        cluster._commands = [await cluster._configure(node) for node in NODES]
        await cluster.start_nodes(*NODES)
        await cluster._retry("the queues to be created", cluster._create_queues)
        await cluster._retry("the queues to be replicated", cluster._check_replicas)
        return cluster

    async def start_nodes(self, *nodes: int) -> None:
        """Returns when every replica has caught up, so that another node may stop."""
        for node in nodes:
            self._running[node] = await start_process(
                self._bed, f"broker-{node}", *self._commands[node]
            )
        await self._retry("every replica to catch up", self._check_replicas)

    async def shut_down(self, node: int) -> None:
        process = self._running.pop(node)
        process.terminate()
        await wait_until(
            lambda: process.returncode is not None, f"broker-{node} to exit"
        )

    async def kill(self, node: int) -> None:
        await kill(self._running.pop(node))

    async def dead_letters(self) -> int:
        return await self._retry("the number of dead letters", self._count_dead_letters)

    async def messages(self, queue: str) -> list[bytes]:
        """The bodies that a queue has stored."""
        return await self._retry(f"the messages of {queue}", partial(self._read, queue))

    async def wait_until_settled(self, queue: str) -> None:
        """Waits until the workers have settled every message of a queue."""
        await self._retry(f"{queue} to be settled", partial(self._check_settled, queue))

    @abstractmethod
    async def create_queue(self, queue: str) -> None:
        """Returns at the cluster's response, when some nodes may not be ready."""

    @abstractmethod
    def sink(self, queue: str) -> Config:
        """The required options of the dispatcher's sink."""

    @abstractmethod
    def source(self, queue: str) -> Config:
        """The required options of a worker's queue source."""

    @abstractmethod
    async def _configure(self, node: int) -> list[str | Path]:
        """Writes the node's files, and returns its command."""

    @abstractmethod
    async def _create_queues(self) -> None:
        """Creates HOOKS and DEAD_LETTERS, unless they exist."""

    @abstractmethod
    async def _check_replicas(self) -> None:
        """Raises a transient error unless every node serves current replicas."""

    @abstractmethod
    async def _check_settled(self, queue: str) -> None:
        """Raises a transient error unless the workers have settled every message."""

    @abstractmethod
    async def _read(self, queue: str) -> list[bytes]: ...

    @abstractmethod
    async def _count_dead_letters(self) -> int: ...

    def _reserve_addresses(self) -> list[str]:
        return [f"{HOST}:{self._bed.reserve_port()}" for _ in NODES]

    async def _retry(self, goal: str, request: Callable[[], Awaitable[T]]) -> T:
        last_error = None
        try:
            async for _ in poll(goal, START_TIMEOUT, interval=0.5):
                for node, process in self._running.items():
                    require(process.returncode is None, f"broker-{node} exited")
                try:
                    return await request()
                except TRANSIENT_ERRORS as error:
                    last_error = error
        except ScenarioError as error:
            raise ScenarioError(f"{error}; last error: {last_error!r}") from None
        raise AssertionError("poll ends only with an error")


class NatsCluster(Cluster):
    SERVER = REPOSITORY / ".integration/nats/nats-server"

    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        self._monitors = self._reserve_addresses()

    async def create_queue(self, queue: str) -> None:
        async with self._jetstream(STALL_TIMEOUT) as jetstream:
            await self._add_stream(jetstream, queue)

    def sink(self, queue: str) -> Config:
        return {"kind": "nats", "servers": self.addresses, "subject": queue}

    def source(self, queue: str) -> Config:
        consumer = {"stream": queue, "durable": GROUP}
        return {"kind": "nats", "servers": self.addresses, **consumer}

    async def _configure(self, node: int) -> list[str | Path]:
        settings = {
            "server_name": f"broker-{node}",
            "listen": self.addresses[node],
            "http": self._monitors[node],
            "jetstream": {"store_dir": f"{self._bed.directory}/broker-{node}"},
            "cluster": {
                "name": "scenario",
                "listen": self._peer_addresses[node],
                "routes": [f"nats://{peer}" for peer in self._peer_addresses],
            },
        }
        config = self._bed.directory / f"broker-{node}.conf"
        config.write_text(json.dumps(settings, indent=2))
        return [self.SERVER, "--config", config]

    async def _create_queues(self) -> None:
        async with self._jetstream() as jetstream:
            for name in (HOOKS, DEAD_LETTERS):
                await self._add_stream(jetstream, name)

    @staticmethod
    async def _add_stream(jetstream: JetStreamContext, name: str) -> None:
        await jetstream.add_stream(name=name, subjects=[name], num_replicas=len(NODES))

    async def _check_replicas(self) -> None:
        # This endpoint covers the node's streams and consumers.
        for monitor in self._monitors:
            async with self._bed.http.get(f"http://{monitor}/healthz") as response:
                if not response.ok:
                    raise NotReadyError(await response.text())

    async def _check_settled(self, queue: str) -> None:
        async with self._jetstream() as jetstream:
            last = (await jetstream.stream_info(queue)).state.last_seq
            floor = (await jetstream.consumer_info(queue, GROUP)).ack_floor

        # The pending counts would not do, because a new consumer can report none.
        if floor is None or floor.stream_seq < last:
            raise NotReadyError(f"{queue} has unsettled messages")

    async def _read(self, queue: str) -> list[bytes]:
        async with self._jetstream() as jetstream:
            last = (await jetstream.stream_info(queue)).state.last_seq
            stored = [await jetstream.get_msg(queue, n) for n in range(1, last + 1)]
        return [message.data or b"" for message in stored]

    async def _count_dead_letters(self) -> int:
        async with self._jetstream() as jetstream:
            return (await jetstream.stream_info(DEAD_LETTERS)).state.messages

    @asynccontextmanager
    async def _jetstream(
        self, timeout: float = REQUEST_TIMEOUT
    ) -> AsyncIterator[JetStreamContext]:
        address = self.addresses[min(self._running)]
        async with await nats.connect(address, allow_reconnect=False) as client:
            yield client.jetstream(timeout=timeout)


class KafkaCluster(Cluster):
    """Each node is a broker and a controller, with Kafka's default failover times."""

    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        library = REPOSITORY / "scripts/lib/jvm.sh"
        script = 'source "$0"; resolve_kafka; print_java_command'
        output = subprocess.check_output(["bash", "-ec", script, library], text=True)
        self._java = output.splitlines()

    async def create_queue(self, queue: str) -> None:
        topic = NewTopic(queue, PARTITIONS, len(NODES))
        created = self._creator.create_topics([topic], request_timeout=STALL_TIMEOUT)
        await asyncio.wrap_future(created[queue])

    def sink(self, queue: str) -> Config:
        return {"kind": "kafka", "brokers": self.addresses, "topic": queue}

    def source(self, queue: str) -> Config:
        return self.sink(queue) | {"group": self._group(queue)}

    async def _configure(self, node: int) -> list[str | Path]:
        address, peers = self.addresses[node], self._peer_addresses
        settings = {
            "node.id": node,
            "process.roles": "broker,controller",
            "log.dirs": self._bed.directory / f"broker-{node}",
            "listeners": f"PLAINTEXT://{address},CONTROLLER://{peers[node]}",
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": ",".join(f"{n}@{peers[n]}" for n in NODES),
            "min.insync.replicas": 2,
            "offsets.topic.num.partitions": 1,
            "group.initial.rebalance.delay.ms": 0,
            "log.cleaner.dedupe.buffer.size": 2 << 20,
        }
        config = self._bed.directory / f"broker-{node}.properties"
        config.write_text("".join(f"{k}={v}\n" for k, v in settings.items()))
        options = [f"--config={config}", "--cluster-id=dispatcher-test-broker"]
        await run_command(*self._java, "kafka.tools.StorageTool", "format", *options)
        log_level = "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"
        return [*self._java, log_level, "kafka.Kafka", config]

    async def _create_queues(self) -> None:
        admin = self._admin(min(self._running))
        metadata = await asyncio.to_thread(admin.list_topics, timeout=REQUEST_TIMEOUT)
        for name, partitions in ((HOOKS, PARTITIONS), (DEAD_LETTERS, 1)):
            if name not in metadata.topics:
                topic = NewTopic(name, partitions, len(NODES))
                created = admin.create_topics([topic], request_timeout=REQUEST_TIMEOUT)
                await asyncio.to_thread(created[name].result)

    async def _check_replicas(self) -> None:
        for node in NODES:
            list_topics = self._admin(node).list_topics
            metadata = await asyncio.to_thread(list_topics, timeout=REQUEST_TIMEOUT)
            for name, topic in metadata.topics.items():
                if any(len(it.isrs) < len(NODES) for it in topic.partitions.values()):
                    raise NotReadyError(f"{name} is under-replicated")

    async def _check_settled(self, queue: str) -> None:
        def check() -> None:
            partitions = [TopicPartition(queue, n) for n in range(PARTITIONS)]
            with self._consumer(queue) as consumer:
                # The ends are read last, because a retry appends before it commits.
                for committed in consumer.committed(partitions, REQUEST_TIMEOUT):
                    _, end = consumer.get_watermark_offsets(committed, REQUEST_TIMEOUT)
                    if max(committed.offset, 0) < end:
                        raise NotReadyError(f"{queue} has uncommitted records")

        await asyncio.to_thread(check)

    async def _read(self, queue: str) -> list[bytes]:
        def read() -> list[bytes]:
            bodies: list[bytes] = []
            ends: set[int | None] = set()
            with self._consumer(queue) as consumer:
                consumer.assign(
                    [TopicPartition(queue, n, 0) for n in range(PARTITIONS)]
                )
                while len(ends) < PARTITIONS:
                    record = consumer.poll(REQUEST_TIMEOUT)
                    if record is None:
                        raise NotReadyError(f"a partition of {queue} does not respond")
                    if (error := record.error()) is None:
                        bodies.append(record.value() or b"")
                    elif error.code() == KafkaError._PARTITION_EOF:
                        ends.add(record.partition())
                    else:
                        raise KafkaException(error)
            return bodies

        return await asyncio.to_thread(read)

    async def _count_dead_letters(self) -> int:
        partition = TopicPartition(DEAD_LETTERS, 0)
        with self._consumer(DEAD_LETTERS) as consumer:
            _, end = await asyncio.to_thread(
                consumer.get_watermark_offsets, partition, REQUEST_TIMEOUT
            )
        return end

    @staticmethod
    def _group(queue: str) -> str:
        return f"{GROUP}-{queue}"

    def _consumer(self, queue: str) -> closing[Consumer]:
        """A client that reads the workers' offsets, but neither joins nor commits."""
        settings = {
            "group.id": self._group(queue),
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "fetch.wait.max.ms": 10,
        }
        return closing(Consumer(self._client_settings(min(self._running)) | settings))

    @cached_property
    def _creator(self) -> AdminClient:
        """Outlives each request, because closing a client would delay the first send."""
        return self._admin(min(self._running))

    def _admin(self, node: int) -> AdminClient:
        """A new client has no stale metadata and no reconnection backoff."""
        return AdminClient(self._client_settings(node))

    def _client_settings(self, node: int) -> Config:
        return {"bootstrap.servers": self.addresses[node], "log_level": 0}


CLUSTERS: dict[str, type[Cluster]] = {"nats": NatsCluster, "kafka": KafkaCluster}
