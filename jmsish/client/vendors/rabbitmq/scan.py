"""Reads a queue on RabbitMQ 4, which cannot browse, by receiving its messages and then returning them.

A message is not returned as failed, so the delivery count in its header stays as it was. A quorum queue still counts
the return toward its delivery limit, so a queue with a limit is never read in this way.

A purge that must spare delayed messages receives the ready ones in the same way, and accepts them.

A `ClientConsumer` would not do: it discards expired messages, and those above `max_redeliveries`.
"""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import Future

from jmsish.client import links
from jmsish.client.connection_session import ConnectionSession, ControlLink
from jmsish.client.errors import copy_error, error_from_peer, wrap_error
from jmsish.client.operations import Procedure, StepFuture, complete, fail
from jmsish.client.vendors.rabbitmq.delay import RETURN_COUNTS
from jmsish.client.vendors.rabbitmq.queues import (
    SINGLE_CONSUMER,
    QueueDescription,
    QueueManager,
    queue_address,
    queue_name,
)
from jmsish.codec import DecodeError
from jmsish.codec.message import ReceivedMessage
from jmsish.codec.states import ACCEPTED, AmqpError, Modified
from jmsish.codec.termini import Source, Target
from jmsish.destination import Queue, wire_name
from jmsish.engine.delivery import Delivery
from jmsish.engine.link import ReceiverLink
from jmsish.errors import InvalidDestinationError, JMSError, OperationTimeoutError, UnsupportedFeatureError
lazy from jmsish.client.connection import ClientConnection

MAX_FETCH = 64
_COUNT_ATTEMPTS = 20
_RETURNED = Modified(delivery_failed=False)
"""Puts a message back at the head. A quorum queue without a delivery limit would put a released one at the tail."""


