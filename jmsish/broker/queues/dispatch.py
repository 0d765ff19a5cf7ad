"""Consumers of a queue, and the dispatch loop that delivers messages to them.

Competing consumers are served round-robin, highest priority first. A consumer without credit or output space (room in
its connection's output buffer) leaves this *rotation* until it calls :func:`request_messages`. A consumer that found no
eligible message is *idle* until a message arrives. Browsers get copies and acquire nothing. An *exclusive* queue serves
only one consumer at a time.

Evaluating selectors is limited by a *scan budget* per broker step (one round of input and dispatch). A scan that
exceeds the budget continues in the next step.
"""

from __future__ import annotations

from bisect import insort
from collections import deque

from jmsish.broker.queues.entries import FRONT, Entry, Position
from jmsish.broker.queues.queue import EMPTY, Queue
from jmsish.broker.queues.selection import (
    SCAN_BUDGET,
    MessageFilter,
    Search,
    cost_of,
    first_after,
    has_message_for,
    matches,
    take_for,
)


class Consumer:
    """A consumer or browser of a queue. Subclasses implement the delivery."""

    __slots__ = (
        "barred_from", "drain_pending", "id", "in_rotation", "is_browser", "next_position", "priority", "queue",
        "search", "searching", "selects", "session", "weight",
    )  # fmt: skip

    def __init__(
        self,
        number: int,
        queue: Queue,
        *,
        copies: bool = False,
        selects: MessageFilter | None = None,
        priority: int = 0,
    ) -> None:
        self.id = number
        self.queue = queue
        self.is_browser = copies
        self.selects = selects
        """The consumer's message filter, or None to accept every message."""
        self.priority = priority
        self.session: object = self
        """An object that identifies the consumer's session. It is only compared by identity.

        A session keeps its own deliveries in order. A message group or an exclusive queue can therefore pass from one
        consumer to another in the same session without waiting for earlier messages to be settled.
        """
        self.weight = 1
        """The scan budget that one evaluation of the consumer's selector uses on a small message, at least 1."""
        self.search = None if selects is None or copies else Search(self, queue, selects)
        """How far the consumer has scanned the queue. None for a browser, or without a message filter."""
        self.searching = False
        """Whether a scan of the queue is unfinished, because the scan budget ran out or a stored body is loading."""
        self.in_rotation = False
        """Whether the consumer has called :func:`request_messages` and still waits to be served, even if idle."""
        self.drain_pending = False
        """Whether the consumer has requested a drain that has not been answered."""
        self.barred_from: Position = FRONT
        """The queue position at which this consumer resumes its search among the barred messages.

        A *barred* message is one that certain consumers must not receive, for example after undeliverable-here. Every
        barred message before this position excludes this consumer, so it need not be examined again.
        """
        self.next_position: Position = FRONT
        """For a browser, the queue position at which to look for its next message."""

    def can_take(self) -> bool:
        """Return whether the consumer has credit and its connection has room for more output."""
        raise NotImplementedError

    def is_output_blocked(self) -> bool:
        """Return whether the consumer has credit but its connection's output is full.

        The consumer calls :func:`request_messages` again when there is room.
        """
        raise NotImplementedError

    def deliver(self, entry: Entry) -> None:
        """Send a message that has been acquired for this consumer."""
        raise NotImplementedError

    def deliver_copy(self, payload: bytes, count: int, expires: float) -> bool:
        """Send a copy to a browser. Return False if it exceeds the receiver's size limit.

        ``count`` is the message's delivery count, and ``expires`` its expiry in seconds since the epoch, or 0.
        """
        raise NotImplementedError

    def drained(self) -> None:
        """Answer a drain after all available messages have been sent."""
        raise NotImplementedError

    def queue_deleted(self) -> None:
        """Handle the deletion of the queue."""
        raise NotImplementedError


_MIN_COMPACT_SIZE = 16


