"""The clock and the write-batching limits shared by both client drivers."""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress

from jmsish._util.real_time_deadline import RealTimeDeadline
from jmsish._util.time import monotonic
from jmsish.drivers.interfaces import ClientCore, SteppedClock
from jmsish.drivers.reentry import thread_states
from jmsish.errors import ConnectionLostError, JMSError

#: Buffered output is written once it reaches this size. A write costs about 5 µs, which is then shared by about 60
#: small messages.
COALESCE_BYTES = 16384

#: Output that needs no response is held back only if the last write was this recent. A single acknowledgement
#: therefore leaves at once, and a stream of them costs 1,000 writes a second.
COALESCE_SECONDS = 0.001

#: The threaded driver writes an open transaction's output once it reaches this size, which is about one packet: an
#: Ethernet frame carries 1,448 bytes of TCP payload.
LINGER_BYTES = 1400


def internal_error(context: str, cause: BaseException) -> ConnectionLostError:
    """Return the error that ends a connection after an unexpected exception, whose traceback it keeps."""
    error = ConnectionLostError(f"{context}: {cause!r}", scope="connection")
    error.__cause__ = cause
    return error


def ended_error(peer: str, failure: JMSError | None) -> ConnectionLostError:
    """Return the error for a wait on a connection that has ended.

    The stored ``failure`` is only its cause: each ``raise`` would extend its traceback and keep more frames alive.
    """
    if failure is None:
        return ConnectionLostError(f"connection to {peer} has ended", scope="connection")
    error = ConnectionLostError(
        str(failure), scope="connection", condition=failure.condition, description=failure.description
    )
    error.__cause__ = failure
    return error


class BaseDriver(ABC):
    """Keeps a connection's time: monotonic seconds, plus however far a test has advanced its virtual clock.

    Advancing the clock expires application timeouts. Sockets and heartbeats stay on real time, because a skipped day
    does not mean that the peer was silent.
    """

    #: A virtual clock stops at each subscriber's `deadline` while it advances. A client needs no such stops.
    deadline: float | None = None

    def __init__(self, core: ClientCore) -> None:
        self.core = core
        self.threads = thread_states()
        self.time: Callable[[], float] = monotonic
        self._stepped: SteppedClock | None = None
        self._clock_start = 0.0
        self._shift = 0.0
        self._pid = os.getpid()
        self._is_released = False

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked child. uWSGI forks without running Python's hooks, so clean-up must ask."""
        return os.getpid() != self._pid

    def _fail_inherited(self, peer: str) -> None:
        """Fail the core in a forked child, without calling any of the application's callbacks."""
        self.core.notifier.exception_listener = None
        if self.core.failure is None:
            text = f"the connection to {peer} belongs to the parent process; create a new one after fork"
            with suppress(Exception):  # a parent thread may have left the core half updated
                self.core.fail(ConnectionLostError(text, scope="connection"))
        self.core.calls.clear()

    @abstractmethod
    def release(self) -> None:
        """Close in the background, without a warning, once the sends have finished. Finalizers can call this."""

    def _fail_abandoned_sends(self) -> None:
        """Queue the callbacks of the sends that an abandoned connection gives up. Requires access to the core."""
        if self.core.is_sending:
            self.core.abort_close(ConnectionLostError("it was dropped without close()", scope="connection"))

    def follow(self, clock: object) -> None:
        """Track ``clock`` from now on if it is a virtual clock."""
        if isinstance(clock, SteppedClock):
            self._stepped = clock
            self._clock_start = clock()
            self.time = self._shifted_time
            clock.subscribe(self)

    @abstractmethod
    def time_passed(self) -> None:
        """Handle an advance of the virtual clock."""

    def _shifted_time(self) -> float:
        return monotonic() + self._shift

    def _unfollow(self) -> None:
        if self._stepped is not None:
            self._stepped.unsubscribe(self)

    def _update_shift(self) -> None:
        """Catch up with the virtual clock. Requires exclusive access to the core."""
        if self._stepped is not None:
            self._shift = self.core.clock_offset = self._stepped() - self._clock_start

    def _to_real_time(self, deadline: float | None) -> float | None:
        return deadline if deadline is None or type(deadline) is RealTimeDeadline else deadline - self._shift

    def _to_driver_time(self, deadline: float | None) -> float | None:
        return deadline + self._shift if type(deadline) is RealTimeDeadline else deadline
