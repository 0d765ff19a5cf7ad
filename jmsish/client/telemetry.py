"""The hook through which `jmsish.otel` adds traces and metrics.

An instrumented connection creates sessions of an instrumented subclass, so connections without telemetry have no
overhead.
"""

from __future__ import annotations

from typing import Any, Protocol

lazy from jmsish.events import ConnectionEvent


class Telemetry[C](Protocol):
    """Instruments connections, whose class is `C`."""

    def on_created(self, connection: C) -> None:
        """Start observing a new connection."""

    def session_class(self, base: type[Any]) -> type[Any]:
        """Return the instrumented subclass of a session class."""

    def on_event(self, connection: C, event: ConnectionEvent) -> None:
        """Record a connection event. This runs in the same thread or task as the event listener."""


_default: Telemetry[Any] | None = None


def set_default_telemetry(telemetry: Telemetry[Any] | None) -> None:
    """Set the telemetry for new connections that have no `tracing` option. None turns it off."""
    global _default
    _default = telemetry


def resolve_telemetry(tracing: Any) -> Telemetry[Any] | None:
    """Return the telemetry for a value of the `tracing` option: None selects the default, and False disables it."""
    if tracing is None:
        return _default
    return None if tracing is False else tracing
