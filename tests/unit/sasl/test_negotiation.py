"""SASL negotiation, client and server."""

from __future__ import annotations

import re
from typing import Any

import pytest

from jmsish.codec.conditions import ProtocolError
from jmsish.engine import events
from jmsish.engine.connection import Engine
from jmsish.sasl.negotiation import SaslClient, SaslServer, Verdict
from tests.support.engine.pair import Pair, RawPeer, event_names, expect
from tests.support.protocol.frames import AMQP_HEADER, SASL_HEADER, read, symbols, wrap, write


def users(mechanism: str, username: str | None, password: str | None) -> str | None:
    if mechanism == "ANONYMOUS":
        return "anonymous"
    if mechanism == "EXTERNAL":
        return "certified"
    return username if password == "secret" else None


@pytest.mark.parametrize(
    ("client", "identity", "mechanism"),
    [
        ({}, "anonymous", "ANONYMOUS"),
        ({"username": "u", "password": "secret"}, "u", "PLAIN"),
        ({"username": "u", "password": "secret", "external": True}, "certified", "EXTERNAL"),
        ({"mechanisms": ["ANONYMOUS"], "username": "u", "password": "x"}, "anonymous", "ANONYMOUS"),
    ],
)
def test_strongest_mechanism_is_chosen(client: dict[str, Any], identity: str, mechanism: str) -> None:
    pair = Pair(
        client={"sasl": SaslClient(**client)},
        server={"sasl": SaslServer(["ANONYMOUS", "PLAIN", "EXTERNAL"], users)},
    )
    pair.client.open()
    pair.pump()
    assert pair.server.take_events() == [(events.AUTHENTICATED, identity, mechanism), (events.OPENED,)]


def test_frames_wait_for_authentication() -> None:
    client = Engine(server=False, container_id="c", sasl=SaslClient())
    client.open()
    assert client.take_output() == SASL_HEADER
    client.receive(SASL_HEADER + write("sasl-mechanisms", sasl_server_mechanisms=["ANONYMOUS"]))
    [init] = read(client.take_output())
    assert (init.name, init.mechanism, init.initial_response) == ("sasl-init", "ANONYMOUS", b"anonymous")
    client.receive(write("sasl-outcome", code=0))
    assert [frame.name for frame in read(client.take_output())] == ["header", "open"]


def test_wrong_password_fails_on_both_sides() -> None:
    pair = Pair(
        client={"sasl": SaslClient(username="u", password="wrong")}, server={"sasl": SaslServer(["PLAIN"], users)}
    )
    pair.client.open()
    pair.pump()
    [(_, error)] = expect(pair.client, events.FAILED)
    assert error.condition == "amqp:unauthorized-access"
    assert "PLAIN" in error.description and "'u'" in error.description and "wrong" not in error.description
    [(_, error)] = expect(pair.server, events.FAILED)
    assert error.condition == "amqp:unauthorized-access"
    assert pair.client.closed and pair.server.closed
    assert [frame.name for _, frame in pair.frames][-1] == "sasl-outcome", "nothing follows the outcome"


def test_no_common_mechanism_names_both_lists() -> None:
    pair = Pair(client={"sasl": SaslClient()}, server={"sasl": SaslServer(["PLAIN", "EXTERNAL"], users)})
    pair.pump()
    [(_, error)] = expect(pair.client, events.FAILED)
    assert error.condition == "amqp:unauthorized-access"
    assert "PLAIN, EXTERNAL" in error.description and "ANONYMOUS" in error.description


def test_user_name_is_never_dropped_silently() -> None:
    client = SaslClient(username="u", password="p")
    with pytest.raises(ProtocolError, match="ANONYMOUS"):
        client.choose(["ANONYMOUS"])


def test_frames_may_be_pipelined_after_sasl() -> None:
    peer = RawPeer(sasl=SaslServer(["PLAIN"], users))
    frames = peer.raw(
        SASL_HEADER
        + write("sasl-init", mechanism="PLAIN", initial_response=b"\0u\0secret")
        + AMQP_HEADER
        + write("open", container_id="c")
    )
    assert [frame.name for frame in frames] == ["header", "sasl-mechanisms", "sasl-outcome", "header"]
    assert [event[0] for event in peer.events()] == [events.AUTHENTICATED, events.OPENED]


