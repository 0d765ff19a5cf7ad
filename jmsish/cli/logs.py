"""Logging setup for commands."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager

LOG_LEVELS = ("debug", "info", "warning", "error", "critical")


@contextmanager
def log_to_stderr(level: str | None) -> Iterator[None]:
    """Log the library's records from ``level`` upwards. With None, Python's default applies: warnings and errors."""
    if level is None:
        yield
        return
    logger, handler = logging.getLogger("jmsish"), logging.StreamHandler()
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))
    previous_level = logger.level
    logger.addHandler(handler)
    logger.setLevel(level.upper())
    try:
        yield
    finally:
        logger.removeHandler(handler)
        logger.setLevel(previous_level)


@contextmanager
def suppress_repeated_logs() -> Iterator[None]:
    """Log each client message once, for commands that open many connections to the same failover list."""
    seen: set[str] = set()

    def is_new(record: logging.LogRecord) -> bool:
        text = record.getMessage()
        if text in seen:
            return False
        seen.add(text)
        return True

    logger = logging.getLogger("jmsish.client")
    logger.addFilter(is_new)
    try:
        yield
    finally:
        logger.removeFilter(is_new)
