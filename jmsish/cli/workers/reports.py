"""What a supervised process and its supervisor tell each other.

A stop comes through a pipe. Windows cannot signal one process, and systemd signals all of them, so that a forwarded
signal would be the second, which ends a worker at once.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, auto
from typing import Any, NamedTuple

from jmsish.cli.workers.totals import Health

Pipe = Any  # its class depends on the platform


class Request(Enum):
    STOP = auto()
    COLLECT_METRICS = auto()


class Call(NamedTuple):
    """A handler that is running."""

    description: str
    time_limit: float
    """In seconds, or infinity."""
    overdue: float = 0.0
    """Seconds since the time limit, or 0."""
    is_coroutine: bool = False
    stack: str = ""
    """Only given if the call is overdue."""


class Status(NamedTuple):
    """Sent as soon as the application is loaded, and then regularly."""

    calls: Sequence[Call] = ()
    is_committing: bool = False
    """Whether the worker holds messages besides those of overdue handlers."""
    has_stopped: bool = False
    """Whether the worker has stopped, so that the process only has to clean up and exit."""
    healths: Sequence[Health] = ()
    """Empty if nothing monitors the process."""
    handled_signals: Sequence[int] = ()


class Activity(NamedTuple):
    """Kept in shared memory, so that it is current even if the process has frozen or was killed before its report."""

    longest_limit: float = 0
    """The highest ``time_limit`` of the running handlers: 0 if none runs, and infinity if one has no limit."""
    changes: float = 0
    """Rises whenever a handler starts or ends."""
    has_committed: float = 0
    """1 once the process has committed or dead-lettered a message."""


class Metrics(NamedTuple):
    """The content of prometheus-client's default registry."""

    families: Sequence[Any]


class ExitCause(Enum):
    USAGE = auto()
    CONFIGURATION = auto()
    PORT_IN_USE = auto()
    OTHER = auto()
    """May be due to an outage."""


class ProcessFailure(NamedTuple):
    """Why the process ends."""

    text: str
    cause: ExitCause = ExitCause.OTHER
    traceback: str = ""
