"""What a listener knows beyond the life of any one subscription.

A lost connection replaces every consumer, while the old handlers may still be running. Whatever the new consumers must
not forget is therefore kept here. Any thread may call any method. None of them waits: the caller does that.
"""

from __future__ import annotations

import threading
from bisect import bisect_left
from collections import OrderedDict, deque
from collections.abc import Hashable
from typing import NamedTuple, Protocol

from jmsish.app.policy import Progress

MAX_REMEMBERED = 10_000
_BATCH_LIMIT_SECONDS = 300.0


class Caller(Protocol):
    """Whoever makes a call of the handler."""

    def wake(self) -> None:
        """Have ``begin_call`` tried again."""


class Outage(NamedTuple):
    """A dependency has asked for no calls until ``until``, in monotonic seconds."""

    until: float
    reason: str


class _Waiter(NamedTuple):
    group: str | None
    is_paused: bool


class ListenerState:
    """The failed attempts, lost consumers, batch limit and running calls of the listeners that share a source.

    Args:
        concurrency: The most calls that may run at once.
    """

    def __init__(self, concurrency: int) -> None:
        self.subscribed_at: int | None = None
        """When the first subscription began, in milliseconds since the epoch."""
        self.outage: Outage | None = None
        """Lasts beyond its time, until one call has got through."""
        self.loss_count = 0
        """How many consumers have been lost."""
        self._concurrency = concurrency
        self._lock = threading.Lock()
        self._progress: OrderedDict[Hashable, tuple[int, Progress]] = OrderedDict()
        self._acknowledged: OrderedDict[Hashable, tuple[int, Progress]] = OrderedDict()
        self._loss_times: deque[int] = deque(maxlen=MAX_REMEMBERED)
        self._batch_limit: tuple[int, float] | None = None
        self._calls: dict[Caller, str | None] = {}
        self._busy_groups: set[str] = set()
        self._waiters: dict[Caller, _Waiter] = {}
        self._trial: Caller | None = None
        """The one call that finds out whether the outage is over."""
        self._pauses: dict[Caller, type] = {}

    # Lost consumers

    def record_loss(self, now: int) -> None:
        """Record that a consumer has ended in a way that a broker may count as a failed delivery."""
        with self._lock:
            self._loss_times.append(now)
            self.loss_count += 1

    def count_losses(self, since: int) -> int:
        """Return how many failed deliveries of one message this listener can have caused since a time.

        That is one for each lost consumer, even if the message never arrived: it may have been on its way.
        """
        with self._lock:
            return len(self._loss_times) - bisect_left(self._loss_times, since)

    # Attempts

    @property
    def has_progress(self) -> bool:
        return bool(self._progress)

    def remember(self, key: Hashable, progress: Progress, loss_count: int) -> None:
        """Keep a failed message's progress. Another unit may get the message before its holder notices a loss.

        ``loss_count`` is the one at the message's arrival, since its consumer may have been lost a moment ago.
        """
        with self._lock:
            _keep(self._progress, key, (loss_count, progress))

    def recall(self, key: Hashable, is_redelivered: bool) -> Progress | None:
        """Return the progress of a message that has come back."""
        with self._lock:
            entry = self._progress.get(key) or (self._acknowledged.get(key) if is_redelivered else None)
            # Without a loss since, the message is still in hand or gone, and this is another one with the same key.
            return entry[1] if entry is not None and entry[0] < self.loss_count else None

    def forget(self, key: Hashable, is_confirmed: bool) -> None:
        """Record that a message is done. If nothing has confirmed its acknowledgement, a loss can bring it back."""
        with self._lock:
            if (entry := self._progress.pop(key, None)) is not None and not is_confirmed:
                _keep(self._acknowledged, key, entry)

    # The batch limit

    def halve_batch(self, count: int, now: float) -> None:
        """Stay below a batch of ``count`` messages, which was blocked or refused. The target may only be full."""
        self._batch_limit = max(count // 2, 1), now + _BATCH_LIMIT_SECONDS

    def limit_batch(self, size: int, now: float) -> int:
        limit = self._batch_limit
        return size if limit is None or now >= limit[1] else min(size, limit[0])

    # Calls

    def begin_call(self, caller: Caller, group: str | None, now: float, is_paused: bool = False) -> bool:
        """Return whether a call may begin. If not, the caller keeps its place in line. ``end_call`` must follow.

        Args:
            caller: It is woken when it should try again, except at the end of an outage's time.
            group: The message's ``JMSXGroupID``.
            now: The monotonic time.
            is_paused: Whether the message's own call has reported an outage.
        """
        with self._lock:
            is_contended = self._waiters or self.outage is not None or len(self._calls) >= self._concurrency
            if is_contended or group in self._busy_groups:
                self._waiters.setdefault(caller, _Waiter(group, is_paused))
                if caller not in self._choose_callers(now):
                    return False
                del self._waiters[caller]
                if self.outage is not None:
                    self._trial = caller
            self._calls[caller] = group
            if group is not None:
                self._busy_groups.add(group)
            return True

    def end_call(self, caller: Caller, now: float, outage: Outage | None = None) -> None:
        """End a call, or leave the line. ``outage`` is the one that the call has reported, if any."""
        with self._lock:
            if (group := self._calls.pop(caller, None)) is not None:
                self._busy_groups.remove(group)
            if caller is self._trial:
                self._trial = None
                if self.outage is not None and self.outage.until <= now:  # else an older call has extended it
                    self.outage = None
            if outage is not None:
                self.outage = max(outage, self.outage or outage)
            if not self._waiters:
                return
            self._waiters.pop(caller, None)
            chosen = self._choose_callers(now)
        for each in chosen:
            each.wake()

    def _choose_callers(self, now: float) -> list[Caller]:
        """Return the waiting callers that may begin now."""
        room = self._concurrency - len(self._calls)
        if self.outage is not None:
            room = min(room, 1) if now >= self.outage.until and self._trial is None else 0
        if room <= 0:
            return []
        chosen: list[Caller] = []
        groups = set(self._busy_groups)
        # A paused message goes last, because the outage may be its own fault.
        for caller, waiter in sorted(self._waiters.items(), key=lambda item: item[1].is_paused):
            if waiter.group not in groups and len(chosen) < room:
                chosen.append(caller)
                if waiter.group is not None:
                    groups.add(waiter.group)
        return chosen

    # Pauses

    def begin_pause(self, caller: Caller, error: Exception) -> bool:
        """Record a pause. Return False if another message is already paused by the same class of error."""
        with self._lock:
            self._pauses.pop(caller, None)
            is_first = type(error) not in self._pauses.values()
            self._pauses[caller] = type(error)
            return is_first

    def end_pause(self, caller: Caller) -> None:
        with self._lock:
            self._pauses.pop(caller, None)


def _keep(entries: OrderedDict[Hashable, tuple[int, Progress]], key: Hashable, entry: tuple[int, Progress]) -> None:
    entries[key] = entry
    entries.move_to_end(key)
    if len(entries) > MAX_REMEMBERED:  # the oldest was probably settled, here or elsewhere
        entries.popitem(last=False)
