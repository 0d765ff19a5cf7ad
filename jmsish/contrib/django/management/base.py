"""What the worker and relay commands share."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager

from django.core.management.base import CommandError

from jmsish.cli.output import log_to_stderr
from jmsish.errors import JMSError


@contextmanager
def report_to_console() -> Iterator[None]:
    """Print jmsish's log unless the project handles it, and report a failure to start without a traceback."""
    with log_to_stderr(None if logging.getLogger("jmsish").hasHandlers() else "info"):
        try:
            yield
        except JMSError as error:
            raise CommandError(str(error)) from error
