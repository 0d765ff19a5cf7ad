"""Escapes control characters, so that a name chosen by a peer cannot forge a log line or control a terminal."""

from __future__ import annotations

import logging
import re
import traceback
from collections.abc import Iterator

LOGGERS = ("jmsish.app", "jmsish.broker", "jmsish.client", "jmsish.drivers", "jmsish.frames", "jmsish.trace")
# C0 and C1 controls, line separators and bidirectional overrides.
_CONTROLS = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
_INDENT = "    "


def escape_controls(text: str, keep: str = "") -> str:
    """Replace control characters, except those in ``keep``, with escapes that are also valid in a JSON string."""
    return _CONTROLS.sub(lambda match: match[0] if match[0] in keep else f"\\u{ord(match[0]):04x}", text)


def install_log_escaping() -> None:
    """Add the escaping filter to each of the library's loggers; filters are not inherited from a parent."""
    for name in LOGGERS:
        logging.getLogger(name).addFilter(_escape_record)


def _escape_record(record: logging.LogRecord) -> bool:
    try:
        message = record.getMessage()
    except Exception:  # the handler reports formatting errors; a filter would raise them in the caller
        return True
    if _CONTROLS.search(message):
        # Code that logs with extra={"multiline": True} has already escaped the peer's text, so its own newlines stay.
        keep = "\n" if getattr(record, "multiline", False) else ""
        record.msg, record.args = escape_controls(message, keep), ()
    if record.exc_info:
        parts = traceback.format_exception(*record.exc_info)
        escaped = escape_controls("".join(_indent_texts(parts)), keep="\n\t")
        if escaped != "".join(parts):
            record.exc_text = escaped.removesuffix("\n")
    return True


def _indent_texts(parts: list[str]) -> Iterator[str]:
    """Indent the later lines of each exception's text, and its notes, so that none looks like a log record.

    Python itself indents everything within an exception group.
    """
    has_passed_text = False
    for part in parts:
        if part.startswith("\n") and part.strip():  # the sentence between two exceptions of a chain
            has_passed_text = False
            yield part
        elif has_passed_text:  # a line of a note
            yield _INDENT + part
        elif part.startswith((" ", "Traceback (")):  # a SyntaxError quotes the text that it could not parse here
            yield re.sub(r"\n(?=\S)", "\n" + _INDENT, part)
        else:
            has_passed_text = True
            yield re.sub(r"\n(?=.)", "\n" + _INDENT, part)
