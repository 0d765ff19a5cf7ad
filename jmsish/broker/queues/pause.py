"""Pause dispatch while a long job changes a queue in batches, over several broker steps.

Without the pause, a consumer could receive the second of two requeued messages before the first one is back.
"""

from __future__ import annotations

from collections.abc import Iterable

lazy from jmsish.broker.queues.queue import Queue


class DispatchPause:
    """Stops dispatch from a set of queues until it is lifted. Pauses on the same queue can overlap."""

    __slots__ = ("_queues",)

    def __init__(self, queues: Iterable[Queue] = ()) -> None:
        self._queues: dict[Queue, None] = {}
        for queue in queues:
            self.add(queue)

    def add(self, queue: Queue) -> None:
        if queue not in self._queues:
            self._queues[queue] = None
            queue.pauses += 1

    def lift(self) -> None:
        """End the pause. A queue that requested a dispatch meanwhile gets it in this step, unless still paused."""
        queues, self._queues = self._queues, {}
        for queue in queues:
            queue.pauses -= 1
            if queue.dirty and not queue.pauses:
                queue.host.wake(queue)
