"""The mock destination: SQS queues and HTTP endpoints with latency and faults.

It neither deduplicates nor reorders, so the ledger sees what the dispatcher sent.
"""

import asyncio
import hashlib
import json
import random
import ssl
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from enum import Enum, StrEnum, auto
from typing import Self

from aiohttp import web

from .ledger import EVENT_HEADER, NEVER, Address, Fate, Message
from .node import Config
from .sts import Signer
from .testbed import HOST, Testbed


class SinkKind(StrEnum):
    HTTP = "http"
    SQS = "sqs"
    SQS_FIFO = "sqs-fifo"


@dataclass(frozen=True)
class Behavior:
    """What happens without a fault. Times are seconds."""

    latency: float = 0
    jitter: float = 0
    # Of each message. A failed message is not stored.
    failure_rate: float = 0
    # The request is stored, and its connection is reset.
    lost_response_rate: float = 0


class Reply(Enum):
    STORE = auto()
    # Stores the message, and withholds the response until the fault ends.
    STORE_SILENTLY = auto()
    FAIL = auto()
    THROTTLE = auto()
    REJECT = auto()


@dataclass(eq=False)
class Fault:
    """Holds each message that it affects for `delay` seconds, and then gives `reply`.

    The end of the fault releases them, so a delay of NEVER makes the destination hang.
    """

    reply: Reply = Reply.STORE
    affects: Callable[[Message], bool] = lambda _: True
    delay: float = 0
    # Seconds, for a throttled HTTP request.
    retry_after: int = 1
    # Affected messages by tenant.
    hits: Counter[str] = field(default_factory=Counter)
    # The most HTTP requests that it held at once.
    peak_held: int = 0
    ended_at: float = NEVER
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    _held: list[web.Request] = field(default_factory=list)

    async def hold(self, request: web.Request) -> None:
        if "address" in request.match_info:
            # The requests of a killed node occupy no slots.
            self._held = [each for each in (*self._held, request) if each.transport]
            self.peak_held = max(self.peak_held, len(self._held))
        with suppress(TimeoutError):
            timeout = None if self.delay == NEVER else self.delay
            await asyncio.wait_for(self.ended.wait(), timeout)
        self._held = [each for each in self._held if each is not request]