def test_plain_requests_a_missing_response() -> None:
    peer = RawPeer(sasl=SaslServer(["PLAIN"], users))
    peer.raw(SASL_HEADER)
    [challenge] = peer.send("sasl-init", mechanism="PLAIN")
    assert (challenge.name, challenge.challenge) == ("sasl-challenge", b"")
    [outcome] = peer.send("sasl-response", response=b"\0u\0secret")
    assert outcome.code == 0


@pytest.mark.parametrize(
    "data",
    [
        write("sasl-mechanisms", sasl_server_mechanisms=["PLAIN"]),
        write("sasl-challenge", challenge=b""),
        write("sasl-outcome", code=0),
        write("sasl-response", response=b""),
        wrap(b"", kind=1),
        write("open", container_id="c"),
        write("sasl-init", initial_response=b""),
        wrap(b"\x00\x53\x41\xc0\x03\x01\xa3\x09PL", kind=1),
        wrap(b"\xa1\x01x", kind=1),
    ],
)
def test_broken_exchange_closes(data: bytes) -> None:
    peer = RawPeer(sasl=SaslServer(["PLAIN"], users))
    peer.raw(SASL_HEADER)
    assert peer.raw(data) == []
    expect(peer.engine, events.FAILED)
    assert peer.engine.closed


def test_mechanism_not_offered_is_refused() -> None:
    peer = RawPeer(sasl=SaslServer(["PLAIN"], users))
    peer.raw(SASL_HEADER)
    [outcome] = peer.send("sasl-init", mechanism="CRAM-MD5")
    assert outcome.code == 1 and peer.engine.closed


def test_authenticator_that_raises_denies() -> None:
    def broken(mechanism: str, username: str | None, password: str | None) -> str | None:
        raise LookupError("directory down")

    peer = RawPeer(sasl=SaslServer(["PLAIN"], broken))
    peer.raw(SASL_HEADER)
    [outcome] = peer.send("sasl-init", mechanism="PLAIN", initial_response=b"\0u\0p")
    assert outcome.code == 2 and peer.engine.closed
    assert "raised LookupError" in str(peer.engine.error)
    assert "directory down" not in str(peer.engine.error), "it may contain credentials"


def test_frame_limit_allows_long_tokens() -> None:
    tokens: list[bytes | None] = []

    def token(mechanism: str, response: bytes | None) -> str | None:
        tokens.append(response)
        return "somebody"

    peer = RawPeer(sasl=SaslServer(["XOAUTH2"], users, token=token))
    peer.raw(SASL_HEADER)
    long = b"user=u\x01auth=Bearer " + b"t" * 10_000 + b"\x01\x01"
    assert peer.send("sasl-init", mechanism="XOAUTH2", initial_response=long) == []
    [(_, step)] = expect(peer.engine, events.SASL_DEFERRED)
    peer.engine.resume_sasl(step())
    [outcome] = peer.read()
    assert outcome.code == 0 and tokens == [long]

    peer = RawPeer(sasl=SaslServer(["PLAIN"], users))
    peer.raw(SASL_HEADER)
    peer.raw(b"\x00\x00\x40\x01\x02\x01\x00\x00")
    assert peer.engine.error is not None and "16385" in (peer.engine.error.description or "")


def test_server_requires_sasl_by_default() -> None:
    peer = RawPeer(sasl=SaslServer(["PLAIN"], users))
    [header] = peer.raw(AMQP_HEADER)
    assert header.data == SASL_HEADER and peer.engine.closed
    assert "SASL" in str(peer.engine.error)


def test_server_can_allow_clients_without_sasl() -> None:
    peer = RawPeer(sasl=SaslServer(["PLAIN"], users, allow_no_sasl=True))
    [header] = peer.raw(AMQP_HEADER)
    assert header.data == AMQP_HEADER and not peer.engine.closed
    peer.send("open", container_id="c")
    assert event_names(peer.engine) == ["OPENED"]


def test_server_without_sasl_refuses_it() -> None:
    peer = RawPeer()
    [header] = peer.raw(SASL_HEADER)
    assert header.data == AMQP_HEADER and peer.engine.closed


