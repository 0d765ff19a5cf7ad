# Generated from jmsish/app/aio/worker/api.py by python -m tests.support.generate_sync. Do not edit.
"""Worker: runs message handlers with transactions, retries and dead-lettering."""

from __future__ import annotations

import logging
from collections.abc import Collection, Hashable, Iterable, Iterator
from typing import Any, Self, Unpack

from jmsish._api.arguments import Duration, to_positive_seconds, to_timeout
from jmsish._util.harness import add_reporter, add_run, harnesses
from jmsish.app.clock import Clock
from jmsish.app.context import ListenerFacts
from jmsish.app.default_url import create_settings, describe_url, require_url
from jmsish.app.health import UnitState, WorkerHealth, summarize
from jmsish.app.listeners import Listeners
from jmsish.app.middleware import is_async
from jmsish.app.routing import (
    Dispatcher,
    Listener,
    Registration,
    Source,
    create_dispatchers,
    find_competitors,
    find_stranded_retries,
    find_unawaited_inboxes,
    find_wildcard_types,
)
from jmsish.app.settings import ConnectionSettings, ConnectKeywords
from jmsish.app.signals import StopSignals
from jmsish.app.sync.concurrency import check_code, shield, sleep
from jmsish.app.sync.worker.supervisor import UnitSupervisor
from jmsish.app.sync.worker.unit import Observer
from jmsish.client.telemetry import resolve_telemetry
from jmsish.destination import Destination
from jmsish.errors import IllegalStateError, OperationTimeoutError

_log = logging.getLogger("jmsish.app")


_SIGNAL_POLL_SECONDS = 0.1


