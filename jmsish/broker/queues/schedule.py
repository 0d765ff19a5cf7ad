"""The timed events of a queue: delayed delivery, delayed redelivery and expiry."""

from __future__ import annotations

from collections.abc import Container
from heapq import heapify, heappop, heappush
from itertools import count

from jmsish.broker.common.scheduler import DEAD_LETTER_COST
from jmsish.broker.queues.entries import ACQUIRED, RETURNED, Arrival, Block, Entry, History, Position
from jmsish.broker.queues.pause import DispatchPause
lazy from jmsish.broker.queues.queue import Queue

NEVER = float("inf")
_MIN_COMPACT_SIZE = 64
_SEQUENCE = count()
"""Tie-breaker that keeps messages due at the same time in arrival order."""

DelayedMessage = tuple[float, int, Entry | Arrival]
"""When a message is due, a unique number, and the message: an entry if it waits for a redelivery."""


class DeliverySchedule:
    """The deadlines of one queue. Only the earliest is registered with the broker's timers."""

    __slots__ = ("_expiries", "_next_due", "delayed", "expiring", "queue")

    def __init__(self, queue: Queue) -> None:
        self.queue = queue
        self.delayed: list[DelayedMessage] = []
        """A heap, which only this class changes."""
        self._expiries: list[tuple[float, int, int, int]] = []
        self._next_due = NEVER
        self.expiring = 0
        """The number of enqueued messages that have an expiry time."""

    def __len__(self) -> int:
        """Return the number of deadlines, including those of messages that have already left the queue."""
        return len(self.delayed) + len(self._expiries)

    def delay(self, due: float, item: Entry | Arrival, history: History | None) -> None:
        """Hide a message until ``due``."""
        if history is not None and history.expires:
            due = min(due, history.expires)  # if it expires during the delay, remove it at that time
        heappush(self.delayed, (due, next(_SEQUENCE), item))
        self._set_timer(due)

    def arrivals(self) -> list[Arrival]:
        """Return the messages whose first delivery is delayed. They get a queue position only when they are due."""
        return [item for _, _, item in self.delayed if not isinstance(item, Entry)]

    def note_expiry(self, due: float, position: Position) -> None:
        """Schedule the expiry of the message at a position."""
        self.expiring += 1
        self.compact()
        heappush(self._expiries, (due, *position))
        self._set_timer(due)

    def compact(self) -> None:
        """Drop the deadlines of messages that have left the queue, once they make up half of the heap."""
        heap = self._expiries
        if len(heap) > _MIN_COMPACT_SIZE and len(heap) > 2 * self.expiring:
            heap[:] = [item for item in heap if self._find(*item) is not None]
            heapify(heap)

    def on_timer(self, now: float) -> None:
        """Start processing everything that is due."""
        if now < self._next_due:
            return  # this timer was set for a deadline that has already been processed
        self._next_due = NEVER
        self.queue.host.start_job(_DueJob(self, now))

    def process_next(self, now: float) -> int:
        """Process one due event and return its cost against the job's budget, or 0 if nothing is due.

        The cost is 1, or more for an expired message that has to be forwarded to an expiry address.
        """
        queue, delayed, expiries = self.queue, self.delayed, self._expiries
        if delayed and delayed[0][0] <= now:
            self._release_first()
            return 1
        if expiries and expiries[0][0] <= now:
            found = self._find(*heappop(expiries))
            if found is None:
                return 1
            block, index = found
            if block.flags[index]:
                queue.expire_at(block, index)
            return 1 if not queue.settings.expiry_address else DEAD_LETTER_COST
        return 0

    def release_until(self, due: float) -> None:
        """Release the messages that were due by a past time, without waiting for their timer."""
        while self.delayed and self.delayed[0][0] <= due:
            self._release_first()

    def _release_first(self) -> None:
        item = heappop(self.delayed)[2]
        if not isinstance(item, Entry):
            self.queue.release_delayed(item)
        elif item.state == RETURNED:
            self._redeliver(item)

    def schedule_next(self) -> None:
        """Set the timer for the next event."""
        for heap in (self.delayed, self._expiries):
            if heap:
                self._set_timer(heap[0][0])

    def clock_set_back(self, now: float) -> None:
        """Keep redelivery delays within their configured length. Delivery and expiry times are absolute, and stay."""
        delay_after = self.queue.settings.delay_after
        for index, (due, number, item) in enumerate(self.delayed):
            if isinstance(item, Entry) and item.history is not None:
                self.delayed[index] = min(due, now + delay_after(item.history.attempts)), number, item
        heapify(self.delayed)
        self._next_due = NEVER
        self.schedule_next()

    def drop_first(self) -> bool:
        """Drop the delayed message that is due first. Return False if there is none."""
        while self.delayed:
            if self._drop(heappop(self.delayed)[2]):
                return True
        return False

    def drop(self, numbers: Container[int] | None) -> int:
        """Drop the delayed messages with these numbers, or all of them. Return how many were dropped."""
        delayed = self.delayed
        self.delayed = [] if numbers is None else [message for message in delayed if message[1] not in numbers]
        heapify(self.delayed)
        return sum(self._drop(item) for _, number, item in delayed if numbers is None or number in numbers)

    def _drop(self, item: Entry | Arrival) -> bool:
        if not isinstance(item, Entry):
            self.queue.drop_delayed(item)
            return True
        if item.state != RETURNED:
            return False
        self._reacquire(item)
        self.queue.archive(item)
        return True

    def _redeliver(self, entry: Entry) -> None:
        self._reacquire(entry)
        self.queue.requeue(entry)

    def _reacquire(self, entry: Entry) -> None:
        """End an entry's redelivery delay and mark it as acquired, so that the caller can requeue or remove it."""
        queue, history = self.queue, entry.history
        entry.state = ACQUIRED
        queue.acquired += 1
        if history is not None and history.group is not None and queue.groups is not None:
            queue.groups.delay_over(history.group)

    def _find(self, due: float, minus_priority: int, number: int, index: int) -> tuple[Block, int] | None:
        """Return the slot of the message that expires at ``due``, if it is still there."""
        for level in self.queue.levels:
            if level.priority == -minus_priority:
                block = level.blocks.get(number)
                item = block.slots[index] if block is not None else None
                if isinstance(item, Entry) and item.history is not None and item.history.expires == due:
                    assert block is not None
                    return block, index
        return None

    def _set_timer(self, due: float) -> None:
        if due < self._next_due:
            self._next_due = due
            self.queue.host.schedule(due, self.queue)


class _DueJob:
    """Processes the due events of a queue. Dispatch is paused meanwhile, so consumers see them take effect together."""

    __slots__ = ("_now", "_pause", "_schedule")

    def __init__(self, schedule: DeliverySchedule, now: float) -> None:
        self._schedule = schedule
        self._pause = DispatchPause((schedule.queue,))
        self._now = now

    def run_batch(self, budget: int) -> int:
        schedule = self._schedule
        total = 0
        while total < budget and not schedule.queue.deleted:
            cost = schedule.process_next(self._now)
            if not cost:
                break
            total += cost
        if not total:
            schedule.schedule_next()
            self._pause.lift()
        return total
