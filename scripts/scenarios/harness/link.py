"""A network path from the nodes to a sink's server, which can be slow or fail."""

import asyncio
import time
from asyncio import StreamReader, StreamWriter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Self
from urllib.parse import urlsplit

from .brokers import kafka_sink, nats_sink
from .destination import Destination, SinkKind
from .ledger import Address
from .node import Config
from .testbed import HOST, Testbed

ORDERED_SINKS = ("sqs-fifo", "kafka", "nats")
CHUNK_BYTES = 1 << 18


class Link:
    def __init__(self, sink: Config, port: int, round_trip: float) -> None:
        [server] = sink.get("brokers") or sink.get("servers") or [sink["queue_url"]]
        self._server_port = urlsplit(f"//{server.removeprefix('http://')}").port or 80
        self._port = port
        self._round_trip = round_trip
        self._is_kafka = sink["kind"] == "kafka"
        self._is_down = False
        self._fails_next_request = False
        self._clients: set[StreamWriter] = set()

        relayed = server.replace(f"{HOST}:{self._server_port}", f"{HOST}:{port}")
        key = next(it for it in ("brokers", "servers", "queue_url") if it in sink)
        # The configuration of a sink that uses this link.
        self.sink = sink | {key: relayed if key == "queue_url" else [relayed]}

    @classmethod
    async def start(cls, bed: Testbed, sink: Config, round_trip: float) -> Self:
        """`round_trip` is the delay of each response, in seconds."""
        link = cls(sink, bed.reserve_port(), round_trip)
        server = await asyncio.start_server(link._relay, HOST, link._port)
        bed.cleanup.callback(server.close)
        bed.cleanup.callback(link.interrupt)
        return link

    @classmethod
    async def to_new_sink(
        cls, bed: Testbed, kind: str, address: Address, round_trip: float
    ) -> Self:
        """Creates a destination of one of the ORDERED_SINKS."""
        if kind == "kafka":
            sink = await kafka_sink(bed, address)
        elif kind == "nats":
            sink = await nats_sink(bed, address)
        else:
            sink = (await Destination.start(bed)).sink(SinkKind(kind), address)
        return await cls.start(bed, sink, round_trip)

    def fail_next_request(self) -> None:
        self._fails_next_request = True

    def interrupt(self) -> None:
        """Closes the open connections, and every new one until `restore`."""
        self._is_down = True
        for client in self._clients:
            client.transport.abort()

    def restore(self) -> None:
        self._is_down = False

    async def _relay(self, from_client: StreamReader, to_client: StreamWriter) -> None:
        if self._is_down:
            to_client.transport.abort()
            return

        self._clients.add(to_client)
        from_server, to_server = await asyncio.open_connection(HOST, self._server_port)
        directions = [
            _copy(lambda: self._read_request(from_client), to_server, 0),
            _copy(lambda: self._read_reply(from_server), to_client, self._round_trip),
        ]
        await asyncio.gather(*directions)
        self._clients.remove(to_client)

    async def _read_request(self, client: StreamReader) -> bytes:
        data = await client.read(CHUNK_BYTES)
        if data and self._fails_next_request:
            self._fails_next_request = False
            return b""
        return data

    async def _read_reply(self, server: StreamReader) -> bytes:
        if not self._is_kafka:
            return await server.read(CHUNK_BYTES)

        # The broker advertises its own address, which would lead clients around the link.
        length = await server.readexactly(4)
        frame = await server.readexactly(int.from_bytes(length))
        own, relayed = (
            HOST.encode() + port.to_bytes(4) for port in (self._server_port, self._port)
        )
        return length + frame.replace(own, relayed)


async def _copy(
    read: Callable[[], Awaitable[bytes]], to: StreamWriter, delay: float
) -> None:
    """Copies until the source ends, and then closes `to`."""
    in_transit: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

    async def write() -> None:
        while not to.is_closing():
            due, data = await in_transit.get()
            await asyncio.sleep(due - time.monotonic())
            if not to.is_closing():
                to.write(data)

    writing = asyncio.create_task(write())
    with suppress(ConnectionError, asyncio.IncompleteReadError):
        while data := await read():
            in_transit.put_nowait((time.monotonic() + delay, data))
    writing.cancel()
    to.close()
