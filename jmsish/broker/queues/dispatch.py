"""Consumers of a queue, and the dispatch loop that delivers messages to them.

Competing consumers are served round-robin, highest priority first. A consumer without credit or output space leaves
the rotation until it calls :func:`request_messages`. One that found no eligible message is idle until a message
arrives. Browsers get copies and acquire nothing.
"""

from __future__ import annotations

from bisect import insort
from collections import deque

from jmsish.broker.queues.choosing import SLICE, Search, cost_of, first_after, has_for, matches, take_for
from jmsish.broker.queues.entries import FRONT, Entry, Place
from jmsish.broker.queues.groups import Selects
from jmsish.broker.queues.queue import NOBODY, Queue


class Consumer:
    """A consumer or browser of a queue. Subclasses implement the delivery."""

    __slots__ = (
        "barred_from", "copies", "id", "in_turn", "next_place", "priority", "queue", "search", "searching", "selects",
        "session", "wants_answer", "weight",
    )  # fmt: skip

    def __init__(
        self,
        number: int,
        queue: Queue,
        *,
        copies: bool = False,
        selects: Selects | None = None,
        priority: int = 0,
    ) -> None:
        self.id = number
        self.queue = queue
        self.copies = copies
        self.selects = selects
        """None accepts every message."""
        self.priority = priority
        self.session: object = self
        """Consumers of one session need no ordering between them; the session provides it."""
        self.weight = 1
        """The relative cost of evaluating its selector, at least 1."""
        self.search = None if selects is None or copies else Search(self, queue, selects)
        self.searching = False
        """Its scan ran out of budget and continues in the next step."""
        self.in_turn = False
        self.wants_answer = False
        """It has requested a drain that has not been answered."""
        self.barred_from: Place = FRONT
        """All barred places before this one are barred for this consumer."""
        self.next_place: Place = FRONT
        """A browser's cursor."""

    def can_take(self) -> bool:
        """Return whether it has both credit and output space."""
        raise NotImplementedError

    def lacks_room(self) -> bool:
        """Return whether it has credit but no output space. It will request messages again when it has."""
        raise NotImplementedError

    def deliver(self, entry: Entry) -> None:
        """Send a message that has been acquired for this consumer."""
        raise NotImplementedError

    def show(self, payload: bytes, count: int, expires: float) -> bool:
        """Send a copy to a browser. Return False if it exceeds the receiver's size limit."""
        raise NotImplementedError

    def drained(self) -> None:
        """Answer a drain after all available messages have been sent."""
        raise NotImplementedError

    def lost_queue(self) -> None:
        """Handle the deletion of the queue."""
        raise NotImplementedError


_MIN_COMPACT_SIZE = 16


class Turns:
    """The order in which consumers are served. Each waiting consumer is in ``ranks``, ``idle`` or ``standby``."""

    __slots__ = ("_most", "_seats", "chosen", "idle", "ranks", "standby", "unseated")

    def __init__(self) -> None:
        self._seats: dict[int, deque[Consumer]] = {}
        self.ranks: list[tuple[int, deque[Consumer]]] = []
        """A round-robin line per priority, highest first."""
        self._most = _MIN_COMPACT_SIZE
        """Empty ranks are dropped at this count, since consumers can use any number of priorities over time."""
        self.idle: list[Consumer] = []
        """Consumers that found no eligible message."""
        self.standby: list[Consumer] = []
        """The inactive consumers of an exclusive queue."""
        self.chosen: Consumer | None = None
        """The active consumer of an exclusive queue."""
        self.unseated = False
        """The set of eligible consumers has changed, so the rotation must be rebuilt."""

    def seat(self, consumer: Consumer) -> None:
        line = self._seats.get(consumer.priority)
        if line is None:
            if len(self.ranks) >= self._most:
                self.ranks = [item for item in self.ranks if item[1]]
                self._seats = dict(self.ranks)
                self._most = 2 * len(self.ranks) + _MIN_COMPACT_SIZE
            line = self._seats[consumer.priority] = deque()
            insort(self.ranks, (consumer.priority, line), key=lambda item: -item[0])
        line.append(consumer)

    def unseat(self, consumer: Consumer) -> None:
        for line in (self.idle, self.standby, *(ready for _, ready in self.ranks)):
            if consumer in line:
                line.remove(consumer)

    def seat_idle(self) -> None:
        """Return idle consumers to the rotation."""
        idle, self.idle = self.idle, []
        for consumer in idle:
            self.seat(consumer)

    def seat_anew(self, chosen: Consumer | None) -> None:
        """Rebuild the rotation with all waiting consumers, or only with ``chosen`` on an exclusive queue."""
        self.unseated = False
        self.chosen = chosen
        waiting = [consumer for _, ready in self.ranks for consumer in ready] + self.idle + self.standby
        for _, ready in self.ranks:
            ready.clear()
        self.idle, self.standby = [], []
        for consumer in waiting:
            if chosen is None or consumer is chosen:
                self.seat(consumer)
            else:
                self.standby.append(consumer)


