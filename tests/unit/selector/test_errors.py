"""Selector error messages and resource limits."""

from __future__ import annotations

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from jmsish.errors import InvalidSelectorError, JMSError
from jmsish.selector import Selector
from jmsish.selector.lexer import DEPTH_LIMIT, LENGTH_LIMIT
from jmsish.selector.like import PATTERN_LIMIT
from tests.support.selector_cases import assert_invalid

# Error messages.


def test_message_marks_position() -> None:
    error = assert_invalid("colour = AND weight > 10")
    assert str(error) == (
        "found AND where an identifier, a literal or '(' is expected, at position 10 of the selector:\n"
        "  colour = AND weight > 10\n"
        "           ^"
    )
    assert error.position == 9
    assert isinstance(error, JMSError)


def excerpt(text: str) -> tuple[str, str]:
    """Return the excerpt in the error and the character above the caret."""
    line, caret = str(assert_invalid(text)).split("\n")[1:]
    return line.strip(), line[len(caret) - 1 :][:1]


def test_long_selector_is_excerpted() -> None:
    line, marked = excerpt("a = 1 OR " * 1000 + "? OR " + "a = 1 OR " * 1000)
    assert marked == "?"
    assert len(line) < 80
    assert line.startswith("…") and line.endswith("…")


def test_caret_aligns_with_control_and_wide_characters() -> None:
    assert excerpt("a\n=\t1\nAND ?") == ("a = 1 AND ?", "?")
    assert excerpt("a = '\x00\u202e' AND ?")[1] == "?"
    # Each of these characters is two columns wide.
    line, caret = str(assert_invalid("名前 = ?")).split("\n")[1:]
    assert len(caret) - 1 == line.index("?") + 2
    line, caret = str(assert_invalid("e\u0301 = ?")).split("\n")[1:]
    assert len(caret) - 1 == line.index("?") - 1


def test_newline_in_token_does_not_split_message() -> None:
    first, line, caret = str(assert_invalid("a ' \n '")).split("\n")
    assert first == "found '   ' where an operator is expected, at position 3 of the selector:"
    assert line[len(caret) - 1 :] == "'   '"


ERRORS = [
    # selector, offset, expected message
    ("colour = 'red", 9, "the closing ' is missing"),
    ("colour = 'it''s", 9, "the closing ' is missing"),
    ('colour = "red"', 9, "single quotes"),
    ("(a = 1", 0, "unclosed"),
    ("(a = 1 AND (b = 2)", 0, "unclosed"),
    ("a IN ('x'", 5, "unclosed"),
    ("a = 1)", 5, "unmatched"),
    ("a = 1 b = 2", 6, "b where AND, OR or the end is expected"),
    ("a 1", 2, "1 where an operator is expected"),
    ("a = 1 = 1", 6, "= where AND, OR or the end is expected"),
    ("1 < a < 3", 6, "< where AND, OR or the end is expected"),
    ("AND a = 1", 0, "AND where an identifier"),
    ("a = 1 AND", 9, "the selector ends where an identifier"),
    ("NOT", 3, "the selector ends"),
    ("a NOT = 1", 6, "= where BETWEEN, IN or LIKE is expected"),
    ("a IS NOT 1", 9, "1 where NULL is expected"),
    ("a = NOT b", 4, "NOT where an identifier"),
    ("a BETWEEN 1 OR 2", 12, "OR where AND is expected"),
    ("a != 1", 2, "use '<>'"),
    ("a == 1", 2, "use '='"),
    ("a && b", 2, "use AND"),
    ("a || b", 2, "use OR"),
    ("a = 1;", 5, "';'"),
    ("a = {b}", 4, "'{'"),
    ("a % 2 = 1", 2, "'%'"),
    ("a = b.c", 5, "double quotes"),
    ("a\x00 = 1", 1, "unexpected character"),
    ("a = '\ud800'", 5, "surrogate"),
    ("a\ud800 = 1", 1, "not allowed in an identifier"),
    ("=> 1", 0, "= where"),
    ("1 + 2", 0, "a selector must be a condition"),
    ("'red'", 0, "a string where a condition is expected"),
    ("-a", 0, "a number where a condition is expected"),
    ("9223372036854775808", 0, "9223372036854775807"),
    ("a AND 5", 6, "a number where a condition is expected: AND joins conditions"),
    ("'x' OR a", 0, "a string where a condition is expected: OR joins conditions"),
    ("NOT 5", 4, "NOT requires"),
    ("a + 'x' = 1", 4, "a string where a number is expected: + requires numbers"),
    ("a * TRUE = 1", 4, "a boolean where a number is expected: * requires numbers"),
    ("(a = 1) + 1 = 2", 1, "a condition where a number is expected"),
    ("(a IN ('x')) + 1 = 2", 1, "a condition where a number is expected"),
    ("(a NOT LIKE 'x') > 1", 1, "a condition where a number is expected"),
    ("1 < (a IS NULL)", 5, "a condition where a number is expected"),
    ("(NOT a) + 1 = 1", 1, "a condition where a number is expected"),
    ("(a AND b) + 1 = 1", 1, "a condition where a number is expected"),
    ("(a BETWEEN 1 AND 2) + 1 = 1", 1, "a condition where a number is expected"),
    ("a BETWEEN (b OR c) AND 2", 11, "a condition where a number is expected: BETWEEN"),
    ("a AND (1 + 2 * 3)", 7, "a number where a condition is expected"),
    ("a AND (- b)", 7, "a number where a condition is expected"),
    ("-'x' = 1", 1, "a sign requires"),
    ("+TRUE = 1", 1, "a sign requires"),
    ("(a = 1) > 2", 1, "a condition where a number is expected"),
    ("a > b AND c >= 'x'", 15, ">= requires numbers"),
    ("a" * 50 + " 1", 51, "1 where an operator"),
    ("a = 1 " + "b" * 50, 6, "b" * 40 + "… where"),
]


