"""Protects the messages of others on a queue that the user has named for the scenarios.

A queue that is in use is refused. A message can still arrive later, and most scenarios acknowledge whatever they
receive. So each send has a recognisable ID, and a consumer holds any other message aside, unread. It releases that
when it closes, like a prefetched message, and the run ends after the scenario.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import jmsish
from jmsish._api.consumer import new_consumer
from jmsish._util.time import monotonic
from jmsish.client.consumer import ClientConsumer
from jmsish.client.session import ClientSession
from jmsish.codec import DecodeError
from jmsish.codec.message import ReceivedMessage
from jmsish.engine.delivery import Delivery
from jmsish.errors import IllegalStateError, JMSError, UnsupportedFeatureError
from jmsish.message.fields import MESSAGE_ID

_ID_PREFIX = "ID:jmsish-check-"
_ADVICE = "name an empty queue that nothing else uses"


def refuse_used_queue(connection: jmsish.Connection, name: str) -> None:
    """Raise if the broker shows that a queue has messages or consumers. This costs no message a delivery."""
    if _is_used(connection, jmsish.Queue(name)._as_existing()):
        raise IllegalStateError(f"the queue {name!r} has messages or consumers, so it was not tested: {_ADVICE}")


def _is_used(connection: jmsish.Connection, queue: jmsish.Queue) -> bool:
    """Count and browse, as far as the broker and the user can."""
    with suppress(JMSError):
        info = connection._driver.run(connection._core.administration.describe(queue))
        if info is not None and any((info.available, info.acquired, info.delayed, info.consumer_count)):
            return True
    with suppress(JMSError), connection.create_session() as session, session.create_browser(queue) as browser:
        return next(iter(browser), None) is not None
    return False


class QueueGuard:
    """Keeps the consumers of one scenario from taking a message on the queue ``name`` that no scenario has sent."""

    def __init__(self, name: str) -> None:
        self.queue = jmsish.Queue(name)
        self.foreign_count = 0
        """How often a consumer has held another sender's message aside."""

    def protect(self, connection: jmsish.Connection) -> None:
        """Apply the guard to the sessions that a connection creates from now on."""
        connection._session_class = lambda connection, core: _GuardedSession(connection, core, self)  # type: ignore[assignment]

    def remove_own_messages(self, consumer: jmsish.MessageConsumer, quiet: float, timeout: float) -> None:
        """Consume the scenarios' messages until none arrives for ``quiet`` seconds.

        While those of others keep arriving, look behind them for up to ``timeout`` seconds.
        """
        deadline = monotonic() + timeout
        while True:
            count = self.foreign_count
            if consumer.receive(timeout=quiet) is not None:
                deadline = monotonic() + timeout
            elif count == self.foreign_count or monotonic() >= deadline:
                return

    def check(self) -> None:
        """Raise if a consumer has met a message that no scenario has sent."""
        if self.foreign_count:
            raise IllegalStateError(
                f"the test has ended, because the queue {self.queue.name!r} has a message from another sender, "
                f"which stays there: {_ADVICE}"
            )


class _GuardedSession(jmsish.Session):
    def __init__(self, connection: jmsish.Connection, core: ClientSession, guard: QueueGuard) -> None:
        super().__init__(connection, core)
        self._queue_guard = guard

    def create_producer(self, destination: jmsish.Destination | str | None = None) -> jmsish.MessageProducer:
        producer = super().create_producer(destination)
        producer._id_prefix = _ID_PREFIX + producer._id_prefix.removeprefix("ID:")
        return producer

    def _new_consumer(
        self, destination: jmsish.Destination | str, selector: str | None, **settings: Any
    ) -> ClientConsumer:
        plain = new_consumer(self._core, destination, selector, **settings)
        if plain.destination != self._queue_guard.queue:
            return plain
        if self._core.mode is jmsish.AcknowledgeMode.NONE:
            raise UnsupportedFeatureError("needs a queue of its own, because the broker would delete any message on it")
        return _GuardedConsumer(plain, self._queue_guard)


class _GuardedConsumer(ClientConsumer):
    """A consumer whose buffer gets the messages of others only once it has stopped delivering."""

    def __init__(self, plain: ClientConsumer, guard: QueueGuard) -> None:
        super().__init__(
            plain.session, plain.destination, prefetch=plain.prefetch, selector=plain.selector, priority=plain.priority
        )
        self._guard = guard
        self._foreign: list[Delivery] = []

    def on_delivery(self, delivery: Delivery) -> None:
        if self.closing or _is_own(delivery):
            super().on_delivery(delivery)
            return
        self._guard.foreign_count += 1
        self._foreign.append(delivery)
        if self.drain.withholds_credit:
            self.drain.update(self.link)
        elif self.prefetch:
            self.credit.replace()

    def begin_close(self) -> None:
        self.buffer += [delivery for delivery in self._foreign if delivery.link is self.link]
        self._foreign.clear()
        super().begin_close()


def _is_own(delivery: Delivery) -> bool:
    try:
        return str(ReceivedMessage(delivery.payload).property(MESSAGE_ID)).startswith(_ID_PREFIX)
    except DecodeError:
        return False
