"""Runs a sans-I/O broker in the threads that supply its input.

A thread appends its bytes to the *inbox*, a queue shared by all connections, and tries the broker lock. If it gets the
lock, it runs one *round* for all connections: input, dispatch, timers and output. It then releases the lock and wakes
each *outlet* (the socket or pipe that carries a connection's output) that has new data.

A thread that does not get the lock returns at once. Its input is not stranded: it was appended before the holder
released the lock, and the holder checks the inbox again after releasing it.

Large socket input is processed in short time *slices*, so that other connections get a turn; the part that still waits
is the connection's *backlog*. Work left over from a round is passed to the timer thread by setting the alarm to 0.
"""

from __future__ import annotations

import logging
import threading
import weakref
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from types import BuiltinFunctionType
from typing import Any, cast

from jmsish._util.time import monotonic
from jmsish.drivers import vm_registry
from jmsish.drivers.deferred_logs import deferred, emit_deferred
from jmsish.drivers.forks import brokers
from jmsish.drivers.interfaces import BrokerCore, ServerConnection, SteppedClock, as_stepped_clock
from jmsish.drivers.reentry import HOLDING_LOCK, thread_states
from jmsish.drivers.threads import log_exception
from jmsish.drivers.transports.base import Outlet, wake_all
from jmsish.drivers.transports.pipe import PipeEnd
from jmsish.embedded.server.alarm import Alarm
from jmsish.embedded.server.scheduler import (
    CONTENTION_WINDOW,
    NON_BLOCKING,
    ROUND,
    SLICE,
    SMALL_INPUT,
    UNCONTENDED_SLICE,
    BlockedConnections,
    ConnectionEntry,
    DeadlineHeap,
    InputBacklog,
)
from jmsish.embedded.server.worker_pool import BlockingTasks
from jmsish.errors import ConnectionLostError, IllegalStateError, JMSError

_log = logging.getLogger("jmsish.broker")


# Seconds before the broker's timers are retried after an error.
_RETRY_DELAY = 1.0


# Rounds that one caller runs before the timer thread takes over. Without a limit, one client's send would not return
# while other clients kept the broker busy.
_MAX_ROUNDS = 16

# Steps for the work that a jump of the clock has made due. Without a limit, a step that fails would keep the lock.
_MAX_STEPS_AFTER_JUMP = 1000


