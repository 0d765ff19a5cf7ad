"""Run a scenario with Proton's BlockingConnection, which has no transactions. Arguments: URL, scenario, queue.

Prints the result as one line of JSON, in which a message is [body, delivery-count].
"""

from __future__ import annotations

import json
import sys
from typing import Any

from proton import UNDESCRIBED, Array, Data, Delivery, Endpoint, Message, symbol
from proton.reactor import LinkOption
from proton.utils import BlockingConnection, BlockingReceiver

TIMEOUT = 30.0


class QueueNode(LinkOption):
    """Sets the `queue` capability, which distinguishes a queue from a topic of the same name."""

    def apply(self, link: Any) -> None:
        node = link.target if link.is_sender else link.source
        node.capabilities.put_object(Array(UNDESCRIBED, Data.SYMBOL, symbol("queue")))


def describe(messages: list[Message]) -> list[list[Any]]:
    return [[message.body, message.delivery_count] for message in messages]


def fill(connection: BlockingConnection, queue: str, bodies: list[Any]) -> list[str]:
    sender = connection.create_sender(queue, options=QueueNode())
    deliveries = [sender.send(Message(body, durable=True), timeout=TIMEOUT) for body in bodies]
    sender.close()
    return ["accepted" if delivery.remote_state == Delivery.ACCEPTED else "other" for delivery in deliveries]


def open_receiver(connection: BlockingConnection, queue: str, credit: int) -> BlockingReceiver:
    return connection.create_receiver(queue, credit=credit, options=QueueNode())


def drain_link(connection: BlockingConnection, receiver: BlockingReceiver) -> list[Message]:
    """Drain the link and return all available messages."""
    receiver.link.drain(100)
    connection.wait(lambda: not (receiver.link.draining() or receiver.link.queued), timeout=TIMEOUT, msg="draining")
    messages = []
    while receiver.fetcher.has_message:
        messages.append(receiver.receive(timeout=TIMEOUT))
    return messages


def drain_queue(connection: BlockingConnection, queue: str) -> list[list[Any]]:
    receiver = open_receiver(connection, queue, 0)
    messages = drain_link(connection, receiver)
    for _ in messages:
        receiver.accept()
    receiver.close()
    return describe(messages)


def send(connection: BlockingConnection, queue: str) -> dict[str, Any]:
    return {"outcomes": fill(connection, queue, ["m1", "m2", "m3"])}


def receive(connection: BlockingConnection, queue: str) -> dict[str, Any]:
    return {"received": drain_queue(connection, queue)}


def outcomes(connection: BlockingConnection, queue: str) -> dict[str, Any]:
    fill(connection, queue, ["m1", "m2", "m3", "m4"])
    receiver = open_receiver(connection, queue, 10)
    first = [receiver.receive(timeout=TIMEOUT) for _ in range(4)]
    receiver.reject()
    receiver.release(delivered=False)
    # Proton's MODIFIED defaults to delivery-failed = false.
    receiver.fetcher.unsettled[0].local.failed = True
    receiver.settle(Delivery.MODIFIED)
    receiver.fetcher.unsettled[0].local.failed = True
    receiver.fetcher.unsettled[0].local.undeliverable = True
    receiver.settle(Delivery.MODIFIED)
    again = [receiver.receive(timeout=TIMEOUT) for _ in range(2)]
    receiver.accept()
    receiver.accept()
    extra = drain_link(connection, receiver)
    elsewhere = BlockingConnection(connection.url, timeout=TIMEOUT)
    other = drain_queue(elsewhere, queue)
    elsewhere.close()
    return {"first": describe(first), "again": describe(again), "extra": describe(extra), "elsewhere": other}


def large(connection: BlockingConnection, queue: str) -> dict[str, Any]:
    data = bytes(i % 251 for i in range(1 << 20))
    fill(connection, queue, [data])
    receiver = open_receiver(connection, queue, 1)
    body = receiver.receive(timeout=TIMEOUT).body
    receiver.accept()
    return {"equal": bytes(body) == data}


def main() -> None:
    url, scenario, queue = sys.argv[1:]
    connection = BlockingConnection(url, timeout=TIMEOUT, allowed_mechs="PLAIN" if "@" in url else "ANONYMOUS")
    result = {"send": send, "receive": receive, "outcomes": outcomes, "large": large}[scenario](connection, queue)
    assert connection.conn.state & Endpoint.REMOTE_ACTIVE
    connection.close()
    print(json.dumps(result))


if __name__ == "__main__":
    main()
