"""Compare compiled selectors with a simple reference evaluator."""

from __future__ import annotations

import fnmatch
import re
from typing import Any

from hypothesis import example, given, settings
from hypothesis import strategies as st

from jmsish.codec.message.selectors import predicate
from jmsish.errors import InvalidSelectorError
from jmsish.selector import Selector
from jmsish.selector.like import compile_pattern
from tests.support.effort import examples
from tests.support.selector_cases import encode_foreign, encode_sent, new_message, received

# An expression is a tuple of an operator and its operands.
Expression = tuple[Any, ...]

NAMES = st.sampled_from(["a", "b", "c", "d", "s", "t", "flag", "absent"])
TEXTS = st.text("ab%_'x", max_size=4)
INTEGERS = st.one_of(st.integers(-3, 12), st.integers(-(2**63) + 1, 2**63 - 1))
FLOATS = st.floats(allow_nan=False, allow_infinity=False)
VALUES = st.one_of(INTEGERS, FLOATS, st.booleans(), TEXTS)
MESSAGES = st.fixed_dictionaries({}, optional=dict.fromkeys(("a", "b", "c", "d", "s", "t", "flag"), VALUES))

NUMBERS = st.recursive(
    st.one_of(
        st.tuples(st.just("name"), NAMES), st.tuples(st.just("value"), INTEGERS), st.tuples(st.just("value"), FLOATS)
    ),
    lambda inner: st.one_of(
        st.tuples(st.sampled_from("+-*/"), inner, inner), st.tuples(st.sampled_from(["minus", "plus"]), inner)
    ),
    max_leaves=4,
)
ANYTHING = st.one_of(
    NUMBERS,
    st.tuples(st.just("value"), st.booleans()),
    st.tuples(st.just("value"), TEXTS),
    st.tuples(st.just("name"), NAMES),
)
PREDICATES = st.one_of(
    st.tuples(st.sampled_from(["=", "<>"]), ANYTHING, ANYTHING),
    st.tuples(st.sampled_from(["<", "<=", ">", ">=", "=", "<>"]), NUMBERS, NUMBERS),
    st.tuples(st.just("between"), NUMBERS, NUMBERS, NUMBERS, st.booleans()),
    st.tuples(st.just("in"), NAMES, st.lists(TEXTS, min_size=1, max_size=3), st.booleans()),
    st.tuples(st.just("like"), NAMES, TEXTS, st.booleans()),
    st.tuples(st.just("null"), NAMES, st.booleans()),
    st.tuples(st.just("name"), NAMES),
    st.tuples(st.just("value"), st.booleans()),
)
CONDITIONS = st.recursive(
    PREDICATES,
    lambda inner: st.one_of(
        st.tuples(st.sampled_from(["and", "or"]), inner, inner),
        st.tuples(st.sampled_from(["and", "or"]), inner, inner, inner),
        st.tuples(st.just("not"), inner),
    ),
    max_leaves=12,
)


