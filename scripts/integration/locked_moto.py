"""Runs moto's server without two races in its SQS queues.

moto rebuilds the list of messages without its lock, so concurrent requests can undo a deletion.
It also counts visible and hidden messages at different times, and misses those that reappear between.
"""

from typing import Any
from unittest.mock import patch

from moto.server import main
from moto.sqs.models import Queue, SQSBackend

delete_message = Queue.delete_message
get_queue_attributes = SQSBackend.get_queue_attributes


def delete_under_lock(queue: Queue, receipt_handle: str) -> None:
    with queue._messages_lock:
        delete_message(queue, receipt_handle)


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
        patch.object(SQSBackend, "get_queue_attributes", get_stable_attributes),
    ):
        main()