class Worker(Listeners):
    """Calls handler functions for incoming messages.

    Register handlers with ``listener``. Then call ``run``, or use the worker as a context manager to run it in the
    background. The worker waits for a broker that is not up yet, and reconnects after a failure.

    A message and its handler's sends are committed in one transaction. On a broker without transactions, the message
    is acknowledged after the sends are confirmed, which is at-least-once.

    Args:
        url: The broker's URL, as for ``connect``. The default is the environment variable ``JMSISH_URL``. If that is
            not set by the start, starting raises ``ValueError``.
        timeout: Seconds allowed for connecting, sending, committing and closing. A specific option,
            such as ``send_timeout``, takes precedence.
        **options: Credentials and connection options, as for ``connect``. Prefetch is set per listener.

    Raises:
        ValueError: The URL or an option is invalid.
    """

    def __init__(self, url: str | None = None, *, timeout: Duration = 30.0, **options: Unpack[ConnectKeywords]) -> None:
        self._settings = _check_settings(create_settings(url, to_positive_seconds(timeout, "timeout"), options))
        super().__init__()
        self._included: list[Listeners] = []
        self._observers: list[Observer] = []
        self._first_listeners: dict[Hashable, list[Registration]] = {}
        self._supervisor: UnitSupervisor | None = None
        self._timer_clock = Clock()
        # Set by the worker commands, for --only and --processes.
        self._only: Collection[Destination] | None = None
        self._has_peers = False

    def include(self, listeners: Listeners) -> None:
        """Run a set of listeners that was declared elsewhere. The worker's middleware surrounds the set's own.

        Args:
            listeners: The set. Including it again has no effect.

        Raises:
            ValueError: One of its listeners conflicts with another listener of this worker.
            TypeError: This worker cannot run one of its handlers or middleware.
            IllegalStateError: The worker is running.
        """
        if not isinstance(listeners, Listeners) or isinstance(listeners, Worker):
            raise TypeError(f"include() requires a jmsish.Listeners, not {type(listeners).__name__}")
        if listeners not in self._included:
            self._add(self._included, listeners)

    def observer[ObserverT: Observer](self, function: ObserverT) -> ObserverT:
        """Register a function that is called after each message has been committed or dead-lettered.

        It is called as ``function(context, error)``, with the context of the last attempt. ``error`` is None for a
        handled message, and the reason for a dead letter. An exception from the function is logged and changes nothing.
        With ``jmsish.aio``, it runs on the event loop and may be async.

        Args:
            function: The observer.

        Returns:
            The function, so that this method works as a decorator.

        Raises:
            IllegalStateError: The worker is running.
        """
        if not callable(function):
            raise TypeError(f"an observer must be a function of (context, error), not {function!r}")
        check_code("the observer", is_async(function))
        self._add(self._observers, function)
        return function

    def _check_source(self, source: Source) -> None:
        source.check_client_id(self._client_id)

    def _add(self, items: list[Any], item: Any) -> None:
        """Add a listener, a set, middleware or an observer. Report a conflict now, instead of at the start."""
        self._check_stopped("add a listener, middleware or observer")
        items.append(item)
        try:
            if items is self._listeners:
                self._check_new([item])
            elif items is self._included:
                self._check_new(list(item._all_listeners()))
            elif items is self._middleware:
                self._create_dispatchers()
        except BaseException:
            items.pop()
            raise

    def _check_new(self, listeners: list[Registration]) -> None:
        """Check new listeners against the first few that have the same conflict keys.

        Checking against all listeners would take quadratic time.
        """
        keyed = [(key, listener) for listener in listeners for key in listener[0].list_conflict_keys()]
        related = dict.fromkeys(each for key, _ in keyed for each in self._first_listeners.get(key, ()))
        self._combine((settings.inside(self._middleware), handler) for settings, handler in [*related, *listeners])
        for key, listener in keyed:
            # Keep two listeners for each key. Two without a type can share a source, but conflict once a third has a
            # type.
            if len(first := self._first_listeners.setdefault(key, [])) < 2:
                first.append(listener)

    def _all_listeners(self) -> Iterator[Registration]:
        yield from super()._all_listeners()
        for listeners in self._included:
            for settings, handler in listeners._all_listeners():
                yield settings.inside(self._middleware), handler

    def _create_dispatchers(self) -> list[Dispatcher]:
        # Apply ``--only`` after grouping, so that a listener's name and inbox keys do not depend on the selection.
        dispatchers = self._combine(self._all_listeners())
        return [
            dispatcher
            for dispatcher in dispatchers
            if self._only is None or dispatcher.source.destination in self._only
        ]

    def _combine(self, listeners: Iterable[Registration]) -> list[Dispatcher]:
        settings = self._settings
        facts = ListenerFacts(self._client_id, timeout=settings.timeout, tracing=settings.target.options.tracing)
        dispatchers = create_dispatchers(listeners, facts)
        for dispatcher in dispatchers:
            for listener in dispatcher.listeners.values():
                check_code(f"handler {listener.name}", listener.pipeline.handler.is_async)
                check_code(f"middleware of {listener.name}", bool(listener.pipeline.async_middleware))
        return dispatchers

    @property
    def _client_id(self) -> str | None:
        target = self._settings.target
        return target.client_id or target.alternatives[0].client_id

    @property
    def health(self) -> WorkerHealth:
        """The worker's current state and counters. Reading it never blocks, and is safe from any thread."""
        supervisor = self._supervisor
        units = [] if supervisor is None else supervisor.units
        states = [unit.state() for unit in units]
        by_listener: dict[Listener, list[UnitState]] = {}
        for state in states:
            for listener in state.counters:
                by_listener.setdefault(listener, []).append(state)
        listeners = tuple(summarize(listener, each) for listener, each in by_listener.items())
        connected = supervisor is not None and supervisor.connection.is_connected
        problem = next(filter(None, (state.problem for state in states)), None if connected else "reconnecting")
        if supervisor is None or supervisor.stopping.is_set():
            problem = "not running"
        has_failed = supervisor is not None and supervisor.has_failed
        return WorkerHealth(
            healthy=problem is None,
            connected=connected,
            transactional=bool(units) and all(unit.subscriber.transacted for unit in units),
            processed=sum(each.processed for each in listeners),
            failures=sum(each.failures for each in listeners),
            dead_lettered=sum(each.dead_lettered for each in listeners),
            problem=problem,
            alive=not (has_failed or any(state.is_overdue for state in states)),
            retried=sum(each.retried for each in listeners),
            paused=sum(each.paused for each in listeners),
            listeners=listeners,
            skipped=sum(each.skipped for each in listeners),
        )

    def run(self) -> None:
        """Run until SIGTERM, SIGINT or ``stop``, then let the running handlers finish and return.

        A second signal has its usual effect. Signals are handled only while this method runs in the main thread. A
        worker or relay that runs in another thread stops after the main thread's worker has finished.

        Raises:
            JMSError: The worker cannot start; see ``start``.
        """
        with StopSignals() as signals:
            supervisor = self._launch()
            try:
                while not signals.received and not supervisor.stopping.is_set():
                    sleep(_SIGNAL_POLL_SECONDS)
            finally:
                with shield():
                    self.stop()

    def start(self) -> None:
        """Start in the background. Return once every listener has subscribed or has failed its first attempt.

        Raises:
            IllegalStateError: The worker is already running, or has no listeners. Or a durable subscription exists
                with another topic or selector, and still holds messages.
            ResourceAllocationError: The listeners need more sessions than the broker allows on a connection.
            JMSSecurityError: The broker refused the credentials, or access to a listener's destination.
            UnsupportedFeatureError: The broker does not support a listener's selector, subscription or ``retry``.
        """
        supervisor = self._launch()
        try:
            for lifecycle in supervisor.lifecycles:
                lifecycle.started.wait()
        except BaseException:
            supervisor.stopping.set()
            raise
        if supervisor.stopping.is_set():
            self.stop()

    def stop(self, timeout: Duration | None = None) -> None:
        """Let the running handlers finish, commit their messages and disconnect.

        A message that is waiting for a retry returns to the broker. When called from a handler, this method does not
        wait. If an error has already stopped the worker, it is raised here.

        Args:
            timeout: The longest wait, in seconds. None has no limit.

        Raises:
            OperationTimeoutError: The timeout expired. The worker continues to stop in the background.
        """
        seconds = to_timeout(timeout)
        supervisor = self._supervisor
        if supervisor is None:
            return
        supervisor.stopping.set()
        if supervisor.is_own_code:
            return
        with shield(only_if_cancelled=True):
            supervisor.task.join(seconds)
        if not supervisor.task.done():
            raise OperationTimeoutError(f"the worker did not stop within {seconds:g} s: {supervisor.describe_wait()}")
        error, supervisor.error = supervisor.error, None
        if error is not None:
            raise error

    def _launch(self) -> UnitSupervisor:
        self._check_stopped("start")
        self._settings = _check_settings(require_url(self._settings))
        dispatchers = self._create_dispatchers()
        if not dispatchers:
            raise IllegalStateError("the worker has no listeners: register one with @worker.listener(destination)")
        _warn_of_likely_mistakes(dispatchers)
        telemetry = resolve_telemetry(self._settings.target.options.tracing)
        if telemetry is not None and hasattr(telemetry, "on_worker"):  # the client's interface knows no workers
            telemetry.on_worker(self)
        peer = self._settings.target.alternatives[0].peer
        harness = harnesses.get(peer)
        clock = self._timer_clock if harness is None else harness.timer_clock
        self._supervisor = UnitSupervisor(self._settings, dispatchers, tuple(self._observers), self._has_peers, clock)
        add_reporter(self._supervisor)
        add_run(self._supervisor, "worker", peer)
        if harness is not None:
            harness.add_worker(self._supervisor)
        self._supervisor.ready.set()
        return self._supervisor

    @property
    def _is_running(self) -> bool:
        return self._supervisor is not None and not self._supervisor.task.done()

    def _check_stopped(self, action: str) -> None:
        if self._is_running:
            raise IllegalStateError(f"cannot {action} while the worker is running")

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        with shield():
            self.stop()

    def __repr__(self) -> str:
        return f"<Worker for {describe_url(self._settings)}>"


