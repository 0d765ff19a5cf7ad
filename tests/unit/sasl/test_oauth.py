"""OAUTHBEARER and XOAUTH2, client and server."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from jmsish.codec.conditions import ProtocolError
from jmsish.engine import events
from jmsish.engine.connection import Engine
from jmsish.sasl.mechanisms import Credentials
from jmsish.sasl.negotiation import SaslClient, SaslServer
from jmsish.sasl.oauth import OAuthBearerClient, XOAuth2Client, check_token, read_bearer
from tests.support.engine.pair import Pair, RawPeer, expect
from tests.support.protocol.frames import SASL_HEADER, read, write

BOTH = pytest.mark.parametrize("mechanism", ["OAUTHBEARER", "XOAUTH2"])


def authenticator(mechanism: str, response: bytes | None) -> str | None:
    return "alice" if read_bearer(mechanism, response).token == "good" else None


def opened(mechanism: str, token: str) -> Pair:
    server = SaslServer([mechanism], lambda *_: None, token=authenticator)
    pair = Pair(client={"sasl": SaslClient(username="a=b,c", token=token, host="h", port=1)}, server={"sasl": server})
    pair.client.open()
    pair.pump()
    [(_, step)] = expect(pair.server, events.SASL_DEFERRED)
    pair.server.resume_sasl(step())
    pair.pump()
    return pair


@pytest.mark.parametrize(
    ("client_class", "data"),
    [
        (OAuthBearerClient, b"n,a=a=3Db=2Cc,\x01host=h\x01port=1\x01auth=Bearer tok\x01\x01"),
        (XOAuth2Client, b"user=a=b,c\x01auth=Bearer tok\x01\x01"),
    ],
)
def test_initial_response_format(client_class: Callable[[Credentials], OAuthBearerClient], data: bytes) -> None:
    """Commas and equals signs in the user name are escaped (RFC 7628, 3.1)."""
    first = client_class(Credentials("a=b,c", token="tok", host="h", port=1)).start()
    assert first == data


def test_user_name_is_optional() -> None:
    assert OAuthBearerClient(Credentials(token="tok")).start() == b"n,,\x01auth=Bearer tok\x01\x01"
    assert XOAuth2Client(Credentials(token="tok")).start() == b"user=\x01auth=Bearer tok\x01\x01"


@BOTH
def test_valid_token_authenticates(mechanism: str) -> None:
    pair = opened(mechanism, "good")
    assert (events.AUTHENTICATED, "alice", mechanism) in pair.server.take_events()


@BOTH
def test_invalid_token_gets_json_error_then_fails(mechanism: str) -> None:
    """RFC 7628, 3.2.3: an error, a dummy response of the client, and the outcome."""
    pair = opened(mechanism, "bad-token")
    names = [(direction, frame.name) for direction, frame in pair.frames]
    assert names[-3:] == [("<", "sasl-challenge"), (">", "sasl-response"), ("<", "sasl-outcome")]
    [response] = pair.sent(">", "sasl-response")
    assert response.response == (b"\x01" if mechanism == "OAUTHBEARER" else b"")
    [(_, error)] = expect(pair.client, events.FAILED)
    assert error.condition == "amqp:unauthorized-access"
    assert ("invalid_token" if mechanism == "OAUTHBEARER" else "401") in error.description
    for failure in (pair.client.error, pair.server.error):
        assert "bad-token" not in str(failure)


@BOTH
def test_challenge_after_rejection_fails(mechanism: str) -> None:
    client = Engine(server=False, container_id="c", sasl=SaslClient(token="t", mechanisms=[mechanism]))
    client.receive(SASL_HEADER + write("sasl-mechanisms", sasl_server_mechanisms=[mechanism]))
    client.receive(write("sasl-challenge", challenge=b"{}") + write("sasl-challenge", challenge=b"{}"))
    assert "another challenge" in str(client.error)


@pytest.mark.parametrize("challenge", [b"\xff", b"[]", b"not json", b'{"status": 7}', b'{"status": "\\n"}'])
def test_malformed_error_challenge_is_ignored(challenge: bytes) -> None:
    client = Engine(server=False, container_id="c", sasl=SaslClient(token="t"))
    client.receive(SASL_HEADER + write("sasl-mechanisms", sasl_server_mechanisms=["OAUTHBEARER"]))
    client.receive(write("sasl-challenge", challenge=challenge) + write("sasl-outcome", code=1))
    assert str(client.error).endswith("the credentials were refused")


@BOTH
def test_empty_challenge_gets_the_token(mechanism: str) -> None:
    client = Engine(server=False, container_id="c", sasl=SaslClient(token="t", mechanisms=[mechanism]))
    client.receive(SASL_HEADER + write("sasl-mechanisms", sasl_server_mechanisms=[mechanism]))
    client.take_output()
    client.receive(write("sasl-challenge", challenge=b""))
    [response] = read(client.take_output())
    assert b"auth=Bearer t\x01\x01" in response.response


@BOTH
def test_missing_initial_response_is_requested(mechanism: str) -> None:
    peer = RawPeer(sasl=SaslServer([mechanism], lambda *_: None, token=authenticator))
    peer.raw(SASL_HEADER)
    [challenge] = peer.send("sasl-init", mechanism=mechanism)
    assert (challenge.name, challenge.challenge) == ("sasl-challenge", b"")


@BOTH
@pytest.mark.parametrize(
    "response",
    [
        b"", b"\x01\x01", b"n,,\x01auth=Bearer \x01\x01", b"n,,\x01auth=Bearer x\x01", b"n,,\x01\x01",
        b"n,,\x01auth=Basic x\x01\x01", b"n,,\x01auth=Bearer x\x01auth=Bearer y\x01\x01",
        b"user=\xff\x01auth=Bearer x\x01\x01",
        b"p=tls-unique,,\x01auth=Bearer x\x01\x01", b"n,a=x=Y,\x01auth=Bearer x\x01\x01",
        b"n,b,\x01auth=Bearer x\x01\x01",
        b"auth=Bearer x\x01\x01", b"n,,\x01novalue\x01auth=Bearer x\x01\x01", b"n,,\x01auth=Bearer a b\x01\x01",
    ],
)  # fmt: skip
def test_malformed_response_is_rejected(mechanism: str, response: bytes) -> None:
    peer = RawPeer(sasl=SaslServer([mechanism], lambda *_: None, token=authenticator))
    peer.raw(SASL_HEADER)
    [outcome] = peer.send("sasl-init", mechanism=mechanism, initial_response=response)
    assert (outcome.name, outcome.code) == ("sasl-outcome", 1) and peer.engine.closed


def test_read_bearer_returns_user_and_token() -> None:
    bearer = read_bearer("OAUTHBEARER", b"n,a=a=3Db=2Cc,\x01host=h\x01AUTH=bearer tok\x01\x01")
    assert (bearer.user, bearer.token) == ("a=b,c", "tok")
    assert "tok" not in repr(bearer).replace("token=", "")
    assert read_bearer("XOAUTH2", b"user=\x01auth=Bearer tok\x01\x01") == ("", "tok")


@pytest.mark.parametrize("token", ["", "a b", "a\x01b", "ä", "a\n"])
def test_invalid_token_raises_without_leaking(token: str) -> None:
    with pytest.raises(ValueError, match="ASCII") as caught:
        check_token(token)
    assert not token or token not in str(caught.value)
    with pytest.raises(TypeError, match="bytes"):
        check_token(b"token")


def test_token_is_preferred_and_never_anonymous() -> None:
    both = SaslClient(username="u", password="p", token="t")
    assert both.choose(["PLAIN", "SCRAM-SHA-256", "XOAUTH2", "OAUTHBEARER"]).name == "OAUTHBEARER"
    assert both.choose(["PLAIN", "SCRAM-SHA-256"]).name == "SCRAM-SHA-256"
    with pytest.raises(ProtocolError, match="OAUTHBEARER, XOAUTH2$"):
        SaslClient(token="t").choose(["ANONYMOUS"])
