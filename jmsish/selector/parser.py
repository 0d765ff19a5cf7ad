"""The grammar of selectors (JMS 3.1, 3.8.1.1), and the tree that comes of a text.

Conditions and arithmetic share one set of rules, since parentheses and identifiers may be either; what may stand where
is checked as the tree grows (`growth`). The parser is a table with a stack of its own: nothing calls itself.

The tree of a selector as it grows: called by the parser for each rule, with what the rule is made of.

What may stand where is checked here, so that a selector which could never be true because of the types in it is
refused when it is made (rule 181): a number joined by AND, a string that is added, an order of strings (rule 191).
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Any

from jmsish.selector import lexer as literals
from jmsish.selector.ast import (
    Arithmetic,
    Between,
    Both,
    Comparison,
    Either,
    Identifier,
    InList,
    IsNull,
    Like,
    Literal,
    Node,
    Not,
    Signed,
)
from jmsish.selector.errors import Fault
from jmsish.selector.lexer import Token, tokens
from jmsish.selector.like import PATTERN_LIMIT
from jmsish.selector.names import check_name

if TYPE_CHECKING:
    from lark import Lark

__all__ = ["Growth", "check_condition"]


def _kind(node: Node) -> str:
    """What a node is known to be: what an identifier stands for is known only with a message."""
    if isinstance(node, Literal):
        return "boolean" if isinstance(node.value, bool) else "string" if isinstance(node.value, str) else "number"
    if isinstance(node, Identifier):
        return "identifier"
    return "number" if isinstance(node, (Arithmetic, Signed)) else "condition"


def check_condition(node: Node, why: str) -> None:
    """Refuse what can be neither true nor false."""
    _check_beyond(node)
    if (kind := _kind(node)) in ("number", "string"):
        raise Fault(f"a {kind} where a condition is expected: {why}", node.position)


def _check_number(node: Node, why: str) -> None:
    _check_beyond(node)
    if (kind := _kind(node)) not in ("number", "identifier"):
        raise Fault(f"a {kind} where a number is expected: {why}", node.position)


def _check_beyond(node: Node) -> None:
    if isinstance(node, Literal) and node.value == literals.BEYOND_LONG and not isinstance(node.value, float):
        raise Fault(f"an integer beyond 64 bits: {literals.LONG_MAX} is the largest", node.position)


def _name_of(node: Node, operator: str) -> str:
    if not isinstance(node, Identifier):
        raise Fault(f"{operator} takes an identifier on its left", node.position)
    return node.name


def _negated(node: Node, parts: list[Any]) -> Node:
    """Rule 194, and likewise for IN and LIKE: with NOT an operator is its own negation."""
    return Not(node, node.position) if parts[1].type == "NOT" else node


class Growth:
    """One method for each rule of the grammar. It keeps nothing between two calls: all threads share one."""

    # -- operands ------------------------------------------------------------------------------------------------------

    def number(self, parts: list[Token]) -> Node:
        return Literal(literals.number(parts[0]), parts[0].position)

    def string(self, parts: list[Token]) -> Node:
        return Literal(literals.string(parts[0]), parts[0].position)

    def boolean(self, parts: list[Token]) -> Node:
        return Literal(parts[0].type == "TRUE", parts[0].position)

    def identifier(self, parts: list[Token]) -> Node:
        check_name(parts[0].text, parts[0].position)
        return Identifier(parts[0].text, parts[0].position)

    def group(self, parts: list[Any]) -> Node:
        # What is in parentheses is no literal any more: -(9223372036854775808) is beyond 64 bits in Java too.
        _check_beyond(parts[1])
        inside: Node = parts[1]
        return inside

    # -- arithmetic ----------------------------------------------------------------------------------------------------

    def signed(self, parts: list[Any]) -> Node:
        sign, operand = parts
        number = isinstance(operand, Literal) and type(operand.value) in (int, float)
        # The least long is written as the negative of a number beyond the longs; its own negative is no literal.
        if sign.type == "MINUS" and number and operand.value != -literals.BEYOND_LONG:
            return Literal(-operand.value, sign.position)
        _check_number(operand, "a sign stands before a number")
        return Signed(sign.type == "MINUS", operand, sign.position)

    def sum(self, parts: list[Any]) -> Node:
        return self._arithmetic(parts, "+-")

    def product(self, parts: list[Any]) -> Node:
        return self._arithmetic(parts, "*/")

    def _arithmetic(self, parts: list[Any], level: str) -> Node:
        left, operator, right = parts
        for operand in (left, right):
            _check_number(operand, f"{operator.text} joins numbers")
        # A chain is one node however long it is: evaluating it takes a loop and no depth.
        if isinstance(left, Arithmetic) and left.rest[0][0] in level:
            left.rest.append((operator.text, right))
            return left
        return Arithmetic(left, [(operator.text, right)], left.position)

    # -- predicates ----------------------------------------------------------------------------------------------------

    def comparison(self, parts: list[Any]) -> Node:
        left, operator, right = parts
        for operand in (left, right):
            _check_beyond(operand)
            if operator.text not in ("=", "<>"):
                _check_number(operand, f"{operator.text} orders numbers; strings and booleans have only = and <>")
        return Comparison(operator.text, left, right, left.position)

    def between(self, parts: list[Any]) -> Node:
        operand, low, high = parts[0], parts[-3], parts[-1]
        for part in (operand, low, high):
            _check_number(part, "BETWEEN takes numbers")
        return _negated(Between(operand, low, high, operand.position), parts)

    def first_string(self, parts: list[Token]) -> list[str]:
        return [literals.string(parts[0])]

    def next_string(self, parts: list[Any]) -> list[str]:
        found: list[str] = parts[0]
        found.append(literals.string(parts[2]))
        return found

    def in_list(self, parts: list[Any]) -> Node:
        name = _name_of(parts[0], "IN")
        return _negated(InList(name, frozenset(parts[-2]), parts[0].position), parts)

    def like(self, parts: list[Any]) -> Node:
        name = _name_of(parts[0], "LIKE")
        texts = [part for part in parts[1:] if part.type == "STRING"]
        pattern, escape = literals.string(texts[0]), None
        if len(pattern) > PATTERN_LIMIT:
            raise Fault(f"a pattern of {len(pattern)} characters: the limit is {PATTERN_LIMIT}", texts[0].position)
        if len(texts) == 2:
            escape = literals.string(texts[1])
            if len(escape) != 1:
                raise Fault("ESCAPE takes a string of one character", texts[1].position)
            if _ends_escaping(pattern, escape):
                raise Fault(f"the pattern ends with {escape!r}, which has nothing to escape", texts[0].position)
        return _negated(Like(name, pattern, escape, parts[0].position), parts)

    def is_null(self, parts: list[Any]) -> Node:
        return IsNull(_name_of(parts[0], "IS"), parts[2].type == "NOT", parts[0].position)

    # -- conditions ----------------------------------------------------------------------------------------------------

    def negation(self, parts: list[Any]) -> Node:
        check_condition(parts[1], "NOT turns a condition round")
        return Not(parts[1], parts[0].position)

    def both(self, parts: list[Any]) -> Node:
        left, _, right = parts
        for operand in (left, right):
            check_condition(operand, "AND joins conditions")
        if isinstance(left, Both):
            left.items.append(right)
            return left
        return Both([left, right], left.position)

    def either(self, parts: list[Any]) -> Node:
        left, _, right = parts
        for operand in (left, right):
            check_condition(operand, "OR joins conditions")
        if isinstance(left, Either):
            left.items.append(right)
            return left
        return Either([left, right], left.position)


def _ends_escaping(pattern: str, escape: str) -> bool:
    """Whether the last character escapes: an odd number of escapes at the end."""
    return (len(pattern) - len(pattern.rstrip(escape))) % 2 == 1


# Rule 193: each rule binds tighter than the one above it.
_GRAMMAR = """
?start: either