class Destination:
    def __init__(self, bed: Testbed, url: str, behavior: Behavior) -> None:
        self.url = url
        self.rng = random.Random()
        # The first that affects a message applies.
        self.faults: list[Fault] = []
        self.requests = 0
        # The credentials of SQS requests, by the owner of the queue.
        self.signers: defaultdict[str, set[Signer]] = defaultdict(set)
        self._behavior = behavior
        self._ledger = bed.ledger

    @classmethod
    async def start(
        cls,
        bed: Testbed,
        behavior: Behavior | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> Self:
        port = bed.reserve_port()
        url = f"{'https' if tls else 'http'}://{HOST}:{port}"
        destination = cls(bed, url, behavior or Behavior())
        app = web.Application(client_max_size=32 << 20)
        app.router.add_post("/{address}", destination._handle_http)
        app.router.add_post("/", destination._handle_sqs)
        runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1)
        await runner.setup()
        bed.cleanup.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, HOST, port, ssl_context=tls).start()
        return destination

    def sink(
        self, kind: SinkKind, address: Address | None = None, **options: object
    ) -> Config:
        name = str(address or Address())
        if kind == SinkKind.HTTP:
            return http_sink(f"{self.url}/{name}") | options
        suffix = ".fifo" if kind == SinkKind.SQS_FIFO else ""
        return sqs_sink(self.url, name + suffix) | options

    @contextmanager
    def inject(self, fault: Fault) -> Iterator[Fault]:
        self.faults.append(fault)
        try:
            yield fault
        finally:
            self.faults.remove(fault)
            fault.ended_at = time.monotonic()
            fault.ended.set()

    async def _handle_http(self, request: web.Request) -> web.Response:
        message = Message(
            Address.parse(request.match_info["address"]),
            request.headers.get(EVENT_HEADER, ""),
            request.headers.get("x-ankusa-id", ""),
            request.headers.get("x-ankusa-tenant", ""),
            await _read_body(request),
        )
        fault = self._meet_fault(message)
        match await self._receive(request, [message], [fault]):
            case [Reply.FAIL]:
                return web.Response(status=500)
            case [Reply.THROTTLE] if fault:
                headers = {"retry-after": str(fault.retry_after)}
                return web.Response(status=429, headers=headers)
            case [Reply.REJECT]:
                # Like many real endpoints, it quotes the payload.
                return web.Response(status=422, body=message.body)
            case _:
                return web.Response()

    async def _handle_sqs(self, request: web.Request) -> web.Response:
        call = json.loads(await _read_body(request))
        address = Address.parse(call["QueueUrl"].rpartition("/")[2])
        self.signers[address.owner].add(Signer.of(request))
        entries = call.get("Entries", [call])
        messages = [Message.decode(address, entry["MessageBody"]) for entry in entries]
        faults = [self._meet_fault(message) for message in messages]
        replies = await self._receive(request, messages, faults)
        if set(replies) == {Reply.THROTTLE}:
            return _sqs_error(400, "RequestThrottled")
        if set(replies) == {Reply.FAIL}:
            return _sqs_error(500, "InternalFailure")
        successful, failed = [], []
        for entry, message, reply in zip(entries, messages, replies, strict=True):
            result = {"Id": entry.get("Id")}
            if reply == Reply.STORE:
                text = entry["MessageBody"].encode()
                digest = hashlib.md5(text, usedforsecurity=False).hexdigest()
                receipt = {"MessageId": message.stored_id, "MD5OfMessageBody": digest}
                successful.append(result | receipt)
            else:
                is_final = reply == Reply.REJECT
                code = "InvalidMessageContents" if is_final else "InternalError"
                failed.append(result | {"Code": code, "SenderFault": is_final})
        if "Entries" in call:
            return web.json_response({"Successful": successful, "Failed": failed})
        if failed:
            return _sqs_error(400, str(failed[0]["Code"]))
        return web.json_response(successful[0])

    def _meet_fault(self, message: Message) -> Fault | None:
        fault = next((each for each in self.faults if each.affects(message)), None)
        if fault:
            fault.hits[message.tenant] += 1
        return fault

    async def _receive(
        self, request: web.Request, messages: list[Message], faults: list[Fault | None]
    ) -> list[Reply]:
        behavior, met = self._behavior, {fault for fault in faults if fault}
        await asyncio.sleep(behavior.latency + self.rng.uniform(0, behavior.jitter))
        # The entries of a batch wait together.
        await asyncio.gather(*(fault.hold(request) for fault in met if fault.delay))
        self.requests += 1
        if request.transport is None:
            # The node timed out or was killed while it waited, possibly long ago.
            return [Reply.FAIL] * len(messages)

        replies = list(map(self._reply, messages, faults))
        loses_response = (
            Reply.STORE in replies and self.rng.random() < behavior.lost_response_rate
        )
        for message, reply in zip(messages, replies, strict=True):
            if reply == Reply.STORE:
                self._ledger.record_arrival(message, loses_response)
        if loses_response:
            request.transport.abort()
        for fault in met:
            if fault.reply == Reply.STORE_SILENTLY:
                await fault.ended.wait()
        return replies

    def _reply(self, message: Message, fault: Fault | None) -> Reply:
        if fault and fault.reply != Reply.STORE:
            return Reply.STORE if fault.reply == Reply.STORE_SILENTLY else fault.reply
        hook = self._ledger.hooks.get(message.event_id)
        if hook and hook.fate == Fate.POISON:
            return Reply.REJECT
        fails = self.rng.random() < self._behavior.failure_rate
        return Reply.FAIL if fails else Reply.STORE


def http_sink(url: str) -> Config:
    return {"kind": "http", "url": url, "allow_private": True}


def sqs_sink(endpoint: str, queue: str) -> Config:
    return {
        "kind": "sqs",
        "queue_url": f"{endpoint}/000000000000/{queue}",
        "region": "us-east-1",
        "access_key_id": "test",
        "secret_access_key": "test",
    }


async def _read_body(request: web.Request) -> bytes:
    try:
        return await request.read()
    except ConnectionError as error:
        # Expected when a node is killed; aiohttp would log a traceback.
        raise web.HTTPBadRequest from error


def _sqs_error(status: int, code: str) -> web.Response:
    error = {"__type": f"com.amazonaws.sqs#{code}", "message": "injected fault"}
    return web.json_response(error, status=status)
