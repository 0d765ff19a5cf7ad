"""SASL negotiation (Part 5, 5.3). Most tests use a broker with one user, guest."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from jmsish.types import UInt
from tests.support.protocol.frames import AMQP_HEADER, SASL_HEADER, wrap, write
from tests.support.protocol.raw import error
from tests.support.protocol.steps import BrokerUnderTest, Client

OK, AUTH = 0, 1
GUEST = b"\0guest\0guest"
CLOSE_EXISTING = {"sole-connection-enforcement-policy": UInt(1)}
USERS = {"users": {"guest": {"password": "guest"}}}


@pytest.fixture
def secured(configured: Callable[[dict[str, Any]], BrokerUnderTest]) -> BrokerUnderTest:
    return configured(USERS)


@pytest.fixture
def sasl_client(secured: BrokerUnderTest) -> Client:
    """A client that has received the mechanism list."""
    peer = secured.peer()
    peer.send(SASL_HEADER)
    peer.expect("header", data=SASL_HEADER)
    offered = peer.expect("sasl-mechanisms").sasl_server_mechanisms
    assert "PLAIN" in offered and "ANONYMOUS" not in offered
    return peer


def init(mechanism: str, response: bytes | None = None) -> bytes:
    return write("sasl-init", mechanism=mechanism, initial_response=response)


def test_plain_authenticates(sasl_client: Client) -> None:
    sasl_client.send(init("PLAIN", GUEST))
    sasl_client.expect("sasl-outcome", code=OK)
    sasl_client.open()
    sasl_client.close()


def test_plain_without_initial_response_gets_a_challenge(sasl_client: Client) -> None:
    sasl_client.send(init("PLAIN"))
    sasl_client.expect("sasl-challenge", challenge=b"")
    sasl_client.send_frame("sasl-response", response=GUEST)
    sasl_client.expect("sasl-outcome", code=OK)
    sasl_client.open()
    sasl_client.close()


def test_handshake_can_be_pipelined(secured: BrokerUnderTest) -> None:
    peer = secured.peer()
    peer.send(SASL_HEADER, init("PLAIN", GUEST), AMQP_HEADER, write("open", container_id="eager"))
    peer.expect("header", data=SASL_HEADER)
    peer.expect("sasl-mechanisms")
    peer.expect("sasl-outcome", code=OK)
    peer.expect("header", data=AMQP_HEADER)
    peer.expect("open")
    peer.close()


@pytest.mark.parametrize(
    "response",
    [b"\0guest\0wrong", b"\0nobody\0guest", b"\0guest\0", b"guest", b"", b"other\0guest\0guest", b"\0gu\xff\0guest"],
    ids=repr,
)
def test_wrong_credentials_are_rejected(sasl_client: Client, response: bytes) -> None:
    sasl_client.send(init("PLAIN", response))
    sasl_client.expect("sasl-outcome", code=AUTH)
    sasl_client.expect_eof()


def test_pipelined_open_is_ignored_after_failed_login(secured: BrokerUnderTest) -> None:
    peer = secured.peer()
    peer.send(SASL_HEADER, init("PLAIN", b"\0guest\0no"), AMQP_HEADER, write("open", container_id="eager"))
    peer.expect("header")
    peer.expect("sasl-mechanisms")
    peer.expect("sasl-outcome", code=AUTH)
    peer.expect_eof()


@pytest.mark.parametrize("mechanism", ["ANONYMOUS", "EXTERNAL", "CRAM-MD5", "plain", ""])
def test_unoffered_mechanism_is_rejected(sasl_client: Client, mechanism: str) -> None:
    sasl_client.send(init(mechanism, GUEST))
    sasl_client.expect("sasl-outcome", code=AUTH)
    sasl_client.expect_eof()


def test_skipping_required_sasl_disconnects(secured: BrokerUnderTest) -> None:
    peer = secured.peer()
    peer.send(AMQP_HEADER)
    peer.expect("header", data=SASL_HEADER)
    peer.expect_eof()


def test_pipelined_open_cannot_skip_required_sasl(secured: BrokerUnderTest) -> None:
    peer = secured.peer()
    peer.send(AMQP_HEADER, write("open", container_id="c"))
    peer.expect("header", data=SASL_HEADER)
    peer.expect_eof()


@pytest.mark.parametrize(
    "data",
    [
        write("open", container_id="c"),
        AMQP_HEADER,
        write("sasl-mechanisms", sasl_server_mechanisms=["PLAIN"]),
        write("sasl-challenge", challenge=b"x"),
        write("sasl-outcome", code=OK),
        write("sasl-response", response=GUEST),
        write("sasl-init"),
        wrap(b"", kind=1),
        wrap(b"", kind=0),
    ],
    ids=["open", "header", "mechanisms", "challenge", "outcome", "response", "no mechanism", "empty", "heartbeat"],
)
def test_frame_other_than_init_disconnects(sasl_client: Client, data: bytes) -> None:
    sasl_client.send(data)
    frame = sasl_client.read_frame()
    assert frame is None or (frame.name == "sasl-outcome" and frame.code != OK)
    if frame is not None:
        sasl_client.expect_eof()
    assert sasl_client.eof


def test_sasl_frame_after_open_is_a_framing_error(sasl_client: Client) -> None:
    sasl_client.send(init("PLAIN", GUEST))
    sasl_client.expect("sasl-outcome", code=OK)
    sasl_client.open()
    sasl_client.send(init("PLAIN", GUEST))
    sasl_client.expect("close", error=error("amqp:connection:framing-error"))


def test_broker_without_users_accepts_anonymous(configured: Callable[[dict[str, Any]], BrokerUnderTest]) -> None:
    peer = configured({}).peer()
    peer.send(SASL_HEADER)
    peer.expect("header", data=SASL_HEADER)
    assert "ANONYMOUS" in peer.expect("sasl-mechanisms").sasl_server_mechanisms
    peer.send(init("ANONYMOUS"))
    peer.expect("sasl-outcome", code=OK)
    peer.open()
    peer.close()


def test_broker_without_users_accepts_plain(configured: Callable[[dict[str, Any]], BrokerUnderTest]) -> None:
    peer = configured({}).peer()
    peer.send(SASL_HEADER, init("PLAIN", GUEST))
    peer.expect("header")
    peer.expect("sasl-mechanisms")
    peer.expect("sasl-outcome", code=OK)
    peer.open()
    peer.close()


@pytest.mark.parametrize("same", [True, False])
def test_sole_connection_evicts_only_the_same_user(
    configured: Callable[[dict[str, Any]], BrokerUnderTest], same: bool
) -> None:
    server = configured({"users": {"guest": {"password": "guest"}, "other": {"password": "guest"}}})
    older = authenticated(server, GUEST)
    older.open(container_id="sole", desired_capabilities=["sole-connection-for-container"], properties=CLOSE_EXISTING)
    newer = authenticated(server, GUEST if same else b"\0other\0guest")
    newer.open(container_id="sole", desired_capabilities=["sole-connection-for-container"], properties=CLOSE_EXISTING)
    if same:
        older.expect("close", error=error("amqp:resource-locked"))
        newer.close()
    else:
        newer.expect("close", error=error("amqp:invalid-field"))
        older.close()


def authenticated(server: BrokerUnderTest, response: bytes) -> Client:
    peer = server.peer()
    peer.send(SASL_HEADER, init("PLAIN", response))
    peer.expect("header")
    peer.expect("sasl-mechanisms")
    peer.expect("sasl-outcome", code=OK)
    return peer
