"""SCRAM authentication, client and server."""

from __future__ import annotations

import subprocess
import sys
from typing import Any

import pytest
import scramp

from jmsish.broker.config.authentication import AuthenticationConfig
from jmsish.broker.config.credentials import User, UserDirectory, scram_key
from jmsish.broker.security.authentication import Authentication
from jmsish.codec.conditions import ProtocolError
from jmsish.engine import events
from jmsish.engine.connection import Engine
from jmsish.sasl.negotiation import SaslClient, SaslServer, Verdict
from jmsish.sasl.scram import MAX_MESSAGE_SIZE, MAX_TEXT_LENGTH, SCRAM_MECHANISMS, ScramKey, ScramServer, normalise
from tests.support.engine.pair import Pair, RawPeer, expect
from tests.support.protocol.frames import SASL_HEADER, Frame, read, write

BOTH = pytest.mark.parametrize("mechanism", SCRAM_MECHANISMS)
SALT = bytes(range(16))


def user_with_key(mechanism: str, password: str, iterations: int = 4096) -> User:
    return User(None, {mechanism: ScramKey.parse(mechanism, scram_key(mechanism, password, iterations=iterations))})


def sasl_server(users: dict[str, User]) -> SaslServer:
    """Return a broker's SASL settings for these users, without the deferred verdict."""
    server = Authentication(AuthenticationConfig(), users).create_sasl_server(trusted=False)
    server.defer_verdict, server.prepare = False, None
    return server


def opened(users: dict[str, User], **client: Any) -> Pair:
    pair = Pair(client={"sasl": SaslClient(**client)}, server={"sasl": sasl_server(users)})
    pair.client.open()
    pair.pump()
    return pair


def identity(pair: Pair) -> tuple[Any, ...]:
    received = pair.server.take_events()
    while received and received[0][0] == events.SASL_DEFERRED:
        pair.server.resume_sasl(received[0][1]())
        pair.pump()
        received = pair.server.take_events()
    return next((event[1:] for event in received if event[0] == events.AUTHENTICATED), ())


@BOTH
@pytest.mark.parametrize("name", ["u", "a=b,c", "Jürgen", "ⅸ"])
def test_password_is_proven_and_not_sent(mechanism: str, name: str) -> None:
    pair = opened({name: User("päss,=w")}, username=name, password="päss,=w", mechanisms=[mechanism])
    assert identity(pair) == (name, mechanism)
    assert not any("ss,=w" in repr(frame) for _, frame in pair.frames)
    [outcome] = pair.sent("<", "sasl-outcome")
    assert outcome.code == 0 and outcome.additional_data.startswith(b"v=")


@BOTH
def test_stored_key_replaces_the_password(mechanism: str) -> None:
    users = {"u": user_with_key(mechanism, "secret", 5000)}
    assert identity(opened(users, username="u", password="secret")) == ("u", mechanism)
    assert identity(opened(users, username="u", password="secret", mechanisms=["PLAIN"])) == ("u", "PLAIN")
    for refused in ("Secret", "", "\x07"):
        for allowed in ([mechanism], ["PLAIN"]):
            pair = opened(users, username="u", password=refused, mechanisms=allowed)
            assert identity(pair) == () and expect(pair.client, events.FAILED)


def test_offered_mechanisms_suit_every_user() -> None:
    both, less, more = User("x"), user_with_key("SCRAM-SHA-256", "x"), user_with_key("SCRAM-SHA-512", "x")
    assert UserDirectory({"a": both}).mechanisms == ("SCRAM-SHA-512", "SCRAM-SHA-256")
    assert UserDirectory({"a": both, "b": less}).mechanisms == ("SCRAM-SHA-256",)
    assert UserDirectory({"a": more, "b": less}).mechanisms == ()
    assert identity(opened({"a": more, "b": less}, username="b", password="x")) == ("b", "PLAIN")


def test_open_broker_does_not_offer_scram() -> None:
    """It accepts any password, which SCRAM cannot do."""
    assert identity(opened({}, username="u", password="any")) == ("u", "PLAIN")


