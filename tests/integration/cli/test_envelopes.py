"""`send --envelope` reads the output of `receive --json`, including output saved by version 0.1.0."""

import json
import random
import re
from pathlib import Path
from uuid import UUID

import pytest

import jmsish
from jmsish.cli.message_format import parse_envelope, to_envelope
from jmsish.codec import decode, encode
from jmsish.types import (
    Array,
    Byte,
    Char,
    Decimal32,
    Decimal64,
    Decimal128,
    Described,
    Float,
    Long,
    Short,
    Symbol,
    Timestamp,
    UByte,
    UInt,
    ULong,
    UShort,
)  # fmt: skip

SAVED = Path(__file__).parent / "data" / "receive-0.1.0.jsonl"  # written by that version; do not regenerate
KEPT_HEADERS = ("correlation-id", "type", "reply-to", "priority", "delivery-mode")


def contents(text):
    envelopes = map(json.loads, text.rstrip("\n").split("\n"))
    return [
        (item["type"], item["body"], item["properties"], [item["headers"].get(name) for name in KEPT_HEADERS])
        for item in envelopes
    ]


def test_saved_output_is_restored(broker, run):
    expected = contents(SAVED.read_text("utf-8"))
    run("send", broker.url, "q", "--envelope", str(SAVED))
    current = run("browse", broker.url, "q", "--json")
    assert contents(current) == expected
    run("send", broker.url, "copy", "--envelope", stdin=current)
    assert contents(run("browse", broker.url, "copy", "--json")) == expected


def test_base64_values_become_bytes(broker, run):
    run("send", broker.url, "q", "--envelope", str(SAVED))
    messages = list(broker.queue("q").messages())
    assert {"lines": [{"n": 1, "x": b"\3"}]} in [message.body for message in messages]
    assert b"\xff" in [message.properties.get("raw") for message in messages]


def test_compressed_body_keeps_content_encoding(broker, run):
    headers = {"content-type": "application/x-orders", "content-encoding": "br"}
    run("send", broker.url, "q", "--envelope", stdin=json.dumps({"headers": headers, "body": {"base64": "AAEC"}}))
    assert json.loads(run("browse", broker.url, "q", "--json"))["headers"].items() >= headers.items()


def test_serialized_object_keeps_content_type(broker, run):
    message = jmsish.ObjectMessage()
    message.pickle({1, 2})
    with jmsish.connect(broker.url) as connection:
        connection.create_session().create_producer(jmsish.Queue("q")).send(message)
    run("send", broker.url, "copy", "--envelope", stdin=run("browse", broker.url, "q", "--json"))
    assert next(broker.queue("copy").messages()).unpickle(allow=[]) == {1, 2}


@pytest.mark.parametrize(
    "line", [b'{"body": "x", "headers": 1}', b'{"body": "x', b"[" * 100_000], ids=["headers", "truncated", "deep"]
)
def test_malformed_envelope_names_line(broker, run_failing, line):
    status, error = run_failing("send", broker.url, "q", "--envelope", stdin=b"\n" + line)
    assert status == 1 and "line 2" in error


@pytest.mark.parametrize("content_type", ["application/json", "text/xml; charset=ISO-8859-1", None])
def test_text_keeps_content_type(broker, run, content_type):
    message = jmsish.TextMessage('"Zürich"')
    message.content_type = content_type
    with jmsish.connect(broker.url) as connection:
        connection.create_session().create_producer("q").send(message)
    run("send", broker.url, "copy", "--envelope", stdin=run("browse", broker.url, "q", "--json"))
    [copy] = broker.queue("copy").messages()
    assert (copy.body, copy.content_type) == (message.body, content_type)


@pytest.mark.parametrize("body", ["text", b"\xff"])
def test_invalid_content_type_is_left_out(body):
    proton = pytest.importorskip("proton")
    from jmsish.proton import from_proton

    envelope = to_envelope(from_proton(proton.Message(body, content_type="text/plain; name=é")))
    assert "content-type" not in envelope["headers"]
    assert parse_envelope(json.dumps(envelope))[0].body == body


