"""Take a snapshot of a queue's messages that later changes to the queue, the broker or its store cannot affect."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterator, Mapping
from tempfile import SpooledTemporaryFile
from typing import Final

from jmsish.broker.management.views import QueueView
from jmsish.broker.persistence.queue import StoredHistory
from jmsish.broker.queues.queue import Queue
from jmsish.embedded.server.driver import BrokerDriver

_MEMORY_BYTES: Final = 16 << 20
"""How many bytes of stored bodies a snapshot reads at a time, and keeps in memory."""


def take_snapshot(driver: BrokerDriver, find_queue: Callable[[], Queue], acquired: bool) -> Iterator[bytes]:
    """Return the encoded messages of a queue, leaving out those that are damaged in the store."""
    copies = _BodyCopies(driver)

    def list_messages() -> tuple[Iterator[bytes], dict[int, int]]:
        queue = find_queue()
        sizes = {
            history.body.id: history.body.size
            for payload, history in queue.messages(acquired)
            if isinstance(history, StoredHistory) and not (payload or history.body.data)
        }
        return QueueView(queue).payloads(acquired, copies.read), sizes

    # The disk is read outside the broker lock. If a message is consumed meanwhile, the list is out of date.
    while True:
        payloads, sizes = driver.call_when_current(list_messages)
        if copies.add(sizes):
            return payloads


class _BodyCopies:
    """Copies of stored bodies. Many go to a temporary file, because a stored queue can be larger than the memory."""

    def __init__(self, driver: BrokerDriver) -> None:
        self._driver = driver
        self._file = SpooledTemporaryFile(_MEMORY_BYTES)
        weakref.finalize(self, self._file.close)
        self._places: dict[int, tuple[int, int]] = {}
        """The offset and the size of each copy, by the body's id."""
        self._tried: set[int] = set()

    def add(self, sizes: Mapping[int, int]) -> bool:
        """Copy the bodies with these ids and sizes, trying each only once. Return whether all new ones were found."""
        new = [body_id for body_id in sizes if body_id not in self._tried]
        self._tried.update(new)
        batch: list[int] = []
        size = 0
        for body_id in new:
            batch.append(body_id)
            size += sizes[body_id]
            if size >= _MEMORY_BYTES or body_id == new[-1]:
                self._copy(batch)
                batch = []
                size = 0
        return all(body_id in self._places for body_id in new)

    def _copy(self, body_ids: list[int]) -> None:
        for body_id, data in self._driver.read_bodies(body_ids).items():
            self._places[body_id] = (self._file.tell(), len(data))
            self._file.write(data)

    def read(self, body_ids: list[int]) -> dict[int, bytes]:
        bodies = {}
        for body_id in body_ids:
            if body_id in self._places:
                offset, size = self._places[body_id]
                self._file.seek(offset)
                bodies[body_id] = self._file.read(size)
        return bodies
