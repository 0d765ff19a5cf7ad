"""The data structures that keep a queue's messages in order.

Each priority has a :class:`Level`, a sequence of fixed-size blocks. A block consists of *slots*, each of which holds
one message. A message keeps its slot until it is removed, so requeueing restores its position in constant time at any
depth. A block has one flag byte per slot, searched with ``bytearray.find``, and the level keeps sorted lists of the
blocks that have available slots.

A *plain* message (no expiry, delay, group or earlier delivery) waits as bare ``bytes``, so even a million of them give
the garbage collector nothing to traverse. Each time a message is acquired for delivery, it gets a new :class:`Entry`,
so a late disposition for an earlier delivery cannot affect the current one.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, insort
from collections.abc import Collection
from typing import Final

lazy from jmsish.broker.queues.groups import Group

BLOCK_SIZE: Final = 128

# Slot flags.
CLOSED: Final = 0
"""Unavailable: empty, acquired or delayed."""
FREE: Final = 1
"""Available to every consumer."""
BARRED: Final = 2
"""Available except to certain consumers (undeliverable-here)."""
GROUPED: Final = 3
"""Available to the owner of the message's group, or to any consumer if the group has no owner."""

# Entry states, after AMQP 3.3. An entry starts as ACQUIRED.
ACQUIRED: Final = 1
RETURNED: Final = 2
"""The message is back in the queue: available, or waiting for a redelivery delay to end."""
ARCHIVED: Final = 3
"""The message has been removed from the queue."""
DEAD: Final = 4
"""The entry waits to be dead-lettered, or for the store to write its commit or load its body.

It still counts as acquired, but no consumer can settle it.
"""

Position = tuple[int, int, int]
"""A message's place in its queue: (negated priority, block number, slot index). Positions sort in delivery order."""
FRONT: Final[Position] = (-256, 0, 0)
"""A position that sorts before every message."""
_CLOSED_BYTE: Final = bytes((CLOSED,))
_STALE_BAR_SLACK: Final = 8
"""``History.barred`` is cleared of departed consumers once it has this many more ids than the queue has consumers."""


class History:
    """Per-queue state of a message: delivery counts, expiry, redelivery time, barred consumers and group."""

    __slots__ = ("attempts", "barred", "count", "due", "expires", "group", "closes_group")

    def __init__(self, count: int = 0, expires: float = 0.0) -> None:
        self.count = count
        """The delivery count that the message's header reports."""
        self.attempts = 0
        """The failed deliveries that count toward ``max_delivery_attempts``."""
        self.expires = expires
        self.due = 0.0
        """The end of the redelivery delay. Like ``expires``, it is in seconds since the epoch, or 0 for none."""
        self.barred: set[int] | None = None
        """The ids of the consumers that must not receive the message."""
        self.group: Group | None = None
        self.closes_group = False
        """Whether the message closes its group (JMSXGroupSeq -1), which frees the group to go to another consumer."""


class Entry:
    """A message with its slot and state. Each time the message is acquired, a new entry replaces this one."""

    __slots__ = ("block", "history", "index", "payload", "state", "enlistment")

    def __init__(self, payload: bytes, history: History | None, block: Block, index: int) -> None:
        self.payload = payload
        self.history = history
        self.block = block
        self.index = index
        self.state = ACQUIRED
        self.enlistment: object = None
        """The record of this delivery's part in a transaction (an ``Enlistment``), or None."""

    def ensure_history(self) -> History:
        """Return the history, creating it if necessary."""
        if self.history is None:
            self.history = History()
        return self.history

    def bar(self, consumer: int, live_consumers: Collection[int]) -> None:
        """Prevent redelivery to the consumer with this id.

        Ids that are not in ``live_consumers`` are removed now and then, so that ``History.barred`` stays small.
        """
        history = self.ensure_history()
        if history.barred is None:
            history.barred = set()
        elif len(history.barred) > len(live_consumers) + _STALE_BAR_SLACK:
            history.barred.intersection_update(live_consumers)
        history.barred.add(consumer)

    @property
    def position(self) -> Position:
        return (-self.block.level.priority, self.block.number, self.index)


class Block:
    """A run of consecutive slots in one level."""

    __slots__ = ("flags", "level", "listed", "live", "number", "slots", "times")

    def __init__(self, level: Level, number: int) -> None:
        self.level = level
        self.number = number
        self.slots: list[bytes | Entry | None] = []
        self.flags = bytearray()
        self.times = array("d")
        """When each slot was filled, in seconds since the epoch."""
        self.live = 0
        """The number of slots that still hold a message."""
        self.listed = [False] * 4
        """For each slot flag, whether this block is listed in ``level.blocks_with[flag]``."""


