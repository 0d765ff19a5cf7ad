"""Protocol headers, open and close."""

from __future__ import annotations

import pytest

from jmsish.codec.conditions import EngineStateError
from jmsish.codec.states import AmqpError
from jmsish.engine import events
from jmsish.sasl.negotiation import SaslClient
from jmsish.types import Symbol
from tests.support.engine.markers import native_only
from tests.support.engine.pair import Pair, RawPeer, create_engine, event_names, expect
from tests.support.protocol.frames import AMQP_HEADER, SASL_HEADER, Raw, composite, read, wrap, write


def test_client_writes_its_header_and_open_at_once() -> None:
    client = create_engine(server=False, container_id="c", hostname="h")
    client.open()
    header, frame = read(client.take_output())
    assert header.data == AMQP_HEADER
    assert (frame.name, frame.container_id, frame.hostname, frame.channel) == ("open", "c", "h", 0)


def test_open_fields_round_trip() -> None:
    pair = Pair(
        client={"max_frame_size": 4096, "channel_max": 7, "desired_capabilities": ("a", "b"), "properties": {"p": 1}},
        server={"offered_capabilities": ("x",), "idle_timeout": 60.0},
    ).open()
    assert pair.server.remote is not None and pair.client.remote is not None
    remote = pair.server.remote
    assert (remote.container_id, remote.max_frame_size, remote.channel_max) == ("client", 4096, 7)
    assert remote.desired_capabilities == ("a", "b")
    assert remote.properties == {"p": 1}
    assert pair.client.remote.offered_capabilities == ("x",)
    assert pair.client.remote.idle_time_out == 30_000


def test_close_handshake_carries_the_error() -> None:
    pair = Pair().open()
    pair.client.close(AmqpError("amqp:connection:forced", "so"))
    pair.pump()
    assert pair.server.take_events() == [(events.CLOSED, AmqpError("amqp:connection:forced", "so"))]
    assert not pair.server.closed and not pair.client.closed
    pair.server.close()
    pair.pump()
    assert pair.server.closed and pair.client.closed
    assert event_names(pair.client) == ["CLOSED"]


def test_begin_after_close_raises() -> None:
    pair = Pair().open()
    pair.client.close()
    pair.client.close()
    with pytest.raises(EngineStateError, match="closed"):
        pair.client.begin()


def test_session_needs_an_open_connection() -> None:
    with pytest.raises(EngineStateError, match="open"):
        create_engine(server=False, container_id="c").begin()


def test_pipelined_frames_are_answered_in_order() -> None:
    """Responses are still written after the peer's close (Part 2, 2.4.6)."""
    peer = RawPeer()
    peer.engine.receive(
        AMQP_HEADER
        + write("open", container_id="c")
        + write("begin", 37, next_outgoing_id=0, incoming_window=0, outgoing_window=0)
        + write("attach", 37, name="l", handle=0, role=False, initial_delivery_count=0, target=composite("target"))
        + write("transfer", 37, b"foo", handle=0, delivery_id=0, delivery_tag=b"t", settled=True)
        + write("close")
    )
    _, begun, attached, delivered, _ = expect(
        peer.engine, events.OPENED, events.BEGUN, events.ATTACHED, events.DELIVERED, events.CLOSED
    )
    peer.engine.open()
    begun[1].accept_begin()
    attached[1].attach()
    attached[1].flow(10)
    peer.engine.close()
    answers = peer.read()
    assert [frame.name for frame in answers] == ["header", "open", "begin", "attach", "flow", "close"]
    assert answers[2].remote_channel == 37
    assert answers[4].delivery_count == 1, "the pipelined delivery counts"
    assert delivered[2].payload == b"foo" and delivered[2].settled
    assert peer.engine.closed


def test_eof_before_close_fails() -> None:
    pair = Pair().open()
    pair.client.receive_eof()
    [(_, error)] = expect(pair.client, events.FAILED)
    assert error.condition == "amqp:connection:forced"
    assert "closed the socket without an AMQP close" in error.description
    assert pair.client.error == error


def test_eof_after_close_is_clean() -> None:
    pair = Pair().open()
    pair.server.close()
    pair.pump()
    pair.client.receive_eof()
    assert event_names(pair.client) == ["CLOSED"] and pair.client.error is None


