"""Parse a selector into a syntax tree (Jakarta Messaging 3.1, section 3.8.1.1).

Conditions and arithmetic share one grammar, because an identifier or a parenthesised expression can be either.
``TreeBuilder`` checks operand types instead, and rejects expressions such as ``a AND 5`` or ``a > 'x'``. The LALR
parser does not recurse, so deep nesting cannot overflow the stack.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Any

from jmsish.selector.ast import (
    And,
    Arithmetic,
    Between,
    Comparison,
    Identifier,
    InList,
    IsNull,
    Like,
    Literal,
    Node,
    Not,
    Or,
    Signed,
)
from jmsish.selector.errors import ParseError
from jmsish.selector.lexer import LONG_MAX, LONG_MIN_MAGNITUDE, Token, parse_number, parse_string, tokenize
from jmsish.selector.like import PATTERN_LIMIT
from jmsish.selector.names import check_name

if TYPE_CHECKING:
    from lark import Lark

__all__ = ["parse"]


def _static_type(node: Node) -> str:
    """Return the type of a node. An identifier's type is unknown until a message is tested."""
    if isinstance(node, Literal):
        return "boolean" if isinstance(node.value, bool) else "string" if isinstance(node.value, str) else "number"
    if isinstance(node, Identifier):
        return "identifier"
    return "number" if isinstance(node, (Arithmetic, Signed)) else "condition"


def _check_condition(node: Node, reason: str) -> None:
    _check_long_range(node)
    if (node_type := _static_type(node)) in ("number", "string"):
        raise ParseError(f"found a {node_type} where a condition is expected: {reason}", node.position)


def _check_number(node: Node, reason: str) -> None:
    _check_long_range(node)
    if (node_type := _static_type(node)) not in ("number", "identifier"):
        raise ParseError(f"found a {node_type} where a number is expected: {reason}", node.position)


def _check_long_range(node: Node) -> None:
    """Reject the literal 2**63, which the lexer accepts only so that a minus sign can make it the smallest long."""
    if isinstance(node, Literal) and node.value == LONG_MIN_MAGNITUDE and not isinstance(node.value, float):
        raise ParseError(f"integer does not fit in 64 bits: the maximum is {LONG_MAX}", node.position)


def _identifier_name(node: Node, operator: str) -> str:
    if not isinstance(node, Identifier):
        raise ParseError(f"{operator} requires an identifier on its left", node.position)
    return node.name


def _apply_not(node: Node, parts: list[Any]) -> Node:
    """Wrap the node in ``Not`` for NOT BETWEEN, NOT IN and NOT LIKE."""
    return Not(node, node.position) if parts[1].type == "NOT" else node


