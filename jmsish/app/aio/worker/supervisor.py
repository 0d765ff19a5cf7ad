"""Starts, watches and stops the units of a running worker."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import partial

from jmsish._util.time import monotonic
from jmsish.app.aio.concurrency import Event, Lock, Task
from jmsish.app.aio.pool import ManagedConnection
from jmsish.app.aio.worker.client import Client, close_without_waiting, has_output, may_use_broker
from jmsish.app.aio.worker.lifecycle import UnitLifecycle
from jmsish.app.aio.worker.list_unit import ListUnit
from jmsish.app.aio.worker.questions import RouteQuestions
from jmsish.app.aio.worker.sender import NonTransactedSender
from jmsish.app.aio.worker.subscriber import Subscriber, TooFewSessions
from jmsish.app.aio.worker.subscription import warn_of_stranded_retries
from jmsish.app.aio.worker.unit import SLOW_HANDLER_SECONDS, Observer, Unit
from jmsish.app.clock import Clock, Idle
from jmsish.app.isolation import Isolation
from jmsish.app.reporting import Troubles
from jmsish.app.routing import Dispatcher, Source
from jmsish.app.settings import ConnectionSettings

_log = logging.getLogger("jmsish.app")

_STOP_REPORT_SECONDS = 10.0

# Set in the tasks that run handlers and observers. A stop() that is called there must not wait for itself.
_current_supervisor: ContextVar[object] = ContextVar("jmsish_supervisor", default=None)


class UnitSupervisor:
    """Owns the connection of a running worker, and the units of all its listeners."""

    def __init__(
        self,
        settings: ConnectionSettings,
        dispatchers: list[Dispatcher],
        observers: Sequence[Observer],
        has_peers: bool,
        clock: Clock,
    ) -> None:
        self.connection = ManagedConnection(settings)
        self.ready = Event()  # set once the worker has stored this supervisor, which a handler's stop() needs
        self.stopping = Event()
        self.error: BaseException | None = None
        self.has_failed = False  # stays set after stop() has raised the error
        self.sender = NonTransactedSender(self.connection)
        self.observers = observers
        self.clock = clock
        self.timeout = settings.timeout
        self.isolation = Isolation(settings.timeout)
        self.preparation_lock = Lock()
        self.questions = RouteQuestions(self.stopping)
        self.units: list[Unit] = []
        self._tasks: list[Task] = []
        self._have_started = Event()
        self._background: list[Task] = []
        self._has_checked_sessions = False
        self._troubles = {dispatcher: Troubles() for dispatcher in dispatchers}
        locks: dict[Source, Lock] = {}
        for dispatcher in dispatchers:
            for listener in dispatcher.listeners.values():
                for inbox in listener.inboxes:
                    inbox._on_start(listener.facts)
            lock = locks.setdefault(dispatcher.source, Lock())
            subscriber = Subscriber(dispatcher, dispatcher.source, lock, has_peers, self.timeout)
            self._add_source(subscriber, dispatcher.flow.concurrency)
            if dispatcher.retry_queue is not None and dispatcher.retry_queue != dispatcher.source.destination:
                retries = Source(dispatcher.retry_queue)
                self._add_source(Subscriber(dispatcher, retries, Lock(), False, self.timeout), 1)
        self.lifecycles = [UnitLifecycle(self, unit) for unit in self.units]
        self._subscribers = [unit.subscriber for unit in self.units if unit.index == 0]
        self._ranks: dict[tuple[bool, bool], dict[tuple[Subscriber, int], int]] = {}
        self.task = Task(self._run, "jmsish worker")

    def _add_source(self, subscriber: Subscriber, units: int) -> None:
        dispatcher = subscriber.dispatcher
        unit_class = Unit if dispatcher.flow.list_size is None else ListUnit
        self.units += [unit_class(self, subscriber, index, self._troubles[dispatcher]) for index in range(units)]
        if not subscriber.source.is_private:  # the source's first message may have killed the previous process
            self.isolation.doubt(subscriber)

    @property
    def is_own_code(self) -> bool:
        """Whether the caller is one of this worker's handlers or observers."""
        return _current_supervisor.get() is self

    def describe_wait(self) -> str:
        """Say what keeps the worker from stopping."""
        jobs = [state.running or state.jobs[0] for unit in self.units if (state := unit.state()).jobs]
        return "waiting for " + (", ".join(f"{job.listener.name} on {job}" for job in jobs) or "the broker")

    def describe_work(self, container_id: str) -> Iterator[str]:
        """Say what each busy unit is doing, if the worker uses the broker with this container ID."""
        if self.task.done() or not may_use_broker(self.connection, container_id):
            return
        for unit in self.units[:]:
            state = unit.state()
            if (job := state.running) is not None:
                yield f"{job.listener.name} is still running on {job}, after {state.running_for:.1f} s"
            elif state.problem is not None:
                yield f"a worker is waiting: {state.problem}"
            elif isinstance(unit, ListUnit) and (wait := unit.describe_list_wait()):
                yield wait
            elif state.jobs:
                job = state.jobs[0]
                awaited = "its next attempt" if job.needs_handler else "the broker to take its sends or its commit"
                yield f"{job.listener.name} holds {job}, which waits for {awaited}"

    def describe_list_waits(self) -> list[str]:
        return [wait for unit in self.units if isinstance(unit, ListUnit) and (wait := unit.describe_list_wait())]

    def read_idle(self) -> Idle | None:
        """Return until when the worker is idle, or None if it is busy. With asyncio, call this on the loop."""
        # A unit can wake another unit that has already been read. Only two equal readings show that all units were idle
        # at the same moment.
        first, second = ([each.unit.read_idle() for each in self.lifecycles if not each.is_surplus] for _ in range(2))
        is_busy = self.stopping.is_set() or not all(task.done() for task in self._background)
        if is_busy or None in first or first != second or has_output(self.connection):
            return None
        return Idle(min(idle.until for idle in filter(None, first)), first)

    def time_passed(self) -> None:
        """Have the units read the clock again, after a virtual one has moved."""
        for unit in self.units:
            unit.wake()

    # For the units

    def add_retry_unit(self, previous: Unit) -> None:
        """Start another unit for a retry queue. These start on demand, since each may cost a thread and a session."""
        subscriber = previous.subscriber
        unit = Unit(self, subscriber, previous.index + 1, self._troubles[subscriber.dispatcher])
        unit.reporter.resume()  # the other units keep working, so the health must not report "connecting"
        lifecycle = UnitLifecycle(self, unit)
        with suppress(RuntimeError):  # the process is out of threads, so the existing units must do
            self._start(lifecycle)
            self.lifecycles.append(lifecycle)
            self.units.append(unit)

    def _count_sessions(self, client: Client) -> int:
        """Return how many sessions the units may use.

        One session stays free for replies and other sends. Declarations and durable subscriptions need another.
        """
        needs_control_session = client.declares or any(each.source.durable for each in self._subscribers)
        return client.session_limit - (2 if needs_control_session else 1)

    def _rank_units(self, client: Client) -> dict[tuple[Subscriber, int], int]:
        """Number the units that need a session, in the order in which they get their sessions.

        The first unit of every source comes first. The other units of the sources follow in turn, and those of retry
        queues come last.
        """
        traits = client.shares_commits, client.vendor.ignores_groups
        if traits not in self._ranks:
            units = [
                (each, index)
                for each in self._subscribers
                for index in range(1 if each.shares_commits(client) else each.dispatcher.flow.concurrency)
            ]
            units.sort(key=lambda unit: (unit[1] > 0, unit[0].reads_retries, unit[1]))
            self._ranks[traits] = {unit: rank for rank, unit in enumerate(units)}
        return self._ranks[traits]

    def has_session(self, unit: Unit, client: Client) -> bool:
        """Return whether a unit may have a session of its own, or needs none."""
        rank = self._rank_units(client).get((unit.subscriber, unit.index))
        return unit.index == 0 or rank is None or rank < self._count_sessions(client)

    def check_sessions(self, client: Client, transacted: bool) -> None:
        """Refuse to start if a listener would have no session, and warn if only some of its units would have none."""
        if self._has_checked_sessions:
            return
        available = self._count_sessions(client)
        sources = len(self._subscribers)
        limit = f"the broker's limit is {client.session_limit} sessions"
        advice = "run several workers, or raise the broker's limit"
        if transacted and sources == available + 1:  # this works for listeners that never reply
            _log.warning("%s, which leaves none for replies to temporary queues: %s", limit, advice)
        elif sources > available:
            raise TooFewSessions(f"{limit}, which is too few for listeners on {sources} sources: {advice}")
        elif transacted and (surplus := sum(not self.has_session(unit, client) for unit in self.units)):
            text = "%s, so only %d of %d units of concurrency run: lower the concurrency, %s"
            _log.warning(text, limit, len(self.units) - surplus, len(self.units), advice)
        self.sender.limit_spare_sessions(available - (len(self._rank_units(client)) if transacted else sources))
        self._has_checked_sessions = True

    def check_retry_queue(self, subscriber: Subscriber, client: Client) -> None:
        """Look for retries that no listener reads. Do so in the background, since a broker in alarm does not answer."""
        dispatcher = subscriber.dispatcher
        is_unread = dispatcher.source.subscription is not None and dispatcher.retry_queue is None
        # Unless the client declares queues, the look-up takes a session of its own.
        if is_unread and (client.declares or self.sender.has_spare_sessions):
            check = partial(warn_of_stranded_retries, client, dispatcher.default_listener)
            self._start_optional(check, "jmsish retry queue check")

    # Running

    def _start(self, lifecycle: UnitLifecycle) -> None:
        self._tasks.append(Task(partial(self._run_unit, lifecycle), lifecycle.unit.name))

    def _start_all(self) -> None:
        try:
            for lifecycle in self.lifecycles[:]:
                self._start(lifecycle)
        finally:
            self._have_started.set()

    def _start_optional(self, function: Callable[[], Awaitable[None]], name: str) -> None:
        with suppress(RuntimeError):  # the process is out of threads
            self._background.append(Task(function, name))

    async def _run(self) -> None:
        try:
            await self.ready.wait()
            try:
                self._start_all()
                while not await self.stopping.wait(SLOW_HANDLER_SECONDS):
                    self._watch()
            except Exception as error:  # the process is out of threads, for example
                self._fail(error)
            _log.info("stopping")
            if not self.connection.is_connected:  # nothing can be committed, so do not wait for a reconnect
                await self.connection.close()
            for unit in self.units:
                unit.interrupt()
            for subscriber in self._subscribers:
                if subscriber.has_shared_commit:
                    self._start_optional(subscriber.stop, "jmsish shared commit stop")
            await self._join()
        finally:
            self.stopping.set()
            for lifecycle in self.lifecycles:
                lifecycle.started.set()
            if any(each.close_timed_out for each in self.lifecycles):  # the broker has had its close_timeout
                await close_without_waiting(self.connection)
            await self.connection.close()
            for task in self._background:
                await task.join()

    async def _join(self) -> None:
        report_at = monotonic()
        # A running unit may still append a retry unit to this list. Keep watching meanwhile, since handlers still run.
        for task in self._tasks:
            await task.join(SLOW_HANDLER_SECONDS)
            while not task.done():
                if monotonic() >= report_at and any(unit.state().jobs for unit in self.units):
                    report_at = monotonic() + _STOP_REPORT_SECONDS
                    _log.warning("stopping: %s", self.describe_wait())
                self._watch()
                await task.join(SLOW_HANDLER_SECONDS)

    def _watch(self) -> None:
        """Help starved units, check the running calls, and start early commits."""
        starved = {unit.subscriber for unit in self.units if unit.check_starved()}
        for unit in self.units:
            if unit.subscriber in starved:
                unit.make_room()
            if finished := unit.watch():
                try:
                    Task(partial(self._commit_early, unit, finished), f"{unit.name} commit")
                except RuntimeError:  # without a thread, the unit commits when its handler returns
                    finished.set()

    async def _commit_early(self, unit: Unit, finished: Event) -> None:
        _current_supervisor.set(self)  # an observer may call stop()
        await unit.commit_early(finished)

    async def _run_unit(self, lifecycle: UnitLifecycle) -> None:
        _current_supervisor.set(self)
        try:
            # Wait until all units have their threads. Starting a thread takes far longer while other threads are at
            # work.
            await self._have_started.wait()
            await lifecycle.run()
        except BaseException as error:
            self._fail(error)
        finally:
            lifecycle.started.set()

    def _fail(self, error: BaseException) -> None:
        if not self.has_failed:
            self.error = error
            self.has_failed = True
            _log.error("stopping the worker because of %r", error)
        self.stopping.set()