def test_forbidden_characters_fall_back_to_plain() -> None:
    pair = opened({"u": User("\U0001f642"), "v": User("x")}, username="u", password="\U0001f642")
    assert identity(pair) == ("u", "PLAIN")


@BOTH
@pytest.mark.parametrize(
    "make_user", [lambda mechanism: User("secret"), lambda mechanism: user_with_key(mechanism, "secret", 6000)]
)
def test_unknown_user_looks_like_wrong_password(mechanism: str, make_user: Any) -> None:
    users = {"alice": make_user(mechanism)}
    broker = Authentication(AuthenticationConfig(), users)
    text = {name: failed_login(broker, mechanism, name, "wrong") for name in ("alice", "nobody")}
    assert [shape(frames) for frames in text["alice"]] == [shape(frames) for frames in text["nobody"]]
    assert failed_login(broker, mechanism, "nobody", "wrong")[1].challenge.split(b",")[1:] == fields(text["nobody"])[1:]
    others = failed_login(broker, mechanism, "somebody", "wrong")
    assert fields(others)[1] != fields(text["nobody"])[1], "a salt for each name"
    assert fields(text["alice"])[2] == fields(text["nobody"])[2], "as many iterations"


def failed_login(broker: Authentication, mechanism: str, name: str, password: str) -> list[Frame]:
    server = broker.create_sasl_server(trusted=False)
    server.defer_verdict, server.prepare = False, None
    peer = RawPeer(sasl=server)
    frames = peer.raw(SASL_HEADER)[1:]
    client = scramp.ScramClient([mechanism], name, password)
    first = client.get_client_first().encode()
    [challenge] = peer.send("sasl-init", mechanism=mechanism, initial_response=first)
    client.set_server_first(challenge.challenge.decode())
    [outcome] = peer.send("sasl-response", response=client.get_client_final().encode())
    assert outcome.code == 1 and outcome.additional_data is None and peer.engine.closed
    assert password not in str(peer.engine.error) and name not in str(peer.engine.error)
    return [*frames, challenge, outcome]


def fields(frames: list[Frame]) -> list[bytes]:
    parts: list[bytes] = frames[1].challenge.split(b",")
    return parts


def shape(frame: Frame) -> tuple[str, list[int]]:
    challenge = frame.challenge if frame.name == "sasl-challenge" else b""
    return frame.name, [len(part) for part in challenge.split(b",")]


@pytest.mark.parametrize(
    "data",
    [b"", b"n", b"n,,", b"n,,n=u", b"n,,n=u,r=", b"n,,n=u,r=\xff", b"p=tls-unique,,n=u,r=abc", b"n,a=v,n=u,r=abc",
     b"n,,n==2,r=abc", b"n,,m=x,n=u,r=abc", b"\0u\0secret", b"n,,n=,r=abc", b"x" * 9000],
    ids=lambda data: repr(data[:20]),
)  # fmt: skip
def test_malformed_first_message_is_rejected(data: bytes) -> None:
    peer = RawPeer(sasl=sasl_server({"u": User("secret")}))
    peer.raw(SASL_HEADER)
    [outcome] = peer.send("sasl-init", mechanism="SCRAM-SHA-256", initial_response=data)
    assert outcome.code == 1 and peer.engine.closed


@pytest.mark.parametrize(
    "data", [b"", b"c=biws", b"c=biws,r=abc,p=AAAA", b"c=?,r=%s,p=AAAA", b"c=biws,r=%s,p=AAAA", b"\xff"]
)
def test_malformed_final_message_is_rejected(data: bytes) -> None:
    peer = RawPeer(sasl=sasl_server({"u": User("secret")}))
    peer.raw(SASL_HEADER)
    [empty] = peer.send("sasl-init", mechanism="SCRAM-SHA-512")
    assert (empty.name, empty.challenge) == ("sasl-challenge", b"")
    [challenge] = peer.send("sasl-response", response=b"n,,n=u,r=abc")
    nonce = challenge.challenge.split(b",")[0].removeprefix(b"r=")
    [outcome] = peer.send("sasl-response", response=data.replace(b"%s", nonce))
    assert outcome.code == 1 and peer.engine.closed


