"""Broker-side SASL: mechanisms, identities, login throttling and information leaks."""

from __future__ import annotations

import logging
from typing import Any

import pytest

from jmsish.broker import BrokerConfig, ConfigurationError, scram_key
from jmsish.broker.config.authentication import AuthenticationConfig
from jmsish.broker.config.credentials import User, UserDirectory
from jmsish.broker.config.users import create_user
from jmsish.broker.security.authentication import Authentication, identity_of, subject_text
from jmsish.broker.security.throttle import FREE_FAILURES, MAX_DELAY, MAX_PENDING
from jmsish.sasl.negotiation import SaslClient
from jmsish.sasl.oauth import read_bearer
from jmsish.sasl.scram import normalise
from tests.support.broker.world import World

USERS = {"users": {"alice": {"password": "secret"}}}
CERTIFICATE = {
    "subject": ((("countryName", "DE"),), (("organizationName", "A, B"),), (("commonName", "alice"),)),
    "subjectAltName": (("DNS", "a.example"), ("email", "alice@example.org"), ("URI", "urn:alice"), ("email", "x@y")),
}


def token(mechanism: str, response: bytes | None) -> str | None:
    if mechanism == "PLAIN":
        return "by-plain" if response == b"\0bob\0word" else None
    return "by-token" if read_bearer(mechanism, response).token == "good" else None


def offered(
    users: dict[str, User] | None = None, authenticator: Any = None, config: dict[str, Any] | None = None, **given: Any
) -> list[str]:
    broker = Authentication(AuthenticationConfig(**(config or {})), users or {}, authenticator)
    return list(broker.create_sasl_server(**{"trusted": False, **given}).mechanisms)


ALICE = {"alice": User("secret")}
SCRAM = ["SCRAM-SHA-512", "SCRAM-SHA-256"]


@pytest.mark.parametrize(
    ("given", "names"),
    [
        ({}, ["PLAIN", "ANONYMOUS"]),
        ({"exposed": True}, ["PLAIN", "ANONYMOUS"]),
        ({"certificate": CERTIFICATE}, ["EXTERNAL"]),
        ({"users": ALICE}, [*SCRAM, "PLAIN"]),
        ({"users": ALICE, "exposed": True}, SCRAM),
        ({"users": ALICE, "exposed": True, "config": {"allow_cleartext": True}}, [*SCRAM, "PLAIN"]),
        ({"users": ALICE, "certificate": CERTIFICATE}, ["EXTERNAL", *SCRAM, "PLAIN"]),
        ({"users": ALICE, "trusted": True}, ["PLAIN", "ANONYMOUS"]),
        ({"authenticator": token}, ["OAUTHBEARER", "XOAUTH2", "PLAIN"]),
        ({"authenticator": token, "exposed": True}, []),
        ({"users": ALICE, "authenticator": token}, [*SCRAM, "OAUTHBEARER", "XOAUTH2", "PLAIN"]),
        ({"users": ALICE, "authenticator": token, "exposed": True}, SCRAM),
        ({"users": ALICE, "config": {"mechanisms": ("PLAIN", "EXTERNAL", SCRAM[1])}}, ["PLAIN", SCRAM[1]]),
        ({"config": {"users_file": "f"}}, []),
        ({"users": {"alice": User(certificate="alice")}}, ["PLAIN"]),
    ],
)  # fmt: skip
def test_offered_mechanisms(given: dict[str, Any], names: list[str]) -> None:
    assert offered(**given) == names


def test_anonymous_is_disabled_when_users_exist() -> None:
    assert "ANONYMOUS" in offered()
    for given in ({"users": ALICE}, {"authenticator": token}, {"config": {"users_file": "f"}}):
        assert "ANONYMOUS" not in offered(**given)
        broker = Authentication(
            AuthenticationConfig(**given.get("config", {})), given.get("users", {}), given.get("authenticator")
        )
        assert not broker.create_sasl_server(trusted=False).allow_no_sasl


def test_empty_users_file_rejects_all_logins() -> None:
    world = World({"authentication": {"users_file": "users.toml"}})
    assert world.connect(sasl=SaslClient(), trusted=False).failed
    assert world.connect(sasl=SaslClient(username="u", password="p"), trusted=False).failed
    world.broker.authentication.set_file_users({"u": User("p")})
    assert not world.connect(sasl=SaslClient(username="u", password="p"), trusted=False).failed