def enter(consumer: Consumer) -> None:
    """Add a consumer to its queue. It is served once it requests messages."""
    queue = consumer.queue
    if queue.consumers is NOBODY:
        queue.consumers = {}
    queue.consumers[consumer.id] = consumer
    if queue.turns is None:
        queue.turns = Turns()
    if consumer.search is not None:
        if queue.searches is None:
            queue.searches = []
        queue.searches.append(consumer.search)
        queue.special += 1
    if queue.settings.exclusive_consumer:
        queue.turns.unseated = True


def leave(consumer: Consumer) -> None:
    """Remove a consumer from its queue. Its acquired messages are not affected."""
    queue, rotation = consumer.queue, consumer.queue.turns
    if queue.consumers.pop(consumer.id, None) is None or rotation is None:
        return
    rotation.unseat(consumer)
    for group in (queue.browsers, queue.draining):
        if group and consumer in group:
            group.remove(consumer)
    queue.wanting -= consumer.in_turn
    consumer.in_turn = consumer.wants_answer = consumer.searching = False
    if consumer.search is not None and queue.searches is not None:
        queue.searches.remove(consumer.search)
        queue.special -= 1
        consumer.search.leave()
        consumer.search = None
    if queue.groups is not None:
        queue.groups.left(consumer)
    if consumer is rotation.chosen:
        rotation.unseated = True
        queue.notice()
    elif not queue.consumers:
        queue.turns = queue.searches = None
        queue.consumers = NOBODY


def ask(consumer: Consumer, *, drain: bool = False) -> None:
    """Serve a consumer in this step, because it has gained credit or output space, or is draining."""
    queue, rotation = consumer.queue, consumer.queue.turns
    if queue.deleted or rotation is None:
        return
    if not consumer.in_turn:
        consumer.in_turn = True
        queue.wanting += 1
        if consumer.copies:
            if queue.browsers is None:
                queue.browsers = []
            queue.browsers.append(consumer)
        elif rotation.chosen is None or rotation.chosen is consumer:
            rotation.seat(consumer)
        else:
            rotation.standby.append(consumer)
    if drain and not consumer.wants_answer:
        consumer.wants_answer = True
        if queue.draining is None:
            queue.draining = []
        queue.draining.append(consumer)
    queue.wake()


def ask_all(queue: Queue) -> None:
    """Rebuild the rotation from scratch after an interrupt may have left it inconsistent."""
    rotation = queue.turns
    if rotation is not None:
        queue.turns = Turns()
        queue.turns.chosen, queue.turns.unseated = rotation.chosen, True
        queue.draining = [consumer for consumer in queue.consumers.values() if consumer.wants_answer] or None
        queue.browsers, queue.wanting = None, 0
        for consumer in queue.consumers.values():
            consumer.in_turn = False
            ask(consumer)
    queue.dirty = False
    queue.stir()