class ScanLink(ControlLink[ReceiverLink]):
    """A consumer that holds every message that it fetches, until it removes that message or is closed."""

    info: QueueDescription
    """The queue as it was when the scan began. This link is one of its consumers."""

    def __init__(self, session: ConnectionSession, link: ReceiverLink, label: str) -> None:
        super().__init__(session, link, label)
        self._held: dict[int, Delivery] = {}
        self._arrived: list[Delivery] = []
        self._count = 0
        self._is_among_returned = False
        self._drained: Future[None] | None = None
        self._failure: JMSError | None = None

    def fetch(self, at_most: int) -> Procedure[list[Delivery]]:
        """Return the next messages, or none at the end. Those that have joined the queue since the start stay out."""
        self._check()
        if (credit := min(at_most, MAX_FETCH, self.info.messages - self._count)) > 0:
            self._drained = StepFuture()
            self.link.flow(credit, drain=True)
            yield self._drained, self._session.connection.request_deadline()
        arrived, self._arrived = self._arrived, []
        self._is_among_returned = bool(arrived) and _was_returned(arrived[-1])
        return arrived

    def remove(self, deliveries: Sequence[Delivery]) -> None:
        self._check()
        for delivery in deliveries:
            self.link.session.disposition(self._held.pop(delivery.id), ACCEPTED, True)

    def close(self) -> Procedure[None]:
        """Return the held messages in their order, and detach. The end of the session would count as a failure."""
        if self._failure is not None:
            return
        if self._drained is not None:  # An interrupted fetch has left credit, which would bring them straight back.
            yield self._drained, self._session.connection.request_deadline()
        # A quorum queue puts a returned message behind those that were returned earlier, so take all of these too.
        while self._is_among_returned:
            for delivery in (yield from self.fetch(1 + self._count // 8)):
                delivery.payload = b""
        self._check()
        for delivery in self._held.values():
            self.link.session.disposition(delivery, _RETURNED, True)
        yield from super().close()

    def _check(self) -> None:
        if self._failure is not None:
            raise copy_error(self._failure)

    def on_delivery(self, delivery: Delivery) -> None:
        self._held[delivery.id] = delivery
        self._arrived.append(delivery)
        self._count += 1
        self.on_credit()

    def on_credit(self) -> None:
        if self.link.credit <= 0 and self.link.current is None:
            complete(self._drained)

    def on_taken_back(self, delivery: Delivery) -> None:
        text = f"{self._label}: the broker's consumer timeout has passed; increase rabbitmq_consumer_timeout"
        self.fail(JMSError(text, scope="link"))

    def on_detached(self, error: AmqpError | None) -> None:
        super().on_detached(error)
        self.fail(error_from_peer(self._label, error, "link"))

    def fail(self, error: JMSError) -> None:
        if error.scope == "session":  # The session's own text describes its other uses.
            error = wrap_error(type(error), f"{self._label}: {error.description}", error, "link")
        super().fail(error)
        self._failure = self._failure or error
        fail(self._drained, error)


def open_scan(connection: ClientConnection, queues: QueueManager, queue: Queue) -> Procedure[ScanLink]:
    """Attach to a queue without receiving anything yet.

    Raises:
        InvalidDestinationError: The queue does not exist.
        UnsupportedFeatureError: Reading it could delete messages, or would miss them.
    """
    name = queue_name(wire_name(queue, connection.prefixes))
    info = None if name is None else (yield from queues.describe(name, waits=False))
    if name is None or info is None:
        raise InvalidDestinationError(f"no such queue: {queue.name!r}", scope="link")
    if (obstacle := _find_obstacle(info)) is not None:
        raise UnsupportedFeatureError(f"cannot read {queue} without consuming it: {obstacle}", scope="link")
    return (yield from attach_scan(connection, queues, name, f"cannot read {queue}"))


def attach_scan(connection: ClientConnection, queues: QueueManager, name: str, label: str) -> Procedure[ScanLink]:
    """Attach to a queue, and count its messages. `label` begins each error message."""
    # Not the management session, which ends whenever a request is refused.
    session, source = connection.connection_session, Source(address=queue_address(name), outcomes=links.OUTCOMES)
    with links.convert_attach_errors(f"to {Queue(name)}"):
        link = session.begin().receiver(
            connection.unique_name("scan"),
            source=source,
            target=Target(),
            snd_settle_mode=links.UNSETTLED,
            properties=connection.vendor.receiver_properties(connection.options) or None,
        )
    scan = ScanLink(session, link, label)
    yield from scan.wait_attached()
    for _ in range(_COUNT_ATTEMPTS):  # A quorum queue that is slow to answer is reported as empty and unused.
        if (info := (yield from queues.describe(name, waits=False))) is not None and info.consumers:
            scan.info = info
            return scan
    raise OperationTimeoutError(f"{label}: it does not respond", scope="link")


def _find_obstacle(info: QueueDescription) -> str | None:
    if info.type not in ("classic", "quorum"):
        return f"its type is {info.type}; to read a stream, receive from it with rabbitmq_stream_offset=first"
    limit = info.arguments.get("x-delivery-limit")
    is_unlimited = isinstance(limit, int) and limit < 0
    if info.type == "quorum" and not is_unlimited:
        return (
            "it is a quorum queue with a delivery limit, at which RabbitMQ would delete its messages; "
            "move them all to a classic queue or one with x-delivery-limit=-1, with `jmsish move URL FROM TO`"
        )
    if info.auto_delete:
        return "it is an auto-delete queue, which RabbitMQ would delete when its last consumer leaves"
    if info.arguments.get(SINGLE_CONSUMER) and info.consumers:
        return "it delivers only to its single active consumer; stop that first"
    return None


def _was_returned(delivery: Delivery) -> bool:
    """Return whether a quorum queue has delivered this message before."""
    try:
        prefix = ReceivedMessage(delivery.payload).prefix
    except DecodeError:
        return True
    return not prefix.header.first_acquirer and any(name in prefix.annotations for name in RETURN_COUNTS)
