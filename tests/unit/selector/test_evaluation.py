"""Selector semantics (JMS 3.1, section 3.8) on new, received and encoded messages."""

from __future__ import annotations

import math

import pytest

import jmsish
from jmsish.codec.message import CORRELATION_ID, GROUP_ID, GROUP_SEQUENCE, USER_ID, Header
from jmsish.codec.message.selectors import predicate
from jmsish.selector import Selector
from jmsish.types import Byte, Char, Double, Float, Int, Long, Short, Symbol, UInt
from tests.support.selector_cases import (
    NOW,
    assert_invalid,
    encode_foreign,
    encode_sent,
    new_message,
    received,
    selects,
    unknown,
)

# Basics.


@pytest.mark.parametrize("text", [None, "", " ", "\t\n "])
def test_blank_text_means_no_selector(text: str | None) -> None:
    assert Selector.parse(text) is None


def test_parse_exposes_text_and_identifiers() -> None:
    found = Selector.parse(" weight > 10 ")
    assert found is not None
    assert found.text == " weight > 10 "
    assert found.identifiers == {"weight"}
    assert isinstance(found, jmsish.Selector)


def test_syntax_error_is_raised_on_creation() -> None:
    assert assert_invalid("colour =", "ends where an identifier, a literal or '(' is expected").position == 8


def test_body_is_not_visible() -> None:
    message = jmsish.MapMessage({"colour": "red"})
    assert Selector("colour IS NULL").matches(message)
    assert predicate(Selector("colour IS NULL"))(encode_sent(message), 0)


# -- headers -----------------------------------------------------------------------------------------------------------


def test_supported_headers() -> None:
    message = new_message({}, jms_type="order", jms_correlation_id="c-1")
    data = encode_sent(message, priority=7)
    for condition in [
        "JMSDeliveryMode = 'PERSISTENT'",
        "JMSPriority = 7",
        "JMSMessageID = 'ID:1'",
        f"JMSTimestamp = {NOW}",
        "JMSCorrelationID = 'c-1'",
        "JMSType = 'order'",
    ]:
        assert Selector(condition).matches(received(data)), condition
        assert predicate(Selector(condition))(data, 0), condition
        assert not predicate(Selector(f"NOT {condition}"))(data, 0), condition


@pytest.mark.parametrize(
    "name", ["JMSDestination", "JMSReplyTo", "JMSExpiration", "JMSRedelivered", "JMSDeliveryTime", "JMSWhatever", "JMS"]
)
def test_other_headers_are_refused_by_name(name: str) -> None:
    assert assert_invalid(f"weight = 1 AND {name} IS NULL", f"{name} cannot be used").position == 15


def test_absent_header_defaults() -> None:
    for condition in ["JMSMessageID IS NULL", "JMSCorrelationID IS NULL", "JMSType IS NULL", "JMSTimestamp = 0"]:
        assert Selector(condition).matches(new_message())
        assert Selector(condition).matches(received(encode_foreign({"a": 1})))
        assert predicate(Selector(condition))(encode_foreign({"a": 1}), 0)


@pytest.mark.parametrize(("header", "name"), [(None, "NON_PERSISTENT"), (Header(), "NON_PERSISTENT")])
def test_non_durable_means_non_persistent(header: Header | None, name: str) -> None:
    data = encode_foreign({"a": 1}, header=header)
    assert predicate(Selector(f"JMSDeliveryMode = '{name}'"))(data, 0)
    assert Selector(f"JMSDeliveryMode = '{name}'").matches(received(data))
    assert not predicate(Selector("JMSDeliveryMode = 'PERSISTENT'"))(data, 0)


def test_delivery_mode_is_string() -> None:
    data = encode_sent(new_message(), delivery_mode=2)
    assert predicate(Selector("JMSDeliveryMode IN ('PERSISTENT', 'x')"))(data, 0)
    assert not predicate(Selector("JMSDeliveryMode = 2"))(data, 0)
    assert predicate(Selector("JMSDeliveryMode LIKE 'NON%'"))(encode_sent(new_message(), delivery_mode=1), 0)


# -- types -------------------------------------------------------------------------------------------------------------


