"""Pattern matching for LIKE: ``_`` matches one character and ``%`` matches any sequence.

The segments between ``%`` signs are matched left to right, each at its first occurrence. There is no backtracking, so
the cost is at most the length of the text times the length of the pattern.
"""

from __future__ import annotations

import re
from collections.abc import Callable

__all__ = ["PATTERN_LIMIT", "compile_pattern"]

PATTERN_LIMIT = 1024
"""Maximum length of a pattern, in characters. It bounds the cost of matching a long value."""

_Segment = list["str | None"]
"""The characters between two ``%`` signs. None represents ``_``."""

_Search = Callable[[str, int, int], int]
"""Takes a text and a start and end offset. Returns the offset of the segment, or -1."""


def compile_pattern(pattern: str, escape: str | None) -> Callable[[str], bool]:
    """Return a function that tests a string against ``pattern``."""
    first, *others = _split(pattern, escape)
    if not others:
        return _full_matcher(first)
    *middle, last = others
    searches = [(_searcher(segment), len(segment)) for segment in middle if segment]
    matches_first, matches_last = _offset_matcher(first), _offset_matcher(last)
    head, tail = len(first), len(last)

    def like(text: str) -> bool:
        position, end = head, len(text) - tail
        if position > end or not matches_first(text, 0) or not matches_last(text, end):
            return False
        for search, size in searches:
            position = search(text, position, end)
            if position < 0:
                return False
            position += size
        return True

    return like


def _split(pattern: str, escape: str | None) -> list[_Segment]:
    """Split a pattern at each unescaped ``%``."""
    segments: list[_Segment] = [[]]
    characters = iter(pattern)
    for char in characters:
        if char == escape:
            segments[-1].append(next(characters))
        elif char == "%":
            segments.append([])
        else:
            segments[-1].append(None if char == "_" else char)
    return segments


def _literal(segment: _Segment) -> str | None:
    """Return the segment as a string, or None if it contains a wildcard."""
    return None if None in segment else "".join([char for char in segment if char is not None])


def _regex(segment: _Segment) -> re.Pattern[str]:
    return re.compile("".join(["." if char is None else re.escape(char) for char in segment]), re.DOTALL)


def _full_matcher(segment: _Segment) -> Callable[[str], bool]:
    literal = _literal(segment)
    if literal is not None:
        return lambda text: text == literal
    fullmatch = _regex(segment).fullmatch
    return lambda text: fullmatch(text) is not None


def _offset_matcher(segment: _Segment) -> Callable[[str, int], bool]:
    """Return a function that tests whether the segment occurs at a given offset."""
    literal = _literal(segment)
    if literal is not None:
        return lambda text, position: text.startswith(literal, position)
    match = _regex(segment).match
    return lambda text, position: match(text, position) is not None


def _searcher(segment: _Segment) -> _Search:
    literal = _literal(segment)
    if literal is not None:
        return lambda text, position, end: text.find(literal, position, end)
    search = _regex(segment).search

    def find(text: str, position: int, end: int) -> int:
        match = search(text, position, end)
        return -1 if match is None else match.start()

    return find
