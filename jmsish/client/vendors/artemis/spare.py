"""A further link to a consumer's queue, which the order rule uses for a moment."""

from __future__ import annotations

from jmsish.client.consumer import ClientConsumer
from jmsish.client.operations import Interrupted, Procedure
from jmsish.errors import JMSError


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

    def fetch(self, deadline: float | None, credit: int = 0) -> Procedure[None]:
        """Drain the link, with at least this much credit."""
        yield from self.drain.wait(self.drain.start(self.link, credit=credit), deadline)

    def return_all(self, deadline: float | None) -> Procedure[None]:
        """Detach, and wait until the queue has the messages again."""
        self.abandon()
        yield from wait_for_requeue(self, deadline)

    def detach(self, *, is_awaited: bool = True) -> None:
        super().detach()  # Artemis would never answer a detach that arrived together with the attach.

    def fail_and_report(self, error: JMSError) -> None:
        self.fail(error)

    def on_interrupted(self, interruption: Interrupted) -> None:
        self.fail(interruption)


def wait_for_requeue(consumer: ClientConsumer, deadline: float | None) -> Procedure[None]:
    """Wait until the queue has the unread messages of a consumer whose detach has just been written."""
    session = consumer.session
    if consumer.link is None or consumer.link.attached:
        return
    has_messages = bool(consumer.buffer)
    yield consumer.ended, deadline
    if has_messages and session.is_active and not session.is_interrupted:
        yield session.round_trip(), deadline  # Artemis responds to the detach before it requeues.