class Rotation:
    """The order in which consumers are served. Each waiting consumer is in ``ranks``, ``idle`` or ``standby``."""

    __slots__ = ("_by_priority", "_compact_at", "chosen", "idle", "ranks", "standby", "stale")

    def __init__(self) -> None:
        self._by_priority: dict[int, deque[Consumer]] = {}
        self.ranks: list[tuple[int, deque[Consumer]]] = []
        """For each consumer priority, highest first, the consumers in round-robin order."""
        self._compact_at = _MIN_COMPACT_SIZE
        """The length of ``ranks`` at which its empty items are dropped.

        Consumers can use any number of priorities over time, so the list would otherwise keep growing.
        """
        self.idle: list[Consumer] = []
        """Consumers that found no eligible message."""
        self.standby: list[Consumer] = []
        """The inactive consumers of an exclusive queue."""
        self.chosen: Consumer | None = None
        """The active consumer of an exclusive queue."""
        self.stale = False
        """Whether the next dispatch must choose the exclusive consumer again, as consumers or settings have changed."""

    def add(self, consumer: Consumer) -> None:
        ready = self._by_priority.get(consumer.priority)
        if ready is None:
            if len(self.ranks) >= self._compact_at:
                self.ranks = [item for item in self.ranks if item[1]]
                self._by_priority = dict(self.ranks)
                self._compact_at = 2 * len(self.ranks) + _MIN_COMPACT_SIZE
            ready = self._by_priority[consumer.priority] = deque()
            insort(self.ranks, (consumer.priority, ready), key=lambda item: -item[0])
        ready.append(consumer)

    def remove(self, consumer: Consumer) -> None:
        for consumers in (self.idle, self.standby, *(ready for _, ready in self.ranks)):
            if consumer in consumers:
                consumers.remove(consumer)

    def activate_idle(self) -> None:
        """Return idle consumers to the rotation."""
        idle, self.idle = self.idle, []
        for consumer in idle:
            self.add(consumer)

    def rebuild(self, chosen: Consumer | None) -> None:
        """Put all waiting consumers back into ``ranks``. If ``chosen`` is given, put the others on ``standby``."""
        self.stale = False
        self.chosen = chosen
        waiting = [consumer for _, ready in self.ranks for consumer in ready] + self.idle + self.standby
        for _, ready in self.ranks:
            ready.clear()
        self.idle, self.standby = [], []
        for consumer in waiting:
            if chosen is None or consumer is chosen:
                self.add(consumer)
            else:
                self.standby.append(consumer)


def add_consumer(consumer: Consumer) -> None:
    """Add a consumer to its queue. It is served once it requests messages."""
    queue = consumer.queue
    if queue.consumers is EMPTY:
        queue.consumers = {}
    queue.consumers[consumer.id] = consumer
    if queue.rotation is None:
        queue.rotation = Rotation()
    if consumer.search is not None:
        if queue.searches is None:
            queue.searches = []
        queue.searches.append(consumer.search)
        queue.restrictions += 1
    if queue.settings.exclusive_consumer:
        queue.rotation.stale = True


def remove_consumer(consumer: Consumer) -> None:
    """Remove a consumer from its queue. Its acquired messages are not affected."""
    queue, rotation = consumer.queue, consumer.queue.rotation
    if queue.consumers.pop(consumer.id, None) is None or rotation is None:
        return
    rotation.remove(consumer)
    for group in (queue.browsers, queue.draining):
        if group and consumer in group:
            group.remove(consumer)
    queue.waiting_consumers -= consumer.in_rotation
    consumer.in_rotation = consumer.drain_pending = consumer.searching = False
    if consumer.search is not None and queue.searches is not None:
        queue.searches.remove(consumer.search)
        queue.restrictions -= 1
        consumer.search.leave()
        consumer.search = None
    if queue.groups is not None:
        queue.groups.consumer_left(consumer)
    if consumer is rotation.chosen:
        rotation.stale = True
        queue.wake_if_waiting()
    elif not queue.consumers:
        queue.rotation = queue.searches = None
        queue.consumers = EMPTY


def request_messages(consumer: Consumer, *, drain: bool = False) -> None:
    """Serve a consumer in this step, because it has gained credit or output space, or is draining."""
    queue, rotation = consumer.queue, consumer.queue.rotation
    if queue.deleted or rotation is None:
        return
    if not consumer.in_rotation:
        consumer.in_rotation = True
        queue.waiting_consumers += 1
        if consumer.is_browser:
            if queue.browsers is None:
                queue.browsers = []
            queue.browsers.append(consumer)
        elif rotation.chosen is None or rotation.chosen is consumer:
            rotation.add(consumer)
        else:
            rotation.standby.append(consumer)
    if drain and not consumer.drain_pending:
        consumer.drain_pending = True
        if queue.draining is None:
            queue.draining = []
        queue.draining.append(consumer)
    queue.wake()


def reset_dispatch(queue: Queue) -> None:
    """Rebuild the rotation from scratch after a KeyboardInterrupt may have left it inconsistent."""
    rotation = queue.rotation
    if rotation is not None:
        queue.rotation = Rotation()
        queue.rotation.chosen, queue.rotation.stale = rotation.chosen, True
        queue.draining = [consumer for consumer in queue.consumers.values() if consumer.drain_pending] or None
        queue.browsers, queue.waiting_consumers = None, 0
        for consumer in queue.consumers.values():
            consumer.in_rotation = False
            request_messages(consumer)
    queue.dirty = False
    queue.wake_idle()