class BrokerDriver:
    """Owns a broker's lock and timers, and moves bytes between the broker and its transports.

    ``clock`` returns wall-clock seconds and governs messages and transactions. Connection timers and the broker's
    ``network_timers`` use ``time.monotonic``. Timers run in the I/O thread if there is one, otherwise in a thread
    started on demand.
    """

    def __init__(self, broker: BrokerCore, *, name: str, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._stepped: SteppedClock | None = as_stepped_clock(clock)
        self._clock_jumps_unannounced = self._stepped is None and not isinstance(clock, BuiltinFunctionType)
        self._deadlines = DeadlineHeap()
        self._deadline: float | None = 0.0  # the timers of recovered messages may be due already
        self._alarm = Alarm(self._on_alarm, f"jmsish-broker-{name}-time", self.fail)
        self.name = name
        self._broker = broker
        self._lock = threading.Lock()
        # The thread that holds the lock. It is cleared in the same block that releases the lock, because an interrupt
        # can arrive at any call between the two, and would leave that thread locked out of the broker.
        self._owner: int | None = None
        self._threads = thread_states()
        self._inbox: deque[tuple[ConnectionEntry, bytes | None]] = deque()
        self._entries: dict[ServerConnection, ConnectionEntry] = {}
        self._backlogged: dict[ConnectionEntry, None] = {}  # ordered set of connections with unprocessed input
        self._blocked = BlockedConnections()
        self._dispatch_pending = False  # the last dispatch ran out of time
        self._contended_until = 0.0  # until this time, connections are competing, so use the shorter time slice
        self.on_backlog: Callable[[], None] = lambda: None
        """Wakes the thread that calls ``process_backlog``. Thread-safe."""
        self.io_pending: Callable[[], bool] = lambda: False
        """Reports whether the I/O thread has other work waiting."""
        self.failure: str | None = None
        """Why the broker stopped by itself, or None."""
        self.on_failure: Callable[[], None] = lambda: None
        """Called once ``failure`` is set, in the thread that failed. It must not block."""
        self._stopped = False
        self._disowned = False
        self.tasks = BlockingTasks(name, self.call)
        weakref.finalize(self, self._alarm.stop).atexit = False
        if self._stepped is not None:
            self._stepped.subscribe(self)
        brokers.add(self)

    # Connections.

    def connect(self, peer: str, identity: str | None = None) -> PipeEnd:
        """Open a trusted in-process connection and return the client's end."""
        end = PipeEnd(peer)
        entry = self.open(end, trusted=True, identity=identity, peer=peer)
        end.connect(partial(self.feed, entry))
        return end

    def open(
        self,
        outlet: Outlet,
        *,
        trusted: bool,
        identity: str | None = None,
        peer: str = "",
        certificate: Mapping[str, Any] | None = None,
        exposed: bool = False,
        resume: Callable[[], None] | None = None,
        role: str | None = None,
    ) -> ConnectionEntry:
        """Accept a connection whose output goes to ``outlet``.

        With ``resume``, input is processed in time slices. The transport should stop reading while the returned entry
        has a backlog. ``resume`` is called from any thread, under the broker lock, once the backlog is empty. The other
        arguments are passed to the broker's ``accept``.
        """
        entry = self.adopt(
            outlet,
            lambda: self._broker.accept(
                trusted=trusted, identity=identity, peer=peer, certificate=certificate, exposed=exposed, role=role
            ),
            resume,
        )
        assert entry is not None
        return entry

    def adopt(
        self, outlet: Outlet, factory: Callable[[], ServerConnection | None], resume: Callable[[], None] | None = None
    ) -> ConnectionEntry | None:
        """Call ``factory`` under the broker lock and register its connection. Return None if it returns None."""

        def enter() -> ConnectionEntry | None:
            if self._stopped:
                raise ConnectionLostError(f"the broker {self.name!r} is stopped")
            connection = factory()
            if connection is None:
                return None
            entry = ConnectionEntry(connection, outlet, None if resume is None else InputBacklog(resume))
            self._entries[entry.connection] = entry
            self._inbox.append((entry, None))  # collect its first deadline and any initial output
            return entry

        return self.call(enter)

    def feed(self, entry: ConnectionEntry, data: bytes | None) -> None:
        """Process input for a connection. ``b""`` means end of input; None means that its outlet has room again."""
        self._inbox.append((entry, data))
        self.pump()

    def enqueue(self, entry: ConnectionEntry, data: bytes | None) -> None:
        """Queue input like ``feed``, without processing it. The caller must ``pump`` afterwards."""
        self._inbox.append((entry, data))

    # Processing.

    def pump(self) -> None:
        """Process the inbox, or leave it to the thread that holds the lock."""
        if self._pump(False):
            self._alarm.set(0.0)
        if self._backlogged:
            self.on_backlog()

    def pump_briefly(self) -> None:
        """Process the inbox with a time limit on dispatch. The caller must run ``process_backlog`` soon."""
        self._pump(True)

    def _pump(self, time_limited: bool) -> bool:
        """Run up to ``_MAX_ROUNDS`` rounds and return whether input remains."""
        inbox = self._inbox
        try:
            for _ in range(_MAX_ROUNDS):
                if not inbox or not self._round(time_limited):
                    return False
            return bool(inbox)
        except BaseException:
            # Other threads rely on this one to process their input. After an interrupt, the timer thread does.
            self._alarm.set(0.0)
            raise

    def process_backlog(self) -> float | None:
        """Process the inbox, due timers and part of the backlog.

        Returns:
            Seconds until the next call is needed, or None if no work remains.
        """
        is_due = self._alarm.take_due()
        more = self._pump(True)
        if not (is_due or more or self._backlogged or self._dispatch_pending):
            return None
        if not self._round(True, include_backlog=True):
            if is_due:
                self._alarm.set(0.0)
            return ROUND / 8
        return 0.0 if self._backlogged or self._dispatch_pending or self._inbox else None

    def _round(self, time_limited: bool, include_backlog: bool = False) -> bool:
        """Run one round, or return False if another thread holds the lock."""
        to_wake: dict[Outlet, None] = {}
        taken: list[bool] = []
        thread = threading.get_ident()
        state = self._threads.current
        outer_duty = state.duty
        try:
            try:
                state.duty = HOLDING_LOCK
                taken.extend(map(self._lock.acquire, NON_BLOCKING))
                if not taken[0]:
                    return False
                self._owner = thread
                self._serve(to_wake, time_limited, include_backlog)
            finally:
                state.duty = outer_duty
                if taken and taken[0]:
                    self._owner = None
                    self._lock.release()
                    if deferred:
                        emit_deferred()
        finally:
            if to_wake:
                wake_all(to_wake)
        return True

    def start_store(self) -> None:
        """Begin writing changes to the store. Overridden for a broker with a store."""

    def sync(self) -> None:
        """Wait until all changes so far are stored. Overridden for a broker with a store."""

    def read_bodies(self, body_ids: Sequence[int]) -> dict[int, bytes]:
        """Read message bodies that are only on disk, by ID. Overridden for a broker with a store."""
        return {}

    def call[T](self, function: Callable[[], T]) -> T:
        """Run ``function`` under the broker lock, then process its effects.

        Raises:
            IllegalStateError: The call would deadlock because this thread is already inside the broker (in its clock
                or a signal handler), or the broker belongs to the parent of this forked process.
        """
        if self._disowned:
            raise IllegalStateError(
                f"the broker {self.name!r} belongs to the parent process; create a new one after fork"
            )
        thread = threading.get_ident()
        if self._owner == thread:
            raise IllegalStateError("cannot make this call from inside the broker: it would deadlock")
        to_wake: dict[Outlet, None] = {}
        state = self._threads.current
        outer_duty = state.duty
        try:
            try:
                state.duty = HOLDING_LOCK
                with self._lock:
                    self._owner = thread
                    try:
                        return self._run(function, to_wake)
                    finally:
                        self._owner = None
            finally:
                state.duty = outer_duty
                wake_all(to_wake)
                self.pump()
                if deferred:
                    emit_deferred()
        except Exception:
            raise
        except BaseException:
            self._alarm.set(0.0)  # after an interrupt, the timer thread processes the remaining input
            raise

    def call_when_current[T](self, function: Callable[[], T]) -> T:
        """Run an application's request like ``call``, but after all the work that a jump of its clock has made due.

        ``call`` only starts that work, which can take many steps or need the disk.
        """
        if self._clock_jumps_unannounced:
            self.time_passed()
        return self.call(function)

    def _run[T](self, function: Callable[[], T], to_wake: dict[Outlet, None]) -> T:
        try:
            if self._deadline is not None and self._has_passed(self._deadline):
                self._serve(to_wake)
            return function()
        finally:
            self._serve(to_wake)

    def _serve(self, to_wake: dict[Outlet, None], time_limited: bool = False, include_backlog: bool = False) -> None:
        """Run one round under the lock, adding outlets with new output to ``to_wake``.

        ``touched`` collects the connections whose input or timers the round handles. They are aborted if it fails.
        """
        touched: list[ConnectionEntry] = []
        try:
            if self._deadline is not None and self._has_passed(self._deadline):
                self._catch_up(touched, to_wake)
            self._receive(touched, to_wake)
            if include_backlog:
                self._receive_backlog(touched, to_wake)
            self._dispatch(touched, to_wake, time_limited)
        except BaseException:
            # An interrupt such as Ctrl-C left the round half done. Abort its connections, so that their clients do not
            # wait forever for a response.
            for entry in touched:
                self._abort(entry, to_wake)
            self._broker.interrupted()
            for entry in self._entries.values():  # any other connection may have uncollected output
                to_wake[entry.outlet] = None
                self._inbox.append((entry, None))
            self._alarm.set(0.0)  # the timer thread processes the inbox
            raise

    def _dispatch(self, touched: list[ConnectionEntry], to_wake: dict[Outlet, None], time_limited: bool) -> None:
        end = monotonic() + SLICE
        self._dispatch_pending = False
        with_output = self._step(touched, to_wake)
        self._collect(with_output, to_wake)
        now = monotonic()
        self._run_connection_timers(touched, with_output, to_wake, now)
        wall = self._run_broker_timers(now)
        network_timers = self._broker.network_timers
        if network_timers.heap:
            self._run_network_timers(now)
        # Timers and collected output may unblock more dispatch. The loop ends because full outlets are paused.
        while self._collect(self._step(touched, to_wake), to_wake):
            if time_limited and monotonic() >= end:
                self._dispatch_pending = True  # continue after the next round of I/O
                break
        # Those steps may have set timers. The same time finds their deadline, and makes no further timer due.
        if wall is not None:
            self._run_broker_timers(now, wall)
        if network_timers.heap:
            self._run_network_timers(now)
        for entry in self._blocked.entries and self._blocked.take_unblocked():
            self._backlogged[entry] = None
        if self._broker.unfinished:
            self._alarm.set(0.0)
        if self._broker.auth_steps or self._broker.dials:
            self.tasks.submit_from(self._broker)
        for entry in touched:
            if not entry.removed and (entry.eof_delivered or entry.connection.closed):
                self._finish(entry, to_wake)
        if self._stopped:
            for entry in list(self._entries.values()):
                self._finish(entry, to_wake)

    def _receive(self, touched: list[ConnectionEntry], to_wake: dict[Outlet, None]) -> None:
        inbox = self._inbox
        for _ in range(len(inbox)):
            entry, data = inbox[0]
            if not entry.removed:
                touched.append(entry)  # before the pop, so that an interrupt cannot lose input unnoticed
            inbox.popleft()
            if entry.removed:
                continue
            try:
                if data is None:
                    entry.outlet.paused = False
                    self._collect((entry.connection,), to_wake)
                    if entry.backlog is not None and entry.backlog.chunks:
                        self._backlogged[entry] = None
                elif entry.backlog is None or (
                    len(data) <= SMALL_INPUT and not entry.backlog.chunks and not entry.is_blocked
                ):
                    if self._backlogged:
                        self._contended_until = monotonic() + CONTENTION_WINDOW
                    self._pass_input(entry, data)
                else:
                    self._pass_sliced(entry, entry.backlog, data)
            except Exception:
                self._abort(entry, to_wake)

    def _pass_input(self, entry: ConnectionEntry, data: bytes) -> None:
        if data:
            entry.connection.receive(data)
        else:
            entry.eof_delivered = True
            entry.connection.receive_eof()

    def _pass_sliced(self, entry: ConnectionEntry, backlog: InputBacklog, data: bytes) -> None:
        """Add input to the backlog, and process one slice now unless any connection's backlog is already waiting."""
        is_first = not backlog.chunks and not self._backlogged
        backlog.put(data)
        entry.eof_queued = entry.eof_queued or not data
        if self._blocked.defer(entry):
            return
        if is_first and data:
            backlog.process_slice(entry.connection.receive, self._slice())
        if backlog.chunks:
            self._backlogged[entry] = None
        else:
            backlog.resume()  # the I/O thread may have seen the backlog and paused

    def _slice(self) -> float:
        return SLICE if monotonic() < self._contended_until else UNCONTENDED_SLICE

    def _receive_backlog(self, touched: list[ConnectionEntry], to_wake: dict[Outlet, None]) -> None:
        """Process backlogs round-robin, a slice at a time, until time runs out or other work arrives."""
        end = monotonic() + ROUND
        backlogged = self._backlogged
        while backlogged:
            entry = next(iter(backlogged))
            del backlogged[entry]
            backlog = entry.backlog
            if backlog is None or entry.removed or self._blocked.defer(entry):
                continue
            touched.append(entry)
            try:
                if entry.connection.closed:
                    backlog.chunks.clear()  # discard it, so that the socket can be drained
                elif backlog.chunks and not backlog.chunks[0]:
                    backlog.chunks.clear()
                    self._pass_input(entry, b"")
                elif backlog.chunks:
                    backlog.process_slice(entry.connection.receive, self._slice())
            except Exception:
                self._abort(entry, to_wake)
            if backlog.chunks:
                backlogged[entry] = None
            else:
                backlog.resume()
            if monotonic() >= end or self._inbox or self.io_pending():
                return

    def _step(self, touched: list[ConnectionEntry], to_wake: dict[Outlet, None]) -> Sequence[ServerConnection]:
        try:
            return self._broker.step()
        except Exception:
            # A bug in the broker. Abort the connections whose input triggered it rather than leave them waiting, and
            # keep serving the others.
            for entry in touched:
                self._abort(entry, to_wake)
            return ()

    def _collect(self, connections: Sequence[ServerConnection], to_wake: dict[Outlet, None]) -> bool:
        """Move output to the outlets and return whether there was any."""
        taken = False
        for connection in connections:
            entry = self._entries.get(connection)
            if entry is None:
                continue
            outlet = entry.outlet
            try:
                if outlet.delivered - outlet.consumed > self._broker.high_water and entry.pause_output():
                    continue
                data = connection.take_output()
                if data:
                    outlet.deliver(data)
                    to_wake[outlet] = None
                    taken = True
                if connection.closed:
                    self._finish(entry, to_wake)
            except Exception:
                self._abort(entry, to_wake)
        return taken

    def _finish(self, entry: ConnectionEntry, to_wake: dict[Outlet, None]) -> None:
        """Remove a connection, deliver its final output and end its outlet."""
        entry.removed = True
        if entry.backlog is not None:
            entry.backlog.chunks.clear()
        self._deadlines.forget(entry)
        self._entries.pop(entry.connection, None)
        try:
            data = entry.connection.take_output()
            if data:
                entry.outlet.deliver(data)
        except Exception:
            log_exception(
                _log, "internal error in broker %r while collecting final output for %s", self.name, entry.connection
            )
        entry.outlet.end()
        to_wake[entry.outlet] = None
        entry.backlog = None
        del entry.connection, entry.outlet  # break reference cycles; the deadline heap may still hold the entry

    def _abort(self, entry: ConnectionEntry, to_wake: dict[Outlet, None]) -> None:
        """End a connection after an internal error, so that the broker requeues its unsettled messages."""
        if entry.removed:
            return
        log_exception(_log, "internal error in broker %r; closing the connection %s", self.name, entry.connection)
        try:
            if not entry.eof_delivered:
                entry.connection.receive_eof()
        except Exception:
            log_exception(_log, "another error occurred while closing that connection")
        self._finish(entry, to_wake)

    def is_reentered(self) -> bool:
        """Return whether this thread is already inside the broker."""
        return self._owner == threading.get_ident()

    # Timers.

    def pump_later(self) -> None:
        """Have the timer thread process the inbox."""
        self._alarm.set(0.0)

    def delegate_timers(self, wake: Callable[[], None]) -> None:
        """Let the I/O thread run the timers, by calling ``process_backlog`` at ``due``.

        ``wake`` is called when ``due`` moves earlier. A separate timer thread would hold the broker lock while it
        competed with the I/O thread for the GIL.
        """
        self._alarm.delegate(wake)

    @property
    def due(self) -> float:
        """The next timer deadline, in ``time.monotonic`` seconds."""
        return self._alarm.at

    def _run_connection_timers(
        self,
        touched: list[ConnectionEntry],
        with_output: Sequence[ServerConnection],
        to_wake: dict[Outlet, None],
        now: float,
    ) -> None:
        """Fire due timers and set the alarm. Connections that had input or output may have new deadlines."""
        self._deadlines.compact(len(self._entries))
        for entry in {*touched, *map(self._entries.get, with_output)}:
            if entry is not None and not entry.removed:
                self._tick(entry, now, to_wake)
        while (due := self._deadlines.pop_due(now)) is not None:
            touched.append(due)
            self._tick(due, now, to_wake)
        if (at := self._deadlines.earliest) < self._alarm.at:
            self._alarm.set(at)

    def _run_network_timers(self, now: float) -> None:
        """Fire the broker's monotonic timers that are due, and set the alarm."""
        try:
            at = self._broker.network_timers.fire_due(now)
        except Exception:
            log_exception(_log, "error in the timers of broker %r", self.name)
            at = now + _RETRY_DELAY
        if at is not None and at < self._alarm.at:
            self._alarm.set(at)

    def _has_passed(self, deadline: float) -> bool:
        try:
            return self._clock() >= deadline
        except Exception:
            return False  # the round reads the clock again, and logs the error

    def _catch_up(self, touched: list[ConnectionEntry], to_wake: dict[Outlet, None]) -> None:
        """Bring the messages' time up to date before a request, because the alarm can be late and a clock can jump."""
        self._run_broker_timers(monotonic())
        # A timer may only start its work. In real time, long work takes turns with the requests.
        for _ in range(_MAX_STEPS_AFTER_JUMP if self._clock_jumps_unannounced else 1):
            self._collect(self._step(touched, to_wake), to_wake)
            if not self._broker.unfinished:
                break

    def _run_broker_timers(self, now: float, wall: float | None = None) -> float | None:
        """Fire the timers due at ``wall``, or at the clock's time, and set the alarm. Return that time, or None."""
        try:
            if wall is None:
                wall = self._clock()
            self._deadline = self._broker.tick(wall)
        except Exception:
            log_exception(_log, "error in the timers or clock of broker %r", self.name)
            self._deadline = None
            self._alarm.set(now + _RETRY_DELAY)
            return None
        if self._deadline is not None and self._stepped is None:
            at = now + self._deadline - wall
            if at < self._alarm.at:
                self._alarm.set(at)
        return wall

    def _tick(self, entry: ConnectionEntry, now: float, to_wake: dict[Outlet, None]) -> None:
        try:
            due = entry.connection.tick(now)
        except Exception:
            self._abort(entry, to_wake)
            return
        if due is not None:
            self._deadlines.schedule(entry, due)

    def _on_alarm(self) -> None:
        self.call(lambda: None)

    @property
    def deadline(self) -> float | None:
        """The broker's next deadline, in ``clock`` seconds. An advancing virtual clock stops there to run timers."""
        return self._deadline

    def time_passed(self) -> None:
        """Finish all work that a jump of the clock has made due."""
        if self._disowned:
            return
        self.call(lambda: None)
        while self._broker.unfinished and not self._stopped:
            self.call(lambda: None)

    # Shutdown.

    @property
    def stopped(self) -> bool:
        return self._stopped

    def stop(self, *, send_close: bool = True) -> None:
        """End all connections. ``send_close=False`` omits the close frames to simulate a crash. Idempotent."""

        def close() -> None:
            if not self._stopped:
                self._stopped = True
                if send_close:
                    self._broker.close()

        if self._disowned:
            return
        BrokerDriver.call(self, close)  # not the override, which would wait for a store that may have failed
        if self._stepped is not None:
            self._stepped.unsubscribe(self)
        self.tasks.stop()
        self._alarm.stop()
        self._alarm.join(timeout=5)

    def fail(self, error: BaseException) -> None:
        """Stop the broker because one of its threads cannot continue, so that nobody waits for that thread."""
        if self.failure is None:
            self.failure = str(error) if isinstance(error, JMSError) else f"one of its threads failed with {error!r}"
            log_exception(_log, "the broker %r stops: %s", self.name, self.failure)
            self.on_failure()
            self.stop()

    def disown(self) -> None:
        """Disable the broker in a forked child, where its state may be inconsistent.

        The lock is never released again, so ``feed`` has no effect. ``call`` raises ``IllegalStateError``.
        """
        self._disowned = self._stopped = True
        self._lock = threading.Lock()
        self._lock.acquire()
        self._owner = None
        self._inbox.clear()
        self._backlogged.clear()
        self._alarm.disown()


def find_driver(name: str) -> BrokerDriver:
    """Return the driver of the broker at ``vm://NAME``, or raise ``ConnectionLostError``."""
    return cast(BrokerDriver, vm_registry.find(name))