def quoted(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def render(expression: Expression) -> str:
    """Render an expression with full parentheses."""
    kind, *parts = expression
    if kind == "name":
        return str(parts[0])
    if kind == "value":
        value = parts[0]
        return quoted(value) if isinstance(value, str) else repr(value).upper()
    if kind in ("minus", "plus"):
        return f"{'-' if kind == 'minus' else '+'} ({render(parts[0])})"
    if kind == "between":
        *operands, negated = parts
        operand, low, high = [f"({render(part)})" for part in operands]
        return f"{operand} {'NOT ' if negated else ''}BETWEEN {low} AND {high}"
    if kind == "in":
        return f"{parts[0]} {'NOT ' if parts[2] else ''}IN ({', '.join(map(quoted, parts[1]))})"
    if kind == "like":
        return f"{parts[0]} {'NOT ' if parts[2] else ''}LIKE {quoted(parts[1])}"
    if kind == "null":
        return f"{parts[0]} IS {'NOT ' if parts[1] else ''}NULL"
    if kind == "not":
        return f"NOT ({render(parts[0])})"
    return f" {kind.upper()} ".join([f"({render(part)})" for part in parts])


# Operator precedence: higher binds tighter.
LEVELS = {"or": 1, "and": 2, "not": 3, "+": 5, "-": 5, "*": 6, "/": 6, "minus": 7, "plus": 7, "name": 8}


def level_of(expression: Expression) -> int:
    """Return an expression's precedence. A negative literal counts as a unary minus."""
    kind = expression[0]
    if kind == "value":
        return 7 if repr(expression[1]).startswith("-") else 8
    return LEVELS.get(kind, 4)


def render_minimal(expression: Expression, min_level: int = 0) -> str:
    """Render with minimal parentheses, in a context of the given precedence."""
    kind, *parts = expression
    level = level_of(expression)
    if kind in ("and", "or", "+", "-", "*", "/"):
        first, *rest = parts
        text = f" {kind.upper()} ".join(
            [render_minimal(first, level), *[render_minimal(part, level + 1) for part in rest]]
        )
    elif kind == "not":
        text = f"NOT {render_minimal(parts[0], level)}"
    elif kind in ("minus", "plus"):
        text = f"{'-' if kind == 'minus' else '+'} {render_minimal(parts[0], level)}"
    elif kind == "between":
        operand, low, high = [render_minimal(part, 5) for part in parts[:3]]
        text = f"{operand} {'NOT ' if parts[3] else ''}BETWEEN {low} AND {high}"
    elif kind in ("=", "<>", "<", "<=", ">", ">="):
        text = f"{render_minimal(parts[0], 5)} {kind} {render_minimal(parts[1], 5)}"
    else:
        text = render(expression)
    return text if level >= min_level else f"({text})"


# Reference evaluator.


def kind_of(value: Any) -> str:
    return {bool: "boolean", str: "string", int: "number", float: "number"}[type(value)]


def java_long(value: Any) -> Any:
    return (value + 2**63) % 2**64 - 2**63 if isinstance(value, int) else value


def arithmetic(sign: str, left: Any, right: Any) -> Any:
    if any(value is None or kind_of(value) != "number" for value in (left, right)):
        return None
    if sign == "/":
        if right == 0:
            return None
        if isinstance(left, float) or isinstance(right, float):
            return left / right
        whole = (abs(left) - abs(left) % abs(right)) // abs(right)
        return java_long(whole if left * right >= 0 else -whole)
    return java_long({"+": left + right, "-": left - right, "*": left * right}[sign])


def comparison(sign: str, left: Any, right: Any) -> bool | None:
    if left is None or right is None:
        return None
    if kind_of(left) != kind_of(right):
        return False
    if sign in ("=", "<>"):
        return bool((left == right) == (sign == "="))
    if kind_of(left) != "number":
        return False
    return bool({"<": left < right, "<=": left <= right, ">": left > right, ">=": left >= right}[sign])


def conjunction(values: list[bool | None]) -> bool | None:
    return False if False in values else None if None in values else True


def negation(value: bool | None, negated: bool = True) -> bool | None:
    return value if value is None or not negated else not value


def like(pattern: str, text: str) -> bool:
    expression = "".join([{"%": ".*", "_": "."}.get(char, re.escape(char)) for char in pattern])
    return re.fullmatch(expression, text, re.DOTALL) is not None


def truth(value: Any) -> bool | None:
    return None if value is None else value is True


def number_or_none(value: Any) -> Any:
    return value if value is not None and kind_of(value) == "number" else None


def evaluate(expression: Expression, message: dict[str, Any]) -> Any:
    kind, *parts = expression
    if kind == "name":
        return message.get(parts[0])
    if kind == "value":
        return parts[0]
    if kind in ("minus", "plus"):
        value = evaluate(parts[0], message)
        return arithmetic("-" if kind == "minus" else "+", 0 if isinstance(value, int) else -0.0, value)
    if kind in "+-*/":
        return arithmetic(kind, *[evaluate(part, message) for part in parts])
    if kind in ("=", "<>", "<", "<=", ">", ">="):
        return comparison(kind, *[evaluate(part, message) for part in parts])
    if kind == "between":
        value, low, high = [number_or_none(evaluate(part, message)) for part in parts[:3]]
        return negation(conjunction([comparison(">=", value, low), comparison("<=", value, high)]), parts[3])
    if kind == "null":
        return (message.get(parts[0]) is None) != parts[1]
    if kind in ("in", "like"):
        value = message.get(parts[0])
        if not isinstance(value, str):
            return None
        found = value in parts[1] if kind == "in" else like(parts[1], value)
        return negation(found, parts[2])
    values = [truth(evaluate(part, message)) for part in parts]
    if kind == "not":
        return negation(values[0])
    return conjunction(values) if kind == "and" else negation(conjunction([negation(value) for value in values]))


# -- properties --------------------------------------------------------------------------------------------------------


@settings(max_examples=examples(400))
@given(CONDITIONS, MESSAGES)
@example(("=", ("-", ("name", "a"), ("value", 1)), ("value", 2**63 - 1)), {"a": -(2**63)})
@example(("between", ("name", "a"), ("name", "absent"), ("value", 1), True), {"a": 5})
def test_compiled_selector_matches_reference(condition: Expression, message: dict[str, Any]) -> None:
    value = truth(evaluate(condition, message))
    for text in (render(condition), render_minimal(condition)):
        assert Selector(text).select(message.get) is (value is True), text
        assert Selector(f"NOT ({text})").select(message.get) is (value is False), text


@given(CONDITIONS, MESSAGES)
def test_encoded_and_decoded_messages_agree(condition: Expression, message: dict[str, Any]) -> None:
    selector = Selector(render(condition))
    local = new_message(message)
    data = encode_sent(local)
    chosen = selector.matches(local)
    assert predicate(selector)(data, 0) is chosen
    assert selector.matches(received(data)) is chosen


@given(st.text("ab%_", max_size=8), st.text("ab", max_size=12))
def test_like_matches_regex_and_fnmatch(pattern: str, text: str) -> None:
    assert compile_pattern(pattern, None)(text) is like(pattern, text)
    shell = pattern.replace("%", "*").replace("_", "?")
    assert compile_pattern(pattern, None)(text) is fnmatch.fnmatchcase(text, shell)


@given(st.text(max_size=10), st.sampled_from("!\\%_'x"))
def test_escaped_pattern_matches_literally(text: str, escape: str) -> None:
    pattern = "".join([escape + char if char in ("%", "_", escape) else char for char in text])
    matches = compile_pattern(pattern, escape)
    assert matches(text)
    assert not matches(text + "x")


@given(st.one_of(VALUES, st.none()))
def test_any_literal_is_read_back(value: Any) -> None:
    if value is None:
        assert Selector("a IS NULL").select({}.get)
        return
    text = render(("value", value))
    assert predicate(Selector(f"a = {text}"))(encode_foreign({"a": value}), 0)
    assert not predicate(Selector(f"a <> {text}"))(encode_foreign({"a": value}), 0)


@settings(max_examples=examples(300))
@given(
    st.lists(
        st.sampled_from(
            ["a", "AND", "OR", "NOT", "(", ")", "=", "<>", "<", "1", "'x'", "IN", "LIKE", "BETWEEN", "IS", "NULL",
            ",", "-", "+",
             "*", "/", "ESCAPE", "TRUE", "0x", "1.5f", "JMSType", "JMSReplyTo", "'", "\n", "é", "--",
             "9223372036854775808"]
        ),
        max_size=14,
    ).map(" ".join)
)  # fmt: skip
def test_random_tokens_parse_or_report_position(text: str) -> None:
    try:
        found = Selector(text)
    except InvalidSelectorError as error:
        assert error.position is not None
        assert 0 <= error.position <= len(text)
        assert str(error).split("\n")[2].strip() == "^"
    else:
        assert found.select({}.get) in (True, False)
