"""The broker's driver: one owner at a time for a sans-I/O broker, without a thread of its own.

Whoever brings bytes puts them into the inbox and tries to take the broker lock. Who gets it does the work of all: it
feeds what is in the inbox, lets the broker dispatch, puts the output into the outlets, lets the lock go and wakes
whom it has served. Who does not get it goes away: the holder looks into the inbox again after it has let the lock go,
and so finds what was brought meanwhile. (Why nothing is left lying: the one who goes away has put its bytes in before
it found the lock taken, so before the holder let it go, so before the holder looks again.)

The time of a broker: when the broker and its connections want to be called, and that they are.

What a broker's core wants done outside: questions to ask, connections to dial, with no lock held.
"""

from __future__ import annotations

import inspect
import logging
import threading
import weakref
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from time import monotonic
from typing import Any, TypeVar

from jmsish.drivers.forks import brokers
from jmsish.drivers.interfaces import BrokerCore, ServerConnection, SteppedClock, as_stepped_clock
from jmsish.drivers.server.auth_pool import BlockingTasks
from jmsish.drivers.server.deadlines import DeadlineHeap
from jmsish.drivers.server.scheduler import (
    CONTENTION_WINDOW,
    NON_BLOCKING,
    ROUND,
    SLICE,
    SMALL_INPUT,
    UNCONTENDED_SLICE,
    BlockedConnections,
    ConnectionEntry,
    InputBacklog,
)
from jmsish.drivers.threads import log_exception
from jmsish.drivers.timers import Alarm
from jmsish.drivers.transports.base import Outlet, wake_all
from jmsish.drivers.transports.pipe import PipeEnd
from jmsish.errors import ConnectionLostError, IllegalStateError

_log = logging.getLogger("jmsish.broker")


_T = TypeVar("_T")

#: After a fault the time is looked at again in so many seconds, if not sooner for another reason.
_RETRY_DELAY = 1.0


#: So many times a caller serves the others after its own work; then the alarm's thread takes over. Without a limit one
#: client's send would not return while the others keep the broker busy.
_MAX_ROUNDS = 16