def test_properties_are_not_converted() -> None:
    assert not selects("text > 1")
    assert not selects("text = 5")
    assert selects("text = '5'")
    assert not selects("weight = '11'")
    assert not selects("yes = 'true'")
    assert not selects("yes = 1")


UNLIKE = ["text = 5", "text <> 5", "weight = 'red'", "weight <> 'red'", "yes = 1", "yes <> 1", "colour = TRUE",
          "colour <> TRUE", "zero = no", "zero <> no", "text = weight", "text < weight", "'5' = 5", "TRUE <> 'TRUE'",
          "colour"]  # fmt: skip


@pytest.mark.parametrize("condition", UNLIKE)
def test_values_of_unlike_type_compare_to_false(condition: str) -> None:
    assert not selects(condition)
    assert selects(f"NOT ({condition})")


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("colour", "BETWEEN 1 AND 5"),
        ("weight", "BETWEEN colour AND 20"),
        ("weight", "LIKE '%'"),
        ("weight", "IN ('x')"),
    ],
)
def test_predicates_on_values_of_unlike_type_are_unknown(before: str, after: str) -> None:
    assert unknown(f"{before} {after}")
    assert unknown(f"{before} NOT {after}")


def test_numbers_of_all_types_compare() -> None:
    for one in (Byte(5), Short(5), Int(5), Long(5), 5, Float(5), Double(5), 5.0):
        assert selects("n = 5 AND n = 5.0 AND n > 4.5 AND n < 6 AND 5.5f > n AND n <> 6", {"n": one})


EXACTLY = [
    "big = 9223372036854775807", "big <> 9223372036854775806", "big < 9223372036854775808.0",
    "big <> 9.223372036854775807E18",
    "n < 9007199254740993", "n = 9007199254740992", "n <> 9007199254740993", "n + 1 = 9007199254740993",
    "tenth <> 0.1", "tenth = 0.1f", "tenth > 0.1", "9007199254740993 <> d", "d = 9007199254740992", "big > small",
]  # fmt: skip


@pytest.mark.parametrize("condition", EXACTLY)
def test_longs_and_doubles_compare_exactly(condition: str) -> None:
    numbers = {"big": Long.MAX, "small": Long.MIN, "n": Long(2**53), "d": float(2**53), "tenth": Float(0.1)}
    assert selects(condition, numbers)


def test_nan_and_infinity() -> None:
    assert selects("n <> n AND NOT n = n AND NOT n > 1 AND NOT n <= 1", {"n": math.nan})
    assert selects("n > 9223372036854775807 AND n = n", {"n": math.inf})


def test_symbol_and_char_are_strings() -> None:
    data = encode_foreign({"symbol": Symbol("red"), "char": Char("x"), "binary": b"red"})
    assert predicate(Selector("symbol = 'red' AND char = 'x' AND char LIKE '_' AND symbol IN ('red')"))(data, 0)
    assert predicate(Selector("binary IS NOT NULL AND NOT binary = 'red' AND NOT binary <> 'red'"))(data, 0)


@pytest.mark.parametrize("sign", ["<", "<=", ">", ">="])
def test_strings_and_booleans_have_no_order(sign: str) -> None:
    assert_invalid(f"colour {sign} 'red'", "a string where a number is expected", f"{sign} requires numbers")
    assert_invalid(f"TRUE {sign} yes", "a boolean where a number is expected")
    assert selects(f"NOT colour {sign} quoted")
    assert selects(f"NOT yes {sign} no")


def test_string_and_boolean_equality() -> None:
    assert selects("colour = 'red' AND colour <> 'Red' AND 'red' = colour AND colour <> quoted AND colour = colour")
    assert selects("yes = TRUE AND no <> TRUE AND no = FALSE AND yes <> no AND TRUE = yes AND yes AND NOT no")
    assert not selects("colour = 'Red' OR colour <> 'red' OR yes = FALSE OR no")


# Three-valued logic.

