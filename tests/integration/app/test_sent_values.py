"""IDs, types, properties and expiry times arrive as they were sent."""

from uuid import UUID

import pytest

import jmsish
from jmsish._api.arguments import AbsoluteExpiry
from jmsish.codec.message import AMQP_VALUE, ReceivedMessage, encode_message
from jmsish.codec.message.forwarding import copy_for_forwarding
from jmsish.message import message_from
from jmsish.message.fields import MESSAGE_ID
from jmsish.types import (
    Array,
    Char,
    Decimal32,
    Decimal128,
    Described,
    Long,
    Symbol,
    Timestamp,
    UByte,
    UInt,
    ULong,
    UShort,
)

IDS = ["order-17", "ID:mine", "é" * 300, UUID(int=7), ULong(2**64 - 1), ULong(0), b"\x00\xff"]
PROPERTIES = {
    "ubyte": UByte(1),
    "ushort": UShort(1),
    "uint": UInt(1),
    "ulong": ULong(2**64 - 1),
    "symbol": Symbol("s"),
    "timestamp": Timestamp(5),
    "uuid": UUID(int=1),
    "binary": b"\xff",
    "decimal32": Decimal32(bytes(4)),
    "decimal128": Decimal128(bytes(16)),
    "char": Char("c"),
    "list": [UInt(1), [Symbol("a")]],
    "map": {"a": {"b": Long(1)}},
    "array": Array([1, 2], 0x71),
    "described": Described(Symbol("d"), [1]),
}


@pytest.fixture
def session():
    with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url) as connection:
        yield connection.create_session()


@pytest.fixture
def round_trip(session):
    producer, consumer = session.create_producer("q"), session.create_consumer("q")

    def round_trip(*body, **options):
        producer.send(*body, **options)
        return consumer.receive(timeout=10)

    return round_trip


def foreign(**sections):
    return message_from(ReceivedMessage(encode_message(body=(AMQP_VALUE, "body"), **sections)))


@pytest.mark.parametrize("chosen", IDS, ids=lambda chosen: repr(chosen)[:20])
def test_a_chosen_message_id_keeps_its_value_and_type(round_trip, chosen):
    sent = jmsish.TextMessage("x")
    received = round_trip(sent, message_id=chosen)
    assert repr(received._source.property(MESSAGE_ID)) == repr(chosen)
    assert sent.jms_message_id == received.jms_message_id


@pytest.mark.parametrize("original", [*IDS, "", b"", "ID:AMQP_UUID:text"], ids=lambda chosen: repr(chosen)[:20])
def test_a_received_message_id_goes_out_unchanged(round_trip, original):
    received = round_trip("x", message_id=foreign(properties=[original]).jms_message_id)
    assert repr(received._source.property(MESSAGE_ID)) == repr(original)


@pytest.mark.parametrize(
    ("wrong", "error"),
    [("", ValueError), (b"", ValueError), (-1, ValueError), (2**64, ValueError), (True, TypeError), (1.5, TypeError)],
)
def test_an_invalid_message_id_is_refused(round_trip, wrong, error):
    with pytest.raises(error, match="message_id"):
        round_trip("x", message_id=wrong)


def test_a_chosen_message_id_applies_to_one_send(round_trip):
    message = jmsish.TextMessage("x")
    round_trip(message, message_id="ID:mine")
    assert round_trip(message).jms_message_id != "ID:mine"


@pytest.mark.parametrize("content", [{"message_or_body": "x"}, {"json": [1]}, {"stream": [b"x"]}], ids=str)
def test_type_and_message_id_apply_to_every_kind_of_send(round_trip, content):
    received = round_trip(**content, type="order.placed", message_id="ID:1")
    assert (received.jms_type, received.jms_message_id) == ("order.placed", "ID:1")


@pytest.mark.parametrize("view", ["properties", "application_properties"])
def test_received_properties_can_be_set_again_with_their_types(round_trip, view):
    received = round_trip("x", properties=getattr(foreign(application_properties=PROPERTIES), view))
    assert repr(received.application_properties) == repr(PROPERTIES)


def test_a_forwarding_copy_keeps_its_properties_and_takes_more(round_trip):
    original = foreign(application_properties={**PROPERTIES, "x-y": 1})
    received = round_trip(copy_for_forwarding(original), properties={"added": 1})
    assert repr(received.application_properties) == repr({**PROPERTIES, "x-y": 1, "added": 1})
    assert "added" not in original.properties


def test_a_forwarding_copy_omits_the_named_annotations(round_trip):
    original = foreign(annotations={"x-cc": ["audit"], "x-opt-kept": UInt(1)}, properties=[None, None, None, "type"])
    received = round_trip(copy_for_forwarding(original, {"x-cc"}))
    assert "x-cc" not in received.annotations
    assert (received.annotations["x-opt-kept"], received.jms_type, received.text) == (1, "type", "body")
    assert "x-cc" in original.annotations


@pytest.mark.parametrize("expiration", [0, 7_258_118_400_123, 2**63 - 1])
def test_an_absolute_expiry_time_is_sent_exactly(round_trip, expiration):
    assert round_trip("x", time_to_live=AbsoluteExpiry(expiration)).jms_expiration == expiration


def test_a_time_to_live_below_a_millisecond_still_expires(session):
    message = jmsish.TextMessage("x")
    session.create_producer("q").send(message, time_to_live=0.0001)
    assert message.jms_expiration == message.jms_timestamp + 1