class FakeServer:
    """A scripted SCRAM server connected to a client engine."""

    def __init__(self, password: str = "secret") -> None:
        self.exchange = scramp.ScramMechanism("SCRAM-SHA-256").make_server(self.find)
        self.password = password
        self.client = Engine(server=False, container_id="c", sasl=SaslClient(username="u", password="secret"))
        self.client.receive(SASL_HEADER + write("sasl-mechanisms", sasl_server_mechanisms=["PLAIN", "SCRAM-SHA-256"]))
        init = read(self.client.take_output())[-1]
        assert init.mechanism == "SCRAM-SHA-256"
        self.exchange.set_client_first(init.initial_response.decode())

    def find(self, name: str) -> Any:
        return scramp.ScramMechanism("SCRAM-SHA-256").make_auth_info(self.password, salt=SALT)

    def challenge(self) -> None:
        self.client.receive(write("sasl-challenge", challenge=self.exchange.get_server_first().encode()))
        [response] = read(self.client.take_output())
        self.exchange.set_client_final(response.response.decode())

    def failure(self) -> str:
        assert self.client.error is not None and self.client.error.condition == "amqp:unauthorized-access"
        assert "secret" not in str(self.client.error)
        return str(self.client.error)


def test_servers_proof_may_come_as_a_challenge() -> None:
    server = FakeServer()
    server.challenge()
    server.client.receive(write("sasl-challenge", challenge=server.exchange.get_server_final().encode()))
    [response] = read(server.client.take_output())
    assert (response.name, response.response) == ("sasl-response", b"")
    server.client.receive(write("sasl-outcome", code=0))
    assert [frame.name for frame in read(server.client.take_output())] == ["header"]


@pytest.mark.parametrize(
    ("additional", "text"),
    [(None, "not prove"), (b"", "not prove"), (b"v=AAAA", "is invalid"), (b"e=other-error", "is invalid")],
)
def test_invalid_server_signature_fails(additional: bytes | None, text: str) -> None:
    server = FakeServer()
    server.challenge()
    server.client.receive(write("sasl-outcome", code=0, additional_data=additional))
    assert text in server.failure()


def test_premature_success_fails() -> None:
    server = FakeServer()
    server.client.receive(write("sasl-outcome", code=0, additional_data=b"v=AAAA"))
    assert "is invalid" in server.failure()


@pytest.mark.parametrize("data", [b"", b"\xff", b"r=other,s=AAAA,i=4096", b"e=unknown-user", b"r=x,s=%%,i=1"])
def test_malformed_challenge_fails(data: bytes) -> None:
    server = FakeServer()
    server.client.receive(write("sasl-challenge", challenge=data))
    assert "SCRAM-SHA-256: the server's message" in server.failure()


def test_few_iterations_are_refused() -> None:
    """An impostor could otherwise obtain a proof that is cheap to brute-force."""
    server = FakeServer()
    first = server.exchange.get_server_first().replace("i=4096", "i=1")
    server.client.receive(write("sasl-challenge", challenge=first.encode()))
    assert "is invalid" in server.failure()


def test_scram_is_preferred_to_plain() -> None:
    offered = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "SCRAM-SHA-256-PLUS"]
    assert SaslClient(username="u", password="p").choose(offered).name == "SCRAM-SHA-512"
    assert SaslClient(["PLAIN"], username="u", password="p").choose(offered).name == "PLAIN"
    with pytest.raises(ProtocolError, match="SCRAM-SHA-512, SCRAM-SHA-256, PLAIN"):
        SaslClient(username="u", password="p").choose(["GSSAPI"])


@BOTH
def test_key_text_round_trips(mechanism: str) -> None:
    key = ScramKey.derive(mechanism, "secret", salt=SALT, iterations=7000)
    assert ScramKey.parse(mechanism, key.text()) == key
    assert repr(key) == "ScramKey(iterations=7000)" == str(key)
    assert repr(User("secret", {mechanism: key})) == "User(certificate=None)"
    assert "secret" not in repr(SaslClient(username="u", password="secret").credentials)


