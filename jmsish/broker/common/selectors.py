"""Size limits and cost estimates for selectors supplied by peers.

Per character, a selector takes about 2 µs to parse, 200 bytes to keep and 0.1 µs to evaluate. The string literals of
an IN list cost far less, so a selector's *size* excludes literals and commas.
"""

from __future__ import annotations

import re
from typing import Final

from jmsish.broker.common.errors import Rejection
from jmsish.codec.conditions import RESOURCE_LIMIT_EXCEEDED
from jmsish.errors import InvalidSelectorError
from jmsish.selector import Selector

MAX_SELECTOR_SIZE: Final = 8192
"""Size limit for one selector: two to three thousand tokens."""
MAX_SIZE_PER_CONNECTION: Final = 1 << 19
"""Limit for all selectors of a connection: 50 characters for each of 10,000 links."""
_CHARS_PER_COST_UNIT: Final = 16
"""Evaluating this many characters of a selector takes as long as reading a message's properties (one cost unit)."""
_LITERALS_AND_COMMAS: Final = re.compile(r"'[^']*'|,")


def selector_size(text: str | None) -> int:
    """Return the length of a selector without its string literals and commas."""
    return 0 if text is None else len(_LITERALS_AND_COMMAS.sub("", text))


def selector_cost(size: int) -> int:
    """Return the cost of testing one message against a selector of this size. Reading its properties costs 1."""
    return 1 + size // _CHARS_PER_COST_UNIT


def parse_selector(text: str | None) -> Selector | None:
    """Parse a selector; None selects everything. Raise ``InvalidSelectorError`` if it is invalid or too large."""
    size = selector_size(text)
    if size > MAX_SELECTOR_SIZE:
        raise InvalidSelectorError(
            f"the selector has {size} characters, excluding strings and commas; the limit is {MAX_SELECTOR_SIZE}"
        )
    return Selector.parse(text)


def check_selector_quota(used: int, size: int) -> None:
    """Reject a new selector of ``size`` if it exceeds the connection's limit together with the ``used`` size so far."""
    if size and used + size > MAX_SIZE_PER_CONNECTION:
        text = f"the selectors of a connection may total at most {MAX_SIZE_PER_CONNECTION} characters"
        raise Rejection(RESOURCE_LIMIT_EXCEEDED, text)