@pytest.mark.parametrize(
    "properties",
    [
        {"JMSXUserID": "ann", "JMSXDeliveryCount": 7, "JMS_AMQP_TTL": "soon", "JMS_AMQP_ACK_TYPE": b"\xff"},
        {"JMSXGroupID": "other", "JMSXGroupSeq": "first", "JMS_AMQP_REPLY_TO_GROUP_ID": b"\xff"},
    ],
)
def test_application_properties_with_reserved_names_are_kept(broker, run, properties):
    message = jmsish.TextMessage("order")
    message.properties["JMSXGroupID"] = "group"
    message._properties.update(properties)  # as another AMQP client would send them
    with jmsish.connect(broker.url) as connection:
        connection.create_session().create_producer("q").send(message)
    output = run("receive", broker.url, "q", "-n", "1", "--json")
    assert json.loads(output)["shadowed-properties"].keys() == properties.keys()
    run("send", broker.url, "copy", "--envelope", stdin=output)
    [copy] = broker.queue("copy").messages()
    assert (copy.application_properties, copy.properties["JMSXGroupID"]) == (properties, "group")


def test_invalid_group_sequence_is_an_error(broker, run_failing):
    line = b'{"properties": {"JMSXGroupSeq": "first"}, "body": "x"}'
    status, error = run_failing("send", broker.url, "q", "--envelope", stdin=line)
    assert status == 1 and "'first'" in error


@pytest.mark.parametrize(
    ("target", "options", "expected"),
    [("q", (), "7/[0-9a-f]{16}"), ("q", ("--property=_AMQ_DUPL_ID=8",), "8"), ("copy", (), "7")],
)
def test_saved_duplicate_id_is_not_sent_back_to_its_destination(broker, run, target, options, expected):
    run("send", broker.url, "q", "-m", "a", "--property=_AMQ_DUPL_ID=7")
    run("send", broker.url, target, "--envelope", *options, stdin=run("receive", broker.url, "q", "-n", "1", "--json"))
    assert re.fullmatch(expected, json.loads(run("browse", broker.url, target, "--json"))["properties"]["_AMQ_DUPL_ID"])


def test_new_envelope_keeps_duplicate_id(broker, run):
    run("send", broker.url, "q", "--envelope", stdin='{"body": "a", "properties": {"_AMQ_DUPL_ID": "7"}}')
    assert json.loads(run("browse", broker.url, "q", "--json"))["properties"] == {"_AMQ_DUPL_ID": "7"}


@pytest.mark.parametrize(
    ("target", "expected"),
    [("eu.orders", "7/[0-9a-f]{16}"), ("orders", "7/[0-9a-f]{16}"), ("jms.queue.eu.orders", "7/.{16}"), ("copy", "7")],
)
def test_saved_duplicate_id_is_not_sent_back_to_its_original_address(broker, run, target, expected):
    saved = {"headers": {"destination": "queue://DLQ"}, "properties": {"_AMQ_DUPL_ID": "7"}, "body": "a"}
    run("send", broker.url, target, "--envelope", stdin=json.dumps(saved | {"original-address": "eu.orders"}))
    assert re.fullmatch(expected, json.loads(run("browse", broker.url, target, "--json"))["properties"]["_AMQ_DUPL_ID"])


@pytest.mark.parametrize(
    ("headers", "options", "is_kept"),
    [
        ({"destination": "queue://q"}, (), False),
        ({"destination": "queue://q"}, ("--property=AMQ_SCHEDULED_REPEAT:int=2",), True),
        ({}, (), True),
    ],
)
def test_only_a_saved_message_loses_its_schedule(broker, run, headers, options, is_kept):
    schedule = {"AMQ_SCHEDULED_REPEAT": 2}
    envelope = {"headers": headers, "properties": {"colour": "red", **schedule}, "body": "a"}
    run("send", broker.url, "q", "--envelope", *options, stdin=json.dumps(envelope))
    properties = json.loads(run("browse", broker.url, "q", "--json"))["properties"]
    assert properties == {"colour": "red", **(schedule if is_kept else {})}


@pytest.mark.parametrize("stdin", [b"", b"\n \n"])
def test_input_without_an_envelope_is_an_error(broker, run_failing, stdin):
    status, error = run_failing("send", broker.url, "q", "--envelope", stdin=stdin)
    assert status == 1
    assert "nothing was sent" in error


# AMQP types