def serve(queue: Queue, now: float, budget: int = SLICE) -> None:
    """Deliver available messages and then answer drains.

    ``budget`` limits selector evaluations. The unused part is left in ``queue.scan_budget``.
    """
    queue.dirty = False
    queue.patience = budget
    rotation = queue.turns
    if rotation is None:
        return
    if rotation.unseated:
        _choose_exclusive(queue, rotation)
    if queue.news:
        queue.news = False
        if rotation.idle:
            rotation.seat_idle()
    if queue.passing is None or _handover_complete(queue, rotation):
        for _, ready in rotation.ranks:
            if ready:
                _serve_consumers(queue, rotation, ready, now)
    if queue.browsers:
        _serve_browsers(queue, now)
    if queue.draining:
        _answer_drains(queue)


def _choose_exclusive(queue: Queue, rotation: Turns) -> None:
    """Choose the active consumer of an exclusive queue: the highest priority, and among equals the oldest."""
    previous, chosen = rotation.chosen, None
    if queue.settings.exclusive_consumer:
        candidates = [consumer for consumer in queue.consumers.values() if not consumer.copies]
        chosen = max(candidates, key=lambda item: item.priority, default=None)
        if chosen is not previous and queue.acquired and queue.passing is None:
            queue.passing = rotation if previous is None else previous.session
    elif queue.passing is not None:
        queue.passing = None
    if chosen is not None or not queue.settings.exclusive_consumer:
        rotation.seat_anew(chosen)


def _handover_complete(queue: Queue, rotation: Turns) -> bool:
    """Return whether the new exclusive consumer can start, because no other session has unsettled messages."""
    if queue.acquired and (rotation.chosen is None or rotation.chosen.session is not queue.passing):
        return False
    queue.passing = None
    return True


def _serve_consumers(queue: Queue, rotation: Turns, ready: deque[Consumer], now: float) -> None:
    unfinished: list[Consumer] = []
    while ready:
        consumer = ready[0]
        if not consumer.can_take():
            ready.popleft()
            consumer.in_turn = False
            queue.wanting -= 1
            continue
        if not queue.special:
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
        # The first one used up this step's budget, so another goes first next time.
        ready.extend(unfinished[1:])
        ready.append(unfinished[0])
        queue.home.resume(queue)


def _serve_browsers(queue: Queue, now: float) -> None:
    browsers = queue.browsers or []
    for browser in list(browsers):
        browser.searching = False
        while browser.can_take():
            if not _show_next(queue, browser, now):
                break
        else:
            browsers.remove(browser)
            browser.in_turn = False
            queue.wanting -= 1
        if browser.searching:
            queue.home.resume(queue)
    if not browsers:
        queue.browsers = None


def _show_next(queue: Queue, browser: Consumer, now: float) -> bool:
    """Advance a browser by one message. Return False at the end of the queue or of the budget."""
    found = first_after(queue, browser.next_place)
    if found is None:
        return False
    (minus_priority, number, index), payload, history = found
    if browser.selects is not None:
        if queue.patience <= 0:
            browser.searching = True
            return False
        queue.patience -= cost_of(browser, payload)
    browser.next_place = (minus_priority, number, index + 1)
    if history is not None and history.expires and history.expires <= now:
        return True
    if browser.selects is None or matches(browser.selects, payload, history):
        if not browser.show(payload, *((0, 0.0) if history is None else (history.count, history.expires))):
            queue.patience -= 1
            browser.searching = queue.patience <= 0
            return not browser.searching
    return True


def _answer_drains(queue: Queue) -> None:
    waiting = []
    for consumer in queue.draining or ():
        if consumer.searching or (consumer.lacks_room() and _has_more(queue, consumer)):
            waiting.append(consumer)
        else:
            consumer.wants_answer = False
            consumer.drained()
    queue.draining = waiting or None


def _has_more(queue: Queue, consumer: Consumer) -> bool:
    if consumer.copies:
        return first_after(queue, consumer.next_place) is not None
    return has_for(queue, consumer)
