"""Forms and splits the lists of a listener with ``list_size``. No I/O, no clock.

A list is a hopeful first try. Whatever goes wrong with it counts against no message, and leads to shorter lists. A
message that is alone has the retries, the pauses and the dead letter of any other listener.

    Event                                        Method           Result
    a first delivery arrives                     add              it joins the list, up to the size and the bytes
    a redelivery arrives                         add              it ends the list, and goes alone afterwards
    a delayed copy arrives                       add_retry        it goes alone afterwards, and the list goes on filling
    the handler fails                            halve            each half is tried, in order
    ``context.fail`` pauses several messages     on_pause         they form a part, as if their call had raised
    the first message is due for a dead letter   set_first_apart  it goes alone, and the rest follows

A pause does not show its cause, so ``on_pause`` tries the explanations in turn. The first row that applies decides:

    Pause                                        Likely cause                     After the wait
    with ``retry_after``, up to three in a row   a rate limit                     the same part is tried again
    the list's first other pause                 an outage                        the first message goes alone
    any later pause                              one message, or the length       each half is tried, without repeats
"""

from __future__ import annotations

import math
from collections.abc import Callable
from itertools import takewhile
from typing import NamedTuple

from jmsish.app.history import FIRST_DELIVERY
from jmsish.app.job import Job
from jmsish.app.policy import Cause, ClaimHeld

# A rate limit may allow one call after each wait, which a single message must not use up. One repeat would be too few,
# because another process can take that call first.
_MAX_REPEATS = 3


def may_join_list(job: Job) -> bool:
    """Return whether a message may share a call. A redelivery may be the one that has crashed a process."""
    return job.history is FIRST_DELIVERY


def list_next_calls(failed: list[Job]) -> list[Job]:
    """Return the failed messages that may be tried now. A paused one waits for those ahead, and holds up the rest."""
    return list(takewhile(lambda job: not job.is_paused, failed)) or failed[:1]


def is_pausing(job: Job) -> bool:
    """Return whether a message's failure is a pause that it can wait out for the rest of its list."""
    assert job.failure is not None
    # With a ``max_pause`` of 0, the policy would dead-letter the message, which may be innocent.
    may_pause = job.listener.policy.max_pause != 0 or isinstance(job.failure.error, ClaimHeld)
    return job.failure.cause is Cause.UNAVAILABLE and may_pause


class Part(NamedTuple):
    """The messages of a list that are tried in one call."""

    jobs: list[Job]
    repeats: int = _MAX_REPEATS
    """How often the part may still be tried as it is after a pause with ``retry_after``."""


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
        self.retries: list[Job] = []
        """The delayed copies that have arrived among the list's messages."""
        self._size = size
        self._free_bytes = math.inf if max_bytes is None else max_bytes
        self._parts = [Part([])]
        """The parts to try, of which the last is next."""
        self._has_had_outage = False

    def add(self, job: Job) -> None:
        """Take the next message from the broker. Call this only while there is ``room``."""
        if not may_join_list(job):
            self.redelivery, self.room = job, 0
            return
        self._parts[0].jobs.append(job)
        self.room -= 1
        self._count_bytes(job)

    def add_retry(self, job: Job) -> None:
        """Take a delayed copy, which has no place in the queue's order. As many may wait as a list has messages."""
        self.retries.append(job)
        if len(self.retries) >= self._size:
            self.room = 0
        self._count_bytes(job)

    def _count_bytes(self, job: Job) -> None:
        self._free_bytes -= len(job.delivery.payload)
        if self._free_bytes <= 0:
            self.room = 0

    @property
    def has_parts(self) -> bool:
        return bool(self._parts)

    def take_next(self, leaves_out: Callable[[Job], bool]) -> Part | None:
        """Remove and return the next part to try, without the messages that ``leaves_out`` has disposed of."""
        while self._parts:
            part = self._parts.pop()
            if jobs := [job for job in part.jobs if not leaves_out(job)]:
                return Part(jobs, part.repeats)
        return None

    def repeat(self, part: Part) -> None:
        self._parts.append(part)

    def halve(self, part: Part, repeats: int = _MAX_REPEATS) -> None:
        middle = len(part.jobs) // 2
        self._parts += Part(part.jobs[middle:], repeats), Part(part.jobs[:middle], repeats)

    def set_first_apart(self, part: Part) -> None:
        self._parts += Part(part.jobs[1:]), Part(part.jobs[:1])

    def on_pause(self, part: Part, has_retry_after: bool) -> None:
        """Choose how to go on with a part of several messages whose call has paused."""
        if has_retry_after and part.repeats:
            self.repeat(Part(part.jobs, part.repeats - 1))
        elif self._has_had_outage:
            self.halve(part, repeats=0)
        else:
            self._has_had_outage = True
            self.set_first_apart(part)