def test_operations_after_failure_give_the_cause() -> None:
    pair = Pair().open()
    pair.client.receive_eof()
    with pytest.raises(EngineStateError, match="without an AMQP close"):
        pair.client.begin()


@pytest.mark.parametrize(
    ("data", "name"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n", "HTTP"),
        (b"GET / HTTP/1.1\r\n", "HTTP"),
        (b"POST / HTTP/1.1\r\n", "HTTP"),
        (b"AMQP\x00\x00\x09\x01", "AMQP 0-9-1"),
        (b"AMQP\x01\x01\x00\x0a", "AMQP 0-10"),
        (b"AMQP\x01\x01\x00\x09", "AMQP 0-9"),
        (b"AMQP\x00\x02\x00\x00", "version 2.0.0"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01", "TLS"),
        (b"\x15\x03\x01\x00\x02\x02\x0a", "TLS"),
        (b"\x15\x03", "TLS"),
        (b"SSH-2.0-x", "unknown protocol"),
    ],
)
@pytest.mark.parametrize("server", [False, True])
def test_foreign_protocol_is_named(data: bytes, name: str, server: bool) -> None:
    engine = create_engine(server=server, container_id="c")
    engine.take_output()
    engine.receive(data)
    [(_, error)] = expect(engine, events.FAILED)
    assert error.condition == "amqp:connection:framing-error"
    assert name in error.description and "protocol mismatch" in error.description
    answer = engine.take_output()
    # A server replies with a supported header before closing (Part 2, 2.2).
    assert answer == (AMQP_HEADER if server else b"")
    assert engine.closed


def test_truncated_foreign_header_is_named() -> None:
    engine = create_engine(server=True, container_id="c")
    engine.receive(b"\x16")
    engine.receive_eof()
    assert engine.error is not None and "TLS" in (engine.error.description or "")


def test_header_may_arrive_byte_by_byte() -> None:
    engine = create_engine(server=True, container_id="c")
    for byte in AMQP_HEADER:
        engine.receive(bytes((byte,)))
    assert engine.take_output() == AMQP_HEADER and engine.error is None


@pytest.mark.parametrize(
    ("data", "condition"),
    [
        (write("open"), "amqp:decode-error"),
        (write("open", container_id=Raw(b"\x43")), "amqp:decode-error"),
        (write("open", 1, container_id="c"), "amqp:connection:framing-error"),
        (write("open", container_id="c", max_frame_size=511), "amqp:connection:framing-error"),
        (write("begin", next_outgoing_id=0, incoming_window=1, outgoing_window=1), "amqp:not-allowed"),
        (write("flow", incoming_window=1, next_outgoing_id=0, outgoing_window=1), "amqp:not-allowed"),
        (write("close"), "amqp:not-allowed"),
        (write("open", container_id="c" * 600), "amqp:connection:framing-error"),
        (wrap(b"", kind=1), "amqp:connection:framing-error"),
    ],
)
def test_bad_first_frame_gets_open_and_close(data: bytes, condition: str) -> None:
    peer = RawPeer()
    peer.raw(AMQP_HEADER)
    opened, closed = peer.raw(data)
    assert (opened.name, closed.name, closed.condition) == ("open", "close", condition)
    assert closed.description
    expect(peer.engine, events.FAILED)
    assert peer.engine.closed


def test_huge_frame_is_rejected_by_its_size() -> None:
    peer = RawPeer()
    peer.raw(AMQP_HEADER)
    frames = peer.raw(b"\x7f\xff\xff\xff")
    assert frames[-1].condition == "amqp:connection:framing-error" and "512" in frames[-1].description


def test_second_open_closes() -> None:
    peer = RawPeer().open()
    [close] = peer.send("open", container_id="again")
    assert (close.name, close.condition) == ("close", "amqp:not-allowed")


def test_minimum_frame_size_is_respected() -> None:
    peer = RawPeer().open(max_frame_size=512)
    peer.begin()
    link = peer.attach(role=True)
    peer.send("flow", next_incoming_id=0, incoming_window=100, next_outgoing_id=0, outgoing_window=1, handle=0,
              delivery_count=0, link_credit=10)  # fmt: skip
    link.send(b"x" * 2000)
    frames = peer.read()
    assert all(len(frame.data) <= 512 for frame in frames)
    assert b"".join(frame.payload for frame in frames) == b"x" * 2000


def test_oversize_open_raises() -> None:
    with pytest.raises(EngineStateError, match="frame-size-too-small"):
        create_engine(server=False, container_id="c" * 600).open()
    with pytest.raises(ValueError, match="512"):
        create_engine(server=False, container_id="c", max_frame_size=511)


def test_empty_frames_and_extended_headers_are_ignored() -> None:
    peer = RawPeer()
    peer.raw(AMQP_HEADER)
    peer.raw(wrap(composite("open", container_id="c").data, offset=4))
    peer.raw(wrap(b"", 5))
    assert event_names(peer.engine) == ["OPENED"]


def test_symbolic_descriptors_are_accepted() -> None:
    peer = RawPeer()
    peer.raw(AMQP_HEADER)
    peer.send("open", container_id="c", symbolic=True)
    peer.engine.open()
    peer.send("begin", next_outgoing_id=0, incoming_window=5, outgoing_window=5, symbolic=True)
    assert event_names(peer.engine) == ["OPENED", "BEGUN"]


def test_closing_before_opening_opens_first() -> None:
    """Part 2, 2.4.3: a connection that is refused is opened and closed at once."""
    peer = RawPeer()
    peer.raw(AMQP_HEADER)
    peer.engine.close(AmqpError("amqp:connection:forced", "full"))
    opened, closed = peer.read()
    assert (opened.name, closed.condition) == ("open", "amqp:connection:forced")


def test_close_during_handshake_writes_nothing() -> None:
    client = create_engine(server=False, container_id="c", sasl=SaslClient())
    client.take_output()
    client.close()
    assert client.closed and client.take_output() == b""
    client.receive(SASL_HEADER)
    assert client.take_events() == []


def test_open_twice_or_after_failure_raises() -> None:
    client = create_engine(server=False, container_id="c")
    client.open()
    with pytest.raises(EngineStateError, match="already open"):
        client.open()
    failed = create_engine(server=False, container_id="c")
    failed.receive(b"HTTP/1.1")
    with pytest.raises(EngineStateError, match="HTTP"):
        failed.open()
    failed.close()
    assert failed.take_output() == AMQP_HEADER and failed.closed


@native_only("the size of transfers still inside Proton is an estimate")
def test_output_size_matches_pending_output() -> None:
    pair = Pair()
    assert pair.client.output_size == 8
    pair.open()
    session, _ = pair.begin()
    link, _ = pair.link(session)
    assert pair.client.output_size == 0
    link.send(b"x" * 1000)
    link.send(b"x" * 1000, tag=b"t")
    assert pair.client.output_size == len(pair.client.take_output())
    assert pair.client.output_size == 0 and pair.client.take_output() == b""


def test_eof_during_handshake_fails() -> None:
    for data in (b"", b"AMQ", AMQP_HEADER[:7]):
        client = create_engine(server=False, container_id="c")
        client.receive(data)
        client.receive_eof()
        client.receive_eof()
        [(_, error)] = expect(client, events.FAILED)
        assert error.condition == "amqp:connection:forced" and "handshake" in error.description


def test_eof_instead_of_close_response_fails() -> None:
    pair = Pair().open()
    pair.client.close()
    pair.client.take_output()
    pair.client.receive_eof()
    [(_, error)] = expect(pair.client, events.FAILED)
    assert "without answering our close" in error.description


def test_failure_is_reported_despite_oversize_open() -> None:
    peer = RawPeer(properties={"long": "x" * 600})
    peer.raw(AMQP_HEADER)
    assert peer.raw(b"\x00\x00\x00\x01") == []
    expect(peer.engine, events.FAILED)
    assert peer.engine.closed


def test_all_zero_open_before_close_is_accepted() -> None:
    """Qpid Broker-J rejects connections this way, with the reason in the close."""
    peer = RawPeer(server=False)
    peer.engine.open()
    peer.raw(AMQP_HEADER)
    peer.send("open", container_id="b", max_frame_size=0, channel_max=0)
    peer.send("close", error=composite("error", condition=Symbol("amqp:invalid-field"), description="in use"))
    _, (_, error) = expect(peer.engine, events.OPENED, events.CLOSED)
    assert error.condition == "amqp:invalid-field" and peer.engine.error is None
