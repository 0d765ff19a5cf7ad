"""Selector syntax errors, shown with an excerpt and a caret."""

from __future__ import annotations

from unicodedata import combining, east_asian_width

from jmsish.errors import InvalidSelectorError

_CONTEXT_BEFORE, _CONTEXT_AFTER = 48, 24
"""Number of characters shown on each side of the error."""


class ParseError(Exception):
    """An error at an offset in the selector. The parser converts it to ``InvalidSelectorError``."""

    def __init__(self, message: str, position: int) -> None:
        super().__init__(message)
        self.message = message
        self.position = position

    def to_public_error(self, text: str) -> InvalidSelectorError:
        """Build the public error. Its text counts positions from 1, its ``position`` attribute from 0."""
        excerpt, indent = _line_around(text, self.position)
        reason = _printable(self.message)
        return InvalidSelectorError(
            f"{reason}, at position {self.position + 1} of the selector:\n  {excerpt}\n  {' ' * indent}^",
            position=self.position,
        )


def _line_around(text: str, position: int) -> tuple[str, int]:
    """Return a one-line excerpt around ``position``, and the terminal column of that position."""
    first, last = max(0, position - _CONTEXT_BEFORE), position + _CONTEXT_AFTER
    before = ("…" if first else "") + _printable(text[first:position])
    after = _printable(text[position:last]) + ("…" if last < len(text) else "")
    return before + after, sum(map(_columns, before))


def _printable(text: str) -> str:
    """Replace each unprintable character with a one-column substitute, to keep the caret aligned."""
    return "".join([char if char.isprintable() else " " if char.isspace() else "\ufffd" for char in text])


def _columns(char: str) -> int:
    if combining(char):
        return 0
    return 2 if east_asian_width(char) in "WF" else 1
