"""Parser and compiler for message selectors (Jakarta Messaging 3.1, section 3.8).

::

    selector = Selector("colour = 'red' AND weight > 10")
    selector.matches(message)

A selector can refer to headers and properties, but not to the body.

General evaluators such as evalidate and rule-engine lack SQL's three-valued logic. This one also reads properties
straight from the encoded message, which is faster than decoding the message first.
"""

from __future__ import annotations

from collections.abc import Callable

from jmsish.selector.ast import collect_identifiers
from jmsish.selector.compiler import Lookup, compile_selector
from jmsish.selector.errors import ParseError
from jmsish.selector.lexer import DEPTH_LIMIT
from jmsish.selector.names import look_up
from jmsish.selector.parser import parse
lazy from jmsish.message import Message

__all__ = ["Selector"]


class Selector:
    """A compiled message selector. Instances are immutable and thread-safe.

    Write a property name that is not a Java identifier in double quotes: ``"event-type" = 'paid'``.

    Args:
        text: The selector expression. Use :meth:`parse` if it may be empty.

    Raises:
        InvalidSelectorError: The text is blank or invalid. The error's ``position`` is the offset of the problem.
    """

    __slots__ = ("identifiers", "select", "text")

    text: str
    """The source text."""
    identifiers: frozenset[str]
    """The property and header names that the selector refers to."""
    select: Callable[[Lookup], bool]
    """Evaluates the selector against a lookup function, such as ``dict.get``. The function takes a name and returns a
    number, string or boolean, or None if the value is absent. For ``JMSDeliveryMode`` it must return ``"PERSISTENT"``
    or ``"NON_PERSISTENT"``.
    """

    def __init__(self, text: str) -> None:
        if not isinstance(text, str):
            raise TypeError(f"a selector must be a str, not {type(text).__name__}")
        tree = parse(text)
        self.text = text
        self.identifiers = collect_identifiers(tree)
        try:
            self.select = compile_selector(tree)
        except RecursionError:
            # The lexer's count misses a NOT that encloses a comparison, as in NOT a = (...).
            error = ParseError(f"the expression is nested deeper than {DEPTH_LIMIT} levels", 0)
            raise error.to_public_error(text) from None

    @classmethod
    def parse(cls, text: str | None) -> Selector | None:
        """Compile an optional selector.

        Args:
            text: The selector expression. None and blank text select every message.

        Returns:
            The selector, or None if every message is selected.

        Raises:
            InvalidSelectorError: The text is invalid.
        """
        if text is None or (isinstance(text, str) and not text.strip()):
            return None
        return cls(text)

    def matches(self, message: Message) -> bool:
        """Test a message against the selector.

        Args:
            message: A new or received message.

        Returns:
            True if the expression is true. False if it is false, or unknown because a value is missing (SQL NULL).

        Raises:
            MessageFormatError: The properties of a received message cannot be decoded.
        """
        return self.select(lambda name: look_up(message, name))

    def __eq__(self, other: object) -> bool:
        return self.text == other.text if isinstance(other, Selector) else NotImplemented

    def __hash__(self) -> int:
        return hash(self.text)

    def __repr__(self) -> str:
        return f"Selector({self.text!r})"