def test_users_file_reload_keeps_configured_users() -> None:
    world = World(USERS)
    world.broker.authentication.set_file_users({"bob": User("word"), "alice": User("other")})
    for name, password, succeeds in (("bob", "word", True), ("alice", "secret", True), ("alice", "other", False)):
        peer = world.connect(sasl=SaslClient(username=name, password=password), trusted=False)
        assert bool(peer.failed) is not succeeds
    world.broker.authentication.set_file_users({})
    assert world.connect(sasl=SaslClient(username="bob", password="word"), trusted=False).failed


# The authenticator.


@pytest.mark.parametrize("mechanism", ["OAUTHBEARER", "XOAUTH2"])
@pytest.mark.parametrize(("given", "succeeds"), [("good", True), ("bad", False)])
def test_authenticator_validates_token(mechanism: str, given: str, succeeds: bool) -> None:
    world = World(authenticator=token)
    peer = world.connect(sasl=SaslClient(token=given, mechanisms=[mechanism]), trusted=False)
    assert bool(peer.failed) is not succeeds
    assert [view.identity for view in world.broker.connections()] == ["by-token"] * succeeds


def test_authenticator_validates_plain_without_users() -> None:
    world = World(authenticator=token)
    assert not world.connect(sasl=SaslClient(username="bob", password="word"), trusted=False).failed
    assert world.connect(sasl=SaslClient(username="bob", password="wrong"), trusted=False).failed
    assert world.broker.connections()[0].identity == "by-plain"


@pytest.mark.parametrize("result", [True, 7, "", b"alice", ["alice"], "a\0b", "a\nb", "a\x85b", "a\ud800"])
def test_invalid_authenticator_result_fails_login(result: Any, caplog: pytest.LogCaptureFixture) -> None:
    world = World(authenticator=lambda mechanism, response: result)
    with caplog.at_level(logging.WARNING, "jmsish.broker"):
        peer = world.connect(sasl=SaslClient(token="t0ken"), trusted=False)
    assert peer.failed[0].condition == "amqp:connection:forced", "expected a system error"
    assert "the authenticator returned" in caplog.text and "t0ken" not in caplog.text


# Certificates.


@pytest.mark.parametrize(
    ("kind", "name"),
    [
        ("common-name", "alice"),
        ("subject", "CN=alice,O=A\\, B,C=DE"),
        ("email", "alice@example.org"),
        ("dns", "a.example"),
        ("uri", "urn:alice"),
    ],
)
def test_identity_comes_from_configured_certificate_field(kind: str, name: str) -> None:
    assert identity_of(CERTIFICATE, kind) == name
    world = World({"authentication": {"certificate_identity": kind}, **USERS})
    accepted = {"certificate": CERTIFICATE}
    peer = world.connect(sasl=SaslClient(external=True), trusted=False, accepted=accepted)
    assert not peer.failed and world.broker.connections()[0].identity == name


@pytest.mark.parametrize("kind", ["common-name", "subject", "email", "dns", "uri"])
def test_certificate_without_valid_name_has_no_identity(kind: str) -> None:
    assert identity_of({"subject": (), "subjectAltName": ()}, kind) is None
    for name in ("a\0b", "a\nb", "\x1b[31mred", "a\x9bb"):
        alternatives = tuple((each, name) for each in ("DNS", "email", "URI"))
        assert identity_of({"subject": ((("commonName", name),),), "subjectAltName": alternatives}, kind) is None
    assert offered(certificate={"serialNumber": "1"}, config={"certificate_identity": kind}) == []


def test_user_name_with_control_characters_is_rejected() -> None:
    """Calls the server directly because SaslClient refuses to send such names."""
    authenticator = Authentication(AuthenticationConfig(), {}).create_sasl_server(trusted=False).authenticate
    assert authenticator("PLAIN", "\x1b[31mred", "") is None and authenticator("PLAIN", "a\nb", "") is None
    assert (authenticator("PLAIN", "J\u00fcrgen", ""), authenticator("PLAIN", "", "")) == ("J\u00fcrgen", "anonymous")


def test_subject_is_formatted_per_rfc_4514() -> None:
    subject = ((("commonName", ' #a+b"c\\d;e<f>g '), ("userId", "u")), (("givenName", "#x"),))
    assert subject_text({"subject": subject}) == 'givenName=\\#x,CN=\\ #a\\+b\\"c\\\\d\\;e\\<f\\>g\\ +UID=u'


def test_most_specific_common_name_wins() -> None:
    subject = ((("commonName", "the company"),), (("commonName", "alice"),))
    assert identity_of({"subject": subject}, "common-name") == "alice"