@pytest.mark.parametrize(("text", "position", "expected"), ERRORS)
def test_error_position_and_message(text: str, position: int, expected: str) -> None:
    assert assert_invalid(text, expected).position == position


@pytest.mark.parametrize("text", ["", "  "])
def test_empty_selector_is_rejected(text: str) -> None:
    assert_invalid(text, "empty selector")


@pytest.mark.parametrize("text", [None, 5, b"a = 1"])
def test_constructor_requires_string(text: object) -> None:
    with pytest.raises(TypeError, match="a selector must be a str"):
        Selector(text)  # type: ignore[arg-type]


def test_parse_requires_string() -> None:
    with pytest.raises(TypeError, match="a selector must be a str, not int"):
        Selector.parse(5)  # type: ignore[arg-type]


def test_remote_error_has_no_position() -> None:
    assert InvalidSelectorError("refused", condition="amqp:invalid-field").position is None


# -- limits ------------------------------------------------------------------------------------------------------------


def test_length_is_checked_before_lexing() -> None:
    # Lexing would report the invalid characters instead.
    error = assert_invalid("?" * 1_000_000, f"1000000 characters: the limit is {LENGTH_LIMIT}")
    assert error.position == LENGTH_LIMIT
    assert len(str(error)) < 300


NESTED = [
    "(",
    "NOT ",
    "- ",
    "+ ",
    "-(",
    "NOT (",
    "NOT(- ",
    "not not(",
    "a = (",
    "a IN (",
    "a OR NOT (b AND ",
    "1 + (2 * ",
]


@pytest.mark.parametrize("opening", NESTED)
def test_deep_nesting_is_rejected_before_parsing(opening: str) -> None:
    error = assert_invalid((opening * 10_000)[:LENGTH_LIMIT], f"deeper than {DEPTH_LIMIT} levels")
    assert error.position is not None
    assert error.position < (DEPTH_LIMIT + 1) * len(opening)