PRICE = Decimal32(((101 - 2) << 23 | 1250).to_bytes(4))
SCALARS = [
    None, True, "text", b"\xff", 7, 1 << 40, 2.0, -0.0, float("inf"), float("nan"), Byte(-1), Short(3), Long(9),
    UByte(1), UShort(2), UInt(3), ULong(4), ULong(ULong.MAX), Timestamp(1_700_000_000_000), Float(0.1), Char("ß"),
    Symbol("eu"), UUID(int=7), PRICE, Decimal64(bytes(8)), Decimal128(bytes(16)),
]  # fmt: skip
NAMED_SCALARS = {f"p{index}": value for index, value in enumerate(SCALARS)}
# The Java codec gives an array of small numbers the compact format code, which our encoder never writes.
COMPACT_DESCRIBED = decode(bytes.fromhex("00 5301 e0 04 02 55 01 02"))[0]
NESTED = {
    "scalars": [NAMED_SCALARS, SCALARS],
    "lines": [{"quantity": Short(1)}, None, {"quantity": Short(2)}],
    "keys": {1: Long(1), "1": "one", "1'": Byte(1), None: 0, b"k": 1, Symbol("s"): 2, UUID(int=1): 3, PRICE: 4, 2.5: 5},
    "compound keys": {Described(Symbol("a"), 1): 1, Array([Long(1)], 0x81): 2},
    "not binary": [{"base64": "AAEC"}, b"\0\1\2"],
    "arrays": [Array([], 0x81), Array([1, 2], 0x71), Array([Symbol("a")], 0xA3, ULong(0))],
    "array of lists": Array([[Short(1)], []], 0xD0),
    "array of arrays": Array([Array([Float(1.5)], 0x72), Array([b"x"], 0xA0)], 0xF0),
    "described": [Described(Symbol("x:y"), [Long(1), {"a": Float(1.5)}]), COMPACT_DESCRIBED],
    "empty": [[], {}],
}  # fmt: skip


def with_body(message_class, body):
    message = message_class()
    message._body = body  # as another AMQP client would send it
    return message


def edit(message, **changes):
    """Return the message in an envelope whose keys the user has changed."""
    return parse_envelope(json.dumps(to_envelope(message) | changes))[0]


@pytest.mark.parametrize("command", [("browse",), ("receive", "-n", "1")], ids=["browse", "receive"])
@pytest.mark.parametrize(
    ("message_class", "body"),
    [
        (jmsish.MapMessage, NAMED_SCALARS | NESTED),
        (jmsish.StreamMessage, [*SCALARS, NESTED]),
        (jmsish.ObjectMessage, NESTED),
    ],
)
def test_resent_message_keeps_every_amqp_type(broker, run, command, message_class, body):
    message = with_body(message_class, body)
    message._properties.update(NAMED_SCALARS, JMSXUserID=Short(1), route=[Long(1)])
    with jmsish.connect(broker.url) as connection:
        connection.create_session().create_producer("q").send(message)
    run("send", broker.url, "copy", "--envelope", stdin=run(*command, broker.url, "q", "--json"))
    [copy] = broker.queue("copy").messages()
    assert type(copy) is message_class
    assert encode(copy.body) == encode(body)
    assert encode(sorted(copy.application_properties.items())) == encode(sorted(message._properties.items()))


@pytest.mark.parametrize("body", [*SCALARS, *NESTED.values(), {"base64": "AAEC"}], ids=lambda body: type(body).__name__)
def test_whole_body_keeps_its_type(body):
    assert encode(edit(jmsish.ObjectMessage(body)).body) == encode(body)


@pytest.mark.parametrize("decimal_class", [Decimal32, Decimal64, Decimal128])
def test_decimal_keeps_its_digits_and_exponent(decimal_class):
    generator = random.Random(1)
    values = [decimal_class(generator.randbytes(decimal_class.WIDTH)) for _ in range(300)]
    restored = edit(jmsish.ObjectMessage(values)).body
    assert [str(each.to_decimal()) for each in restored] == [str(each.to_decimal()) for each in values]


def test_stored_descriptions_are_read():
    line = """{"properties": {"dock": 3}, "shadowed-properties": {"JMSXUserID": "a"}, "type": "ObjectMessage",
        "body": {"1": [1, 2], "mixed": [1, "a"], "array": [1], "described": "Described(ULong(1), 2)"},
        "amqp-types": {"properties": {"dock": "short"}, "shadowed-properties": {"JMSXUserID": "char"}, "body": {
            "keys": {"1": {"value": 1, "type": "long"}},
            "values": {"1": {"each": "float"}, "mixed": {"items": ["byte", null]},
                "array": {"array": 129, "descriptor": {"value": "x", "type": "symbol"}, "each": "long"},
                "described": {"described": "AFMBVAI=", "text": "Described(ULong(1), 2)"}}}}}"""
    body = {
        Long(1): [Float(1), Float(2)],
        "mixed": [Byte(1), "a"],
        "array": Array([Long(1)], 0x81, Symbol("x")),
        "described": Described(ULong(1), 2),
    }
    message, _ = parse_envelope(line)
    assert repr(message.body) == repr(body)
    assert repr(message.application_properties) == repr({"JMSXUserID": Char("a"), "dock": Short(3)})