class TreeBuilder:
    """Lark transformer with one method per grammar rule. It is stateless, so all threads share one instance."""

    # -- operands ------------------------------------------------------------------------------------------------------

    def number(self, parts: list[Token]) -> Node:
        return Literal(parse_number(parts[0]), parts[0].position)

    def string(self, parts: list[Token]) -> Node:
        return Literal(parse_string(parts[0]), parts[0].position)

    def boolean(self, parts: list[Token]) -> Node:
        return Literal(parts[0].type == "TRUE", parts[0].position)

    def identifier(self, parts: list[Token]) -> Node:
        _, name, position = parts[0]
        quoted = name.startswith('"')
        if quoted:
            name = name[1:-1].replace('""', '"')
            if not name:
                raise ParseError("empty quoted name; strings use single quotes", position)
        check_name(name, position)
        return Identifier(name, position, quoted)

    def group(self, parts: list[Any]) -> Node:
        inner: Node = parts[1]
        # -(9223372036854775808) is out of range, as in Java.
        _check_long_range(inner)
        # Parentheses confirm that a quoted name is not a mistyped string; see comparison().
        return inner._replace(quoted=False) if isinstance(inner, Identifier) else inner

    # -- arithmetic ----------------------------------------------------------------------------------------------------

    def signed(self, parts: list[Any]) -> Node:
        sign, operand = parts
        number = isinstance(operand, Literal) and type(operand.value) in (int, float)
        # Fold the sign into the literal, except for the smallest long, whose negation overflows.
        if sign.type == "MINUS" and number and operand.value != -LONG_MIN_MAGNITUDE:
            return Literal(-operand.value, sign.position)
        _check_number(operand, "a sign requires a number")
        return Signed(sign.type == "MINUS", operand, sign.position)

    def sum(self, parts: list[Any]) -> Node:
        return self._arithmetic(parts, "+-")

    def product(self, parts: list[Any]) -> Node:
        return self._arithmetic(parts, "*/")

    def _arithmetic(self, parts: list[Any], level: str) -> Node:
        left, operator, right = parts
        for operand in (left, right):
            _check_number(operand, f"{operator.text} requires numbers")
        # Keep chains flat, so that evaluating a long one does not recurse.
        if isinstance(left, Arithmetic) and left.rest[0][0] in level:
            left.rest.append((operator.text, right))
            return left
        return Arithmetic(left, [(operator.text, right)], left.position)

    # -- predicates ----------------------------------------------------------------------------------------------------

    def comparison(self, parts: list[Any]) -> Node:
        left, operator, right = parts
        for operand in (left, right):
            _check_long_range(operand)
            if operator.text not in ("=", "<>"):
                _check_number(operand, f"{operator.text} requires numbers; strings and booleans support only = and <>")
        # region = "eu" is almost always a mistyped string, and would silently match nothing.
        if (
            operator.text in ("=", "<>")
            and isinstance(left, Identifier)
            and isinstance(right, Identifier)
            and right.quoted
        ):
            raise ParseError(
                "ambiguous double quotes: use single quotes for a string, or parentheses around a quoted property name",
                right.position,
            )
        return Comparison(operator.text, left, right, left.position)

    def between(self, parts: list[Any]) -> Node:
        operand, low, high = parts[0], parts[-3], parts[-1]
        for part in (operand, low, high):
            _check_number(part, "BETWEEN requires numbers")
        return _apply_not(Between(operand, low, high, operand.position), parts)

    def first_string(self, parts: list[Token]) -> list[str]:
        return [parse_string(parts[0])]

    def next_string(self, parts: list[Any]) -> list[str]:
        strings: list[str] = parts[0]
        strings.append(parse_string(parts[2]))
        return strings

    def in_list(self, parts: list[Any]) -> Node:
        name = _identifier_name(parts[0], "IN")
        return _apply_not(InList(name, frozenset(parts[-2]), parts[0].position), parts)

    def like(self, parts: list[Any]) -> Node:
        name = _identifier_name(parts[0], "LIKE")
        texts = [part for part in parts[1:] if part.type == "STRING"]
        pattern, escape = parse_string(texts[0]), None
        if len(pattern) > PATTERN_LIMIT:
            raise ParseError(
                f"the pattern has {len(pattern)} characters: the limit is {PATTERN_LIMIT}", texts[0].position
            )
        if len(texts) == 2:
            escape = parse_string(texts[1])
            if len(escape) != 1:
                raise ParseError("ESCAPE requires a string of one character", texts[1].position)
            if _has_dangling_escape(pattern, escape):
                raise ParseError(f"the pattern ends with {escape!r}, which has nothing to escape", texts[0].position)
        return _apply_not(Like(name, pattern, escape, parts[0].position), parts)

    def is_null(self, parts: list[Any]) -> Node:
        return IsNull(_identifier_name(parts[0], "IS"), parts[2].type == "NOT", parts[0].position)

    # -- conditions ----------------------------------------------------------------------------------------------------

    def negation(self, parts: list[Any]) -> Node:
        _check_condition(parts[1], "NOT requires a condition")
        return Not(parts[1], parts[0].position)

    def conjunction(self, parts: list[Any]) -> Node:
        return self._join(parts, And, "AND joins conditions")

    def disjunction(self, parts: list[Any]) -> Node:
        return self._join(parts, Or, "OR joins conditions")

    def _join(self, parts: list[Any], chain: type[And | Or], reason: str) -> Node:
        left, _, right = parts
        for operand in (left, right):
            _check_condition(operand, reason)
        if isinstance(left, chain):
            left.items.append(right)
            return left
        return chain([left, right], left.position)