def serve(queue: Queue, now: float, budget: int = SCAN_BUDGET) -> None:
    """Deliver available messages and then answer drains.

    ``budget`` is the scan budget, which limits selector evaluations. The unused part is left in ``queue.scan_budget``.
    """
    queue.dirty = False
    queue.scan_budget = budget
    rotation = queue.rotation
    if rotation is None:
        return
    if queue.draining:
        # An earlier scan must not hold up a drain: the queue may be empty by now, or serve another consumer alone.
        for consumer in queue.draining:
            consumer.searching = False
    if rotation.stale:
        _choose_exclusive(queue, rotation)
    if queue.has_new_messages:
        queue.has_new_messages = False
        if rotation.idle:
            rotation.activate_idle()
    if queue.handover_from is None or _handover_complete(queue, rotation):
        for _, ready in rotation.ranks:
            if ready:
                _serve_consumers(queue, rotation, ready, now)
    if queue.browsers:
        _serve_browsers(queue, now)
    if queue.draining:
        _answer_drains(queue)


def _choose_exclusive(queue: Queue, rotation: Rotation) -> None:
    """Choose the active consumer of an exclusive queue: the highest priority, and among equals the oldest."""
    previous, chosen = rotation.chosen, None
    if queue.settings.exclusive_consumer:
        candidates = [consumer for consumer in queue.consumers.values() if not consumer.is_browser]
        chosen = max(candidates, key=lambda item: item.priority, default=None)
        if chosen is not previous and queue.acquired and queue.handover_from is None:
            # If there was no active consumer, any session may hold messages. Store the rotation as a placeholder that
            # matches no session, so that the new consumer waits until no message is acquired.
            queue.handover_from = rotation if previous is None else previous.session
        if queue.groups is not None:
            queue.groups.release_except(chosen)
    elif queue.handover_from is not None:
        queue.handover_from = None
    if chosen is not None or not queue.settings.exclusive_consumer:
        rotation.rebuild(chosen)


def _handover_complete(queue: Queue, rotation: Rotation) -> bool:
    """Return whether the new exclusive consumer can start, because no other session has unsettled messages."""
    if queue.acquired and (rotation.chosen is None or rotation.chosen.session is not queue.handover_from):
        return False
    queue.handover_from = None
    return True


def _serve_consumers(queue: Queue, rotation: Rotation, ready: deque[Consumer], now: float) -> None:
    unfinished: list[Consumer] = []
    while ready:
        consumer = ready[0]
        if not consumer.can_take():
            ready.popleft()
            consumer.in_rotation = False
            queue.waiting_consumers -= 1
            continue
        if not queue.restrictions:
            entry = queue.take()
            if entry is None:
                break
        else:
            entry = take_for(queue, consumer)
            if entry is None:
                if not queue.available:
                    break
                # The remaining messages may suit another consumer.
                ready.popleft()
                (unfinished if consumer.searching else rotation.idle).append(consumer)
                continue
        history = entry.history
        if history is not None and history.expires and history.expires <= now:
            queue.expire(entry)
            continue
        consumer.deliver(entry)
        if len(ready) > 1:
            ready.rotate(-1)
    if unfinished:
        # The first of these consumers used up this step's scan budget, so another goes first next time.
        ready.extend(unfinished[1:])
        ready.append(unfinished[0])
        queue.host.resume(queue)


def _serve_browsers(queue: Queue, now: float) -> None:
    browsers = queue.browsers or []
    for browser in list(browsers):
        browser.searching = False
        while browser.can_take():
            if not _show_next(queue, browser, now):
                break
        else:
            browsers.remove(browser)
            browser.in_rotation = False
            queue.waiting_consumers -= 1
        if browser.searching:
            queue.host.resume(queue)
    if not browsers:
        queue.browsers = None


def _show_next(queue: Queue, browser: Consumer, now: float) -> bool:
    """Advance a browser by one message.

    Return False at the end of the queue, if the scan budget is used up, or while a stored body is loading.
    """
    found = first_after(queue, browser.next_position)
    if found is None:
        return False
    (minus_priority, number, index), payload, history = found
    if payload is None:
        browser.searching = True
        return False
    if browser.selects is not None:
        if queue.scan_budget <= 0:
            browser.searching = True
            return False
        queue.scan_budget -= cost_of(browser, payload)
    browser.next_position = (minus_priority, number, index + 1)
    if not payload or (history is not None and history.expires and history.expires <= now):
        return True
    if browser.selects is None or matches(browser.selects, payload, history):
        if not browser.deliver_copy(payload, *((0, 0.0) if history is None else (history.count, history.expires))):
            queue.scan_budget -= 1
            browser.searching = queue.scan_budget <= 0
            return not browser.searching
    return True


def _answer_drains(queue: Queue) -> None:
    waiting = []
    for consumer in queue.draining or ():
        if consumer.searching or (consumer.is_output_blocked() and _has_more(queue, consumer)):
            waiting.append(consumer)
        else:
            consumer.drain_pending = False
            consumer.drained()
    queue.draining = waiting or None


def _has_more(queue: Queue, consumer: Consumer) -> bool:
    if consumer.is_browser:
        return first_after(queue, consumer.next_position) is not None
    assert queue.rotation is not None
    if queue.handover_from is not None or queue.rotation.chosen not in (None, consumer):
        # An exclusive queue does not serve this consumer now, so free output space would not wake it.
        return False
    return has_message_for(queue, consumer)
