"""Selector literals, keywords and identifiers (JMS 3.1, section 3.8.1.1)."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec.message.selectors import predicate
from jmsish.selector import Selector
from jmsish.types import Float, Long
from tests.support.selector_cases import assert_invalid, encode_foreign, selects

# -- literals ----------------------------------------------------------------------------------------------------------


def test_quote_is_escaped_by_doubling() -> None:
    assert selects("quoted = 'it''s'")
    assert selects("empty = ''")
    assert selects("q = ''''", {"q": "'"})


@pytest.mark.parametrize("text", ["žluťoučký", "日本語", "🙂", "a\nb", '"', "--", "/* */", "a = 1"])
def test_strings_hold_any_text(text: str) -> None:
    assert selects(f"word = '{text}'", {"word": text})
    assert not selects(f"word = '{text}'", {"word": text + "x"})


EXACT = [
    ("0", 0), ("57", 57), ("-957", -957), ("+62", 62), ("7L", 7), ("7l", 7), ("0x1F", 31), ("0X1f", 31), ("0x1fL", 31),
    ("017", 15), ("00", 0), ("017L", 15), ("9223372036854775807", 2**63 - 1), ("-9223372036854775808", -(2**63)),
    ("- 9223372036854775808", -(2**63)), ("-9223372036854775808L", -(2**63)), ("0x7FFFFFFFFFFFFFFF", 2**63 - 1),
    ("0xFFFFFFFFFFFFFFFF", -1), ("0xFFFFFFFF", 2**32 - 1), ("0x8000000000000000", -(2**63)),
    ("01777777777777777777777", -1), ("0x00000000000000000000001", 1), ("- -5", 5), ("-+5", -5), ("-0", 0),
]  # fmt: skip


@pytest.mark.parametrize(("literal", "value"), EXACT)
def test_integer_literals(literal: str, value: int) -> None:
    assert selects(f"n = {literal}", {"n": Long(value)})
    assert selects(f"n <> {literal}", {"n": Long(value - 1 if value > 0 else value + 1)})


APPROXIMATE = [
    ("7.", 7.0), ("7E3", 7000.0), ("7e+3", 7000.0), ("57.9E2", 5790.0), ("-957.34", -957.34), ("+6.2", 6.2), (".5",
    0.5),
    ("1.5f", 1.5), ("0.1f", Float(0.1)), ("0.1F", Float(0.1)), ("0.1d", 0.1), ("2d", 2.0), ("2D", 2.0), ("1.e5", 1e5),
    ("09.5", 9.5), ("08e1", 80.0), ("-.5e-1", -0.05), ("1e-400", 0.0), ("0f", 0.0), ("017.", 17.0),
]  # fmt: skip


@pytest.mark.parametrize(("literal", "value"), APPROXIMATE)
def test_floating_point_literals(literal: str, value: float) -> None:
    assert selects(f"n = {literal}", {"n": float(value)})
    assert not selects(f"n = {literal}", {"n": float(value) + 0.01})


INVALID_NUMBERS = [
    ("9223372036854775808", "9223372036854775807"),
    ("+9223372036854775808", "9223372036854775807"),
    ("-(9223372036854775808)", "9223372036854775807"),
    ("-9223372036854775809", "9223372036854775807"),
    ("1 + 9223372036854775808", "9223372036854775807"),
    ("1" * 5000, "9223372036854775807"),
    ("0x10000000000000000", "64 bits"),
    ("02000000000000000000000", "64 bits"),
    ("09", "octal"),
    ("0128L", "octal"),
    ("0x", "invalid number"),
    ("0xG", "invalid number"),
    ("7abc", "invalid number"),
    ("1.2.3", "invalid number"),
    ("1e", "invalid number"),
    ("1e+", "invalid number"),
    ("7fL", "invalid number"),
    ("1_000", "invalid number"),
    ("1e309", "too large for a double"),
    ("1e39f", "too large for a float"),
    ("1e400f", "too large for a float"),
]


@pytest.mark.parametrize(("literal", "reason"), INVALID_NUMBERS)
def test_invalid_number_is_rejected(literal: str, reason: str) -> None:
    assert_invalid(f"n = {literal}", reason)


# Keywords and identifiers.


@pytest.mark.parametrize("change", [str.upper, str.lower, str.title])
def test_keywords_are_case_insensitive(change: Any) -> None:
    keywords = "NOT AND OR BETWEEN LIKE IN IS NULL ESCAPE TRUE FALSE".split()
    text = (
        "NOT no = TRUE AND weight BETWEEN 1 AND 20 AND (colour LIKE 'r%' ESCAPE '!' OR colour IN ('x')) "
        "AND absent IS NULL AND no = FALSE"
    )
    written = " ".join([change(word) if word.strip("()") in keywords else word for word in text.split(" ")])
    assert selects(written)


def test_identifiers_are_case_sensitive() -> None:
    assert selects("weight = 11 AND Weight = 99 AND WEIGHT IS NULL")
    assert selects("jmsPriority IS NULL AND JMSPriority = 4")


@pytest.mark.parametrize(
    "name", ["_", "$", "$a_1", "_9", "été", "变量", "µ", "a9", "Ⅷ", "ıs", "nOtable", "inn", "e1", "€"]
)
def test_java_identifiers_are_accepted(name: str) -> None:
    selector = Selector(f"{name} = 1")
    assert selector.identifiers == {name}
    assert selector.select({name: 1}.get)
    assert predicate(selector)(encode_foreign({name: 1}), 0)


@pytest.mark.parametrize(
    ("name", "position"), [("a-é!", 3), ("a\u00a0", 1), ("a·b", 1), ("a#", 1), ("²", 0), ("a.b", 1)]
)
def test_invalid_identifier_is_rejected(name: str, position: int) -> None:
    assert assert_invalid(f"{name} = 1").position == position


@pytest.mark.parametrize("word", ["NULL", "TRUE", "FALSE", "NOT", "AND", "OR", "BETWEEN", "LIKE", "IN", "IS", "ESCAPE"])
def test_keywords_are_reserved(word: str) -> None:
    assert_invalid(f"{word.lower()} IS NULL")
