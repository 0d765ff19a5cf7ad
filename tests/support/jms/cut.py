"""Simulate a network failure on an in-memory connection."""

from __future__ import annotations

from typing import Any


def cut_in_memory(connection: Any) -> None:
    """Break the pipe of a `vm://` connection. Data already received stays readable, then both ends see EOF."""
    driver = connection._driver
    pipe = getattr(driver.transport, "_pipe", driver.transport)
    pipe = getattr(pipe, "transport", pipe)  # Unwrap the tracing transport, if any.
    pipe._feed(b"")
    pipe.end()
    pipe.wake()
