"""Protocol header, open and close (Part 2, 2.2 to 2.4, 2.7.1)."""

from __future__ import annotations

import struct
from typing import Any

import pytest

from jmsish.types import Symbol, UInt, UShort
from tests.support.protocol.frames import AMQP_HEADER, SASL_HEADER, Frame, composite, wrap, write
from tests.support.protocol.raw import error
from tests.support.protocol.steps import BrokerUnderTest, Client


def test_protocol_header_is_echoed(server: BrokerUnderTest) -> None:
    peer = server.peer()
    peer.send(AMQP_HEADER)
    peer.expect("header", data=AMQP_HEADER)
    peer.drop()


@pytest.mark.parametrize("header", [b"AMQP\x00\x00\x09\x01", b"AMQP\x00\x02\x00\x00", b"HTTP/1.1"], ids=repr)
def test_unsupported_header_gets_a_header_and_disconnect(server: BrokerUnderTest, header: bytes) -> None:
    peer = server.peer()
    peer.send(header)
    response = peer.expect("header")
    assert response.data in (AMQP_HEADER, SASL_HEADER)
    peer.expect_eof()


@pytest.mark.tcp
def test_minimal_open_is_accepted(server: BrokerUnderTest) -> None:
    peer = server.peer()
    opened = peer.open()
    assert opened.container_id
    assert opened.max_frame_size is None or opened.max_frame_size >= 512
    peer.close()


@pytest.mark.tcp
def test_broker_disconnects_after_the_close_handshake(server: BrokerUnderTest) -> None:
    peer = server.peer()
    peer.open()
    peer.send_frame("close")
    peer.expect("close", error=None)
    peer.expect_eof()


def test_close_does_not_echo_the_error(server: BrokerUnderTest) -> None:
    peer = server.peer()
    peer.open()
    peer.send_frame("close", error=composite("error", condition="amqp:internal-error", description="mine"))
    peer.expect("close", error=None)


def test_open_without_container_id_is_refused(server: BrokerUnderTest) -> None:
    peer = server.peer()
    peer.send(AMQP_HEADER, write("open"))
    peer.expect("header")
    peer.expect("close", skip=("open",), error=error("amqp:decode-error", "amqp:invalid-field"))


@pytest.mark.tcp
def test_open_on_nonzero_channel_is_refused(server: BrokerUnderTest) -> None:
    peer = server.peer()
    peer.send(AMQP_HEADER, write("open", 1, container_id="c"))
    peer.expect("header")
    peer.expect("close", skip=("open",), error=error("amqp:connection:framing-error"))


def test_second_open_is_refused(server: BrokerUnderTest) -> None:
    peer = server.peer()
    peer.open()
    peer.send_frame("open", container_id="again")
    peer.expect("close", error=error())


@pytest.mark.parametrize("size", [0, 256, 511])
def test_max_frame_size_below_512_is_refused(server: BrokerUnderTest, size: int) -> None:
    server.require_bundled("2.7.1 does not specify the response")
    peer = server.peer()
    peer.send(AMQP_HEADER, write("open", container_id="c", max_frame_size=size))
    peer.expect("header")
    peer.expect("close", skip=("open",), error=error("amqp:connection:framing-error"))


def test_max_frame_size_of_512_is_respected(server: BrokerUnderTest) -> None:
    server.put("x" * 2000)
    client = server.client(max_frame_size=512)
    client.receiver(server.queue, credit=1)
    encoded, more = b"", True
    while more:
        frame = client.expect("transfer", skip=("flow",))
        assert len(frame.data) <= 512
        encoded, more = encoded + frame.payload, bool(frame.more)
    assert encoded.endswith(b"x" * 2000)


def test_oversized_frame_closes_the_connection(server: BrokerUnderTest) -> None:
    client = server.peer()
    limit = client.open().max_frame_size
    assert limit is not None
    client.send(struct.pack(">IBBH", limit + 1, 2, 0, 0))
    client.expect("close", error=error("amqp:connection:framing-error"))


@pytest.mark.parametrize("data", [b"\x00\x00\x00\x07\x02\x00\x00\x00", b"\x00\x00\x00\x08\x01\x00\x00\x00"], ids=repr)
def test_malformed_frame_header_closes_the_connection(server: BrokerUnderTest, data: bytes) -> None:
    client = server.peer()
    client.open()
    client.send(data)
    client.expect("close", error=error("amqp:connection:framing-error"))


