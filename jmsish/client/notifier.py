"""Tells the application of a connection's errors and events, through its listeners or the log."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Protocol

from jmsish.client.early_delivery import seconds_early
from jmsish.client.interfaces import ConnectionContext
from jmsish.client.telemetry import Telemetry
from jmsish.client.waiting_calls import WaitingCalls
from jmsish.destination import Destination
from jmsish.errors import JMSError
from jmsish.events import ConnectionEvent
from jmsish.message import Message

_log = logging.getLogger("jmsish.client")


class _ObservedConnection(ConnectionContext, Protocol):
    telemetry: Telemetry[Any] | None


class StopReport:
    """The call that tells the exception listener why a message listener has stopped."""

    def __init__(self, callback: Callable[[JMSError], Any], *, is_repeat: bool) -> None:
        self.callback = callback
        self.is_repeat = is_repeat
        """Whether one of the application's calls has raised the same error."""

    def note_raised(self, error: JMSError, is_raised: bool) -> None:
        self.is_repeat |= is_raised

    def run(self, error: JMSError) -> Any:
        return self.callback(error)


class Notifier:
    """The listeners of one connection. Their calls are only queued here; the driver runs them without its lock."""

    def __init__(self, connection: _ObservedConnection) -> None:
        self._connection = connection
        self._calls = connection.calls
        self.exception_listener: Callable[[JMSError], Any] | None = None
        self.event_listener: Callable[[ConnectionEvent], Any] | None = None
        self.loss_listeners: set[Callable[[JMSError], Any]] = set()
        """The library's own callbacks for an interruption or a failure. They run even if a call raises the error."""
        self.waiting_calls = WaitingCalls()
        self._warned_of_early_delivery = False
        self._given_warnings: set[str] = set()

    def warn_once(self, text: str, *arguments: object) -> None:
        """Log a warning, unless the connection has already logged one with this format."""
        if text not in self._given_warnings:
            self._given_warnings.add(text)
            _log.warning(text, *arguments)

    def emit(self, event: ConnectionEvent) -> None:
        """Pass an event to telemetry and the event listener."""
        connection = self._connection
        if connection.telemetry is not None:
            self._calls.append((connection.telemetry.on_event, (connection, event)))
        if self.event_listener is not None and not connection.closed:
            self._calls.append((self.event_listener, (event,)))

    def report(self, error: JMSError, warning: str | None = None) -> None:
        """Pass an error to the exception listener, or log it if there is none. `warning` is logged in either case."""
        if warning is not None:
            _log.warning("%s", warning)
        would_log_twice = warning is not None and self.exception_listener is None
        if not (self._connection.closed or would_log_twice):
            self._notify(error)

    def report_end(self, error: JMSError, *, is_raised: bool, stops_listener: bool) -> None:
        """Report the error that has just ended a link, a session or the connection, unless a call raises it.

        Args:
            error: The error, which must already have ended the waits that it affects.
            is_raised: Whether it is known to reach a caller. Otherwise `waiting_calls` finds out.
            stops_listener: Whether a message listener gets no more messages. The error is then always reported,
                because an exception in a listener is only logged, and the application makes no further call.
        """
        if self._connection.closed:
            return
        if stops_listener and self.exception_listener is not None:
            report = StopReport(self.exception_listener, is_repeat=is_raised)
            self._calls.append((report.run, (error,)))
            self.waiting_calls.watch(error, report.note_raised)
        elif stops_listener:
            self._notify(error)
        elif not is_raised:
            self.waiting_calls.watch(error, self._notify_unless_raised)

    def _notify_unless_raised(self, error: JMSError, is_raised: bool) -> None:
        if not is_raised:
            self._notify(error)

    def _notify(self, error: JMSError) -> None:
        if self.exception_listener is not None:
            self._calls.append((self.exception_listener, (error,)))
        else:
            _log.warning("%r (the connection has no exception listener)", error)

    def notify_loss(self, cause: JMSError) -> None:
        # Listeners remove themselves without the driver's lock, so this iterates over a copy.
        self._calls.extend([(listener, (cause,)) for listener in self.loss_listeners.copy()])

    def check_delivery_time(self, message: Message, destination: Destination) -> None:
        """Warn, once per connection, if a message has arrived before its delivery time."""
        remedy = self._connection.vendor.delay_remedy
        if self._warned_of_early_delivery or remedy is None:
            return
        if (seconds := seconds_early(message, self._connection.wall_milliseconds())) is not None:
            self._warned_of_early_delivery = True
            text = (
                "a message on %s arrived %.0f s before its delivery time, unless the clocks differ: %s. If this "
                "machine's clock is slow, correct it: a listener with retry='requeue' stalls until each retry is due"
            )
            _log.warning(text, destination, seconds, remedy)