NULLS = ["absent = 1", "absent <> 1", "absent > 1", "1 < absent", "absent = 'x'", "absent <> 'x'", "absent = TRUE",
         "absent <> FALSE", "absent = absent", "absent = weight", "weight <> absent", "absent + 1 = 1",
         "1 - absent < 5",
         "-absent = 1", "+absent = 1", "absent * 0 = 0", "absent LIKE '%'", "absent NOT LIKE '%'", "absent IN ('x')",
         "absent NOT IN ('x')", "absent BETWEEN 1 AND 2", "absent NOT BETWEEN 1 AND 2", "weight BETWEEN absent AND 20",
         "weight BETWEEN 1 AND absent", "absent", "weight / 0 = 1", "weight / zero > 0", "1.5 / 0.0 > 0",
         "colour + 1 = 2", "-colour = 1", "1 + yes = 2", "weight + text = 16", "+colour = 'red'"]  # fmt: skip


@pytest.mark.parametrize("condition", NULLS)
def test_null_and_undefined_values_are_unknown(condition: str) -> None:
    assert unknown(condition)


T, F, U = "yes = TRUE", "yes = FALSE", "absent = TRUE"
TABLE = [
    # left, right, AND, OR
    (T, T, True, True), (T, F, False, True), (T, U, None, True),
    (F, T, False, True), (F, F, False, False), (F, U, False, None),
    (U, T, None, True), (U, F, False, None), (U, U, None, None),
]  # fmt: skip


@pytest.mark.parametrize(("left", "right", "both", "either"), TABLE)
def test_truth_tables(left: str, right: str, both: bool | None, either: bool | None) -> None:
    for condition, value in ((f"{left} AND {right}", both), (f"{left} OR {right}", either)):
        assert selects(condition) == (value is True)
        assert selects(f"NOT ({condition})") == (value is False)
        # A third operand bypasses the two-operand fast path.
        assert selects(f"NOT ({condition} AND {T})") == (value is False)
        assert selects(f"({condition}) OR {F} OR {U}") == (value is True)
        assert selects(f"({condition}) AND {T} AND {T}") == (value is True)


# -- precedence --------------------------------------------------------------------------------------------------------

PRECEDENCE = [
    "1 + 2 * 3 = 7", "(1 + 2) * 3 = 9", "10 - 4 - 3 = 3", "10 - (4 - 3) = 9", "100 / 10 / 5 = 2", "100 / (10 / 5) = 50",
    "2 * 3 / 4 = 1", "-2 + 3 = 1", "-(2 + 3) = -5", "- 2 * - 3 = 6", "1 - -1 = 2", "2 - 1 + 1 = 2", "7 - 2 * 3 = 1",
    "NOT no = TRUE", "NOT 1 = 2 AND 1 = 1", "NOT (1 = 2 AND 1 = 1)", "1 = 1 OR 1 = 2 AND 1 = 3", "NOT NOT yes",
    "NOT no AND yes OR no", "no AND no OR yes", "yes OR no AND no", "NOT (yes AND (no OR no))", "1 + 1 > 1 AND 2 > 1",
    "weight - 1 BETWEEN 2 * 5 AND 5 + 5 AND yes", "NOT weight BETWEEN 1 AND 2", "(colour) = ('red')",
    "((weight)) > (10)",
    "(yes)", "(1 = 1) = TRUE", "(1 = 2) <> yes", "weight+-1=10", "7-2-1=4", "-weight = -11", "-weight*-1 = 11",
]  # fmt: skip


@pytest.mark.parametrize("condition", PRECEDENCE)
def test_precedence(condition: str) -> None:
    assert selects(condition)
    assert not selects(f"NOT ({condition})")


ARITHMETIC = [
    "7 / 2 = 3", "-7 / 2 = -3", "7 / -2 = -3", "-7 / -2 = 3", "7 / 2.0 = 3.5", "7. / 2 = 3.5", "big + 1 = small",
    "small - 1 = big", "-small = small", "small / -1 = small", "big * 2 = -2", "big * big = 1", "big + 1.0 > big",
    "-(-9223372036854775808) = small", "weight * price = 27.5", "1 / 3 * 3 = 0", "0.5 + .25 = 0.75", "5 * 0 = 0",
    "1e308 * 10 > big", "0 / 5 = 0", "-0.0 = 0", "big - -1 = small",
]  # fmt: skip


@pytest.mark.parametrize("condition", ARITHMETIC)
def test_arithmetic_follows_java(condition: str) -> None:
    assert selects(condition)