@pytest.mark.parametrize(("header", "text"), [(AMQP_HEADER, "no SASL"), (b"AMQP\x00\x00\x09\x01", "AMQP 0-9-1")])
def test_client_fails_if_server_lacks_sasl(header: bytes, text: str) -> None:
    client = Engine(server=False, container_id="c", sasl=SaslClient())
    client.receive(header)
    assert text in str(client.error)


def test_client_without_sasl_is_unauthorized() -> None:
    client = Engine(server=False, container_id="c")
    client.receive(SASL_HEADER)
    assert client.error is not None and client.error.condition == "amqp:unauthorized-access"


def test_plain_answers_an_empty_challenge() -> None:
    client = Engine(server=False, container_id="c", sasl=SaslClient(username="u", password="p"))
    client.receive(SASL_HEADER + write("sasl-mechanisms", sasl_server_mechanisms=symbols("PLAIN")))
    client.take_output()
    client.receive(write("sasl-challenge", challenge=b""))
    [response] = read(client.take_output())
    assert response.response == b"\0u\0p"


def test_malformed_plain_response_is_rejected() -> None:
    for response in (b"", b"u\0secret", b"\0u\0secret\0x", b"other\0u\0secret"):
        peer = RawPeer(sasl=SaslServer(["PLAIN"], users))
        peer.raw(SASL_HEADER)
        [outcome] = peer.send("sasl-init", mechanism="PLAIN", initial_response=response)
        assert outcome.code == 1
    with pytest.raises(ValueError, match="NTLM"):
        SaslServer(["NTLM"], users)


def test_external_passes_the_authorization_id() -> None:
    calls: list[tuple[str, str | None, str | None]] = []

    def decide(mechanism: str, username: str | None, password: str | None) -> str | None:
        calls.append((mechanism, username, password))
        return "certified"

    peer = RawPeer(sasl=SaslServer(["EXTERNAL"], decide))
    peer.raw(SASL_HEADER)
    [challenge] = peer.send("sasl-init", mechanism="EXTERNAL")
    assert challenge.name == "sasl-challenge"
    peer.send("sasl-response", response=b"somebody")
    assert calls == [("EXTERNAL", "somebody", None)]
    assert peer.events() == [(events.AUTHENTICATED, "certified", "EXTERNAL")]


@pytest.mark.parametrize(("code", "condition"), [(2, "forced"), (3, "forced"), (4, "forced"), (9, "forced")])
def test_system_errors_are_not_auth_failures(code: int, condition: str) -> None:
    client = Engine(server=False, container_id="c", sasl=SaslClient())
    client.receive(SASL_HEADER + write("sasl-mechanisms", sasl_server_mechanisms=["ANONYMOUS"]))
    client.receive(write("sasl-outcome", code=code))
    assert client.error is not None and client.error.condition == f"amqp:connection:{condition}"


# Mechanism selection


