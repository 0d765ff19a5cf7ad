"""A further link to a consumer's queue, which the client uses for a moment."""

from __future__ import annotations

from collections.abc import Hashable

from jmsish.client.consumer import ClientConsumer
from jmsish.client.operations import Interrupted, Procedure
from jmsish.codec import DecodeError
from jmsish.codec.message import GROUP_ID, peek_properties
from jmsish.engine.link import ReceiverLink
from jmsish.errors import JMSError

_LOWEST_PRIORITY = 1 - 2**31
_MAX_SOURCES = 100
"""This only bounds the memory."""


class SpareLink(ClientConsumer):
    """Reads what `model` reads. The application never hears of the link, and a reconnect does not restore it."""

    def __init__(self, model: ClientConsumer, priority: int = 0) -> None:
        super().__init__(
            model.session,
            model.destination,
            prefetch=0,
            selector=model.selector,
            priority=priority,
            subscription=model.subscription,
        )

    def fetch_one(self, deadline: float | None) -> Procedure[None]:
        yield from self.drain.wait(self.drain.start(self.link, credit=1), deadline)

    def detach(self, *, is_awaited: bool = True) -> None:
        super().detach()  # Artemis would never answer a detach that arrived together with the attach.

    def fail_and_report(self, error: JMSError) -> None:
        self.fail(error)

    def on_interrupted(self, interruption: Interrupted) -> None:
        self.fail(interruption)


class SpareLinks:
    """Knows the queues of one session on which a spare consumer would do harm.

    To a queue, that is a new consumer, for which ``group-rebalance`` reassigns the groups.
    """

    def __init__(self) -> None:
        self._reasons: dict[Hashable, str] = {}

    def on_delivered(self, consumer: ClientConsumer, message: bytes) -> None:
        """Learn from a message that the application gets, or from its excerpt."""
        if not self.has_met_group(consumer) and _may_have_group(message):
            self._forbid(consumer, "group")

    def has_met_group(self, consumer: ClientConsumer) -> bool:
        return self._reasons.get(consumer.source_key) == "group"

    def _forbid(self, consumer: ClientConsumer, reason: str) -> None:
        self._reasons[consumer.source_key] = reason
        if len(self._reasons) > _MAX_SOURCES:
            del self._reasons[next(iter(self._reasons))]

    def end_direct_delivery(self, consumer: ClientConsumer, deadline: float | None) -> Procedure[None]:
        """Fetch a message and detach, in place of a consumer whose link stays attached and would withhold it."""
        session, subscription = consumer.session, consumer.subscription
        if consumer.source_key in self._reasons or (subscription is not None and not subscription.shared):
            return
        # A router could take the link to another broker.
        if not (consumer.prefetch and session.is_active and session.connection.is_direct):
            return
        spare = SpareLink(consumer, _LOWEST_PRIORITY)
        try:
            spare.request_link()
            yield spare.attached, deadline
            if spare.link is not None:
                yield from spare.fetch_one(deadline)
                spare.abandon()
                yield from wait_for_requeue(spare, deadline)
        except JMSError as error:
            if spare.failure is None or error.scope != "link":
                raise
            self._forbid(consumer, "refusal")  # The queue may be at its ``max-consumers``.
        finally:
            spare.abandon()


def replace_link(consumer: ClientConsumer, link: ReceiverLink, deadline: float | None) -> Procedure[None]:
    """Return a consumer's unread messages by a detach, and attach another link.

    A spare link bridges the gap, in which a queue with ``purge-on-no-consumers`` would delete its messages.
    """
    yield from consumer.credit.drain_once(deadline)  # As for a close, nothing may be in flight at the detach.
    if not consumer.buffer or consumer.link is not link:
        return
    subscription = consumer.subscription
    if subscription is not None and not subscription.shared:  # It allows no second link.
        yield from consumer.attachment.replace(link, deadline)
        return
    spare = SpareLink(consumer, _LOWEST_PRIORITY)
    try:
        spare.request_link()
        yield spare.attached, deadline
        if consumer.link is link and link.attached and not consumer.closing:
            yield from consumer.attachment.replace(link, deadline)
    except JMSError as error:
        # The queue may be at its ``max-consumers``. The consumer then keeps its messages.
        if spare.failure is None or error.scope != "link":
            raise
    finally:
        consumer.attached.add_done_callback(lambda _: spare.abandon())


def _may_have_group(message: bytes) -> bool:
    try:
        return peek_properties(message, GROUP_ID)[0] is not None
    except DecodeError:
        return True


def wait_for_requeue(consumer: ClientConsumer, deadline: float | None) -> Procedure[None]:
    """Wait until the queue has the unread messages of a consumer whose detach has just been written."""
    session = consumer.session
    if consumer.link is None or consumer.link.attached:
        return
    has_messages = bool(consumer.buffer)
    yield consumer.ended, deadline
    if has_messages and session.is_active and not session.is_interrupted:
        yield session.round_trip(), deadline  # Artemis responds to the detach before it requeues.