GOOD = ScramKey.derive("SCRAM-SHA-256", "secret", salt=SALT).text().split(":")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "iterations:salt:stored-key:server-key"),
        (":".join(["x", *GOOD[1:]]), "number of iterations"),
        (":".join(["100", *GOOD[1:]]), "4096 to"),
        (":".join(["99999999", *GOOD[1:]]), "4096 to"),
        (":".join([GOOD[0], "AAAA", *GOOD[2:]]), "12 bytes"),
        (":".join([*GOOD[:3], "?"]), "base64"),
        (":".join([*GOOD[:3], "AAAA"]), "32 bytes"),
    ],
)
def test_malformed_key_raises(text: str, reason: str) -> None:
    with pytest.raises(ValueError) as raised:
        ScramKey.parse("SCRAM-SHA-256", text)
    assert reason in str(raised.value)
    assert not any(part in str(raised.value) for part in GOOD[1:])


def test_library_is_imported_only_for_an_exchange() -> None:
    program = """
import sys, jmsish
with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url):
    assert not [name for name in sys.modules if name.startswith(("scramp", "asn1crypto"))]
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


# Limits on work for unauthenticated clients


LIGATURE = "\ufdfa"
"""SASLprep expands this to eighteen characters."""


@pytest.mark.parametrize(
    ("mechanism", "response"),
    [
        ("PLAIN", f"\0{LIGATURE * 2500}\0{LIGATURE * 2500}"),
        ("PLAIN", "\0alice\0" + "p" * 15_000),
        ("SCRAM-SHA-256", f"n,,n={LIGATURE * 5000},r=abc"),
        ("SCRAM-SHA-512", "n,,n=" + "a" * 15_000 + ",r=abc"),
    ],
)
@pytest.mark.parametrize(
    "user", [User("pässword"), user_with_key("SCRAM-SHA-256", "pässword")], ids=["password", "keys"]
)
def test_long_credentials_skip_saslprep(
    mechanism: str, response: str, user: User, monkeypatch: pytest.MonkeyPatch
) -> None:
    prepared: list[str] = []
    prepare = scramp.core.saslprep
    monkeypatch.setattr(scramp.core, "saslprep", lambda text: prepared.append(text) or prepare(text))
    peer = RawPeer(sasl=sasl_server({"alice": user, "bob": user_with_key("SCRAM-SHA-512", "x")}))
    peer.raw(SASL_HEADER)
    peer.send("sasl-init", mechanism=mechanism, initial_response=response.encode())
    for event in peer.events():
        if event[0] == events.SASL_DEFERRED:
            peer.engine.resume_sasl(event[1]())
    peer.read()
    outcome = peer.frames[-1]
    assert outcome.name == "sasl-outcome" and outcome.fields["code"] == 1
    assert max(map(len, prepared), default=0) <= MAX_TEXT_LENGTH


def test_saslprep_length_is_limited() -> None:
    assert normalise("ä" * MAX_TEXT_LENGTH) == "ä" * MAX_TEXT_LENGTH and normalise("ä" * (MAX_TEXT_LENGTH + 1)) is None
    with pytest.raises(ValueError, match=f"the limit is {MAX_TEXT_LENGTH}"):
        ScramKey.derive("SCRAM-SHA-256", "p" * (MAX_TEXT_LENGTH + 1), salt=SALT)


def test_client_message_size_is_limited() -> None:
    server = ScramServer("SCRAM-SHA-256", lambda mechanism, name: (KEY, None))
    assert isinstance(server.step(b"n,,n=a,r=" + b"b" * (MAX_MESSAGE_SIZE - 9)), bytes)
    server = ScramServer("SCRAM-SHA-256", lambda mechanism, name: (KEY, None))
    assert server.step(b"n,,n=a,r=" + b"b" * (MAX_MESSAGE_SIZE - 8)) == Verdict(None)


KEY = ScramKey.derive("SCRAM-SHA-256", "x", salt=SALT)
