"""Emulates the order of delayed messages on Apache Artemis."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from jmsish.broker.persistence.queue import StoredQueue
from jmsish.broker.queues.entries import Arrival, Entry, History, Level
from jmsish.broker.queues.queue import Queue

_BATCH_BLOCKS: Final = 1 << 32
"""The block numbers that are reserved for the messages that fall due together."""


class ArtemisQueue(Queue):
    """Puts a delayed message ahead of the others of its priority when it is due.

    A *batch* is the messages that one timer finds due. They keep their order, and go ahead of the earlier batches.
    """

    first_block = _BATCH_BLOCKS * _BATCH_BLOCKS
    _batch_start = first_block
    _next_block = first_block
    _is_releasing = False

    def on_timer(self, now: float) -> None:
        self._start_batch()
        super().on_timer(now)

    def add(self, arrival: Arrival) -> None:
        if 0.0 < arrival.due <= self.host.now():  # Artemis schedules even a message that arrives late.
            self._start_batch()
            with self._releasing():
                super().add(arrival)
        else:
            super().add(arrival)

    def release_delayed(self, arrival: Arrival) -> None:
        with self._releasing():
            super().release_delayed(arrival)

    def _start_batch(self) -> None:
        self._batch_start -= _BATCH_BLOCKS
        self._next_block = self._batch_start

    @contextmanager
    def _releasing(self) -> Iterator[None]:
        was_releasing = self._is_releasing
        self._is_releasing = True
        try:
            yield
        finally:
            self._is_releasing = was_releasing

    def enqueue(self, arrival: Arrival) -> None:
        if self._is_releasing and arrival.history is None:
            arrival.history = History()  # Without one, the message would bypass `_add_entry`.
        super().enqueue(arrival)

    def _add_entry(self, level: Level, payload: bytes, history: History) -> Entry:
        if not self._is_releasing:
            return super()._add_entry(level, payload, history)
        entry = level.insert_entry(self._next_block, payload, history, self.host.now())
        self._next_block += 1
        self._notify_searches(entry.position)
        return entry


class StoredArtemisQueue(ArtemisQueue, StoredQueue):
    """The queue of a broker that has a message store, which records a due message at the tail."""