def test_user_bound_to_certificate_requires_it() -> None:
    users = {"users": {"alice": {"certificate": "CN=alice,O=A\\, B,C=DE"}, "bob": {"certificate": "alice"}}}
    by_subject = World({"authentication": {"certificate_identity": "subject"}, **users})
    accepted = {"certificate": CERTIFICATE}
    by_subject.connect(sasl=SaslClient(external=True), trusted=False, accepted=accepted)
    assert by_subject.broker.connections()[0].identity == "alice"
    by_name = World(users)
    by_name.connect(sasl=SaslClient(external=True), trusted=False, accepted=accepted)
    assert by_name.broker.connections()[0].identity == "bob", "alice is bound to another certificate"
    alone = World({"users": {"alice": {"certificate": "somebody"}}})
    assert alone.connect(sasl=SaslClient(external=True), trusted=False, accepted=accepted).failed


def test_certificate_holder_cannot_impersonate() -> None:
    world = World()
    accepted = {"certificate": CERTIFICATE}
    assert world.connect(sasl=SaslClient(username="root", external=True), trusted=False, accepted=accepted).failed
    assert world.connect(sasl=SaslClient(username="root", password="x"), trusted=False, accepted=accepted).failed
    assert world.connect(sasl=SaslClient(), trusted=False, accepted=accepted).failed
    assert not world.connect(sasl=SaslClient(username="alice", external=True), trusted=False, accepted=accepted).failed


# SASLprep.


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
@pytest.mark.parametrize(
    ("name", "typed", "password", "sent"),
    [
        ("Jürgen", "Ju\u0308rgen", "pässword", "pa\u0308ssword"),
        ("a,b=c", "a,b=c", "p,=w", "p,=w"),
        ("ⅸ", "ix", "word", "wo\u00adrd"),
        ("a\u00a0b", "a b", "p w", "p\u00a0w"),
    ],
)
def test_saslprep_equivalent_credentials_match(mechanism: str, name: str, typed: str, password: str, sent: str) -> None:
    world = World({"users": {name: {"password": password}}})
    world.connect(sasl=SaslClient(username=typed, password=sent, mechanisms=[mechanism]), trusted=False)
    assert [view.identity for view in world.broker.connections()] == [name]


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256"])
@pytest.mark.parametrize("given", [("", ""), ("alice", ""), ("", "secret"), ("\0", "secret"), ("alice\0", "secret")])
def test_empty_name_or_password_is_rejected(mechanism: str, given: tuple[str, str]) -> None:
    world = World(USERS)
    sasl = SaslClient(username=given[0], password=given[1], mechanisms=[mechanism])
    assert world.connect(sasl=sasl, trusted=False).failed


# Unknown users must be indistinguishable from wrong passwords.

KEYED = {"users": {"alice": {"scram_sha_256": scram_key("SCRAM-SHA-256", "secret")}}}


