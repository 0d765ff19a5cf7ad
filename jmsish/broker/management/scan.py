"""Goes through a queue's messages on behalf of a management request, in batches so that traffic continues.

A scan covers the messages that the queue had when it began. Dispatch is not paused, so a message may leave first.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial
from heapq import heappop
from typing import Final

from jmsish.broker.common.selectors import selector_cost, selector_size
from jmsish.broker.management.request import NOT_FOUND, ManagementError, RequestContext, Response
from jmsish.broker.persistence.queue import READ_AHEAD_BYTES, StoredHistory, StoredQueue
from jmsish.broker.queues.entries import RETURNED, Block, Entry, History
from jmsish.broker.queues.queue import Queue
from jmsish.broker.queues.selection import matches
from jmsish.codec.message.selectors import predicate
from jmsish.selector import Selector

_READ_AHEAD_MESSAGES: Final = 200

Slot = tuple[Block, int]


@dataclass(slots=True)
class Candidate[Place]:
    """A message to examine. The payload of a stored message is empty until its body is loaded."""

    place: Place
    payload: bytes
    history: History | None


def in_slots(queue: Queue, *, acquired: bool) -> Iterator[Candidate[Slot] | None]:
    """Yield the available or the acquired messages in queue order, and None for each other slot."""
    blocks = [(block, len(block.slots)) for level in queue.levels for _, block in sorted(level.blocks.items())]
    for block, length in blocks:
        for index in range(length):
            item = block.slots[index]
            if isinstance(item, Entry):
                is_wanted = item.state != RETURNED if acquired else block.flags[index]
                yield Candidate((block, index), item.payload, item.history) if is_wanted else None
            else:
                yield None if item is None or acquired else Candidate((block, index), item, None)


def delayed(queue: Queue) -> Iterator[Candidate[tuple[float, int]]]:
    """Yield the delayed messages in the order in which they are due, each with its due time and number."""
    heap = [] if queue.schedule is None else queue.schedule.delayed.copy()
    while heap:
        due, number, item = heappop(heap)
        yield Candidate((due, number), item.payload, item.history)


class Scan[Place]:
    """A long request that passes each candidate that matches a selector to ``visit``, until that returns False.

    ``finish`` then builds the response. Scans run one at a time, and one whose connection is lost is abandoned.
    """

    def __init__(
        self,
        context: RequestContext,
        queue: Queue,
        candidates: Iterator[Candidate[Place] | None],
        selector: Selector | None,
        visit: Callable[[Candidate[Place]], bool],
        finish: Callable[[], Response],
    ) -> None:
        self._runner, self._connection = context.broker.management.scans, context.connection
        self._queue = queue
        self._candidates = candidates
        self._selects = None if selector is None else predicate(selector)
        self._weight = selector_cost(0 if selector is None else selector_size(selector.text))
        self._visit, self._finish = visit, finish
        self.done: Future[Response] = Future()
        self._ahead: deque[Candidate[Place]] = deque()
        self._loading = 0

    def start(self) -> Future[Response]:
        self._runner.add(self, self._connection)
        return self.done

    def run_batch(self, budget: int) -> int:
        if self._loading:
            return 0
        try:
            if cost := self._advance():
                return cost
            self.done.set_result(self._finish())
        except Exception as error:
            self.done.set_exception(error)
        return 1

    def _advance(self) -> int:
        """Examine one candidate, or fetch the next few. Return the cost, or 0 at the end."""
        if self._queue.deleted:
            raise ManagementError(NOT_FOUND, f"the queue {self._queue.name!r} was deleted")
        if not self._ahead:
            return self._read_ahead()
        candidate = self._ahead.popleft()
        payload = candidate.payload  # still empty if the stored body is damaged, or has left the store
        if payload and (self._selects is None or matches(self._selects, payload, candidate.history)):
            if not self._visit(candidate):
                return 0
        return self._weight + (len(payload) >> 12)

    def _read_ahead(self) -> int:
        count = size = 0
        for candidate in self._candidates:
            count += 1
            if candidate is not None:
                self._ahead.append(candidate)
                size += self._load(candidate)
            if count == _READ_AHEAD_MESSAGES or size >= READ_AHEAD_BYTES:
                break
        return count

    def _load(self, candidate: Candidate[Place]) -> int:
        """Fill in the payload of a stored message, now or once it is read. Return the bytes that must be read."""
        if candidate.payload or not isinstance(candidate.history, StoredHistory):
            return 0
        body = candidate.history.body
        if body.data is not None:
            candidate.payload = body.data
            return 0
        assert isinstance(self._queue, StoredQueue)
        self._loading += 1
        self._queue.journal.load(body, partial(self._loaded, candidate))
        return body.size

    def _loaded(self, candidate: Candidate[Place], payload: bytes) -> None:
        candidate.payload = payload
        self._loading -= 1
        if not self._loading:
            self._runner.resume()
