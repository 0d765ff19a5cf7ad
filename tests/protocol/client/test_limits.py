"""A client does not apply the limits with which the bundled broker protects itself."""

from __future__ import annotations

from jmsish._api.connect import create_engine
from jmsish._api.secrets import Secrets
from jmsish.codec.termini import Source, Target
from jmsish.engine import events
from jmsish.engine.connection import DISCARD_LIMIT, Engine
from jmsish.engine.limits import DEFAULT_LIMITS
from jmsish.engine.link import Link
from jmsish.options import parse_url
from tests.support.protocol.frames import SENDER, composite, write

MEGABYTE = bytes(1_000_000)


def open_client(container_id: str = "broker") -> Engine:
    client = create_engine(parse_url("vm://broker"), Secrets(None), None, "")
    client.open()
    client.receive(b"AMQP\x00\x01\x00\x00" + write("open", 0, b"", container_id=container_id))
    return client


def attach_receiver(client: Engine) -> Link:
    link = client.begin().receiver("orders", source=Source(address="orders"), target=Target())
    client.receive(write("begin", 0, b"", remote_channel=0, next_outgoing_id=0, incoming_window=9, outgoing_window=9))
    source = composite("source", address="orders")
    client.receive(
        write("attach", 0, b"", name="orders", handle=0, role=SENDER, source=source, initial_delivery_count=0)
    )
    link.flow(100)
    client.take_output()
    client.take_events()
    return link


def transfer(number: int) -> bytes:
    return write("transfer", 0, MEGABYTE, handle=0, delivery_id=number, delivery_tag=b"%d" % number, message_format=0)


def receive_slowly(client: Engine, data: bytes, bytes_per_second: int) -> None:
    for second, start in enumerate(range(0, len(data), bytes_per_second)):
        client.receive(data[start : start + bytes_per_second])
        client.tick(second)


def test_open_of_the_broker_may_exceed_512_bytes() -> None:
    client = open_client("rabbit@" + "k" * 600)
    assert client.error is None
    assert client.remote is not None


def test_megabyte_arrives_over_a_slow_line() -> None:
    client = open_client()
    attach_receiver(client)
    receive_slowly(client, transfer(0), 2500)
    assert [event[0] for event in client.take_events()] == [events.DELIVERED]


def test_frame_that_never_ends_closes_the_connection() -> None:
    client = open_client()
    attach_receiver(client)
    receive_slowly(client, transfer(0)[:500], 1)
    assert "not completed within 480 s" in str(client.error)


def test_large_prefetch_may_cross_a_detach() -> None:
    client = open_client()
    attach_receiver(client).detach(closed=True)
    for number in range(DISCARD_LIMIT // len(MEGABYTE) + 1):
        client.receive(transfer(number))
    assert client.error is None


def test_only_the_broker_limits_the_number_of_links() -> None:
    client = open_client()
    client.remote_link_count = DEFAULT_LIMITS.max_links
    assert attach_receiver(client).remote_attached