def test_types_leave_the_other_keys_as_they_were():
    message = jmsish.ObjectMessage({"weight": Float(1.5), "id": UUID(int=7), 1: PRICE})
    message.properties["dock"] = Short(3)
    envelope = json.loads(json.dumps(to_envelope(message)))
    assert envelope["properties"] == {"dock": 3}
    assert envelope["body"] == {"weight": 1.5, "id": str(UUID(int=7)), "1": "12.50"}


def test_message_that_json_can_show_has_no_types():
    assert "amqp-types" not in to_envelope(jmsish.ObjectMessage({"a": [1, "b", None, True, b"c"]}))


@pytest.mark.parametrize(
    ("original", "edited", "expected"),
    [
        ({"n": Short(3), "m": Long(1)}, {"new": 1, "n": 4}, {"new": 1, "n": Short(4)}),
        ({"n": Long(3)}, {"n": 4.0}, {"n": Long(4)}),
        ({"n": 2.5}, {"n": 2}, {"n": 2.0}),
        ([Long(3), Long(3), Symbol("a")], ["three", None, True], ["three", None, True]),
        ([{"n": Short(1)}], [{"n": 2}, {"n": 3}], [{"n": Short(2)}, {"n": Short(3)}]),
        ([Long(1), "a"], "replaced", "replaced"),
        (Array([], 0x81), [1], Array([1], 0x81)),
        (PRICE, "12.51", Decimal32(((101 - 2) << 23 | 1251).to_bytes(4))),
    ],
)  # fmt: skip
def test_edited_value_keeps_its_type_unless_it_is_another_kind_of_json(original, edited, expected):
    assert encode(edit(jmsish.ObjectMessage(original), body=edited).body) == encode(expected)


@pytest.mark.parametrize(
    ("original", "edited", "error"),
    [
        ({"n": [Short(3)]}, {"n": [70000]}, "body['n'][0] is 70000, which is not a valid short"),
        (Long(1), 1.5, "not a valid long"),
        (Long(1), 1e18, "not a valid long"),
        (Float(1), 1e300, "not a valid float"),
        (UUID(int=1), "seven", "not a valid uuid"),
        (Symbol("a"), "é", "not a valid symbol"),
        (Char("a"), "ab", "not a valid char"),
        (PRICE, "1234567.89", "not a valid decimal32"),
        (PRICE, "1E200", "not a valid decimal32"),
        (PRICE, "free", "not a valid decimal32"),
        (PRICE, 12.5, "needs quotation marks"),
        ([Long(1), Short(2)], [2], "has 1 item(s), but 2 type(s)"),
        (Array([True], 0x56), ["no"], "does not have the array's type"),
        (Described(ULong(1), 2), "Described(ULong(1), 3)", "cannot be edited"),
    ],
)
def test_edit_that_does_not_fit_is_refused_until_its_type_is_removed(original, edited, error):
    message = jmsish.ObjectMessage(original)
    with pytest.raises(ValueError, match=f'{re.escape(error)}.* remove its entry in "amqp-types"'):
        edit(message, body=edited)
    assert edit(message, body=edited, **{"amqp-types": {}}).body == edited


@pytest.mark.parametrize(
    "types",
    [
        [1], {"properties": 1}, {"properties": {"n": "tiny"}}, {"body": 7}, {"body": {"values": 1}},
        {"body": {"values": {}, "keys": 1}}, {"body": {"values": {}, "keys": {"a": 1}}},
        {"body": {"values": {}, "keys": {"a": {"value": [], "type": None}}}},
        {"body": {"values": {"a": {"each": None, "array": []}}}},
        {"body": {"values": {"b": {"described": "!", "text": "x"}}}},
    ],
)  # fmt: skip
def test_malformed_types_are_refused_with_their_line(broker, run_failing, types):
    line = json.dumps({"properties": {"n": 1}, "body": {"a": [1], "b": "x"}, "amqp-types": types})
    status, error = run_failing("send", broker.url, "q", "--envelope", stdin=line.encode())
    assert status == 1
    assert "line 1" in error