def test_invalid_performative_closes_the_connection(server: BrokerUnderTest) -> None:
    client = server.peer()
    client.open()
    client.send(wrap(composite("accepted").data))
    client.expect("close", error=error("amqp:decode-error", "amqp:connection:framing-error", "amqp:not-allowed"))


def test_empty_frames_are_ignored(server: BrokerUnderTest) -> None:
    client = server.peer()
    client.open()
    client.send(wrap(b""), wrap(b"", channel=7))
    client.close()


def test_extended_header_is_skipped(server: BrokerUnderTest) -> None:
    client = server.peer()
    client.open()
    client.send(wrap(composite("close").data, offset=4))
    client.expect("close", error=None)


def test_heartbeats_are_sent_on_request(server: BrokerUnderTest) -> None:
    peer = server.peer()
    peer.open(idle_time_out=1000)
    peer.transport.advance(0)
    peer.transport.advance(0.9)
    frame = peer.read_frame()
    assert frame is not None and frame.name == "empty"
    peer.close()


@pytest.mark.parametrize("milliseconds", [100, 999, 1000])
def test_short_idle_timeout_is_supported(server: BrokerUnderTest, milliseconds: int) -> None:
    """Broker-J, by contrast, requires at least one second."""
    server.require_bundled("needs a controllable clock")
    peer = server.peer()
    peer.open(idle_time_out=milliseconds)
    peer.transport.advance(0)
    for _ in range(3):
        peer.expect_silence()
        peer.transport.advance(milliseconds / 2000)
        frame = peer.read_frame()
        assert frame is not None and frame.name == "empty"
    peer.close()


def test_idle_peer_is_disconnected(server: BrokerUnderTest) -> None:
    server.require_bundled("needs a controllable clock")
    peer = server.peer()
    timeout = peer.open().idle_time_out
    assert timeout
    peer.transport.advance(0)
    peer.transport.advance(timeout / 1000 * 2 + 1)
    peer.expect("close", error=error("amqp:resource-limit-exceeded", "amqp:connection:forced"))
    peer.expect_eof()


def test_heartbeats_keep_the_connection_open(server: BrokerUnderTest) -> None:
    server.require_bundled("needs a controllable clock")
    peer = server.peer()
    timeout = peer.open().idle_time_out
    for _ in range(5):
        peer.transport.advance(timeout / 1000 * 0.8)
        peer.send(wrap(b""))
    peer.close()


@pytest.mark.parametrize("sent", [b"", AMQP_HEADER, SASL_HEADER, AMQP_HEADER + b"\x00\x00"], ids=repr)
def test_open_handshake_times_out(server: BrokerUnderTest, sent: bytes) -> None:
    """The timeout runs from the connect, not from the last byte received."""
    server.require_bundled("needs a controllable clock")
    peer = server.peer()
    peer.send(sent[:4])
    peer.transport.advance(9.9)
    peer.send(sent[4:])
    if sent:
        peer.expect("header")
    if sent == SASL_HEADER:
        peer.expect("sasl-mechanisms")
    peer.expect_silence()
    peer.transport.advance(0.2)
    while (frame := peer.read_frame()) is not None:
        assert frame.name in ("header", "open", "close")
    assert peer.eof


def test_any_hostname_is_accepted(server: BrokerUnderTest) -> None:
    peer = server.peer()
    peer.open(hostname="Class_method", properties={"product": "raw"}, desired_capabilities=[Symbol("ANONYMOUS-RELAY")])
    peer.close()


def test_sole_connection_refuses_a_duplicate_container(server: BrokerUnderTest) -> None:
    """The open frame announces the failure, and the close frame gives the reason."""
    first = server.peer()
    offered = first.open(container_id="sole", desired_capabilities=["sole-connection-for-container"])
    server.require(
        "sole-connection-for-container" in (offered.offered_capabilities or ()), "sole-connection-for-container"
    )
    second = server.peer()
    refused = second.open(container_id="sole", desired_capabilities=["sole-connection-for-container"])
    assert refused.properties["amqp:connection-establishment-failed"] is True
    closed = second.expect("close", error=error("amqp:invalid-field"))
    assert closed.error.info == {"invalid-field": "container-id"}
    first.close()
    third = server.peer()
    third.open(container_id="sole", desired_capabilities=["sole-connection-for-container"])
    third.close()


