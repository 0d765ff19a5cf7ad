"""Find a consumer's next message when selectors, groups or undeliverable-here restrict the choice.

A consumer without a selector never scans messages meant for others. One with a selector must evaluate each message;
:class:`Search` remembers its progress, so that a message is evaluated again only after being requeued.

Messages are held in *slots*, which are grouped into *blocks*, in one *level* per priority; see the `entries` module. A
message is *barred* for a consumer that must not receive it, for example after undeliverable-here.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heapify, heappop, heappush

from jmsish.broker.queues.entries import BARRED, FREE, Block, Entry, History, Level, Position
from jmsish.broker.queues.groups import Group, Location, compact
lazy from jmsish.broker.queues.dispatch import Consumer
lazy from jmsish.broker.queues.queue import Queue

MessageFilter = Callable[[bytes, int], bool]
"""A consumer's filter, called with the encoded message and its delivery count."""

SCAN_BUDGET = 1000
"""How many selector evaluations (a few milliseconds' worth) run before the broker turns to other work.

Large messages and long selectors count more than once.
"""
_MIN_COMPACT_SIZE = 64


def take_for(queue: Queue, consumer: Consumer) -> Entry | None:
    """Acquire the first message that this consumer may take."""
    search = consumer.search
    if search is not None:
        found = search.find()
    elif not queue.barred and queue.groups is None:
        return queue.take()
    else:
        found = _first_free(queue)
        if queue.barred:
            found = _earlier(found, _first_barred_for(queue, consumer))
        if queue.groups is not None:
            found = _earlier(found, queue.groups.first_for(consumer))
    if found is None:
        return None
    _, level, block, index = found
    return queue.take_at(level, block, index, consumer)


def has_message_for(queue: Queue, consumer: Consumer) -> bool:
    """Return whether this consumer could take a message now. An unfinished selector scan counts as yes."""
    if consumer.search is not None:
        return consumer.search.find() is not None or consumer.searching
    return (
        any(level.free for level in queue.levels)
        or (queue.barred > 0 and _first_barred_for(queue, consumer) is not None)
        or (queue.groups is not None and queue.groups.first_for(consumer) is not None)
    )


def first_after(queue: Queue, position: Position) -> tuple[Position, bytes | None, History | None] | None:
    """Return the first available message at or after a position, for a browser.

    The result is the message's position, payload and history. The payload is None while it is being loaded from the
    store.
    """
    for level in queue.levels:
        if not level.available or -level.priority < position[0]:
            continue
        number, index = position[1:] if -level.priority == position[0] else (0, 0)
        found = level.first_available(number, index)
        if found is not None:
            block, slot = found
            payload, history = _content(block, slot)
            return (-level.priority, block.number, slot), payload or queue.peek(block, slot), history
    return None


def matches(selects: MessageFilter, payload: bytes, history: History | None) -> bool:
    return selects(payload, 0 if history is None else history.count)


def cost_of(consumer: Consumer, payload: bytes) -> int:
    """Return how much of `SCAN_BUDGET` it takes to evaluate this consumer's selector on a message."""
    return consumer.weight + (len(payload) >> 12)


def _earlier(first: Location | None, second: Location | None) -> Location | None:
    if first is None or second is None:
        return first or second
    return first if first[0] < second[0] else second


def _content(block: Block, index: int) -> tuple[bytes, History | None]:
    item = block.slots[index]
    if isinstance(item, Entry):
        return item.payload, item.history
    assert item is not None
    return item, None


def _first_free(queue: Queue) -> Location | None:
    for level in queue.levels:
        found = level.first(FREE, 0, 0) if level.free else None
        if found is not None:
            block, index = found
            return (-level.priority, block.number, index), level, block, index
    return None


def _first_barred_for(queue: Queue, consumer: Consumer) -> Location | None:
    """Return the first message that is barred (undeliverable) for some consumers but not for this one.

    The search starts at ``consumer.barred_from`` and advances it, so that no message is examined twice.
    """
    for level in queue.levels:
        cursor = consumer.barred_from
        if not level.barred or -level.priority < cursor[0]:
            continue
        number, index = cursor[1:] if -level.priority == cursor[0] else (0, 0)
        while (found := level.first(BARRED, number, index)) is not None:
            block, slot = found
            history = _content(block, slot)[1]
            assert history is not None and history.barred
            consumer.barred_from = position = (-level.priority, block.number, slot)
            if consumer.id not in history.barred:
                return position, level, block, slot
            number, index = block.number, slot + 1
            consumer.barred_from = (-level.priority, number, index)
    return None


