"""Queue redirect: two queues are paired, and messages sent to either go to the other.

The queues do the redirecting, so it applies equally to links, bindings, commits and dead letters. Pairing records the
tail of each queue as its *mark*. Every message that a queue gains after its mark was addressed to the other queue, its
*peer*. When the redirect ends, those messages move to the tail of the peer, which restores each queue's arrival order.
Starting and ending are each atomic.

Messages that are acquired or waiting for redelivery when the redirect ends stay where they are.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from jmsish.broker.common.names import SUBSCRIPTION, TEMPORARY
from jmsish.broker.queues.entries import Entry
from jmsish.broker.queues.queue import Queue
from jmsish.errors import IllegalStateError, InvalidDestinationError

Mark = Mapping[int, tuple[int, int]]
"""A queue's tail: for each priority, the block number and slot index that the next message to arrive will get."""
_FRONT: Final = (0, 0)


class Redirects:
    """The redirected queue pairs of a broker."""

    def __init__(self, queues: Mapping[str, Queue]) -> None:
        self._queues = queues
        self._marks: dict[Queue, Mark] = {}
        """The tail of each paired queue when the redirect began."""

    def begin(self, source: str, target: str) -> None:
        """Pair two queues.

        Raises:
            InvalidDestinationError: A queue does not exist.
            ValueError: The queues are the same or differ in durability, or one is not a named queue.
            IllegalStateError: A queue is already redirected.
        """
        first, second = self._find(source), self._find(target)
        if first is second:
            raise ValueError(f"the queue {source!r} cannot be redirected to itself")
        for queue in (first, second):
            if queue.name.startswith((TEMPORARY, SUBSCRIPTION)):
                raise ValueError(
                    f"the queue {queue.name!r} cannot be redirected: it is temporary or belongs to a subscription"
                )
            if queue.peer is not None:
                raise IllegalStateError(f"the queue {queue.name!r} is already redirected to {queue.peer.name!r}")
        if first.is_stored != second.is_stored:
            raise ValueError(f"cannot redirect between {source!r} and {target!r}: only one of them is durable")
        self.divert(first, second)
        self.divert(second, first)
        first.reroute_pending_sends()
        second.reroute_pending_sends()
        first.unblock_producers()
        second.unblock_producers()

    def divert(self, queue: Queue, peer: Queue) -> None:
        """Set up one direction of a redirect: record the mark of ``queue``, and send its new messages to ``peer``."""
        self._marks[queue] = {level.priority: (level.tail.number, len(level.tail.slots)) for level in queue.levels}
        queue.redirect_to(peer)

    def end(self, name: str) -> int:
        """End the redirect of either queue of a pair, and return how many messages moved back.

        Raises:
            InvalidDestinationError: The queue does not exist.
            IllegalStateError: The queue is not redirected.
        """
        queue = self._find(name)
        if queue.peer is None:
            raise IllegalStateError(f"the queue {name!r} is not redirected")
        return self._unpair(queue, queue.peer)

    def forget(self, queue: Queue) -> None:
        """End the redirect of a queue that is about to be deleted, so that its peer gets its messages back."""
        if queue.peer is not None:
            self._unpair(queue, queue.peer)

    def _find(self, name: str) -> Queue:
        queue = self._queues.get(name) if isinstance(name, str) else None
        if queue is None:
            raise InvalidDestinationError(f"there is no queue {name!r}")
        return queue

    def _unpair(self, first: Queue, second: Queue) -> int:
        diverted = [
            (first, _take_since(self._marks.pop(second), second)),
            (second, _take_since(self._marks.pop(first), first)),
        ]
        for queue in (first, second):
            queue.redirect_to(None)
        for destination, entries in diverted:
            for entry in entries:
                destination.enqueue(destination.to_arrival(entry))
            destination.reroute_pending_sends()
        # Only now do both queues have their final destination and depth.
        first.unblock_producers()
        second.unblock_producers()
        return sum(len(entries) for _, entries in diverted)


def _take_since(mark: Mark, queue: Queue) -> list[Entry]:
    """Remove and return the available messages that arrived after the mark, in queue order."""
    taken = []
    for level in queue.levels:
        found = level.first_available(*mark.get(level.priority, _FRONT))
        while found is not None:
            block, index = found
            entry = queue.take_at(level, block, index)
            queue.archive(entry)
            taken.append(entry)
            found = level.first_available(block.number, index + 1)
    return taken