SOLE: dict[str, Any] = {"container_id": "sole", "desired_capabilities": ["sole-connection-for-container"]}
CLOSING = {**SOLE, "properties": {"sole-connection-enforcement-policy": UInt(1)}}
REFUSING = {**SOLE, "properties": {"sole-connection-enforcement-policy": UInt(0)}}
PLAIN = {"container_id": "sole"}


@pytest.mark.parametrize(
    ("first", "second"), [(CLOSING, CLOSING), (CLOSING, REFUSING), (CLOSING, PLAIN), (PLAIN, CLOSING)]
)
def test_sole_connection_policy_closes_the_older_one(
    server: BrokerUnderTest, first: dict[str, Any], second: dict[str, Any]
) -> None:
    """The policy of the older connection takes precedence, if it has one."""
    older = server.peer()
    _require_policy(server, older.open(**first), first)
    newer = server.peer()
    _require_policy(server, newer.open(**second), second)
    closed = older.expect("close", error=error("amqp:resource-locked"))
    assert closed.error.info == {"sole-connection-enforcement": True}
    newer.close()


@pytest.mark.parametrize(
    ("first", "second"), [(REFUSING, CLOSING), (SOLE, CLOSING), (REFUSING, PLAIN), (PLAIN, REFUSING), (PLAIN, SOLE)]
)
def test_sole_connection_policy_refuses_the_newer_one(
    server: BrokerUnderTest, first: dict[str, Any], second: dict[str, Any]
) -> None:
    older = server.peer()
    offered = older.open(**first).offered_capabilities or ()
    server.require("sole-connection-for-container" in offered, "sole-connection-for-container")
    newer = server.peer()
    assert newer.open(**second).properties["amqp:connection-establishment-failed"] is True
    newer.expect("close", error=error("amqp:invalid-field"))
    older.close()


def _require_policy(server: BrokerUnderTest, opened: Frame, requested: dict[str, Any]) -> None:
    if requested is CLOSING:
        server.require(
            (opened.properties or {}).get("sole-connection-enforcement-policy") == 1, "close-existing policy"
        )


# --- Sessions


def test_session_begins_and_ends(server: BrokerUnderTest) -> None:
    peer = server.peer()
    peer.open()
    begun = peer.begin(channel=37, incoming_window=0, outgoing_window=0)
    assert None not in (begun.next_outgoing_id, begun.incoming_window, begun.outgoing_window)
    peer.send_frame("end", 37)
    peer.expect("end", error=None)
    peer.close()


def test_begin_without_mandatory_fields_is_refused(server: BrokerUnderTest) -> None:
    peer = server.peer()
    peer.open()
    peer.send_frame("begin", 1)
    peer.expect_refusal("amqp:decode-error", "amqp:invalid-field")


def test_begin_above_channel_max_closes_the_connection(server: BrokerUnderTest) -> None:
    peer = server.peer()
    limit = peer.open().channel_max
    if limit in (None, 65535):
        server.require(False, "channel-max")
    peer.send_frame("begin", limit + 1, next_outgoing_id=0, incoming_window=0, outgoing_window=0)
    peer.expect("close", error=error("amqp:connection:framing-error"))


def test_begin_on_the_highest_channel_is_accepted(server: BrokerUnderTest) -> None:
    peer = server.peer()
    limit = peer.open().channel_max
    peer.begin(channel=65535 if limit is None else limit)
    peer.close()


def test_begin_with_unknown_remote_channel_is_refused(server: BrokerUnderTest) -> None:
    peer = server.peer()
    peer.open()
    peer.send_frame("begin", 1, remote_channel=UShort(5), next_outgoing_id=0, incoming_window=0, outgoing_window=0)
    peer.expect_refusal()


def test_frame_on_an_unused_channel_closes_the_connection(server: BrokerUnderTest) -> None:
    peer = server.peer()
    peer.open()
    peer.send_frame("flow", 3, incoming_window=1, next_outgoing_id=0, outgoing_window=1)
    peer.expect("close", error=error())


def test_ending_a_session_frees_its_links(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    client.send_frame("end", client.channel)
    client.expect("end", error=None)
    client.begin()
    client.sender(server.queue)
    client.close()


def test_channels_can_be_reused(client: Client) -> None:
    for _ in range(3):
        client.send_frame("end", client.channel)
        client.expect("end", error=None)
        client.begin(client.channel)
    client.close()
