"""Writes results, errors and logs, keeping control characters and secrets off the terminal."""

from __future__ import annotations

import errno
import logging
import re
import sys
import traceback
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

from jmsish._util.logging import escape_controls

_URL_PASSWORD = re.compile(r"(:[/\\]/?[^\s:/]*:)\S*@")  # pathlib turns // into /, or \ on Windows
_SECRET_OPTION = re.compile(r"(?i)((?:password|token|secret|SharedAccessKey|SharedAccessSignature|\bsig)=)[^\s;]+")


def mask_secrets(text: str) -> str:
    """Hide passwords and keys in an error that quotes a URL or connection string, such as a misplaced argument."""
    return _SECRET_OPTION.sub(r"\1***", _URL_PASSWORD.sub(r"\1***@", text))


def format_traceback(error: BaseException) -> str:
    return mask_secrets("".join(traceback.format_exception(error)))


def printable(text: str) -> str:
    """Escape every unprintable character of a name, so that it is safe in a terminal, table or picture."""
    return "".join(char if char.isprintable() else f"\\u{ord(char):04x}" for char in text)


def print_error(text: str) -> None:
    """Print an error or warning as one line on standard error."""
    # The newline is part of the same write. Unbuffered, print() would let another process write before it.
    line = printable(" ".join(mask_secrets(text).split()))
    print(f"jmsish: {line}\n", end="", file=sys.stderr, flush=True)


def print_line(text: str) -> None:
    """Print and flush a line as UTF-8, whatever the locale. Control characters are escaped only on a terminal."""
    if sys.stdout.isatty():
        text = escape_controls(text, keep="\n\t")
    sys.stdout.flush()
    rest = text.encode("utf-8", "surrogatepass") + b"\n"
    # With PYTHONUNBUFFERED, the buffer is a raw file, which can take only a part without raising an error.
    while rest:
        written = sys.stdout.buffer.write(rest)
        if not written:
            raise BlockingIOError(errno.EAGAIN, "standard output is full: open it in blocking mode")
        rest = rest[written:]
    sys.stdout.buffer.flush()


LOG_LEVELS = ("debug", "info", "warning", "error", "critical")
_OWN_HANDLER = "jmsish command"


@contextmanager
def log_to_stderr(level: str | None) -> Iterator[None]:
    """Log the library's records from ``level`` upwards. With None, Python's default applies: warnings and errors."""
    if level is None:
        yield
        return
    logger, handler = logging.getLogger("jmsish"), logging.StreamHandler()
    handler.name = _OWN_HANDLER
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))
    previous_level = logger.level
    logger.addHandler(handler)
    logger.setLevel(level.upper())
    try:
        yield
    finally:
        logger.removeHandler(handler)
        logger.setLevel(previous_level)


def log_unless_handled() -> AbstractContextManager[None]:
    """Log from INFO upwards, unless the application or ``--log-level`` has set up logging."""
    return log_to_stderr(None if logging.getLogger("jmsish").hasHandlers() else "info")


def log_status(text: str) -> None:
    """Write a status line to the console, in the format of the application's log if that goes there.

    Scripts wait for these lines and read a port from them, so no logging configuration hides them. Handlers that write
    elsewhere get the line only if the application logs INFO.
    """
    logger = logging.getLogger("jmsish.app")
    record = logger.makeRecord(logger.name, logging.INFO, __file__, 0, text, (), None)
    handlers = [each for each in _list_handlers(logger) if each.name != _OWN_HANDLER and each.level <= logging.INFO]
    if logger.disabled or not logger.filter(record):
        handlers = []
    is_shown = False
    for handler in handlers:
        is_console = getattr(handler, "stream", False) in (sys.stderr, sys.stdout)
        if is_console or logger.isEnabledFor(logging.INFO):
            is_shown |= bool(handler.handle(record)) and is_console
    if not is_shown:
        print_error(text)


def _list_handlers(logger: logging.Logger | None) -> Iterator[logging.Handler]:
    while logger is not None:
        yield from logger.handlers
        logger = logger.parent if logger.propagate else None


@contextmanager
def suppress_repeated_logs() -> Iterator[None]:
    """Drop repeated client log lines. Otherwise every connection of a command would warn about the same dead host."""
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