def test_listed_mechanisms_are_tried_in_order() -> None:
    offered = ["ANONYMOUS", "PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
    named = SaslClient(mechanisms=["PLAIN", "SCRAM-SHA-512"], username="u", password="p")
    assert named.choose(offered).name == "PLAIN"
    assert SaslClient(username="u", password="p").choose(offered).name == "SCRAM-SHA-512"


def test_unknown_mechanisms_are_ignored() -> None:
    client = SaslClient(mechanisms=["CRAM-MD5", "PLAIN"], username="u", password="p")
    assert client.choose(["CRAM-MD5", "PLAIN"]).name == "PLAIN"
    with pytest.raises(ValueError, match="no such SASL mechanism: CRAM-MD5; supported: EXTERNAL, "):
        SaslClient(mechanisms=["CRAM-MD5"])


@pytest.mark.parametrize(
    ("credentials", "offered"),
    [
        ({"username": "u", "password": "secret-word"}, ["PLAIN"]),
        ({"token": "secret-word"}, ["OAUTHBEARER", "XOAUTH2"]),
        ({"username": "u", "password": "secret-word"}, ["PLAIN", "ANONYMOUS"]),
    ],
)
def test_secrets_are_not_sent_in_cleartext(credentials: dict[str, Any], offered: list[str]) -> None:
    client = Engine(server=False, container_id="c", sasl=SaslClient(**credentials, exposed=True))
    client.receive(SASL_HEADER + write("sasl-mechanisms", sasl_server_mechanisms=offered))
    assert b"secret-word" not in client.take_output()
    assert client.error is not None and client.error.condition == "amqp:unauthorized-access"
    assert "was not sent" in str(client.error) and "allow_cleartext" in str(client.error)
    assert "secret-word" not in str(client.error)


def test_scram_is_allowed_without_tls() -> None:
    client = SaslClient(username="u", password="p", exposed=True)
    assert client.choose(["PLAIN", "SCRAM-SHA-256"]).name == "SCRAM-SHA-256"


# Deferred authentication


def start_login(peer: RawPeer) -> Any:
    peer.raw(SASL_HEADER)
    assert peer.send("sasl-init", mechanism="PLAIN", initial_response=b"\0u\0secret") == []
    [(kind, result)] = peer.events()
    return kind, result


def slow(mechanism: str, username: str | None, password: str | None) -> Any:
    return lambda: users(mechanism, username, password)


def test_deferred_step_resumes_the_exchange() -> None:
    peer = RawPeer(sasl=SaslServer(["PLAIN"], slow))
    kind, step = start_login(peer)
    assert kind == events.SASL_DEFERRED
    peer.engine.resume_sasl(step())
    [outcome] = peer.read()
    assert outcome.code == 0 and peer.events() == [(events.AUTHENTICATED, "u", "PLAIN")]


def test_input_is_buffered_during_authentication() -> None:
    peer = RawPeer(sasl=SaslServer(["PLAIN"], slow))
    _, step = start_login(peer)
    assert peer.raw(AMQP_HEADER + write("open", container_id="c")) == [] and peer.events() == []
    peer.engine.resume_sasl(step())
    assert [frame.name for frame in peer.read()] == ["sasl-outcome", "header"]
    assert [event[0] for event in peer.events()] == [events.AUTHENTICATED, events.OPENED]


def test_buffered_input_is_limited() -> None:
    peer = RawPeer(sasl=SaslServer(["PLAIN"], slow))
    _, step = start_login(peer)
    for _ in range(20):
        peer.raw(bytes(10_000))
    assert peer.engine.closed and "during authentication" in str(peer.engine.error)
    peer.engine.resume_sasl(step())
    assert peer.read() == []


def test_eof_during_authentication_fails() -> None:
    peer = RawPeer(sasl=SaslServer(["PLAIN"], slow))
    _, step = start_login(peer)
    peer.engine.receive_eof()
    assert "while it was being authenticated" in str(peer.engine.error)
    peer.engine.resume_sasl(step())
    assert peer.read() == [] and expect(peer.engine, events.FAILED)


def test_owner_controls_when_the_verdict_is_sent() -> None:
    peer = RawPeer(sasl=SaslServer(["PLAIN"], users, defer_verdict=True))
    kind, verdict = start_login(peer)
    assert (kind, verdict.identity) == (events.SASL_DECIDED, "u")
    peer.engine.resume_sasl(verdict)
    peer.engine.resume_sasl(verdict)
    [outcome] = peer.read()
    assert outcome.code == 0, "once"


@pytest.mark.parametrize("code", [1, 2, 4])
def test_rejection_carries_its_code(code: int) -> None:
    peer = RawPeer(sasl=SaslServer(["PLAIN"], users, defer_verdict=True))
    start_login(peer)
    peer.engine.resume_sasl(Verdict(None, code=code, reason="why"))
    [outcome] = peer.read()
    assert outcome.code == code and peer.engine.closed and "why" in str(peer.engine.error)


# Misbehaving peers


def test_second_init_closes() -> None:
    peer = RawPeer(sasl=SaslServer(["PLAIN"], users))
    peer.raw(SASL_HEADER)
    peer.send("sasl-init", mechanism="PLAIN")
    assert peer.send("sasl-init", mechanism="PLAIN", initial_response=b"\0u\0secret") == []
    assert peer.engine.closed and "SASL frame init, expected response" in str(peer.engine.error)


def test_client_limits_the_number_of_challenges() -> None:
    client = Engine(server=False, container_id="c", sasl=SaslClient(username="u", password="p"))
    client.receive(SASL_HEADER + write("sasl-mechanisms", sasl_server_mechanisms=symbols("PLAIN")))
    for _ in range(100):
        client.receive(write("sasl-challenge", challenge=b""))
    assert "8 challenges" in str(client.error)
    assert client.take_output().count(b"\0u\0p") < 20


def test_init_after_success_closes() -> None:
    peer = RawPeer(sasl=SaslServer(["PLAIN"], users))
    peer.raw(SASL_HEADER)
    peer.send("sasl-init", mechanism="PLAIN", initial_response=b"\0u\0secret")
    peer.send("sasl-init", mechanism="PLAIN", initial_response=b"\0v\0secret")
    assert peer.engine.closed
    assert [event[0] for event in peer.events()] == [events.AUTHENTICATED, events.FAILED]


@pytest.mark.parametrize("response", [b"\0\xff\0secret", b"\0u\0\xff"])
def test_non_utf8_credentials_are_rejected(response: bytes) -> None:
    peer = RawPeer(sasl=SaslServer(["PLAIN"], users))
    peer.raw(SASL_HEADER)
    [outcome] = peer.send("sasl-init", mechanism="PLAIN", initial_response=response)
    assert outcome.code == 1


@pytest.mark.parametrize(
    ("credentials", "missing"),
    [
        ({}, "no username was given"),
        ({"username": "alice"}, "no password was given"),
        ({"password": "x"}, "no username was given"),
        ({"token": "t"}, None),
    ],
)
def test_error_names_the_missing_credential(credentials: dict[str, str], missing: str | None) -> None:
    with pytest.raises(ProtocolError) as caught:
        SaslClient(**credentials).choose(("SCRAM-SHA-256",))
    text = str(caught.value.description)
    assert ("needs a username and a password" in text) is (missing is not None) and (missing or "") in text


@pytest.mark.parametrize(("mechanism", "text"), [("ANONYMOUS", "'ANONYMOUS'"), ("X" * 9000, "'(name too long)'")])
def test_unoffered_mechanism_is_a_failed_login(mechanism: str, text: str) -> None:
    """The owner must see it, for logging and throttling."""
    peer = RawPeer(sasl=SaslServer(["PLAIN"], users, defer_verdict=True))
    peer.raw(SASL_HEADER)
    assert peer.send("sasl-init", mechanism=mechanism, initial_response=b"") == []
    [(kind, verdict)] = peer.events()
    assert (kind, verdict.identity) == (events.SASL_DECIDED, None)
    assert verdict.reason == f"the mechanism {text} was not offered"
    peer.engine.resume_sasl(verdict)
    [outcome] = peer.read()
    assert outcome.code == 1 and peer.engine.closed


MECHANISMS = SASL_HEADER + write("sasl-mechanisms", sasl_server_mechanisms=["PLAIN"])


@pytest.mark.parametrize(
    ("password", "layered", "received", "text"),
    [
        ("p", False, b"", "the protocol handshake; .*TLS, or .* connection limit$"),
        ("p", True, b"", "the protocol handshake$"),
        ("p", False, SASL_HEADER, "the SASL exchange$"),
        ("p", False, MECHANISMS[:20], "the SASL exchange$"),
        ("p", False, MECHANISMS, "the SASL exchange, after our PLAIN response$"),
        ("p" * 600, False, MECHANISMS, r"the SASL exchange, after our PLAIN response of 6\d\d bytes .*512"),
        ("p", False, MECHANISMS + write("sasl-outcome", code=0), "the protocol handshake$"),
    ],
)
def test_eof_error_names_the_handshake_phase(password: str, layered: bool, received: bytes, text: str) -> None:
    """TLS is suggested only if the peer sent nothing and TLS is not in use."""
    engine = Engine(server=False, container_id="c", sasl=SaslClient(None, "u", password, layered=layered))
    engine.receive(received)
    engine.receive_eof()
    [(_, error)] = expect(engine, events.FAILED)
    assert re.search(f"the peer closed the socket in the middle of {text}", error.description)
    assert "pp" not in error.description
