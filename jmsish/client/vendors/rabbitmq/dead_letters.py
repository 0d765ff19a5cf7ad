"""Finds out what RabbitMQ 4 does with a message that keeps coming back."""

from __future__ import annotations

from jmsish.client.connection import ClientConnection
from jmsish.client.operations import Interrupted, Procedure
from jmsish.client.vendors.rabbitmq.provisioner import queues_of
from jmsish.client.vendors.rabbitmq.queues import queue_name
from jmsish.errors import JMSError


def dead_letters_returns(connection: ClientConnection, address: str | None) -> Procedure[bool]:
    """Return whether a queue's arguments show that such a message will go to a dead-letter exchange."""
    queues = queues_of(connection)
    name = queue_name(address)
    if queues is None or name is None or connection.offline:
        return False
    try:
        queue = yield from queues.describe(name, waits=False)
    except (JMSError, Interrupted):
        return False
    if queue is None or "x-dead-letter-exchange" not in queue.arguments:
        return False
    # Without a delivery limit, the message would come back for ever, and never reach the exchange.
    return queue.type == "quorum" and queue.arguments.get("x-delivery-limit") != -1
