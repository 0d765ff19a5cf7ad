"""OpenTelemetry traces and metrics, following its messaging conventions. Requires the ``otel`` extra."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any

from jmsish._util.extras import install_hint

try:
    import opentelemetry.trace  # noqa: F401
except ImportError as error:
    raise ImportError(f"jmsish.otel needs OpenTelemetry: {install_hint('otel')}") from error

from jmsish.aio.session import Session as _AsyncSession
from jmsish.client.telemetry import set_default_telemetry
from jmsish.message import Message
from jmsish.otel.aio import TracedSession as _TracedAsyncSession
from jmsish.otel.sync import TracedSession as _TracedSession
from jmsish.otel.telemetry import Processing, Telemetry, context_of
from jmsish.sync.session import Session as _Session

__all__ = ["Telemetry", "context_of", "instrument", "process", "uninstrument"]

Telemetry.session_classes[_Session] = _TracedSession
Telemetry.session_classes[_AsyncSession] = _TracedAsyncSession


def instrument(**settings: Any) -> Telemetry:
    """Instrument all future connections that have no ``tracing`` option. A later call replaces the settings.

    Args:
        **settings: The arguments of :class:`Telemetry`.

    Returns:
        The new default ``Telemetry``.
    """
    telemetry = Telemetry(**settings)
    set_default_telemetry(telemetry)
    return telemetry


def uninstrument() -> None:
    """Stop instrumenting new connections. Existing connections are not affected."""
    set_default_telemetry(None)


def process(message: Message) -> AbstractContextManager[None]:
    """Return a context manager that records its block as the processing of a message.

    The span is current in the block, links to the sender's span and records an exception. Listeners and worker handlers
    get this span automatically.

    Args:
        message: A received message. If its connection is not instrumented, nothing is recorded.
    """
    session = getattr(message._owner, "_session", None)
    connection = None if session is None else session._core.connection
    telemetry = None if connection is None else connection.telemetry
    return Processing(
        telemetry if isinstance(telemetry, Telemetry) else None, message, connection, message.jms_destination
    )