class Search:
    """The scan state of a consumer with a selector.

    ``_cursors`` holds the scan position for each priority. ``_recheck`` is a heap of the positions that the scan has
    passed but must evaluate again, such as those of requeued messages. ``_skipped`` holds, by group, matching messages
    that the consumer could not take because their group was reserved for another consumer or could not deliver at the
    time.
    """

    __slots__ = ("_recheck", "_consumer", "_cursors", "_promoted", "_queue", "_selects", "_skipped")

    def __init__(self, consumer: Consumer, queue: Queue, selects: MessageFilter) -> None:
        self._consumer = consumer
        self._queue = queue
        self._selects = selects
        self._cursors: dict[int, tuple[int, int]] = {}
        self._recheck: list[Position] = []
        self._skipped: dict[Group, list[Position]] = {}
        self._promoted: dict[Position, Group] = {}
        """The positions that :meth:`promote` moved from ``_skipped`` to ``_recheck``, each with its group."""

    def find(self) -> Location | None:
        """Return the first matching message that the consumer may take, or None.

        If the scan stopped early, because ``queue.scan_budget`` ran out or a stored body must be loaded first, the
        result is None and ``consumer.searching`` is set.
        """
        queue = self._queue
        self._consumer.searching = False
        for level in queue.levels:
            found = self._scan_returned(level) or self._scan_forward(level)
            if found is not None:
                return found
            if self._consumer.searching:
                return None
        return None

    def _scan_returned(self, level: Level) -> Location | None:
        recheck = self._recheck
        while recheck and recheck[0][0] <= -level.priority:
            position = recheck[0]
            _, number, index = position
            block = level.blocks.get(number) if position[0] == -level.priority else None
            if block is not None and block.flags[index]:
                if self._budget_exhausted():
                    return None
                if self._is_eligible(position, block, index):
                    return position, level, block, index
                if self._consumer.searching:
                    return None
            heappop(recheck)
            if (group := self._promoted.pop(position, None)) is not None and group.admits(self._consumer):
                self.promote(group)
        return None

    def _scan_forward(self, level: Level) -> Location | None:
        tail = level.tail
        number, index = self._cursors.get(level.priority, (0, 0))
        suspended = self._consumer.searching
        if suspended or (number == tail.number and index == len(tail.slots)):
            return None
        while (found := level.first_available(number, index)) is not None:
            block, slot = found
            number = block.number
            self._cursors[level.priority] = (number, slot)
            if self._budget_exhausted():
                return None
            position = (-level.priority, number, slot)
            if self._is_eligible(position, block, slot):
                return position, level, block, slot
            if self._consumer.searching:
                return None
            index = slot + 1
        self._cursors[level.priority] = (tail.number, len(tail.slots))
        return None

    def _budget_exhausted(self) -> bool:
        queue = self._queue
        if queue.scan_budget <= 0:
            self._consumer.searching = True
            return True
        return False

    def _is_eligible(self, position: Position, block: Block, index: int) -> bool:
        """Return whether a message matches the selector and the consumer may take it.

        If its body must be loaded from the store first, return False and set ``consumer.searching``.
        """
        payload, history = _content(block, index)
        if not payload:
            stored = self._queue.peek(block, index)
            if not stored:
                self._consumer.searching = stored is None
                return False
            payload = stored
        self._queue.scan_budget -= cost_of(self._consumer, payload)
        if history is not None and history.barred and self._consumer.id in history.barred:
            return False
        if not matches(self._selects, payload, history):
            return False
        if history is None or history.group is None or history.group.admits(self._consumer):
            return True
        self._skip(history.group, position)
        return False

    def returned(self, position: Position) -> None:
        """Schedule a requeued message for rechecking if the scan has passed it."""
        cursor = self._cursors.get(-position[0])
        if cursor is not None and position[1:] < cursor:
            recheck = self._recheck
            if len(recheck) > _MIN_COMPACT_SIZE and len(recheck) > 2 * self._queue.depth:
                # A promoted position stays, because it leads to the next skipped message of its group.
                recheck[:] = {each for each in recheck if each in self._promoted or self._is_available(each)}
                heapify(recheck)
            heappush(recheck, position)

    def _is_available(self, position: Position) -> bool:
        for level in self._queue.levels:
            if level.priority == -position[0]:
                block = level.blocks.get(position[1])
                return block is not None and bool(block.flags[position[2]])
        return False

    # --- groups

    def _skip(self, group: Group, position: Position) -> None:
        skipped = self._skipped.get(group)
        if skipped is None:
            skipped = self._skipped.setdefault(group, [])
            if group.skipped_by is None:
                group.skipped_by = []
            group.skipped_by.append(self._consumer)
        compact(skipped, self._queue)
        heappush(skipped, position)

    def promote(self, group: Group) -> None:
        """Schedule a group's first skipped message for rechecking, now that this consumer may take from the group."""
        skipped = self._skipped.get(group)
        while skipped:
            position = heappop(skipped)
            if self._is_available(position):
                heappush(self._recheck, position)
                self._promoted[position] = group
                return
        if skipped is not None:
            del self._skipped[group]
            assert group.skipped_by is not None
            group.skipped_by.remove(self._consumer)

    def forget(self, group: Group) -> None:
        """Drop the skipped positions of a group that has no messages left."""
        del self._skipped[group]

    def leave(self) -> None:
        """Remove the departing consumer from the ``skipped_by`` list of every group."""
        for group in self._skipped:
            assert group.skipped_by is not None
            group.skipped_by.remove(self._consumer)
        self._skipped.clear()