?either: both
    | either OR both                            -> either
?both: negation
    | both AND negation                         -> both
?negation: predicate
    | NOT negation                              -> negation
?predicate: sum
    | sum COMPARISON sum                        -> comparison
    | sum BETWEEN sum AND sum                   -> between
    | sum NOT BETWEEN sum AND sum               -> between
    | sum IN OPEN strings CLOSE                 -> in_list
    | sum NOT IN OPEN strings CLOSE             -> in_list
    | sum LIKE STRING                           -> like
    | sum LIKE STRING ESCAPE STRING             -> like
    | sum NOT LIKE STRING                       -> like
    | sum NOT LIKE STRING ESCAPE STRING         -> like
    | sum IS NULL                               -> is_null
    | sum IS NOT NULL                           -> is_null
strings: STRING                                 -> first_string
    | strings COMMA STRING                      -> next_string
?sum: product
    | sum PLUS product                          -> sum
    | sum MINUS product                         -> sum
?product: signed
    | product STAR signed                       -> product
    | product SLASH signed                      -> product
?signed: operand
    | MINUS signed                              -> signed
    | PLUS signed                               -> signed
?operand: NUMBER                                -> number
    | STRING                                    -> string
    | TRUE                                      -> boolean
    | FALSE                                     -> boolean
    | NAME                                      -> identifier
    | OPEN either CLOSE                         -> group