DEEP = [
    ("(" * DEPTH_LIMIT + "a = 1" + ")" * DEPTH_LIMIT, True),
    ("NOT " * DEPTH_LIMIT + "a = 1", True),
    ("- " * DEPTH_LIMIT + "1 = a", True),
    ("a = " + "-(" * (DEPTH_LIMIT // 2) + "1" + ")" * (DEPTH_LIMIT // 2), True),
    ("NOT (" * (DEPTH_LIMIT // 2) + "a = 1" + ")" * (DEPTH_LIMIT // 2), True),
    ("(b = 2 OR a = 1 AND " * DEPTH_LIMIT + "a = 1" + ")" * DEPTH_LIMIT, True),
    ("a = " + "(1 + 0 * " * DEPTH_LIMIT + "1" + ")" * DEPTH_LIMIT, True),
    ("NOT (" + "((a = 1) OR " * (DEPTH_LIMIT - 3) + "b = 2" + ")" * (DEPTH_LIMIT - 2), False),
]


@pytest.mark.parametrize(("text", "selected"), DEEP)
def test_nesting_up_to_limit_works(text: str, selected: bool) -> None:
    assert Selector(text).select({"a": 1}.get) is selected


def test_siblings_do_not_add_to_depth() -> None:
    for part in (
        "(a = 1)",
        "NOT NOT a = 1",
        "- -1 = a",
        "NOT (NOT (a = 1))",
        "b NOT IN ('x')",
        "a IS NOT NULL",
        "-(-1) = a",
    ):
        assert Selector(" AND ".join([part] * 500)).select({"a": 1, "b": "y"}.get)


LONG = [
    " AND ".join(["a = 1"] * 10_000),
    " OR ".join(["a = 2"] * 10_000 + ["a = 1"]),
    " AND ".join(["NOT (a = 2 OR b = 3 AND c)"] * 2_000),
    "b IN (" + ", ".join([f"'value {number}'" for number in range(8_000)]) + ")",
    "30000 = " + " + ".join(["a"] * 30_000),
    "1 = " + " * ".join(["a"] * 30_000),
    "NOT (" + " OR ".join(["a = 2"] * 10_000) + ")",
    "a = 1 AND s LIKE '" + "%" * PATTERN_LIMIT + "'",
]


@pytest.mark.parametrize("text", LONG, ids=lambda text: text[:12])
def test_long_and_flat_selectors_work(text: str) -> None:
    assert len(text) < LENGTH_LIMIT
    assert Selector(text).select({"a": 1, "b": "value 7999", "c": False, "s": "x"}.get)


def test_long_patterns_are_refused() -> None:
    Selector(f"a LIKE '{'_' * PATTERN_LIMIT}'")
    assert_invalid(f"a LIKE '{'_' * (PATTERN_LIMIT + 1)}'", f"the limit is {PATTERN_LIMIT}")


HOSTILE = [
    "a = '" + "''" * 60_000,
    "''" * 60_000,
    "a = " + "9" * 100_000,
    "a = " + "9" * 100_000 + "x",
    "a = 0" + "8" * 100_000 + "x",
    "a = ." + "8" * 100_000 + ".",
    "a = 1." + "8" * 100_000 + "e",
    "a = " + "1e" * 50_000,
    "a = 0x" + "f" * 100_000,
]


@pytest.mark.parametrize("text", HOSTILE, ids=lambda text: text[:10])
def test_huge_token_gives_short_error(text: str) -> None:
    assert len(str(assert_invalid(text))) < 400


def test_like_does_not_backtrack() -> None:
    """A backtracking matcher would take exponential time on these patterns."""
    assert not Selector(f"a LIKE '{'%a' * 40}b'").select({"a": "a" * 2000}.get)
    assert not Selector(f"a LIKE '{'%_a' * 40}b'").select({"a": "a" * 2000}.get)
    assert Selector(f"a LIKE '{'%a_' * 40}%'").select({"a": "a" * 2000}.get)


# Parser and value semantics.


def test_lark_is_imported_with_the_first_selector() -> None:
    program = (
        "import sys, jmsish; assert 'lark' not in sys.modules;"
        "jmsish.Selector.parse(None); assert 'lark' not in sys.modules;"
        "jmsish.Selector('a = 1'); assert 'lark' in sys.modules"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_parsing_is_thread_safe() -> None:
    """All threads share one parser."""
    texts = [
        f"a{number} = {number} AND (b IN ('x', 'y{number}') OR NOT c{number} LIKE '%{number}_')" for number in range(40)
    ]
    with ThreadPoolExecutor(4) as threads:
        found = list(threads.map(Selector, texts * 3))
    assert [selector.text for selector in found] == texts * 3
    for number, selector in enumerate(found):
        number %= len(texts)
        assert selector.identifiers == {f"a{number}", "b", f"c{number}"}
        assert selector.select({f"a{number}": number, "b": f"y{number}"}.get)
        assert not selector.select({f"a{number}": number, "b": "y", f"c{number}": f"{number}!"}.get)


def test_selectors_are_values() -> None:
    assert Selector("a = 1") == Selector("a = 1") != Selector("a = 2")
    assert Selector("a = 1") != "a = 1"
    assert len({Selector("a = 1"), Selector("a = 1"), Selector("a  = 1")}) == 2
    assert repr(Selector("a = '1'")) == """Selector("a = '1'")"""


def test_negations_around_nested_comparisons_cannot_overflow_the_stack() -> None:
    with pytest.raises(InvalidSelectorError, match="nested deeper"):
        Selector(("NOT " * 50 + "a = (") * 40 + "b" + ")" * 40)
