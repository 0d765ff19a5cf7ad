"""Shorten a connection's timeouts only where a test expects them to expire."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import replace
from typing import Any


@contextlib.contextmanager
def hurried(connection: Any, **timeouts: float) -> Iterator[None]:
    """Override the connection's timeout options for the duration of the block."""
    core = getattr(connection, "raw", connection)._core
    before = core.options
    core.options = replace(before, **timeouts)
    try:
        yield
    finally:
        core.options = before


def give_up_after(connection: Any, seconds: float) -> None:
    """Set the idle timeout of an open connection."""
    heartbeat = connection._core.engine._heartbeat
    assert hasattr(heartbeat, "_idle_timeout") and hasattr(heartbeat, "_idle_deadline")
    heartbeat._idle_timeout, heartbeat._idle_deadline = seconds, None
