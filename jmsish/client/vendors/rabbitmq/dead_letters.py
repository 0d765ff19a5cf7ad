"""Finds out what RabbitMQ 4 does with a message that keeps coming back."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from jmsish.client.connection import ClientConnection
from jmsish.client.operations import Interrupted, Procedure
from jmsish.client.vendors.rabbitmq.provisioner import queues_of
from jmsish.client.vendors.rabbitmq.queues import queue_name
from jmsish.errors import JMSError

_DEFAULT_DELIVERY_LIMIT = 20


def dead_letters_within(connection: ClientConnection, address: str | None, returns: int) -> Procedure[bool]:
    """Return whether a queue's arguments show a dead-letter exchange, and a delivery limit of at most ``returns``."""
    arguments = yield from _read_quorum_arguments(connection, address)
    limit = arguments.get("x-delivery-limit", _DEFAULT_DELIVERY_LIMIT)
    # A negative value turns the limit off.
    return "x-dead-letter-exchange" in arguments and isinstance(limit, int) and 0 <= limit <= returns


def removes_after(connection: ClientConnection, address: str | None, returns: int) -> Procedure[bool]:
    """Return whether a queue's arguments show that it deletes or dead-letters a message that comes back so often."""
    arguments = yield from _read_quorum_arguments(connection, address)
    limit = arguments.get("x-delivery-limit")
    return isinstance(limit, int) and 0 <= limit < returns


def _read_quorum_arguments(connection: ClientConnection, address: str | None) -> Procedure[Mapping[str, Any]]:
    """Return no arguments for another type of queue, or if the broker does not describe it."""
    queues = queues_of(connection)
    name = queue_name(address)
    if queues is None or name is None:
        return {}
    if connection.offline:
        return {}
    try:
        queue = yield from queues.describe(name, waits=False)
    except (JMSError, Interrupted):
        return {}
    return queue.arguments if queue is not None and queue.type == "quorum" else {}
