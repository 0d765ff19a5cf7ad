"""Looks at the first message that an Artemis queue has for a consumer, without taking it.

A fetch from an idle consumer is harmless only if the queue has nothing for it. Another consumer's drain cannot show
that: its selector may differ, and a non-destructive queue keeps every message for every consumer. A release would put
a second copy into such a queue.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto

from jmsish.client.browser import ClientBrowser
from jmsish.client.consumer import ClientConsumer, message_hash
from jmsish.client.operations import Interrupted, Procedure
from jmsish.engine.delivery import Delivery
from jmsish.errors import IllegalStateError, JMSError, JMSSecurityError, OperationTimeoutError

Deadlines = Callable[[], float | None]
"""Returns the deadline for the next response of the broker."""


class Head(Enum):
    """What is first in a queue."""

    NOTHING = auto()
    MESSAGE = auto()
    RETAINED = auto()
    """A message that the consumer has in its buffer too, as on a non-destructive queue."""
    UNKNOWN = auto()


def can_peek(consumer: ClientConsumer) -> bool:
    # A subscription's queue has a name that depends on the broker's settings, and a wrong guess would create a queue.
    return not consumer.destination.is_topic


def peek(consumer: ClientConsumer, deadlines: Deadlines) -> Procedure[Head]:
    """Browse one message with the consumer's selector. Of all failures, only a timeout is raised."""
    session, queue = consumer.session, consumer.destination
    connection = session.connection
    if consumer.link is None or not session.is_active or queue in connection.unbrowsable:
        return Head.UNKNOWN
    buffered = list(consumer.buffer)  # One that arrives later may have been browsed first.
    browser = _Peek(session, queue, prefetch=0, selector=consumer.selector)
    try:
        head = yield from browser.fetch_head(deadlines)
    except OperationTimeoutError:
        raise
    except JMSError as error:
        if isinstance(error, JMSSecurityError):
            connection.unbrowsable.add(queue)
            text = "a message on %s can stay with a session's idle or closed consumer: grant the permission 'browse'"
            connection.warn_once(text, queue)
        return Head.UNKNOWN
    finally:
        browser.close_nowait()
    if head is None:
        return Head.NOTHING
    return Head.RETAINED if message_hash(head) in map(message_hash, buffered) else Head.MESSAGE


class _Peek(ClientBrowser):
    """A browser for one message. The application never hears of it, and a reconnect does not restore it."""

    def fetch_head(self, deadlines: Deadlines) -> Procedure[Delivery | None]:
        self.request_link()
        yield self.attached, deadlines()
        if (link := self.link) is not None:
            # As before a requeue, a body that would be streamed is discarded instead.
            link.stream_threshold = self.session.connection.options.stream_threshold or 0
            self.drain.precedes_requeue = True
            yield from self.drain.wait(self.drain.start(link, credit=1), deadlines())
        if link is None or self.link is not link:
            raise IllegalStateError("the browser has lost its link")
        return self.buffer[0] if self.buffer else None

    def credit_window(self) -> int:
        return 0  # The drain brings its own credit, because Artemis can ignore one that closely follows new credit.

    def fail_and_report(self, error: JMSError) -> None:
        self.fail(error)

    def on_interrupted(self, interruption: Interrupted) -> None:
        self.fail(interruption)
