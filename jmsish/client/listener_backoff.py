"""Delays a listener whose calls keep ending in a redelivery.

Without a delay, an outage of the listener's database would use up the broker's delivery limit of one message after
another. A call *fails* if its message goes back for redelivery, whether the listener has raised, rolled back or
recovered. The failures in a row are counted for each source, so that no sibling overtakes a consumer that waits.

    The call                                            The count                   Delay
    has succeeded, and its work is committed            ends                        no
    has left its message to a later call, in a batch    stays                       no
    has failed on a message's first delivery            starts again                no
    has failed on the second or third delivery          is at least that number     no
    has failed on a later or an uncounted redelivery    rises                       above `IMMEDIATE_RETRIES`

A run of bad messages with few attempts each therefore passes at full speed, in whatever order they come back.

The count does not start again once the messages are seen to fail elsewhere too. Competing consumers exchange their
messages at each failure, so they meet first deliveries throughout an outage, and would each give up several messages.
The message's own delivery count limits the delay, so that a message does not pay for the failures of earlier ones.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Hashable
from dataclasses import dataclass, field

from jmsish.client.interfaces import SourceReader
from jmsish.codec import DecodeError
from jmsish.codec.message import bare_offset, delivery_count_of

_log = logging.getLogger("jmsish.client")

IMMEDIATE_RETRIES = 3
_FIRST_DELAY = 0.010
_MAX_DELAY = 5.0
_MAX_REMEMBERED = 1024


def retry_delay(failures: int) -> float:
    """Return the seconds to wait after so many failures in a row."""
    if failures <= IMMEDIATE_RETRIES:
        return 0.0
    return min(_FIRST_DELAY * 2.0 ** min(failures - IMMEDIATE_RETRIES - 1, 64), _MAX_DELAY)


@dataclass
class Streak:
    """The failures in a row on one source."""

    count: int = 0
    retry_at: float = 0.0
    was_requested: bool = False
    """Whether the listener asked for the latest redelivery, rather than causing it by an exception."""
    _fails_elsewhere: bool = False
    _deliveries: dict[int, int] = field(default_factory=dict)
    """For the hash of each failed message, which of its deliveries failed last, by the broker's count."""

    def add_failure(self, payload: bytes) -> float:
        """Count a failure on a message, and return the delay in seconds."""
        key, delivery = _identify(payload)
        previous = self._deliveries.pop(key, 0)
        # A streak's first message proves nothing, because it may have failed before a restart.
        if self._deliveries and delivery > previous + 1:
            self._fails_elsewhere = True
        self._deliveries[key] = delivery
        if len(self._deliveries) > _MAX_REMEMBERED:
            del self._deliveries[next(iter(self._deliveries))]
        # Artemis, for example, leaves the count in a large message's header unchanged.
        is_uncounted = delivery == previous
        if is_uncounted or delivery > IMMEDIATE_RETRIES:
            self.count += 1
            limit = delivery + 1 if self._fails_elsewhere else delivery
            return retry_delay(self.count if is_uncounted else min(self.count, limit))
        if delivery == 1 and not self._fails_elsewhere:
            self.count = 0
        self.count = max(self.count, delivery)
        return 0.0

    def includes(self, payload: bytes) -> bool:
        return _identify(payload)[0] in self._deliveries


class ListenerBackoff:
    """Decides when the listeners of one session may be called again. Times are in monotonic seconds."""

    def __init__(self) -> None:
        self.streaks: dict[Hashable, Streak] = {}
        """The sources that have failures, by `source_key`."""
        self.payload: bytes | None = None
        """The message of the running call, as it was delivered. `ListenerSchedule` sets it."""
        self.next_retry: float | None = None
        """When the first of the consumers that `select` has left out is due. `ListenerSchedule` clears it."""
        self._has_failed = False

    def on_redelivery(self) -> None:
        """Note that received messages go back. Outside a listener's call, this has no effect."""
        self._has_failed = self.payload is not None

    def end_call(self, consumer: SourceReader, now: float, *, was_requested: bool, has_open_work: bool) -> None:
        """Count the call that has just ended.

        Args:
            consumer: The consumer whose listener was called.
            now: The current time.
            was_requested: See `Streak.was_requested`.
            has_open_work: Whether the consumer has messages that a later call can still commit or return.
        """
        # A closing consumer has no retry to delay.
        if self._has_failed and self.payload is not None and not consumer.closing:
            streak = self.streaks.setdefault(consumer.source_key, Streak())
            delay = streak.add_failure(self.payload)
            streak.retry_at = now + delay
            streak.was_requested = was_requested
            if delay == _FIRST_DELAY:
                text = "a message failed %d times in a row; delaying further retries on %s"
                _log.warning(text, streak.count, consumer.destination)
        elif self.streaks and not has_open_work:
            # Open work does not end a streak, because a later call of the same batch can still fail.
            self.forget(consumer.source_key)
        self.payload = None
        self._has_failed = False

    def select[C: SourceReader](self, ready: list[C], now: float) -> list[C]:
        """Return those of the consumers with a buffered message whose listener may be called, and set `next_retry`."""
        for source_key, streak in self.streaks.items():
            siblings = [each for each in ready if each.source_key == source_key]
            if siblings and streak.retry_at > now:
                self.next_retry = min(streak.retry_at, self.next_retry or math.inf)
                ready = [each for each in ready if each not in siblings]
            elif len(siblings) > 1:
                # On RabbitMQ, a sibling keeps its later message, which has then arrived before the redelivery.
                retries = [each for each in siblings if streak.includes(each.buffer[0].payload)] or siblings
                ready = [each for each in ready if each in retries or each not in siblings]
        return ready

    def end_delay(self, source_key: Hashable) -> None:
        """Allow the next call at once, and keep the count."""
        if source_key in self.streaks:
            self.streaks[source_key].retry_at = 0.0

    def forget(self, source_key: Hashable) -> None:
        self.streaks.pop(source_key, None)


def _identify(payload: bytes) -> tuple[int, int]:
    """Return the hash of the bare message, which no redelivery alters, and the number of this delivery, from 1."""
    try:
        return hash(payload[bare_offset(payload) :]), delivery_count_of(payload) + 1
    except DecodeError:  # Received with `include_unreadable`.
        return hash(payload), 1