class BlockNumbers:
    """A sorted list of the numbers of the blocks that may have a slot with a certain flag.

    Only ``numbers[start:]`` is in use. A number stays listed after its block has lost the last such slot, until a
    search meets it and drops it.
    """

    __slots__ = ("numbers", "start")

    def __init__(self) -> None:
        self.numbers: list[int] = []
        self.start = 0

    def add(self, number: int) -> None:
        numbers = self.numbers
        if not numbers or number > numbers[-1]:
            numbers.append(number)
        elif self.start and number < numbers[self.start]:
            self.start -= 1
            numbers[self.start] = number
        else:
            insort(numbers, number, self.start)

    def drop(self, position: int) -> int:
        """Remove ``numbers[position]`` and return the next number's index. Removing the first is amortised O(1)."""
        if position != self.start:
            del self.numbers[position]
            return position
        self.start += 1
        if self.start == len(self.numbers):
            self.numbers.clear()
            self.start = 0
        elif self.start > 64 and self.start * 2 > len(self.numbers):
            del self.numbers[: self.start]
            self.start = 0
        return self.start

    def seek(self, number: int) -> int:
        """Return the index in ``numbers`` of the first block number that is at least ``number``."""
        return bisect_left(self.numbers, number, self.start)


class Level:
    """The slots of one priority, in arrival order. ``free``, ``barred`` and ``grouped`` count the slots by flag."""

    __slots__ = ("barred", "blocks", "blocks_with", "free", "grouped", "priority", "tail")

    def __init__(self, priority: int, first_block: int = 0) -> None:
        self.priority = priority
        self.free = 0
        self.barred = 0
        self.grouped = 0
        self.tail = Block(self, first_block)
        self.blocks: dict[int, Block] = {first_block: self.tail}
        self.blocks_with: list[BlockNumbers | None] = [None] * 4
        """For each flag, the blocks that may have such a slot. Created on first use."""

    def clear(self) -> None:
        """Free the messages of a deleted queue. Acquired entries can still report their position."""
        for block in self.blocks.values():
            block.slots = []
        self.blocks.clear()
        del self.tail

    @property
    def available(self) -> int:
        return self.free + self.barred + self.grouped

    def oldest_time(self) -> float | None:
        """Return when the oldest message arrived, whether or not it is available, or None if there is none."""
        for block in self.blocks.values():  # in arrival order; only the last can be empty
            if block.live:
                for item, time in zip(block.slots, block.times, strict=False):
                    if item is not None:
                        return time
        return None

    def append(self, item: bytes, now: float) -> None:
        """Append a plain message, available to every consumer."""
        block = self.tail
        slots = block.slots
        if len(slots) == BLOCK_SIZE:
            block = self._next_block()
            slots = block.slots
        block.times.append(now)
        slots.append(item)
        block.flags.append(FREE)
        block.live += 1
        self.free += 1
        if not block.listed[FREE]:
            self._list(block, FREE)

    def _list(self, block: Block, flag: int) -> None:
        numbers = self.blocks_with[flag] = self.blocks_with[flag] or BlockNumbers()
        numbers.add(block.number)
        block.listed[flag] = True

    def append_entry(self, payload: bytes, history: History, now: float) -> Entry:
        """Append a message that has a :class:`History`. It is unavailable until the caller calls :meth:`open`."""
        block = self.tail
        if len(block.slots) == BLOCK_SIZE:
            block = self._next_block()
        return self._add_entry(block, payload, history, now)

    def insert_entry(self, number: int, payload: bytes, history: History, now: float) -> Entry:
        """Like :meth:`append_entry`, but in a new block with an unused number below that of the level's first block."""
        block = self.blocks[number] = Block(self, number)
        return self._add_entry(block, payload, history, now)

    def _add_entry(self, block: Block, payload: bytes, history: History, now: float) -> Entry:
        entry = Entry(payload, history, block, len(block.slots))
        block.times.append(now)
        block.slots.append(entry)
        block.flags.append(CLOSED)
        block.live += 1
        return entry

    def take(self) -> Entry:
        """Acquire the first message that any consumer may take. There must be one."""
        numbers = self.blocks_with[FREE]
        assert numbers is not None
        while True:
            block = self.blocks.get(numbers.numbers[numbers.start])
            if block is not None:
                index = block.flags.find(FREE)
                if index >= 0:
                    break
                block.listed[FREE] = False
            numbers.drop(numbers.start)
        block.flags[index] = CLOSED
        self.free -= 1
        item = block.slots[index]
        if type(item) is bytes:
            entry = Entry(item, None, block, index)
        else:
            assert isinstance(item, Entry)
            entry = Entry(item.payload, item.history, block, index)
        block.slots[index] = entry
        return entry

    def entry_at(self, block: Block, index: int) -> Entry:
        """Create the entry for a message that is being acquired. Its slot must already be unavailable."""
        item = block.slots[index]
        if isinstance(item, Entry):
            entry = Entry(item.payload, item.history, block, index)
        else:
            assert item is not None
            entry = Entry(item, None, block, index)
        block.slots[index] = entry
        return entry

    def close(self, block: Block, index: int) -> None:
        """Make an available slot unavailable."""
        flag = block.flags[index]
        if flag == FREE:
            self.free -= 1
        elif flag == BARRED:
            self.barred -= 1
        else:
            self.grouped -= 1
        block.flags[index] = CLOSED

    def open(self, entry: Entry) -> None:
        """Make an entry available in its slot."""
        block, index, history = entry.block, entry.index, entry.history
        if history is not None and history.barred:
            flag = BARRED
            self.barred += 1
        elif history is not None and history.group is not None:
            flag = GROUPED
            self.grouped += 1
        else:
            flag = FREE
            self.free += 1
        block.slots[index] = entry.payload if history is None else entry
        block.flags[index] = flag
        if not block.listed[flag]:
            self._list(block, flag)

    def purge_plain(self) -> tuple[int, int]:
        """Remove all waiting plain messages, block by block. Return their number and total size."""
        messages = size = 0
        for block in list(self.blocks.values()):
            waiting = [item for item in block.slots if type(item) is bytes]
            if not waiting:
                continue
            messages += len(waiting)
            size += sum(map(len, waiting))
            for index, item in enumerate(block.slots):
                if type(item) is bytes:
                    block.slots[index] = None
                    block.flags[index] = CLOSED
            self.free -= len(waiting)
            block.live -= len(waiting)
            self._drop_if_empty(block)
        return messages, size

    def remove(self, block: Block, index: int) -> None:
        """Empty a slot whose flag is ``CLOSED``, and drop its block if that was the block's last message."""
        block.slots[index] = None
        block.live -= 1
        self._drop_if_empty(block)

    def _drop_if_empty(self, block: Block) -> None:
        if block.live:
            return
        if block is not self.tail:
            del self.blocks[block.number]
        elif len(block.slots) > 16:
            self._next_block()

    def _next_block(self) -> Block:
        old = self.tail
        if not old.live:
            del self.blocks[old.number]
        self.tail = block = Block(self, old.number + 1)
        self.blocks[block.number] = block
        return block

    def first(self, flag: int, number: int, index: int) -> tuple[Block, int] | None:
        """Return the block and index of the first slot with ``flag``, searching from ``index`` in block ``number``."""
        numbers = self.blocks_with[flag]
        if numbers is None:
            return None
        position = numbers.seek(number)
        while position < len(numbers.numbers):
            block = self.blocks.get(numbers.numbers[position])
            if block is not None:
                found = block.flags.find(flag, index if block.number == number else 0)
                if found >= 0:
                    return block, found
                if flag in block.flags:
                    position += 1
                    continue
                block.listed[flag] = False
            position = numbers.drop(position)
        return None

    def first_available(self, number: int, index: int) -> tuple[Block, int] | None:
        """Like :meth:`first`, but find any available slot, even one that only some consumers may take."""
        block = self.blocks.get(number)
        if block is not None:
            # Stripping the leading closed flags finds the first open one at C speed.
            rest = block.flags[index:].lstrip(_CLOSED_BYTE)
            if rest:
                return block, len(block.flags) - len(rest)
            number += 1
        found = self.first(FREE, number, 0) if self.free else None
        if self.barred:
            found = _earlier(found, self.first(BARRED, number, 0))
        if self.grouped:
            found = _earlier(found, self.first(GROUPED, number, 0))
        return found


def _earlier(first: tuple[Block, int] | None, second: tuple[Block, int] | None) -> tuple[Block, int] | None:
    if first is None or second is None:
        return first or second
    return min(first, second, key=lambda position: (position[0].number, position[1]))


class Arrival:
    """A message about to be enqueued, with the delivery options from its header, annotations and properties."""

    __slots__ = ("due", "group", "history", "payload", "priority")

    def __init__(
        self,
        payload: bytes,
        priority: int,
        history: History | None = None,
        due: float = 0.0,
        group: tuple[str, bool] | None = None,
    ) -> None:
        self.payload = payload
        self.priority = priority
        self.history = history
        self.due = due
        """When a delayed message becomes available, in seconds since the epoch, or 0 without a delay."""
        self.group = group
        """The group name, and whether this message closes the group."""

    def copy(self) -> Arrival:
        """Return a copy with an independent history, for another queue."""
        previous = self.history
        history = None if previous is None else History(previous.count, previous.expires)
        return Arrival(self.payload, self.priority, history, self.due, self.group)