def _check_settings(settings: ConnectionSettings) -> ConnectionSettings:
    if any(broker.options.stream_threshold for broker in settings.target.alternatives):
        raise ValueError("a Worker cannot use stream_threshold, because a streamed body cannot be retried")
    return settings


def _warn_of_likely_mistakes(dispatchers: list[Dispatcher]) -> None:
    for listeners in find_competitors(dispatchers):
        _log.warning(
            "%s compete for the messages of %s, so each gets only some: give them a type= or a selector=",
            " and ".join(listener.name for listener in listeners),
            listeners[0].settings.source.destination,
        )
    for listener in find_wildcard_types(dispatchers):
        _log.warning(
            "%s has type=%r, which is no wildcard and matches only itself: register the handler for each type",
            listener.name,
            listener.settings.type,
        )
    for listener in find_stranded_retries(dispatchers):
        _log.warning(
            "%s selects by JMSXUserID, which the copies of retry='requeue' do not keep, so a failed message can stay "
            "in its queue unhandled: use retry='hold', or select by a property",
            listener.name,
        )
    for listener in find_unawaited_inboxes(dispatchers):
        _log.warning(
            "%s is a plain function, but its inbox has an AsyncEngine. A statement that is not awaited never runs, "
            "although the message counts as handled: define the handler with async def, and await its statements",
            listener.name,
        )
