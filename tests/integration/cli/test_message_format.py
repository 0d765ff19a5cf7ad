"""Parsing and formatting of bodies, properties, headers and destinations."""

from __future__ import annotations

import json

import pytest

import jmsish
from jmsish.cli import message_format
from jmsish.cli.connection import parse_target, url_with_options
from jmsish.cli.errors import UsageError
from jmsish.cli.parsing import parse_destination
from jmsish.types import Decimal128


@pytest.mark.parametrize(
    ("line", "body"),
    [
        ('"text"', "text"),
        ('{"a": 1, "b": null, "c": 2.5, "d": true}', {"a": 1, "b": None, "c": 2.5, "d": True}),
        ('[1, "two", null]', [1, "two", None]),
        ("null", None),
        ('{"a": {"b": 1}}', {"a": {"b": 1}}),
        ("[1, [2]]", [1, [2]]),
        ('{"base64": "AAEC"}', b"\x00\x01\x02"),
        ('{"photo": {"base64": "AAEC"}}', {"photo": b"\x00\x01\x02"}),
    ],
)
def test_json_gives_typed_bodies(line: str, body: object) -> None:
    assert message_format.parse_json_message(line).body == body


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("nope", "not JSON"),
        ('{"a": 1, "a": 2}', "'a' appears twice"),
        ("17", "not a message body"),
        ("true", "not a message body"),
        ('{"base64": "?"}', "not base64"),
    ],
)
def test_invalid_json_body_is_rejected(line: str, expected: str) -> None:
    with pytest.raises(ValueError, match=expected):
        message_format.parse_json_message(line)


@pytest.mark.parametrize("body", [None, "text", b"\xff\x00", {"a": 1, "b": b"\x01"}, [1, "two", None]])
def test_json_round_trip(body: object) -> None:
    assert message_format.parse_json_message(json.dumps(message_format.to_json(body))).body == body


@pytest.mark.parametrize(
    ("body", "line"),
    [
        (None, ""),
        ("text", "text"),
        ("Zürich".encode(), "Zürich"),
        (b"\xff", '{"base64": "/w=="}'),
        ({"a": "ü"}, '{"a": "ü"}'),
        ([1, 2], "[1, 2]"),
    ],
)
def test_body_formatting(body: object, line: str) -> None:
    assert message_format.format_body(body) == line


@pytest.mark.parametrize(
    ("text", "name", "value", "kind"),
    [
        ("colour=red", "colour", "red", str),
        ("empty=", "empty", "", str),
        ("equation=a=b", "equation", "a=b", str),
        ("ok:boolean=true", "ok", True, bool),
        ("n:byte=7", "n", 7, jmsish.Byte),
        ("n:int=-5", "n", -5, jmsish.Int),
        ("n:long=5000000000", "n", 5_000_000_000, jmsish.Long),
        ("x:double=2.5", "x", 2.5, jmsish.Double),
    ],
)
def test_properties_have_types(text: str, name: str, value: object, kind: type) -> None:
    assert message_format.parse_property(text) == (name, value)
    assert type(message_format.parse_property(text)[1]) is kind


@pytest.mark.parametrize("text", ["novalue", "=x", "n:int=x", "n:byte=300", "n:thing=1", "ok:boolean=maybe"])
def test_invalid_property_is_usage_error(text: str) -> None:
    with pytest.raises(UsageError, match="--property"):
        message_format.parse_property(text)


def test_header_name_spellings() -> None:
    assert message_format.parse_header("priority=9") == ("priority", "9")
    assert message_format.parse_header("jms_correlation_id=a=b") == ("correlation-id", "a=b")
    with pytest.raises(UsageError, match="--header"):
        message_format.parse_header("colour=red")


def test_envelope_parsing() -> None:
    line = json.dumps(
        {
            "headers": {"priority": 9, "message-id": "ID:1", "type": "order"},
            "properties": {"colour": "red", "JMSXGroupSeq": 1},
            "type": "TextMessage",
            "body": "x",
        }
    )
    message, headers = message_format.parse_envelope(line)
    assert (message.body, dict(message.properties), headers) == (
        "x",
        {"colour": "red", "JMSXGroupSeq": 1},
        {"priority": "9", "type": "order"},
    )
    with pytest.raises(ValueError, match="envelope"):
        message_format.parse_envelope("[]")


def test_destinations() -> None:
    assert parse_destination("orders") == jmsish.Queue("orders")
    assert parse_destination("queue://a/b") == jmsish.Queue("a/b")
    assert parse_destination("topic://news") == jmsish.Topic("news")
    for wrong in ("http://x", "queue://"):
        with pytest.raises(UsageError, match="destination"):
            parse_destination(wrong)


def test_option_does_not_corrupt_connection_string():
    text = "Endpoint=sb://localhost/;SharedAccessKeyName=a;SharedAccessKey=K"
    with pytest.raises(UsageError, match="failover:"):
        url_with_options(text, ["prefetch=5"])
    (target,) = parse_target(url_with_options(f"failover:({text})", ["prefetch=5"]), {}).alternatives
    assert (target.password, target.options.prefetch) == ("K", 5)


def test_options_are_appended_to_url() -> None:
    assert url_with_options("amqp://h", ["prefetch=5"]) == "amqp://h?jms.prefetch=5"
    assert url_with_options("amqp://h?a=b", ["amqp.vhost=v"]) == "amqp://h?a=b&amqp.vhost=v"
    with pytest.raises(UsageError, match="--option"):
        url_with_options("amqp://h", ["prefetch"])


def test_decimals_are_printed_exactly() -> None:
    amount = Decimal128(((6176 - 2) << 113 | 123456).to_bytes(16, "big"))
    assert message_format.format_body(amount) == "1234.56"
    assert message_format.to_json({"amount": amount}) == {"amount": "1234.56"}
