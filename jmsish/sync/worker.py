# Generated from jmsish/aio/worker.py by python -m tests.support.generate_sync. Do not edit.
"""Worker: runs message handlers with transactions, retries and dead-lettering."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any, TypeVar

from typing_extensions import Self, Unpack

from jmsish._api.arguments import Duration, check_selector, to_destination, to_positive_seconds, to_seconds, to_timeout
from jmsish.app.dead_letters import default_dead_letter_queue
from jmsish.app.handlers import Handler
from jmsish.app.health import WorkerHealth
from jmsish.app.listeners import ListenerSettings, RetryPolicy
from jmsish.app.settings import ConnectionSettings, ConnectKeywords
from jmsish.app.signals import StopSignals
from jmsish.destination import Destination
from jmsish.errors import IllegalStateError, OperationTimeoutError
from jmsish.sync.concurrency import Event, Task, check_handler, sleep
from jmsish.sync.pool import SharedConnection
from jmsish.sync.worker_slot import Slot

_log = logging.getLogger("jmsish.app")

_Function = TypeVar("_Function", bound=Callable[..., Any])

_SIGNAL_POLL_SECONDS = 0.1

# Set inside handlers, where stop() must not wait for the handlers.
_current_supervisor: ContextVar[object] = ContextVar("jmsish_supervisor", default=None)


class Worker:
    """Calls handler functions for incoming messages.

    Register handlers with ``listener``. Then call ``run``, or use the worker as a context manager to run it in the
    background. The worker waits for a broker that is not up yet, and reconnects after a failure.

    A message and its handler's sends are committed in one transaction. On a broker without transactions, the message
    is acknowledged after the sends are confirmed, which is at-least-once.

    Args:
        url: The broker's URL, as for ``connect``.
        timeout: Seconds allowed for connecting, sending, committing and closing. Handlers have no time limit.
            A specific option, such as ``send_timeout``, takes precedence.
        **options: Credentials and connection options, as for ``connect``. Prefetch is set per listener.

    Raises:
        ValueError: The URL or an option is invalid.
    """

    def __init__(self, url: str, *, timeout: Duration = 30.0, **options: Unpack[ConnectKeywords]) -> None:
        self._settings = ConnectionSettings(url, to_positive_seconds(timeout, "timeout"), options)
        if any(broker.options.stream_threshold for broker in self._settings.target.alternatives):
            raise ValueError("a Worker cannot use stream_threshold, because a streamed body cannot be retried")
        self._listeners: list[tuple[ListenerSettings, Handler]] = []
        self._supervisor: _Supervisor | None = None

    def listener(
        self,
        destination: Destination | str,
        *,
        concurrency: int = 1,
        max_attempts: int = 5,
        backoff: Duration = 1.0,
        max_backoff: Duration = 60.0,
        dead_letter: Destination | str | None = None,
        max_deliveries: int = 8,
        batch_size: int = 1,
        prefetch: int | None = None,
        selector: str | None = None,
        subscription: str | None = None,
        durable: bool = False,
        shared: bool = False,
    ) -> Callable[[_Function], _Function]:
        """Return a decorator that registers a handler and leaves the function unchanged.

        The annotation of the handler's first parameter selects what it receives: a ``Message`` (also without an
        annotation), ``str``, ``bytes``, or JSON decoded as a ``dict``, dataclass or pydantic model. An optional second
        parameter receives a ``ListenerContext``.

        If the handler returns, the message is committed, and a result other than None is sent to its reply-to. If the
        handler raises, its sends are discarded and it is called again. A body that cannot be decoded is dead-lettered
        without retries.

        Args:
            destination: A destination, a queue name or ``"topic://NAME"``.
            concurrency: The number of messages handled at the same time. Above 1, their order is kept only within a
                message group.
            max_attempts: The number of failed attempts after which a message is dead-lettered.
            backoff: Seconds before the first retry. The delay doubles with each further retry.
            max_backoff: Seconds at which the delay stops growing.
            dead_letter: The destination for failed messages. The default is the queue ``NAME.dead``, named after the
                subscription or destination. If this destination refuses a message, the worker keeps the message and
                tries again, so the handler may run more than ``max_attempts`` times.
            max_deliveries: The number of uncommitted deliveries, caused by crashes or failed commits, after which a
                message is dead-lettered without being handled. Keep it below the broker's own delivery limit.
            batch_size: The maximum number of messages per transaction. The handler still receives one at a time, and
                the worker never waits for a batch to fill.
            prefetch: The number of messages reserved for each unit of concurrency; by default, ``batch_size``.
                With 0, no message waits behind a slow one, but each costs an extra round trip.
            selector: A JMS message selector.
            subscription: The name of a durable or shared topic subscription.
            durable: Whether the subscription collects messages while no worker is connected.
            shared: Whether several consumers can divide the subscription's messages between them.

        Returns:
            The decorator. It can also be called directly, as in ``worker.listener("orders")(service.handle)``.

        Raises:
            ValueError: An argument is out of range, or conflicts with another.
            TypeError: The handler's signature or annotation is not supported.
            ImportError: The handler's annotation requires pydantic, which is not installed.
            InvalidSelectorError: The selector is invalid.
            IllegalStateError: The worker is running.
        """
        if callable(destination):
            raise TypeError("listener() requires a destination, as in @worker.listener('orders')")
        source = to_destination(destination)
        if dead_letter is None:
            dead_letter = default_dead_letter_queue(source, subscription)
        delays = to_seconds(backoff, "backoff"), to_seconds(max_backoff, "max_backoff")
        settings = ListenerSettings(
            destination=source,
            dead_letter=to_destination(dead_letter),
            retry=RetryPolicy(max_attempts, max_deliveries, *delays),
            concurrency=concurrency,
            batch_size=batch_size,
            prefetch=batch_size if prefetch is None else prefetch,
            selector=check_selector(selector),
            subscription=subscription,
            durable=durable,
            shared=shared,
        )
        target = self._settings.target
        if durable and not shared and not (target.client_id or target.alternatives[0].client_id):
            raise ValueError(f"durable subscription {subscription!r} requires shared=True or Worker(client_id=...)")

        def register(function: _Function) -> _Function:
            self._check_stopped("add a listener")
            handler = Handler(function)
            check_handler(handler)
            self._listeners.append((settings, handler))
            return function

        return register

    @property
    def health(self) -> WorkerHealth:
        """The worker's current state and counters. Reading it never blocks, and is safe from any thread."""
        supervisor = self._supervisor
        slots = [] if supervisor is None else supervisor.slots
        connected = supervisor is not None and supervisor.connection.is_connected
        problem = next(filter(None, (slot.problem for slot in slots)), None if connected else "reconnecting")
        if supervisor is None or supervisor.stopping.is_set():
            problem = "not running"
        return WorkerHealth(
            healthy=problem is None,
            connected=connected,
            transactional=bool(slots) and all(slot.transacted for slot in slots),
            processed=sum(slot.processed for slot in slots),
            failures=sum(slot.failures for slot in slots),
            dead_lettered=sum(slot.dead_lettered for slot in slots),
            problem=problem,
        )

    def run(self) -> None:
        """Run until SIGTERM, SIGINT or ``stop``, then let the running handlers finish and return.

        A second signal has its usual effect. Signals are handled only if this is called in the main thread.

        Raises:
            JMSError: The worker cannot start; see ``start``.
        """
        with StopSignals() as signals:
            supervisor = self._launch()
            try:
                while not signals.received and not supervisor.stopping.is_set():
                    sleep(_SIGNAL_POLL_SECONDS)
            finally:
                self.stop()

    def start(self) -> None:
        """Start in the background. Return once every listener has subscribed or has failed its first attempt.

        Raises:
            IllegalStateError: The worker is already running, or has no listeners.
            JMSSecurityError: The broker refused the credentials, or access to a listener's destination.
            UnsupportedFeatureError: The broker does not support a listener's selector or subscription.
        """
        supervisor = self._launch()
        try:
            for slot in supervisor.slots:
                slot.started.wait()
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
        seconds, supervisor = to_timeout(timeout), self._supervisor
        if supervisor is None:
            return
        supervisor.stopping.set()
        if _current_supervisor.get() is supervisor:
            return
        supervisor.task.join(seconds)
        if not supervisor.task.done():
            raise OperationTimeoutError(f"the worker did not stop within {seconds:g} s: a handler may still be running")
        error, supervisor.error = supervisor.error, None
        if error is not None:
            raise error

    def _launch(self) -> _Supervisor:
        self._check_stopped("start")
        if not self._listeners:
            raise IllegalStateError("the worker has no listeners: register one with @worker.listener(destination)")
        self._supervisor = _Supervisor(self._settings, self._listeners)
        self._supervisor.ready.set()
        return self._supervisor

    def _check_stopped(self, action: str) -> None:
        if self._supervisor is not None and not self._supervisor.task.done():
            raise IllegalStateError(f"cannot {action} while the worker is running")

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.stop()

    def __repr__(self) -> str:
        return f"<Worker for {self._settings.target.url}>"


