"""Runs moto's server without four races in its SQS queues.

moto rebuilds the list of messages without its lock, so concurrent requests can undo a deletion.
It receives without that lock too, so concurrent requests can return the same message.
A long poll reads the locked FIFO groups only when it begins, so two polls can split a group.
It also counts visible and hidden messages at different times, and misses those that reappear between.
"""

import time
from typing import Any
from unittest.mock import patch

from moto.server import main
from moto.sqs.models import Message, Queue, SQSBackend

delete_message = Queue.delete_message
receive_message = SQSBackend.receive_message
get_queue_attributes = SQSBackend.get_queue_attributes


def delete_under_lock(queue: Queue, receipt_handle: str) -> None:
    with queue._messages_lock:
        delete_message(queue, receipt_handle)


def receive_under_lock(
    backend: SQSBackend, queue_name: str, count: int, wait_seconds: int, *args: Any
) -> list[Message]:
    """Replaces a long poll by short ones, each of which reads the locked groups again."""
    queue, end = backend.get_queue(queue_name), time.monotonic() + wait_seconds
    with queue._messages_lock:
        while True:
            messages = receive_message(backend, queue_name, count, 0, *args)
            if messages or time.monotonic() >= end:
                return messages
            # Only a new message ends this wait, and an unlocked group does not.
            queue._messages_lock.wait(0.01 if queue.messages else 1)


def get_stable_attributes(
    backend: SQSBackend, queue_name: str, attribute_names: list[str]
) -> dict[str, Any]:
    previous = None
    while True:
        current = get_queue_attributes(backend, queue_name, attribute_names)
        if current == previous:
            return current
        previous = current


if __name__ == "__main__":
    with (
        patch.object(Queue, "delete_message", delete_under_lock),
        patch.object(SQSBackend, "receive_message", receive_under_lock),
        patch.object(SQSBackend, "get_queue_attributes", get_stable_attributes),
    ):
        main()
