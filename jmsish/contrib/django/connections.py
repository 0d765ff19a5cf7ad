"""Worker middleware that looks after Django's database connections, as the request cycle does for a view."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any

from django.db import InterfaceError, OperationalError, close_old_connections, connections, reset_queries
from django.db.backends.signals import connection_created
from django.dispatch import receiver

from jmsish.app.context import ListenerContext
from jmsish.contrib.inbox import database_down

_CONNECTION_ERRORS: tuple[type[Exception], ...] = (OperationalError, InterfaceError)

# The number of connections to each database that the current attempt has had.
_opened: ContextVar[Counter[str] | None] = ContextVar("jmsish_django_opened", default=None)
_thread = threading.local()


class _ConnectionCloser:
    """Closes a thread's persistent connections when it ends. Otherwise a test database cannot be dropped."""

    def __init__(self) -> None:
        self._connections = connections.all()

    def __del__(self) -> None:
        for each in self._connections:
            with suppress(Exception):  # Django refuses if this runs in another thread, as it does after a fork
                each.close()


def manage_connections(context: ListenerContext, call_next: Callable[[], object]) -> object:
    """Close stale connections around a handler, and pause the worker if a database is down."""
    if not hasattr(_thread, "closer"):
        _thread.closer = _ConnectionCloser()
    reset_queries()
    close_old_connections()
    opened = Counter(each.alias for each in connections.all(initialized_only=True) if each.connection is not None)
    token = _opened.set(opened)
    try:
        return call_next()
    except Exception as error:
        if (cause := _find_connection_error(error)) is not None and _has_lost_connection(opened):
            raise database_down(cause) from cause
        raise
    finally:
        _opened.reset(token)
        close_old_connections()


@receiver(connection_created)
def _count_connection(connection: Any, **_: Any) -> None:
    if (opened := _opened.get()) is not None:
        opened[connection.alias] += 1


def _find_connection_error(error: BaseException | None) -> BaseException | None:
    """Return the error or cause whose class a lost connection has. A deadlock or a timeout has such a class too."""
    seen = set()
    while error is not None and id(error) not in seen:
        if isinstance(error, _CONNECTION_ERRORS):
            return error
        seen.add(id(error))
        error = error.__cause__ or error.__context__
    return None


def _has_lost_connection(opened: Counter[str]) -> bool:
    # When atomic() cannot roll back, it connects again at once, and the new connection shows no sign of the loss.
    return any(count > 1 for count in opened.values()) or any(
        each.errors_occurred and (each.connection is None or not each.is_usable())
        for each in connections.all(initialized_only=True)
    )