@pytest.mark.parametrize("config", [USERS, KEYED], ids=["password", "key"])
@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256"])
def test_unknown_user_fails_like_wrong_password(
    config: dict[str, Any], mechanism: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Counts the expensive operations, since timings are unreliable on a busy machine."""
    from jmsish.broker.config import credentials as users

    work: list[str] = []
    derive, digest = users.ScramKey.derive, users.hmac.compare_digest
    monkeypatch.setattr(
        users.ScramKey, "derive", classmethod(lambda cls, *a, **k: work.append("derive") or derive(*a, **k))
    )
    monkeypatch.setattr(users.hmac, "compare_digest", lambda a, b: work.append("compare") or digest(a, b))
    observed = {}
    world = World(config)
    world.connect(sasl=SaslClient(username="alice", password="secret", mechanisms=[mechanism]), trusted=False)
    for name in ("alice", "nobody"):
        work.clear()
        peer = world.connect(sasl=SaslClient(username=name, password="wrong", mechanisms=[mechanism]), trusted=False)
        error = peer.failed[0]
        observed[name] = (error.condition, error.description.replace(name, "NAME"), list(work))
    assert observed["alice"] == observed["nobody"]


@pytest.mark.parametrize("user", [User("pässwörd"), create_user("jürgen", "pässwörd", iterations=4096)])
def test_saslprep_work_is_equal_for_unknown_user(user: User, monkeypatch: pytest.MonkeyPatch) -> None:
    from jmsish.broker.config import credentials as users

    known = UserDirectory({"jürgen": user})
    work: list[str] = []
    monkeypatch.setattr(users, "normalise", lambda text: work.append(text) or normalise(text))
    spent = {}
    for name in ("jürgen", "nöbody"):
        work.clear()
        known.check(name, "wröng")
        spent[name] = len(work)
    assert spent["jürgen"] == spent["nöbody"]


def test_decoy_keys_are_stable_and_broker_specific() -> None:
    one, two = (Authentication(AuthenticationConfig(), ALICE)._users for _ in range(2))
    assert one.find("SCRAM-SHA-256", "nobody") == one.find("SCRAM-SHA-256", "nobody")
    assert one.find("SCRAM-SHA-256", "nobody") != two.find("SCRAM-SHA-256", "nobody")
    assert one.find("SCRAM-SHA-256", "nobody")[1] is None


def salted(*names: str, iterations: int = 4096) -> dict[str, User]:
    return {name: create_user(name, "secret", iterations=iterations) for name in names}


def scram_parameters(broker: Authentication, *names: str) -> list[tuple[bytes, int]]:
    server = broker.create_sasl_server(trusted=False)
    assert server.scram is not None
    keys = [server.scram("SCRAM-SHA-256", name)[0] for name in names]
    return [(key.salt, key.iterations) for key in keys]


def test_decoy_salt_survives_reload_and_restart() -> None:
    """Real salts do not change, so a changing salt would reveal that a user does not exist."""
    users, names = salted("alice", "bob") | salted("carl", iterations=5000), ("alice", "carl", "nobody", "somebody")
    broker = Authentication(AuthenticationConfig(users_file="f"), {})
    broker.set_file_users(users)
    before = scram_parameters(broker, *names)
    broker.set_file_users(users | salted("dora"))
    assert scram_parameters(broker, *names) == before
    broker.set_file_users(users | {"eve": User("a password in the clear")})
    assert scram_parameters(broker, *names) == before
    again = Authentication(AuthenticationConfig(users_file="f"), {})
    again.set_file_users(users)
    assert scram_parameters(again, *names) == before
    other = Authentication(AuthenticationConfig(users_file="f"), {})
    other.set_file_users(salted("alice", "bob"))
    assert scram_parameters(other, *names)[2:] != before[2:]


def test_decoy_key_choice_is_deterministic() -> None:
    """An unknown name is always checked against the same user's key, so its cost is constant."""
    users = salted("a") | salted("b", iterations=5000) | salted("c", iterations=6000)
    first, second = UserDirectory(users), UserDirectory(users)
    for name in ("nobody", "somebody", "x", "y"):
        assert first._decoy_keys(name) is second._decoy_keys(name)


# Failed attempts.


def attempt(world: World, password: str, host: str = "10.0.0.1", name: str = "alice") -> Any:
    sasl = SaslClient(username=name, password=password, mechanisms=["PLAIN"])
    return world.connect(sasl=sasl, trusted=False, accepted={"peer": f"{host}:1234"})


def decided(peer: Any) -> bool:
    return bool(peer.failed) or peer.engine.negotiated


def test_failed_logins_back_off_per_host() -> None:
    world = World(USERS)
    for _ in range(FREE_FAILURES):
        assert attempt(world, "wrong").failed, "the first failures are not delayed"
    for delay in (0.25, 0.5, 1.0, 2.0, MAX_DELAY, MAX_DELAY):
        peer = attempt(world, "wrong")
        assert not decided(peer)
        assert decided(attempt(world, "secret", host="10.0.0.2")), "another host is not slowed"
        world.advance(delay * 0.99)
        assert not decided(peer)
        world.advance(delay * 0.02)
        assert peer.failed


def test_successful_login_is_delayed_and_resets_throttle() -> None:
    world = World(USERS)
    for _ in range(FREE_FAILURES):
        attempt(world, "wrong")
    right = attempt(world, "secret")
    assert not decided(right), "an immediate success would let clients skip the delay"
    world.advance(0.26)
    assert decided(right) and not right.failed
    assert attempt(world, "wrong").failed and len(world.broker.login_throttle) == 1


def test_throttle_expires() -> None:
    world = World(USERS)
    for _ in range(FREE_FAILURES + 2):
        attempt(world, "wrong")
        world.advance(5)
    world.advance(700)
    assert attempt(world, "wrong").failed


def test_pending_delayed_logins_are_limited() -> None:
    world = World(USERS)
    for _ in range(FREE_FAILURES):
        attempt(world, "wrong")
    held = [attempt(world, "wrong") for _ in range(MAX_PENDING)]
    assert not any(map(decided, held))
    rejected = attempt(world, "secret")
    assert rejected.failed[0].condition == "amqp:connection:forced"
    assert "temporary" in rejected.failed[0].description
    world.advance(MAX_DELAY + 0.1)
    assert all(peer.failed for peer in held)


def test_disconnect_during_delay_closes_connection() -> None:
    world = World(USERS)
    for _ in range(FREE_FAILURES):
        attempt(world, "wrong")
    peer = attempt(world, "wrong")
    peer.cut()
    world.advance(1)
    assert peer.connection.closed


def test_in_process_logins_are_not_throttled() -> None:
    world = World(USERS)
    for _ in range(FREE_FAILURES + 1):
        attempt(world, "wrong")
    assert not world.connect(sasl=SaslClient(), trusted=True).failed


def test_failed_login_logs_host_but_no_credentials(caplog: pytest.LogCaptureFixture) -> None:
    """Users sometimes type their password into the name field."""
    world = World(USERS)
    with caplog.at_level(logging.DEBUG):
        attempt(world, "p4ssw0rd", name="t1ppfehler")
    assert "10.0.0.1" in caplog.text
    assert "p4ssw0rd" not in caplog.text and "t1ppfehler" not in caplog.text


# Configuration.


@pytest.mark.parametrize(
    ("section", "expected"),
    [
        ({"mechanisms": ["PLAN"]}, "did you mean 'PLAIN'"),
        ({"mechanisms": []}, "mechanisms is empty"),
        ({"mechanisms": "PLAIN"}, "a list of strings"),
        ({"allow_cleartext": "yes"}, "true or false"),
        ({"certificate_identity": "cn"}, "one of common-name, subject, email, dns, uri"),
        ({"users_file": 3}, "a string"),
        ({"user_file": "x"}, "did you mean 'users_file'"),
        ({"users_file": "x", "mechanisms": ["PLAIN", "ANONYMOUS"]}, "ANONYMOUS cannot be used"),
    ],
)
def test_invalid_authentication_section(section: dict[str, Any], expected: str) -> None:
    with pytest.raises(ConfigurationError, match=r"\[authentication\]") as caught:
        BrokerConfig.from_mapping({"authentication": section})
    assert expected in str(caught.value)


SECRET = {"password": "hunter2"}


@pytest.mark.parametrize(
    ("users", "expected"),
    [
        ({"": SECRET}, "a user needs a name, not ''"),
        ({5: SECRET}, "a name must be a string, not 5"),
        ({"a\nb": SECRET}, "'a\\nb': contains control characters"),
        ({"a": {"password": ""}}, "password in [users.a] is empty"),
        ({"a": {"certificate": ""}}, "certificate in [users.a] is empty"),
        ({"IX": SECRET, "\u2168": SECRET}, "[users.\u2168] is the same name as 'IX' after SASLprep"),
        ({"\uff41": SECRET, "a": SECRET}, "[users.a] is the same name as '\uff41' after SASLprep"),
        ({"a": {"certificate": "c"}, "b": {"certificate": "c"}}, "[users.b] has the same certificate as 'a'"),
    ],
)
def test_invalid_or_ambiguous_users_are_rejected(users: dict[str, Any], expected: str) -> None:
    """An empty password would need no credentials, and equivalent names would shadow each other."""
    with pytest.raises(ConfigurationError) as caught:
        BrokerConfig.from_mapping({"users": users})
    assert expected in str(caught.value) and "hunter2" not in str(caught.value)


def test_config_repr_and_errors_hide_secrets() -> None:
    config = BrokerConfig.from_mapping(
        {
            "users": {
                "alice": {"password": "hunter2"},
                "bob": {"scram_sha_256": scram_key("SCRAM-SHA-256", "hunter2")},
            },
            "listeners": [{"certificate": "c", "key_password": "hunter2"}],
        }
    )
    assert "hunter2" not in repr(config) and config.users["bob"].keys["SCRAM-SHA-256"].text() not in repr(config)
    with pytest.raises(ConfigurationError) as caught:
        BrokerConfig.from_mapping(
            {"users": {"alice": {"password": ["hunter2"], "scram_sha_512": "hunter2"}},
             "listeners": [{"certificate": "c", "key_password": ["hunter2"]}]}
        )  # fmt: skip
    assert "hunter2" not in str(caught.value)
