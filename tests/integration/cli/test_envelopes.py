"""`send --envelope` reads the output of `receive --json`, including output saved by version 0.1.0."""

import json
import re
from pathlib import Path

import pytest

import jmsish
from jmsish.cli.message_format import parse_envelope, to_envelope

SAVED = Path(__file__).parent / "data" / "receive-0.1.0.jsonl"  # written by that version; do not regenerate
KEPT_HEADERS = ("correlation-id", "type", "reply-to", "priority", "delivery-mode")


def contents(text):
    envelopes = map(json.loads, text.rstrip("\n").split("\n"))
    return [
        (item["type"], item["body"], item["properties"], [item["headers"].get(name) for name in KEPT_HEADERS])
        for item in envelopes
    ]


@pytest.mark.slow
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


@pytest.mark.slow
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