# -- BETWEEN, IN, LIKE, NULL -------------------------------------------------------------------------------------------


def test_between_is_inclusive() -> None:
    for number, inside in ((9, False), (10, True), (11, True), (12, True), (13, False), (12.5, False), (9.99, False)):
        assert selects("n BETWEEN 10 AND 12", {"n": number}) is inside
        assert selects("n NOT BETWEEN 10 AND 12", {"n": number}) is not inside
    assert selects("weight + 1 BETWEEN weight AND weight * 2")
    assert not selects("weight BETWEEN 12 AND 10")


def test_between_with_one_null_bound() -> None:
    assert selects("weight NOT BETWEEN 12 AND absent")
    assert selects("weight NOT BETWEEN absent AND 10")
    assert unknown("weight BETWEEN absent AND 12")


def test_between_is_arithmetic() -> None:
    assert_invalid("colour BETWEEN 'a' AND 'z'", "BETWEEN requires numbers")
    assert_invalid("weight BETWEEN 1 AND TRUE", "BETWEEN requires numbers")
    assert_invalid("weight BETWEEN 1", "ends where AND is expected")


def test_in() -> None:
    assert selects("colour IN ('blue', 'red')")
    assert selects("colour IN ('red')")
    assert selects("colour NOT IN ('blue', 'Red', 'green')")
    assert selects("quoted IN ('it''s', '')")
    assert not selects("colour IN ('blue', 'green')")
    assert not selects("colour NOT IN ('blue', 'red')")


@pytest.mark.parametrize("text", ["5 IN ('5')", "'red' IN ('red')", "weight + 1 IN ('x')", "TRUE IN ('x')"])
def test_in_takes_an_identifier(text: str) -> None:
    assert_invalid(text, "IN requires an identifier on its left")


@pytest.mark.parametrize(
    "text", ["a IN (1)", "a IN (b)", "a IN ()", "a IN 'x'", "a IN ('x',)", "a IN ('x' 'y')", "a NOT IN"]
)
def test_in_takes_strings(text: str) -> None:
    assert_invalid(text, "is expected")


LIKE = [
    ("12%3", "123", True), ("12%3", "12993", True), ("12%3", "1234", False), ("l_se", "lose", True),
    ("l_se", "loose", False), ("_", "", False), ("_", "x", True), ("_", "🙂", True), ("%", "", True), ("%", "a\nb",
    True),
    ("", "", True), ("", "a", False), ("a.c", "abc", False), ("a.c", "a.c", True), ("[ab]", "a", False), ("[ab]",
    "[ab]", True),
    ("a*", "aaa", False), ("^a$", "a", False), ("a%", "A", False), ("%a", "bca", True), ("%a", "ab", False), ("%a%",
    "xax", True),
    ("%%", "", True), ("a%%b", "ab", True), ("%ab%ab", "ab", False), ("%ab%ab", "abab", True), ("ab%ba", "aba", False),
    ("a_%", "a", False), ("a_%", "ab", True), ("%_b", "b", False), ("%_b%_d", "abcd", True), ("_%_", "a", False),
    ("a_c", "a\nc", True), ("%a_c%", "xabab\nacx", False), ("%a_c%", "xabac", False), ("%a_c%", "xaba-cx", True),
    ("it''s", "it's", True), ("\\", "\\", True), ("a\\%", "a\\bc", True), ("%x%y%", "yx", False), ("%x%y%", "xy", True),
]  # fmt: skip


@pytest.mark.parametrize(("pattern", "text", "like"), LIKE)
def test_like(pattern: str, text: str, like: bool) -> None:
    assert selects(f"word LIKE '{pattern}'", {"word": text}) is like
    assert selects(f"word NOT LIKE '{pattern}'", {"word": text}) is not like


ESCAPED = [
    (r"\_%", "\\", "_foo", True), (r"\_%", "\\", "bar", False), ("!%", "!", "%", True), ("!%", "!", "x", False),
    ("a!!b", "!", "a!b", True), ("a!_b", "!", "axb", False), ("a!_b", "!", "a_b", True), ("%!%", "!", "50%", True),
    ("%!%", "!", "50", False), ("a!bc", "!", "abc", True), ("x''y", "''", None, False), ("_%_", "_", "%_", None),
    ("%%", "%", "%", True), ("%%", "%", "x", False), ("!!!_", "!", "!_", True),
]  # fmt: skip


