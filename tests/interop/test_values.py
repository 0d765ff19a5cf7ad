"""Chosen IDs, typed properties, long expiry times and pipelined transactions on brokers with default settings."""

from uuid import UUID

import pytest

import jmsish
from jmsish.types import Symbol, Timestamp, UInt, ULong
from tests.interop.support import TIMEOUT, drain_queue, extended, on_brokers

BROKERS = ("artemis", *extended("classic-defaults", "broker-j", "rabbitmq:quorum"))
DAY = 24 * 3600


def has_transformer(server):
    """Return whether Classic rebuilds each message, with a header and annotations of its own."""
    return server.profile == "activemq" and server.is_recommended


def round_trip(connection, queue, body, **options):
    with connection.create_session() as session:
        session.create_producer(queue).send(body, **options)
        return session.create_consumer(queue).receive(timeout=TIMEOUT)


@on_brokers(*BROKERS)
def test_a_time_to_live_of_90_days_arrives_in_full(server, connection, queue):
    received = round_trip(connection, queue, "x", time_to_live=90 * DAY)
    assert received.jms_expiration - received.jms_timestamp == pytest.approx(90 * DAY * 1000, abs=60_000)
    if not has_transformer(server):
        assert received._source.header().ttl is None


@on_brokers("artemis")
def test_artemis_expires_a_message_after_its_full_90_days(connection, queue):
    """A selector sees the expiry time that the broker has recorded."""
    session, message = connection.create_session(), jmsish.TextMessage("x")
    session.create_producer(queue).send(message, time_to_live=90 * DAY)
    consumer = session.create_consumer(queue, f"AMQExpiration = {message.jms_expiration}")
    assert consumer.receive(timeout=TIMEOUT).text == "x"


@on_brokers(*BROKERS)
def test_a_chosen_id_and_typed_properties_arrive_unchanged(connection, queue):
    properties = {"n": UInt(1), "s": Symbol("s"), "t": Timestamp(5), "u": UUID(int=1), "b": b"\xff"}
    for chosen in ("order-17", UUID(int=17), ULong(17), b"17"):
        received = round_trip(connection, queue, "x", message_id=chosen, type="placed", properties=properties)
        assert repr(received._source.properties()[0]) == repr(chosen)
        assert received.jms_type == "placed"
        assert {name: repr(received.properties[name]) for name in properties} == {
            name: repr(value) for name, value in properties.items()
        }


@on_brokers(*BROKERS)
def test_text_arrives_without_jms_annotations(server, queue):
    with jmsish.connect(server.url, jms_annotations=False) as connection:
        received = round_trip(connection, queue, "Zürich")
    assert received.text == "Zürich"
    if not has_transformer(server):
        assert not [name for name in received.annotations if name.startswith("x-opt-jms")]


@on_brokers(*BROKERS)
def test_a_message_without_a_body_arrives_as_one(connection, queue):
    assert type(round_trip(connection, queue, None)) is jmsish.Message


@on_brokers(*BROKERS[:3])
def test_a_pipelined_transaction_keeps_its_order(server, queue):
    bodies = [f"m{number}" for number in range(10)]
    with jmsish.JMSTemplate(server.url, timeout=TIMEOUT) as jms, jms.transaction(pipeline=True) as transaction:
        for body in bodies:
            transaction.send(queue, body)
    assert drain_queue(server.url, queue, 10) == bodies