class BrokerDriver:
    """Owns a broker: its lock, its time, and the way of bytes in and out.

    ``clock`` tells the broker's time (wall seconds), which drives what happens to messages and transactions; the
    timers of the connections run by ``time.monotonic``. Both are kept by one thread, started when there is a deadline,
    or by that of the sockets, where there is one.
    """

    def __init__(self, broker: BrokerCore, *, name: str, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._stepped: SteppedClock | None = as_stepped_clock(clock)
        self._deadlines = DeadlineHeap()
        self._deadline: float | None = None
        self._alarm = Alarm(self._on_alarm, f"jmsish-broker-{name}-time")
        self.name = name
        self._broker = broker
        self._lock = threading.Lock()
        self._inbox: deque[tuple[ConnectionEntry, bytes | None]] = deque()
        self._entries: dict[ServerConnection, ConnectionEntry] = {}
        self._backlogged: dict[ConnectionEntry, None] = {}  # with a rest that is to be worked off, by `work_off`
        self._blocked = BlockedConnections()
        self._dispatch_pending = False  # the broker has more to give out, which was left for the sake of others
        self._contended_until = 0.0  # somebody beside those with a rest brings something, so that slices are small
        self.on_backlog: Callable[[], None] = lambda: None
        """Wakes whoever calls :meth:`work_off`; any thread may call it."""
        self.io_pending: Callable[[], bool] = lambda: False
        """Whether somebody else has brought something, or would."""
        self._stopped = False
        self._disowned = False
        self.tasks = BlockingTasks(name, self.call)
        weakref.finalize(self, self._alarm.stop).atexit = False
        if self._stepped is not None:
            self._stepped.subscribe(self)
        brokers.add(self)

    # Connections.

    def connect(self, peer: str, identity: str | None = None) -> PipeEnd:
        """A pipe into this broker. It is inside the process and trusted."""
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
        """A new connection, whose output goes to ``outlet``; the rest is as for ``accept`` of the broker.

        With ``resume`` its input is worked off in turns (`turns`): while its lane has a rest it should bring no more,
        and ``resume`` is called, by any thread and under the broker lock, when it may again.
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
        """A connection that ``make`` makes as the owner of the broker; none where that does not want one."""

        def enter() -> ConnectionEntry | None:
            if self._stopped:
                raise ConnectionLostError(f"the broker {self.name!r} is stopped")
            connection = factory()
            if connection is None:
                return None
            entry = ConnectionEntry(connection, outlet, None if resume is None else InputBacklog(resume))
            self._entries[entry.connection] = entry
            self._inbox.append((entry, None))  # so that its first deadline, and what it says unasked, are seen
            return entry

        return self.call(enter)

    def feed(self, entry: ConnectionEntry, data: bytes | None) -> None:
        """Bytes for a connection; ``b""`` is their end, ``None`` says that its outlet has room again."""
        self._inbox.append((entry, data))
        self.pump()

    def enqueue(self, entry: ConnectionEntry, data: bytes | None) -> None:
        """As :meth:`feed`, for one who brings for several connections and calls :meth:`pump` once after them."""
        self._inbox.append((entry, data))

    # Doing the work.

    def pump(self) -> None:
        """Serve what is in the inbox, unless somebody else is at it, who then serves it too."""
        if self._pump(False):
            self._alarm.set(0.0)
        if self._backlogged:
            self.on_backlog()

    def pump_briefly(self) -> None:
        """As :meth:`pump`, by one who looks for what others bring, and comes with :meth:`work_off` soon."""
        self._pump(True)

    def _pump(self, time_limited: bool) -> bool:
        """Whether there is more, after so many rounds."""
        inbox = self._inbox
        try:
            for _ in range(_MAX_ROUNDS):
                if not inbox or not self._round(time_limited):
                    return False
            return bool(inbox)
        except BaseException:
            # The program was interrupted: somebody else looks after those who went away because of us.
            self._alarm.set(0.0)
            raise

    def process_backlog(self) -> float | None:
        """As :meth:`pump`, and then what is due, and some of what was left. In how many seconds to come again, having
        looked for what others bring: ``None`` where nothing is left, nor was brought by those who were served."""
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
        """With the lock, unless another has it. ``pressed`` by others, it ends before all is done, for `work_off`.

        The lock is taken and noted in one step, as an interrupt may come whenever a built-in function has returned.
        """
        to_wake: dict[Outlet, None] = {}
        taken: list[bool] = []
        try:
            try:
                taken.extend(map(self._lock.acquire, NON_BLOCKING))
                if not taken[0]:
                    return False
                self._serve(to_wake, time_limited, include_backlog)
            finally:
                if taken and taken[0]:
                    self._lock.release()
        finally:
            if to_wake:
                wake_all(to_wake)
        return True

    def call(self, function: Callable[[], _T]) -> _T:
        """Run ``function`` as the owner of the broker, and then what follows from it.

        ``IllegalStateError`` from inside the broker itself (in its clock, or in a signal that came while this thread
        was at work in it), instead of a wait without end, and in a child made by fork, whose the broker is not.
        """
        if self._disowned:
            raise IllegalStateError(f"the broker {self.name!r} belongs to the process that made it, not to its child")
        if self._lock.locked() and self.runs_here():
            raise IllegalStateError("this was called from inside the broker, while it works: it would wait for itself")
        to_wake: dict[Outlet, None] = {}
        try:
            try:
                with self._lock:
                    return self._run(function, to_wake)
            finally:
                wake_all(to_wake)
                self.pump()
        except Exception:
            raise
        except BaseException:
            self._alarm.set(0.0)  # as above
            raise

    def _run(self, function: Callable[[], _T], to_wake: dict[Outlet, None]) -> _T:
        """Lock held."""
        try:
            return function()
        finally:
            self._serve(to_wake)

    def _serve(self, to_wake: dict[Outlet, None], time_limited: bool = False, include_backlog: bool = False) -> None:
        """One round, under the lock: input, dispatch, time, dispatch, output. ``woken`` gets whom it was for."""
        touched: list[ConnectionEntry] = []
        try:
            self._receive(touched, to_wake)
            if include_backlog:
                self._receive_backlog(touched, to_wake)
            self._dispatch(touched, to_wake, time_limited)
        except BaseException:
            # The program was interrupted (Ctrl-C) in the middle of the broker, which runs in its thread. What this
            # round was doing is half done: the connections it was for end, so that nobody waits for the other half.
            for entry in touched:
                self._abort(entry, to_wake)
            self._broker.interrupted()
            for entry in self._entries.values():  # What was just done for the others nobody knows.
                to_wake[entry.outlet] = None
                self._inbox.append((entry, None))
            self._alarm.set(0.0)  # and somebody looks after what is in the inbox
            raise

    def _dispatch(self, touched: list[ConnectionEntry], to_wake: dict[Outlet, None], time_limited: bool) -> None:
        end = monotonic() + SLICE
        self._dispatch_pending = False
        with_output = self._step(touched, to_wake)
        self._collect(with_output, to_wake)
        self._run_timers(touched, with_output, to_wake)
        # What time, or output taken away, has made possible. Ends because output that nobody reads holds its lane.
        while self._collect(self._step(touched, to_wake), to_wake):
            if time_limited and monotonic() >= end:
                self._dispatch_pending = True  # but first what there is goes out, and who has come is heard
                break
        for entry in self._blocked.entries and self._blocked.take_unblocked():
            self._backlogged[entry] = None
        if self._broker.unfinished:
            self._alarm.set(0.0)
        if self._broker.questions or self._broker.dials:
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
                touched.append(entry)  # first: an interrupt may come when it was taken out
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
        """Work off some of it, unless there is something before it, of its own or of others."""
        is_first = not backlog.chunks and not self._backlogged
        backlog.put(data)
        entry.eof_queued = entry.eof_queued or not data  # who has left takes no output, so nothing is to be waited for
        if self._blocked.defer(entry):
            return
        if is_first and data:
            backlog.process_slice(entry.connection.receive, self._slice())
        if backlog.chunks:
            self._backlogged[entry] = None
        else:
            backlog.resume()  # the I/O thread may have looked in between

    def _slice(self) -> float:
        return SLICE if monotonic() < self._contended_until else UNCONTENDED_SLICE

    def _receive_backlog(self, touched: list[ConnectionEntry], to_wake: dict[Outlet, None]) -> None:
        """What was left of earlier rounds: one slice for each in turn, until it is time for something else."""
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
                    backlog.chunks.clear()  # nobody reads it; what comes after it is to be read off the socket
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
            # A fault of the broker itself. Those whose bytes led to it are told so by the end of their connection,
            # which is sooner and clearer than an answer that never comes; the others are served on.
            for entry in touched:
                self._abort(entry, to_wake)
            return ()

    def _collect(self, connections: Sequence[ServerConnection], to_wake: dict[Outlet, None]) -> bool:
        """Output into the outlets; whether there was any."""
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
        """The connection has ended, from either side: its last words, and the end."""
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
            log_exception(_log, "a fault inside the broker %r met the last words of %s", self.name, entry.connection)
        entry.outlet.end()
        to_wake[entry.outlet] = None
        entry.backlog = None
        del entry.connection, entry.outlet  # they refer to it, and `_dues` may keep it for long

    def _abort(self, entry: ConnectionEntry, to_wake: dict[Outlet, None]) -> None:
        """A fault of ours met this connection: it ends, so that the broker takes back what it had."""
        if entry.removed:
            return
        log_exception(_log, "a fault inside the broker %r ends the connection %s", self.name, entry.connection)
        try:
            if not entry.eof_delivered:
                entry.connection.receive_eof()
        except Exception:
            log_exception(_log, "and its end met another one")
        self._finish(entry, to_wake)

    def runs_here(self) -> bool:
        """Whether the calling thread is inside this broker already: then :meth:`call` would wait for itself.

        The stack tells, so that nobody else has to keep a record.
        """
        frame = inspect.currentframe()
        while frame is not None:
            if frame.f_code in _LOCKED_CODE and frame.f_locals.get("self") is self:
                return True
            frame = frame.f_back
        return False

    # Timers.

    def pump_later(self) -> None:
        """Have the inbox served by the thread of the driver itself."""
        self._alarm.set(0.0)

    def delegate_timers(self, wake: Callable[[], None]) -> None:
        """From now on the caller sees to the time, and calls ``work_off`` when :attr:`due`; ``wake`` has it look.

        A second thread for that would have the lock when it is made to wait for the interpreter by this one.
        """
        self._alarm.delegate(wake)

    @property
    def due(self) -> float:
        """When something is to be done, by ``time.monotonic``."""
        return self._alarm.at

    def _run_timers(
        self, touched: list[ConnectionEntry], with_output: Sequence[ServerConnection], to_wake: dict[Outlet, None]
    ) -> None:
        """Let pass what is due, and set the alarm for what is next; who had input or output may have a new time."""
        now = monotonic()
        self._deadlines.compact(len(self._entries))
        for entry in (*touched, *filter(None, map(self._entries.get, with_output))):
            if not entry.removed:
                self._tick(entry, now, to_wake)
        while (due := self._deadlines.pop_due(now)) is not None:
            touched.append(due)
            self._tick(due, now, to_wake)
        at, wall = self._deadlines.earliest, 0.0
        try:
            wall = self._clock()
            self._deadline = self._broker.tick(wall)
        except Exception:
            log_exception(_log, "a fault inside the broker %r, or of its clock", self.name)
            self._deadline, at = None, min(at, now + _RETRY_DELAY)
        if self._deadline is not None and self._stepped is None:
            at = min(at, now + self._deadline - wall)
        if at < self._alarm.at:
            self._alarm.set(at)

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
        """When the broker wants to be called next, by its clock: for a :class:`SteppedClock`."""
        return self._deadline

    def time_passed(self) -> None:
        """The clock was moved; what was due is done when this returns."""
        if self._disowned:
            return
        self.call(lambda: None)
        while self._broker.unfinished and not self._stopped:
            self.call(lambda: None)

    # The end.

    @property
    def stopped(self) -> bool:
        return self._stopped

    def stop(self, *, farewell: bool = True) -> None:
        """Say goodbye on every connection, unless it is to look like a crash, and end it. Twice is silent."""

        def close() -> None:
            if not self._stopped:
                self._stopped = True
                if farewell:
                    self._broker.close()

        if self._disowned:
            return
        self.call(close)
        if self._stepped is not None:
            self._stepped.unsubscribe(self)
        self.tasks.stop()
        self._alarm.stop()
        self._alarm.join(timeout=5)

    def disown(self) -> None:
        """After a fork, in the child: the broker is the parent's, and it may be half a step of it that is here.

        Whoever brings octets finds the lock taken, and goes away; whoever would wait for it is refused.
        """
        self._disowned = self._stopped = True
        self._lock = threading.Lock()
        self._lock.acquire()
        self._inbox.clear()
        self._backlogged.clear()
        self._alarm.disown()


_LOCKED_CODE = (BrokerDriver._run.__code__, BrokerDriver._serve.__code__)