%declare AND BETWEEN CLOSE COMMA COMPARISON ESCAPE FALSE IN IS LIKE MINUS NAME NOT NULL NUMBER OPEN OR PLUS SLASH STAR
%declare STRING TRUE
"""

_SHOWN = {"COMMA": "','", "CLOSE": "')'", "OPEN": "'('", "STRING": "a string", "$END": "the end"}
_ARITHMETIC = frozenset({"PLUS", "MINUS", "STAR", "SLASH"})


def parse(text: str) -> Node:
    """The tree of a selector; ``InvalidSelectorError`` where it has a fault."""
    try:
        tree: Node = _feed(_parser(), tokens(text), len(text))
        check_condition(tree, "a selector is a condition")
        return tree
    except Fault as found:
        raise found.error(text) from None


@lru_cache(maxsize=1)
def _parser() -> Lark:
    """Built when the first selector is read: who has no selectors does not wait for lark."""
    from lark import Lark

    return Lark(_GRAMMAR, parser="lalr", lexer="basic", transformer=Growth())


def _feed(parser: Lark, words: list[Token], end: int) -> Any:
    from lark.exceptions import UnexpectedToken

    if not words:
        raise Fault("an empty selector; None stands for none", 0)
    # Lark looks at the type of a token and hands the rest on, so ours will do.
    reading: Any = parser.parse_interactive()
    feed = reading.feed_token
    try:
        for word in words:
            feed(word)
        return reading.feed_eof()
    except UnexpectedToken as unexpected:
        raise _unexpected(unexpected.token, reading.accepts(), words, end) from None


def _unexpected(token: Any, expected: set[str], words: list[Token], end: int) -> Fault:
    """What stands where something else was expected."""
    what = _wanted(expected)
    if token.type == "$END":
        unclosed = _unclosed(words)
        if unclosed is not None and "CLOSE" in expected:
            return Fault("a parenthesis that is not closed", unclosed)
        return Fault(f"the selector ends where {what} is expected", end)
    if token.type == "CLOSE" and "$END" in expected:
        return Fault("a ')' without its '('", token.position)
    if token.type == "NULL" and "NAME" in expected:
        return Fault("NULL is no value: write IS NULL, or IS NOT NULL", token.position)
    shown = token.text if len(token.text) <= 40 else token.text[:40] + "…"
    return Fault(f"{shown} where {what} is expected", token.position)


def _wanted(expected: set[str]) -> str:
    if "NAME" in expected:
        return "an identifier, a literal or '('"
    if "COMPARISON" in expected:
        return "an operator"
    # Behind the first half of BETWEEN arithmetic may go on, but what is missing is AND.
    names = sorted(_SHOWN.get(name, name) for name in expected if name not in _ARITHMETIC)
    return " or ".join(filter(None, [", ".join(names[:-1]), names[-1]]))


def _unclosed(words: list[Token]) -> int | None:
    """The offset of the innermost parenthesis that is open at the end."""
    opened: list[int] = []
    for word in words:
        if word.type == "OPEN":
            opened.append(word.position)
        elif word.type == "CLOSE" and opened:
            opened.pop()
    return opened[-1] if opened else None
