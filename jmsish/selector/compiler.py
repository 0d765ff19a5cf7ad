"""Compile a syntax tree into closures. Each takes a function that looks up an identifier, and returns a value.

Conditions use SQL's three-valued logic. None stands for *unknown*, the result of comparing a missing (NULL) value::

    AND      true     false    unknown        OR       true     false    unknown        NOT
    true     true     false    unknown        true     true     true     true           true     false
    false    false    false    false          false    true     false    unknown        false    true
    unknown  unknown  false    unknown        unknown  true     unknown  unknown        unknown  unknown

The most common forms, ``name operator literal`` and a two-term AND, have specialised closures for speed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from jmsish.selector import like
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
from jmsish.selector.values import ARITHMETIC, OPERATORS, compare, is_number, negative

__all__ = ["Lookup", "compile_selector"]

Lookup = Callable[[str], Any]
Condition = Callable[[Lookup], "bool | None"]
Value = Callable[[Lookup], Any]

_MIRRORED = {"=": "=", "<>": "<>", "<": ">", "<=": ">=", ">": "<", ">=": "<="}


def compile_selector(node: Node) -> Callable[[Lookup], bool]:
    """Compile a top-level condition. Only true selects a message, so false and unknown are equivalent here."""
    if isinstance(node, And):
        return _all_true([compile_selector(item) for item in node.items])
    if isinstance(node, Or):
        return _any_true([compile_selector(item) for item in node.items])
    evaluate = _condition(node)
    return lambda get: evaluate(get) is True


def _all_true(items: list[Callable[[Lookup], bool]]) -> Callable[[Lookup], bool]:
    if len(items) == 2:
        first, second = items
        return lambda get: first(get) and second(get)

    def all_true(get: Lookup) -> bool:
        for item in items:
            if not item(get):
                return False
        return True

    return all_true


def _any_true(items: list[Callable[[Lookup], bool]]) -> Callable[[Lookup], bool]:
    def any_true(get: Lookup) -> bool:
        for item in items:
            if item(get):
                return True
        return False

    return any_true


def _condition(node: Node) -> Condition:
    """Compile a node that evaluates to true, false or unknown."""
    compiled: Condition = _CONDITIONS[node.__class__](node)
    return compiled


def _value(node: Node) -> Value:
    """Compile a node that is used as an operand."""
    compiled: Value = _VALUES[node.__class__](node)
    return compiled


# -- operands ----------------------------------------------------------------------------------------------------------


def _literal(node: Literal) -> Value:
    value = node.value
    return lambda get: value


def _identifier(node: Identifier) -> Value:
    name = node.name
    return lambda get: get(name)


def _signed(node: Signed) -> Value:
    operand, is_negative = _value(node.operand), node.negative

    def signed(get: Lookup) -> Any:
        value = operand(get)
        if not is_number(value):
            return None
        return negative(value) if is_negative else value

    return signed


def _arithmetic(node: Arithmetic) -> Value:
    """Compile arithmetic. The result is unknown if an operand is NULL or not a number, or on division by zero."""
    first = _value(node.first)
    steps = [(ARITHMETIC[operator], _value(operand)) for operator, operand in node.rest]

    def arithmetic(get: Lookup) -> Any:
        result = first(get)
        for operation, operand in steps:
            value = operand(get)
            if not is_number(result) or not is_number(value):
                return None
            result = operation(result, value)
        return result

    return arithmetic


# -- predicates --------------------------------------------------------------------------------------------------------


def _boolean_literal(node: Literal) -> Condition:
    value = node.value is True
    return lambda get: value


def _boolean_identifier(node: Identifier) -> Condition:
    """Compile an identifier that is used as a condition, which means ``identifier = TRUE``."""
    name = node.name

    def is_true(get: Lookup) -> bool | None:
        value = get(name)
        return None if value is None else value is True

    return is_true


def _comparison(node: Comparison) -> Condition:
    left, right, operator = node.left, node.right, node.operator
    if isinstance(left, Literal) and isinstance(right, Identifier):
        left, right, operator = right, left, _MIRRORED[operator]
    if isinstance(left, Identifier) and isinstance(right, Literal):
        return _compare_to_literal(left.name, operator, right.value)
    first, second = _value(left), _value(right)

    def comparison(get: Lookup) -> bool | None:
        left_value = first(get)
        if left_value is None:
            return None
        right_value = second(get)
        return None if right_value is None else compare(operator, left_value, right_value)

    return comparison


def _compare_to_literal(name: str, operator: str, literal: Any) -> Condition:
    if isinstance(literal, str):
        return _compare_to_string(name, operator, literal)
    if isinstance(literal, bool):
        return _compare_to_boolean(name, operator, literal)
    operation = OPERATORS[operator]

    def number(get: Lookup) -> bool | None:
        value = get(name)
        value_type = value.__class__
        if value_type is int or value_type is float:
            return operation(value, literal)
        if value is None:
            return None
        return is_number(value) and operation(value, literal)

    return number


def _compare_to_string(name: str, operator: str, literal: str) -> Condition:
    def equal(get: Lookup) -> bool | None:
        value = get(name)
        return None if value is None else isinstance(value, str) and value == literal

    def unequal(get: Lookup) -> bool | None:
        value = get(name)
        return None if value is None else isinstance(value, str) and value != literal

    return equal if operator == "=" else unequal


def _compare_to_boolean(name: str, operator: str, literal: bool) -> Condition:
    expected = literal if operator == "=" else not literal

    def boolean(get: Lookup) -> bool | None:
        value = get(name)
        return None if value is None else value is expected

    return boolean


def _between(node: Between) -> Condition:
    """Compile ``low <= operand AND operand <= high``.

    A non-numeric operand gives unknown rather than false. JMS 3.8.1.2 defines NOT BETWEEN as ``operand < low OR operand
    > high``, so the negation must not select it either.
    """
    operand, low, high = _value(node.operand), _value(node.low), _value(node.high)

    def between(get: Lookup) -> bool | None:
        value = operand(get)
        if not is_number(value):
            return None
        low_value, high_value = low(get), high(get)
        above = compare(">=", value, low_value) if is_number(low_value) else None
        below = compare("<=", value, high_value) if is_number(high_value) else None
        if above is False or below is False:
            return False
        return None if above is None or below is None else True

    return between


def _in_list(node: InList) -> Condition:
    """Compile IN. The result is unknown for a non-string: JMS 3.8.1.2 defines IN and NOT IN only for strings."""
    name, values = node.name, node.values

    def in_list(get: Lookup) -> bool | None:
        value = get(name)
        return value in values if isinstance(value, str) else None

    return in_list


def _like(node: Like) -> Condition:
    """Compile LIKE. The result is unknown for a non-string, so NOT LIKE does not select other types either."""
    name, matches = node.name, like.compile_pattern(node.pattern, node.escape)

    def is_like(get: Lookup) -> bool | None:
        value = get(name)
        return matches(value) if isinstance(value, str) else None

    return is_like


def _is_null(node: IsNull) -> Condition:
    name = node.name
    if node.negated:
        return lambda get: get(name) is not None
    return lambda get: get(name) is None


# -- conditions --------------------------------------------------------------------------------------------------------


def _not(node: Not) -> Condition:
    operand = _condition(node.operand)

    def negation(get: Lookup) -> bool | None:
        value = operand(get)
        return None if value is None else not value

    return negation


def _and(node: And) -> Condition:
    items = [_condition(item) for item in node.items]

    def conjunction(get: Lookup) -> bool | None:
        result: bool | None = True
        for item in items:
            value = item(get)
            if value is False:
                return False
            if value is None:
                result = None
        return result

    return conjunction


def _or(node: Or) -> Condition:
    items = [_condition(item) for item in node.items]

    def disjunction(get: Lookup) -> bool | None:
        result: bool | None = False
        for item in items:
            value = item(get)
            if value is True:
                return True
            if value is None:
                result = None
        return result

    return disjunction


_PREDICATES: dict[type, Any] = {
    Between: _between,
    And: _and,
    Comparison: _comparison,
    Or: _or,
    InList: _in_list,
    IsNull: _is_null,
    Like: _like,
    Not: _not,
}
_CONDITIONS: dict[type, Any] = {**_PREDICATES, Literal: _boolean_literal, Identifier: _boolean_identifier}
_VALUES: dict[type, Any] = {
    **_PREDICATES,
    Arithmetic: _arithmetic,
    Identifier: _identifier,
    Literal: _literal,
    Signed: _signed,
}
