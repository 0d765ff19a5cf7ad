"""The ``$management`` node: receives requests from links and routes the responses.

A client receives responses on a *reply link*, a link whose source is ``$management``. A response goes to the
requesting connection's reply link whose target address equals the request's ``reply-to``, or else to the queue of that
name. Requests are not queued: they run on arrival, or on commit in a transaction.
"""

from __future__ import annotations

import logging
from concurrent.futures import Future
from typing import Final

from jmsish.broker.common.log_limiter import shortened
from jmsish.broker.links.authorization import check_management, may_send
from jmsish.broker.management.operations import process_request
from jmsish.broker.management.query import QueryRunner
from jmsish.broker.queues.queue import Arrival, Queue
lazy from jmsish.broker.management.interfaces import ManagedBroker, ManagedConnection
lazy from jmsish.engine.link import Link

_log = logging.getLogger("jmsish.broker")
_PRIORITY = 4

MAX_UNREAD_BYTES: Final = 1 << 24
"""Responses are dropped once the reply queue holds this many bytes. A small request can produce a large response, so
a client that never reads could otherwise exhaust memory.
"""


class ManagementNode:
    """The request/response endpoint for management."""

    def __init__(self, broker: ManagedBroker) -> None:
        self._broker = broker
        self.scans = QueryRunner(broker.jobs)
        """Runs the requests that read messages. They can wait for the disk, so they must not hold up queries."""

    def check(self, connection: ManagedConnection, *, receives: bool) -> None:
        """Raise LinkDenied unless the peer may use the node."""
        check_management(connection, receives=receives)

    def create_sink(self, connection: ManagedConnection) -> RequestSink:
        """Return the object that takes the place of a queue for a link on which the connection sends requests."""
        return RequestSink(self, connection)

    def add_reply_link(self, connection: ManagedConnection, link: Link, queue: Queue) -> None:
        """Register the private queue that feeds a reply link, so that ``reply-to`` can name the link's target."""
        connection.reply_queues = {
            name: replies for name, replies in connection.reply_queues.items() if not replies.deleted
        }
        address = getattr(link.remote_target, "address", None)
        if isinstance(address, str):
            connection.reply_queues[address] = queue

    def handle(self, connection: ManagedConnection, payload: bytes) -> None:
        """Execute a request and send the response when it is ready."""
        version = self._broker.store_version
        reply_to, response = self.execute(connection, payload)
        if reply_to is None:
            return

        def respond(encoded: bytes) -> None:
            if self._broker.store_version != version:
                connection.hold_output()
            self._send(connection, reply_to, encoded)

        if isinstance(response, bytes):
            respond(response)
        else:
            response.add_done_callback(lambda done: respond(done.result()))

    def execute(self, connection: ManagedConnection, payload: bytes) -> tuple[str | None, bytes | Future[bytes]]:
        """Execute a request; return the reply address and the encoded response or its future."""
        return process_request(self._broker, payload, connection)

    def _send(self, connection: ManagedConnection, reply_to: str, response: bytes) -> None:
        queue = connection.reply_queues.get(reply_to)
        if (queue is None or queue.deleted) and may_send(connection, reply_to):
            queue = self._broker.nodes.queues.get(reply_to)
        if queue is None or queue.size > MAX_UNREAD_BYTES or queue.capacity_error(1, len(response)) is not None:
            _log.info(
                "management response dropped: the reply address %r is missing, full or not allowed", shortened(reply_to)
            )
            return
        queue.append(response, _PRIORITY)


class RequestSink:
    """Executes one connection's requests, behind the enqueue interface of a queue."""

    __slots__ = ("_connection", "_node")

    def __init__(self, node: ManagementNode, connection: ManagedConnection) -> None:
        self._node = node
        self._connection = connection

    @property
    def live_queues(self) -> tuple[Queue, ...]:
        """Empty, because no queue backs the node."""
        return ()

    def append(self, payload: bytes, priority: int) -> None:
        """Execute a request."""
        self._node.handle(self._connection, payload)

    def add(self, arrival: Arrival) -> None:
        """Execute a request, ignoring its delivery time and expiry."""
        self._node.handle(self._connection, arrival.payload)

    def capacity_error(self, messages: int, size: int) -> str | None:
        """Return None: the node is never full."""
        return None
