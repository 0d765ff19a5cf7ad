"""Finds the messages that Artemis has stranded on a link.

While it gives up the credit of a drain, Artemis can still assign messages to the link. It sends them first when that
link next gets credit. So a drain can strand as many messages as it leaves credit unused, and another drain can do so
again. Only an arrival proves that nothing is left.

A new link would free such messages too, but would move message groups and an exclusive queue to another consumer.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from jmsish.client.consumer import ClientConsumer
from jmsish.client.held import read_group
from jmsish.client.operations import Procedure
from jmsish.client.session import ClientSession
from jmsish.client.vendors.artemis_peek import Deadlines, Head, can_peek, peek

# The intervals between fetches from an idle consumer grow without limit, because each fetch can strand a message in
# turn, or tie a new group to that consumer.
_FIRST_INTERVAL_SECONDS = 0.05
_INTERVAL_GROWTH = 4
_POLL_IDLE_SECONDS = 1.0
"""A consumer that has polled for itself, or selects other messages than the reader, counts as idle after this time."""
_FETCHES_AFTER_EMPTY = 2
"""How many more messages are fetched after a drain has left credit unused, in case it was answered too early."""


def max_stranded(consumer: ClientConsumer) -> int:
    """Return the most messages that can be stranded on a consumer's link."""
    return 0 if consumer.link is None else consumer.link.drained_credit


@contextmanager
def withhold_credit(consumer: ClientConsumer) -> Iterator[None]:
    """Suspend a consumer's usual credit, as a requeue does."""
    consumer.drain.start(None)
    try:
        yield
    finally:
        consumer.end_drain()


def fetch_until(
    consumer: ClientConsumer, is_found: Callable[[], bool], limit: int, deadlines: Deadlines, must_empty: bool = False
) -> Procedure[None]:
    """Fetch until `is_found`, or the buffer has `limit` messages, or the queue is empty. Credit must be withheld.

    Unless `must_empty` is set, this also ends soon after a drain has left credit unused, so as not to follow a sender.
    """
    link, buffer, drain = consumer.link, consumer.buffer, consumer.drain
    if link is None:
        return

    def has_ended() -> bool:
        return consumer.link is not link or not link.attached or drain.future is None

    def drain_link() -> Procedure[bool]:
        if not has_ended():
            # Doubling the buffer keeps the round trips few, and the first credit fetches no more than it must.
            credit = min(count or 1, limit - count) if len(buffer) == count else 0
            yield from drain.wait(drain.start(link, credit=credit), deadlines())
        return has_ended() or len(buffer) != count

    def catch_up() -> Procedure[None]:
        link.flow(1)
        yield consumer.session.round_trip(), deadlines()

    while len(buffer) < limit and not has_ended() and not is_found():
        count, drain_end = len(buffer), link.drain_end
        if not (yield from drain.fetch(drain_link, catch_up)):
            return
        if link.drain_end != drain_end and not must_empty:
            limit = min(limit, len(buffer) + _FETCHES_AFTER_EMPTY)


def empty_queue(reader: ClientConsumer, limit: int, deadlines: Deadlines) -> Procedure[Head]:
    """Read ahead until the buffer has `limit` messages, and return what may be left. Credit must be withheld."""
    buffer = reader.buffer

    def is_held_up() -> bool:
        return reader.closing or any(each.stream is not None for each in buffer)  # Nothing passes an unread body.

    def must_give_up() -> bool:
        # After a group's message, a fetch from an idle consumer could meet the first message of another group.
        return is_held_up() or len(buffer) >= limit or any(read_group(reader, each) is not None for each in buffer)

    if not can_peek(reader):
        yield from fetch_until(reader, must_give_up, limit, deadlines, must_empty=True)
        return Head.MESSAGE if must_give_up() else Head.NOTHING
    if must_give_up():
        return Head.UNKNOWN
    head, count = Head.MESSAGE, 0
    while head is Head.MESSAGE and len(buffer) > count and not is_held_up():
        count = len(buffer)
        if (head := (yield from peek(reader, deadlines))) is Head.MESSAGE:
            yield from fetch_until(reader, must_give_up, limit, deadlines, must_empty=True)
    return Head.MESSAGE if head is Head.NOTHING and must_give_up() else head


def _covers(reader: ClientConsumer, other: ClientConsumer) -> bool:
    """Return whether the reader selects every message that the other consumer does."""
    return reader.selector in (None, other.selector)


