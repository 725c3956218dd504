"""Mock SQS queues and HTTP endpoints whose faults apply to chosen messages."""

import asyncio
import base64
import json
import random
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial

from aiohttp import web

from ..harness.destination import (
    SinkKind,
    http_sink,
    read_body,
    sqs_error,
    sqs_receipt,
    sqs_sink,
)
from ..harness.ledger import EVENT_HEADER, NEVER
from ..harness.node import Config
from ..harness.testbed import HOST, Testbed
from .audit import Address, Audit, Fate, Message

LATENCY = 0.02
FAILURE_RATE = 0.01
LOST_RESPONSE_RATE = 0.003
RETRY_AFTER = 1


class Reply(Enum):
    STORE = auto()
    # Holds the request until the fault ends.
    HANG = auto()
    # Holds the request for the fault's `delay`.
    SLOW = auto()
    # Stores the message, and withholds the response until the fault ends.
    STORE_SILENTLY = auto()
    FAIL = auto()
    THROTTLE = auto()
    REJECT = auto()


@dataclass
class Fault:
    reply: Reply
    affects: Callable[[Message], bool]
    delay: float | None = None
    hits: int = 0
    # The most HTTP requests that it held at once.
    peak_held: int = 0
    ended_at: float = NEVER
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    _held: list[web.Request] = field(default_factory=list)

    async def hold(self, request: web.Request) -> None:
        if request.match_info.get("address"):
            # The requests of a killed node occupy no slots.
            self._held = [each for each in (*self._held, request) if each.transport]
            self.peak_held = max(self.peak_held, len(self._held))
        with suppress(TimeoutError):
            await asyncio.wait_for(self.ended.wait(), self.delay)
        self._held = [each for each in self._held if each is not request]


class Endpoints:
    def __init__(self, bed: Testbed, audit: Audit, rng: random.Random) -> None:
        self._bed = bed
        self._port = bed.reserve_port()
        self._audit = audit
        self._rng = rng
        self._faults: list[Fault] = []

    async def listen(self) -> None:
        app = web.Application(client_max_size=16 << 20)
        app.router.add_post("/{address}", self._handle_http)
        app.router.add_post("/", self._handle_sqs)
        runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1)
        await runner.setup()
        self._bed.cleanup.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, HOST, self._port).start()

    def sink(self, kind: SinkKind, address: Address) -> Config:
        url = f"http://{HOST}:{self._port}"
        # A sink that can time out excuses duplicates, so only one tenant's does.
        options = {"timeout_ms": 300_000}
        if kind == SinkKind.HTTP:
            return http_sink(f"{url}/{address}") | options
        suffix = ".fifo" if kind == SinkKind.SQS_FIFO else ""
        return sqs_sink(url, f"{address}{suffix}") | options

    @contextmanager
    def inject(self, fault: Fault) -> Iterator[None]:
        self._faults.append(fault)
        try:
            yield
        finally:
            self._faults.remove(fault)
            fault.ended_at = time.monotonic()
            fault.ended.set()

    async def _handle_http(self, request: web.Request) -> web.Response:
        message = Message(
            Address.parse(request.match_info["address"]),
            request.headers[EVENT_HEADER],
            request.headers["x-ankusa-id"],
            request.headers["x-ankusa-tenant"],
            await read_body(request),
        )
        match await self._receive(request, [message]):
            case [Reply.FAIL]:
                return web.Response(status=500)
            case [Reply.THROTTLE]:
                return web.Response(
                    status=429, headers={"retry-after": str(RETRY_AFTER)}
                )
            case [Reply.REJECT]:
                # Like many real endpoints, it quotes the payload.
                return web.Response(status=422, body=message.body)
            case _:
                return web.Response()

    async def _handle_sqs(self, request: web.Request) -> web.Response:
        call = json.loads(await read_body(request))
        address = Address.parse(call["QueueUrl"].rpartition("/")[2])
        entries = call.get("Entries", [call])
        messages = [_decode(address, entry["MessageBody"]) for entry in entries]
        replies = await self._receive(request, messages)
        if set(replies) == {Reply.THROTTLE}:
            return sqs_error(400, "RequestThrottled")
        if set(replies) == {Reply.FAIL}:
            return sqs_error(500, "InternalFailure")
        successful, failed = [], []
        for entry, message, reply in zip(entries, messages, replies, strict=True):
            result = {"Id": entry.get("Id")}
            if reply == Reply.STORE:
                receipt = sqs_receipt(message.hook_id, entry["MessageBody"])
                successful.append(result | receipt)
            else:
                is_final = reply == Reply.REJECT
                code = "InvalidMessageContents" if is_final else "InternalError"
                failed.append(result | {"Code": code, "SenderFault": is_final})
        if "Entries" in call:
            return web.json_response({"Successful": successful, "Failed": failed})
        if failed:
            return sqs_error(400, str(failed[0]["Code"]))
        return web.json_response(successful[0])

    async def _receive(
        self, request: web.Request, messages: list[Message]
    ) -> list[Reply]:
        await asyncio.sleep(LATENCY)
        faults = [self._fault_of(message) for message in messages]
        # The entries of a batch wait together.
        replies = await asyncio.gather(
            *map(partial(self._reply, request), messages, faults)
        )
        if request.transport is None:
            # The node timed out or was killed while it waited, possibly long ago.
            return [Reply.FAIL] * len(messages)
        loses_response = (
            Reply.STORE in replies and self._rng.random() < LOST_RESPONSE_RATE
        )
        for message, reply in zip(messages, replies, strict=True):
            if reply == Reply.STORE:
                self._audit.record_arrival(message, loses_response)
        if loses_response:
            request.transport.abort()
        for fault in faults:
            if fault and fault.reply == Reply.STORE_SILENTLY:
                await fault.ended.wait()
        return replies

    def _fault_of(self, message: Message) -> Fault | None:
        return next((fault for fault in self._faults if fault.affects(message)), None)

    async def _reply(
        self, request: web.Request, message: Message, fault: Fault | None
    ) -> Reply:
        if fault:
            fault.hits += 1
            if fault.reply == Reply.STORE_SILENTLY:
                return Reply.STORE
            if fault.reply not in (Reply.HANG, Reply.SLOW):
                return fault.reply
            await fault.hold(request)
        event = self._audit.events.get(message.event_id)
        if event and event.fate == Fate.POISON:
            return Reply.REJECT
        return Reply.FAIL if self._rng.random() < FAILURE_RATE else Reply.STORE


def _decode(address: Address, text: str) -> Message:
    fields = json.loads(text)
    return Message(
        address,
        fields["headers"][EVENT_HEADER],
        fields["id"],
        fields["tenant_id"],
        base64.b64decode(fields["body_base64"]),
    )
