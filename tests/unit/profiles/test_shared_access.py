"""Connection strings and tokens of Azure Service Bus."""

from __future__ import annotations

import base64
import hmac
import json
from hashlib import sha256
from urllib.parse import parse_qs, quote_plus

import pytest

from jmsish._api.connect import create_core
from jmsish.options import parse_url
from jmsish.profiles.shared_access import AccessKey, read_connection_string, token_expiry, token_type

STRING = "Endpoint=sb://ns.servicebus.windows.net/;SharedAccessKeyName=root;SharedAccessKey=c2VjcmV0LWtleQ=="


def test_connection_string_gives_host_and_credentials() -> None:
    target = parse_url(STRING)
    assert (target.scheme, target.host, target.port) == ("amqps", "ns.servicebus.windows.net", 5671)
    assert (target.username, target.password) == ("root", "c2VjcmV0LWtleQ==")
    assert "c2VjcmV0" not in repr(target)


def test_field_order_case_and_extras_are_ignored() -> None:
    text = "SharedAccessKey=k=;EntityPath=q;endpoint=sb://h.servicebus.windows.net;SharedAccessKeyName=n"
    parsed = read_connection_string(text)
    assert (parsed.url, parsed.key_name, parsed.key) == ("amqps://h.servicebus.windows.net", "n", "k=")


@pytest.mark.parametrize(
    ("text", "missing"),
    [
        ("Endpoint=sb://h/;SharedAccessKeyName=n", "has no SharedAccessKey"),
        ("Endpoint=sb://h/;SharedAccessKey=sesame", "has no SharedAccessKeyName"),
        ("SharedAccessKeyName=n;SharedAccessKey=sesame", "has no Endpoint"),
        ("Endpoint=h;SharedAccessKeyName=n;SharedAccessKey=sesame", "expected sb://HOST/"),
    ],
)
def test_missing_field_error_hides_key(text: str, missing: str) -> None:
    with pytest.raises(ValueError, match=missing) as caught:
        parse_url(text)
    assert "sesame" not in str(caught.value)


def test_token_is_signed_with_the_key() -> None:
    token = AccessKey("root", "sesame").token("amqp://h/q", 1_700_000_000)
    fields = parse_qs(token.removeprefix("SharedAccessSignature "))
    assert fields["sr"] == ["amqp://h/q"] and fields["se"] == ["1700000000"] and fields["skn"] == ["root"]
    expected = hmac.new(b"sesame", f"{quote_plus('amqp://h/q')}\n1700000000".encode(), sha256).digest()
    assert fields["sig"] == [base64.b64encode(expected).decode()]
    assert "sesame" not in repr(AccessKey("root", "sesame"))


def web_token(claims: object) -> str:
    return ".".join(
        base64.urlsafe_b64encode(json.dumps(each).encode()).decode().rstrip("=") for each in ({}, claims, 1)
    )


@pytest.mark.parametrize(
    ("token", "kind", "expiry"),
    [
        (AccessKey("n", "k").token("a", 99), "servicebus.windows.net:sastoken", 99),
        (web_token({"exp": 1700000000}), "jwt", 1700000000),
        (web_token({"exp": True}), "jwt", None),
        (web_token({}), "jwt", None),
        (web_token([]), "jwt", None),
        ("a.b.c", "jwt", None),
        ("opaque", "jwt", None),
        ("SharedAccessSignature sr=a&se=x", "servicebus.windows.net:sastoken", None),
    ],
)
def test_token_type_and_expiry(token: str, kind: str, expiry: int | None) -> None:
    assert (token_type(token), token_expiry(token)) == (kind, expiry)


def test_cbs_is_opt_in() -> None:
    core = create_core(parse_url(STRING, cbs=True), None)
    assert core.cbs is not None
    assert create_core(parse_url(STRING), None).cbs is None


def test_failover_defers_token_creation() -> None:
    """The token source is set on each connection attempt."""
    core = create_core(parse_url("failover:(amqps://h)", cbs=True, token=lambda: "t"), None)
    assert core.cbs is not None and core.cbs.create_token is None


def test_cbs_requires_credentials() -> None:
    with pytest.raises(ValueError, match="cbs requires token"):
        create_core(parse_url("amqps://h", cbs=True), None)


def test_emulator_keeps_its_port_and_uses_no_tls():
    target = parse_url("Endpoint=sb://localhost:9;SharedAccessKeyName=n;SharedAccessKey=k;UseDevelopmentEmulator=true")
    assert (target.port, target.is_secure, target.options.profile) == (9, False, "servicebus")


def test_signature_is_used_as_the_token():
    target = parse_url("Endpoint=sb://h:444/;SharedAccessSignature=SharedAccessSignature sr=q&sig=sesame&se=9")
    assert (target.port, target.is_secure, target.options.cbs) == (444, True, True)
    assert target.options.token() == "SharedAccessSignature sr=q&sig=sesame&se=9"
    assert "sesame" not in repr(target)