@dataclass(slots=True)
class _Watch:
    drain_end: int | None
    """Identifies the drain that may have stranded a message."""
    since: float
    due: float
    interval: float
    blocks_order: bool
    checked: int = 0
    """How many of the queue's next messages are older than any that this drain can have stranded."""


class IdleConsumers:
    """The consumers of a session that may have a stranded message, and no credit with which it could come.

    This class says when another consumer of the same queue, the *reader*, should fetch from them.
    """

    def __init__(self, session: ClientSession) -> None:
        self._session = session
        self.watched: dict[ClientConsumer, _Watch] = {}

    def watch(self, consumer: ClientConsumer, delay: float = 0.0, blocks_order: bool = False) -> None:
        """Start to watch a consumer after its drain. With `blocks_order`, a reader must fetch before it delivers."""
        if consumer.link is not None and max_stranded(consumer):
            now = since = self._session.connection.now
            if self.is_idle(consumer):
                since = self.watched[consumer].since
            interval = max(delay, _FIRST_INTERVAL_SECONDS)
            self.watched[consumer] = _Watch(consumer.link.drain_end, since, now + delay, interval, blocks_order)

    def is_idle(self, consumer: ClientConsumer) -> bool:
        """Return whether a consumer is watched, and has not been drained again since."""
        watch, link = self.watched.get(consumer), consumer.link
        return watch is not None and link is not None and link.drain_end == watch.drain_end

    def list_blockers(self, reader: ClientConsumer) -> list[ClientConsumer]:
        """Return the consumers that may hold a message that the reader should deliver before its next one."""
        idle = self._list_idle(reader)
        return [each for each in idle if self.watched[each].blocks_order and each.selector == reader.selector]

    def list_unchecked(self, reader: ClientConsumer) -> list[ClientConsumer]:
        """Return the blockers to fetch from before the reader delivers its next message."""
        return [each for each in self.list_blockers(reader) if not self.watched[each].checked]

    def on_admitted(self, reader: ClientConsumer) -> None:
        for each in self.list_blockers(reader):
            self.watched[each].checked -= 1

    def list_due(self, reader: ClientConsumer) -> list[ClientConsumer]:
        """Return the consumers to fetch from now, if the reader finds the queue empty."""
        for sibling in self._session.siblings(reader):
            if sibling not in self.watched:
                self.watch(sibling, _POLL_IDLE_SECONDS)
        now = self._session.connection.now
        due = [each for each in self._list_idle(reader) if self.watched[each].due <= now]
        # Consumers with different selectors usually take turns, and need no help.
        return [each for each in due if _covers(reader, each) or self.watched[each].since + _POLL_IDLE_SECONDS <= now]

    def _list_idle(self, reader: ClientConsumer) -> list[ClientConsumer]:
        idle = []
        for consumer, watch in list(self.watched.items()):
            link = consumer.link
            if consumer.drain.future is not None:
                continue
            if link is None or link.credit or link.drain_end != watch.drain_end or not link.drained_credit:
                del self.watched[consumer]
            elif consumer is not reader and consumer.source_key == reader.source_key and not reader.browsing:
                idle.append(consumer)
        return idle

    def unblock(self, consumers: list[ClientConsumer]) -> None:
        for consumer in self.watched.keys() & consumers:
            self.watched[consumer].blocks_order = False

    def fetch(self, consumer: ClientConsumer, reader: ClientConsumer, deadlines: Deadlines) -> Procedure[None]:
        """Fetch one message from a watched consumer, and schedule the next fetch."""
        link, watch = consumer.link, self.watched.get(consumer)
        if link is None or watch is None or consumer.drain.future is not None:
            return
        watch.checked = len(reader.buffer)
        if reader.buffer:
            watch.interval = _FIRST_INTERVAL_SECONDS
        with withhold_credit(consumer):
            consumer.drain.precedes_requeue = True
            try:
                yield from fetch_until(consumer, lambda: False, 1, deadlines)
            finally:
                watch.drain_end = link.drain_end
                self.postpone([consumer])

    def postpone(self, consumers: list[ClientConsumer]) -> None:
        for consumer in self.watched.keys() & consumers:
            watch = self.watched[consumer]
            watch.due = self._session.connection.now + watch.interval
            watch.interval *= _INTERVAL_GROWTH
