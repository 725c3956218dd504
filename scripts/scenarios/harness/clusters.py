"""Three-node NATS and Kafka clusters, with replicated hooks and dead letters."""

import asyncio
import json
import subprocess
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Self, TypeVar

import aiohttp
import nats
from confluent_kafka import Consumer, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from nats.js import JetStreamContext

from .checks import ScenarioError, poll, require, wait_until
from .node import Config
from .options import REPOSITORY
from .servers import kill, start_process
from .testbed import HOST, Testbed, run_command

NODES = range(3)
# The topics, or the streams and their subjects.
HOOKS = "hooks"
DEAD_LETTERS = "dead"
# The consumer group, or the durable consumer.
GROUP = "workers"
PARTITIONS = 6
# Seconds. Three JVMs start slowly on a busy machine.
START_TIMEOUT = 180
REQUEST_TIMEOUT = 5

T = TypeVar("T")


class NotReadyError(Exception):
    """A node is starting or catching up."""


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

    @abstractmethod
    def sink(self) -> Config:
        """The required options of the dispatcher's sink."""

    @abstractmethod
    def source(self) -> Config:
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

    def sink(self) -> Config:
        return {"kind": "nats", "servers": self.addresses, "subject": HOOKS}

    def source(self) -> Config:
        consumer = {"stream": HOOKS, "durable": GROUP}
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
                await jetstream.add_stream(
                    name=name, subjects=[name], num_replicas=len(NODES)
                )

    async def _check_replicas(self) -> None:
        # This endpoint covers the node's streams and consumers.
        for monitor in self._monitors:
            async with self._bed.http.get(f"http://{monitor}/healthz") as response:
                if not response.ok:
                    raise NotReadyError(await response.text())

    async def _count_dead_letters(self) -> int:
        async with self._jetstream() as jetstream:
            return (await jetstream.stream_info(DEAD_LETTERS)).state.messages

    @asynccontextmanager
    async def _jetstream(self) -> AsyncIterator[JetStreamContext]:
        address = self.addresses[min(self._running)]
        async with await nats.connect(address, allow_reconnect=False) as client:
            yield client.jetstream(timeout=REQUEST_TIMEOUT)


class KafkaCluster(Cluster):
    """Each node is a broker and a controller, with Kafka's default failover times."""

    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed)
        library = REPOSITORY / "scripts/lib/jvm.sh"
        script = 'source "$0"; resolve_kafka; print_java_command'
        output = subprocess.check_output(["bash", "-ec", script, library], text=True)
        self._java = output.splitlines()

    def sink(self) -> Config:
        return {"kind": "kafka", "brokers": self.addresses, "topic": HOOKS}

    def source(self) -> Config:
        return self.sink() | {"group": GROUP}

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

    async def _count_dead_letters(self) -> int:
        settings = self._client_settings(min(self._running)) | {"group.id": "unused"}
        partition = TopicPartition(DEAD_LETTERS, 0)
        with closing(Consumer(settings)) as consumer:
            _, end = await asyncio.to_thread(
                consumer.get_watermark_offsets, partition, REQUEST_TIMEOUT
            )
        return end

    def _admin(self, node: int) -> AdminClient:
        """A new client has no stale metadata and no reconnection backoff."""
        return AdminClient(self._client_settings(node))

    def _client_settings(self, node: int) -> Config:
        return {"bootstrap.servers": self.addresses[node], "log_level": 0}