def _has_dangling_escape(pattern: str, escape: str) -> bool:
    """Return whether the pattern ends with an odd number of escape characters."""
    return (len(pattern) - len(pattern.rstrip(escape))) % 2 == 1


# Rules are listed from lowest to highest precedence.
_GRAMMAR = """
?start: disjunction

?disjunction: conjunction
    | disjunction OR conjunction                -> disjunction
?conjunction: negation
    | conjunction AND negation                  -> conjunction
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
    | OPEN disjunction CLOSE                    -> group

%declare AND BETWEEN CLOSE COMMA COMPARISON ESCAPE FALSE IN IS LIKE MINUS NAME NOT NULL NUMBER OPEN OR PLUS SLASH STAR
%declare STRING TRUE
"""

_DISPLAY_NAMES = {"COMMA": "','", "CLOSE": "')'", "OPEN": "'('", "STRING": "a string", "$END": "the end"}
_ARITHMETIC = frozenset({"PLUS", "MINUS", "STAR", "SLASH"})


def parse(text: str) -> Node:
    """Return the syntax tree of a selector, or raise InvalidSelectorError."""
    try:
        tree: Node = _feed(_parser(), tokenize(text), len(text))
        _check_condition(tree, "a selector must be a condition")
        return tree
    except ParseError as error:
        raise error.to_public_error(text) from None


def load_parser_library() -> None:
    """Import Lark ahead of a selector that will be parsed under a driver's lock."""
    import lark  # noqa: F401


@lru_cache(maxsize=1)
def _parser() -> Lark:
    """Build the parser on first use, so that programs without selectors do not import Lark."""
    from lark import Lark

    return Lark(_GRAMMAR, parser="lalr", lexer="basic", transformer=TreeBuilder())


def _feed(parser: Lark, tokens: list[Token], end: int) -> Any:
    from lark.exceptions import UnexpectedToken

    if not tokens:
        raise ParseError("empty selector; use None to select every message", 0)
    # Lark reads only a token's type and passes the token on, so it accepts our Token class.
    interactive: Any = parser.parse_interactive()
    feed = interactive.feed_token
    try:
        for token in tokens:
            feed(token)
        return interactive.feed_eof()
    except UnexpectedToken as unexpected:
        raise _unexpected(unexpected.token, interactive.accepts(), tokens, end) from None


def _unexpected(token: Any, expected: set[str], tokens: list[Token], end: int) -> ParseError:
    """Describe an unexpected token."""
    expectation = _describe_expected(expected)
    if token.type == "$END":
        unclosed = _unclosed(tokens)
        if unclosed is not None and "CLOSE" in expected:
            return ParseError("unclosed parenthesis", unclosed)
        return ParseError(f"the selector ends where {expectation} is expected", end)
    if token.type == "CLOSE" and "$END" in expected:
        return ParseError("unmatched ')'", token.position)
    if token.type == "NULL" and "NAME" in expected:
        return ParseError("NULL cannot be used as a value: use IS NULL or IS NOT NULL", token.position)
    excerpt = token.text if len(token.text) <= 40 else token.text[:40] + "…"
    hint = " (strings use single quotes)" if excerpt.startswith('"') and "STRING" in expected else ""
    return ParseError(f"found {excerpt} where {expectation} is expected{hint}", token.position)


def _describe_expected(expected: set[str]) -> str:
    if "NAME" in expected:
        return "an identifier, a literal or '('"
    if "COMPARISON" in expected:
        return "an operator"
    # Arithmetic could follow the lower bound of BETWEEN, but the useful suggestion is AND.
    names = sorted(_DISPLAY_NAMES.get(name, name) for name in expected if name not in _ARITHMETIC)
    return " or ".join(filter(None, [", ".join(names[:-1]), names[-1]]))


def _unclosed(tokens: list[Token]) -> int | None:
    """Return the offset of the innermost unclosed parenthesis, if any."""
    opened: list[int] = []
    for token in tokens:
        if token.type == "OPEN":
            opened.append(token.position)
        elif token.type == "CLOSE" and opened:
            opened.pop()
    return opened[-1] if opened else None