class _Supervisor:
    """Owns the connection of a running worker, and a ``Slot`` for each unit of each listener's concurrency."""

    def __init__(self, settings: ConnectionSettings, listeners: list[tuple[ListenerSettings, Handler]]) -> None:
        self.connection = SharedConnection(settings)
        self.ready = Event()  # set once the worker has stored this supervisor, which a handler's stop() needs
        self.stopping = Event()
        self.error: BaseException | None = None
        self.slots = [
            Slot(listener, handler, self.connection, self.stopping, index)
            for listener, handler in listeners
            for index in range(listener.concurrency)
        ]
        self.task = Task(self._run, "jmsish worker")

    def _run(self) -> None:
        try:
            self.ready.wait()
            tasks = [Task(partial(self._run_slot, slot), slot.name) for slot in self.slots]
            self.stopping.wait()
            _log.info("stopping: waiting for running handlers")
            if not self.connection.is_connected:  # nothing can be committed, so do not wait for a reconnect
                self.connection.close()
            for slot in self.slots:
                slot.interrupt()
            for task in tasks:
                task.join()
        finally:
            self.stopping.set()
            self.connection.close()

    def _run_slot(self, slot: Slot) -> None:
        _current_supervisor.set(self)
        try:
            slot.run()
        except BaseException as error:
            if self.error is None:
                self.error = error
                _log.error("stopping the worker because of %r", error)
        finally:
            self.stopping.set()
            slot.started.set()
