"""Forms and splits the lists of a listener with ``list_size``. No I/O, no clock.

A list is a hopeful first try. Whatever goes wrong with it counts against no message, and leads to shorter lists. A
message that is alone has the retries, the pauses and the dead letter of any other listener.

    Event                                            Method      Result
    a first delivery arrives                         add         it joins the list, up to the size and the bytes
    a redelivery arrives                             add         it ends the list, and goes alone afterwards
    the handler fails                                on_failure  each half is tried, in order
    ... because a dependency is down                 on_failure  the first message pauses alone, and the rest follows
"""

from __future__ import annotations

import math
from collections.abc import Callable

from jmsish.app.history import FIRST_DELIVERY
from jmsish.app.job import Job


def may_join_list(job: Job) -> bool:
    """Return whether a message may share a call. A redelivery may be the one that has crashed a process."""
    return job.history is FIRST_DELIVERY


class ListPlan:
    """One list, from its first message until all of its parts have been tried.

    Args:
        size: The listener's ``list_size``.
        max_bytes: The list is full once its messages have this many bytes. None is unlimited.
        due_at: When the list stops waiting for more messages, on the worker's clock.
    """

    def __init__(self, size: int, max_bytes: int | None, due_at: float) -> None:
        self.room = size
        """How many more messages may join."""
        self.due_at = due_at
        self.redelivery: Job | None = None
        """The message that has ended the list, and comes after it."""
        self._free_bytes = math.inf if max_bytes is None else max_bytes
        self._parts: list[list[Job]] = [[]]  # the next one to try is the last

    def add(self, job: Job) -> None:
        """Take the next message from the broker. Call this only while there is ``room``."""
        if not may_join_list(job):
            self.redelivery, self.room = job, 0
            return
        self._parts[0].append(job)
        self._free_bytes -= len(job.delivery.payload)
        self.room = self.room - 1 if self._free_bytes > 0 else 0

    def take_next(self, leaves_out: Callable[[Job], bool]) -> list[Job]:
        """Remove and return the next part to try, without the messages that ``leaves_out`` has disposed of.

        The result is empty once all parts have been taken.
        """
        while self._parts:
            if part := [job for job in self._parts.pop() if not leaves_out(job)]:
                return part
        return []

    def on_failure(self, part: list[Job], is_outage: bool) -> None:
        """Split a part of several messages that has failed."""
        split = 1 if is_outage else len(part) // 2
        self._parts += part[split:], part[:split]