@pytest.mark.parametrize(("pattern", "escape", "text", "like"), ESCAPED)
def test_escape(pattern: str, escape: str, text: str | None, like: bool | None) -> None:
    condition = f"word LIKE '{pattern}' ESCAPE '{escape}'"
    if like is None:
        assert_invalid(condition, "has nothing to escape")
    else:
        assert selects(condition, {} if text is None else {"word": text}) is like


def test_like_syntax_errors() -> None:
    assert_invalid("'x' LIKE 'x'", "LIKE requires an identifier")
    assert_invalid("word LIKE other", "a string is expected")
    assert_invalid("word LIKE 5", "a string is expected")
    assert_invalid("word LIKE 'x' ESCAPE 'ab'", "ESCAPE requires a string of one character")
    assert_invalid("word LIKE 'x' ESCAPE ''", "ESCAPE requires a string of one character")
    assert_invalid("word LIKE 'x' ESCAPE", "ends where a string is expected")


def test_null() -> None:
    assert selects("absent IS NULL AND weight IS NOT NULL AND empty IS NOT NULL AND no IS NOT NULL")
    assert not selects("absent IS NOT NULL")
    assert not selects("weight IS NULL")
    assert not unknown("absent IS NULL")
    assert selects("nothing IS NULL", {"nothing": None})
    assert_invalid("5 IS NULL", "IS requires an identifier on its left")
    assert_invalid("weight = NULL", "IS NULL")
    assert_invalid("weight IS 5", "where NOT or NULL is expected")


@pytest.mark.parametrize("text", ["weight = 11 -- comment", "weight /* comment */ = 11", "weight = --11", "-- x\nyes"])
def test_comments_are_refused(text: str) -> None:
    assert_invalid(text, "comment")


def test_separated_signs_are_not_a_comment() -> None:
    assert selects("weight = - -11")
    assert selects("weight - -1 = 12")


# -- JMSX and JMS_ -----------------------------------------------------------------------------------------------------


def test_jmsx_and_vendor_properties() -> None:
    message = new_message({"JMS_vendor": 5, "JMSXGroupID": "g", "JMSXGroupSeq": 3, "JMSXOwn": "mine"})
    data = encode_sent(message, jmsx_user_id="ann")
    text = "JMS_vendor = 5 AND JMSXGroupID = 'g' AND JMSXGroupSeq = 3 AND JMSXOwn = 'mine' AND JMSXUserID = 'ann'"
    assert Selector(text).matches(received(data))
    assert predicate(Selector(text))(data, 0)
    assert Selector(text.replace(" AND JMSXUserID = 'ann'", "")).matches(message)


@pytest.mark.parametrize("name", ["JMSXGroupID", "JMSXGroupSeq", "JMSXUserID", "JMSXWhatever", "JMS_Vendor",
                                  "JMS_AMQP_TTL", "JMS_AMQP_ACK_TYPE", "JMS_AMQP_REPLY_TO_GROUP_ID"])  # fmt: skip
def test_absent_jmsx_properties_are_null(name: str) -> None:
    assert selects(f"{name} IS NULL")
    assert unknown(f"{name} = 1")


def test_delivery_count_includes_current_delivery() -> None:
    data = encode_foreign({"a": 1}, header=Header(delivery_count=2))
    assert Selector("JMSXDeliveryCount = 3").matches(received(data))
    # The broker's count overrides the encoded header.
    for failed in (0, 1, 5):
        assert predicate(Selector(f"JMSXDeliveryCount = {failed + 1}"))(data, failed)


def test_fields_of_foreign_messages() -> None:
    fields = {USER_ID: b"\xffann", GROUP_ID: "g", GROUP_SEQUENCE: UInt(2**32 - 1), CORRELATION_ID: "c"}
    data = encode_foreign({}, fields)
    text = "JMSXUserID LIKE '_ann' AND JMSXGroupID = 'g' AND JMSXGroupSeq = -1 AND JMSCorrelationID = 'c'"
    assert predicate(Selector(text))(data, 0)
    assert Selector(text).matches(received(data))
