"""Virtual hosts by hostname, and remote hosts by address."""

from __future__ import annotations

import pytest

from jmsish.broker.config.hostnames import HostnameIndex
from jmsish.broker.config.remote_hosts import RemoteHosts, host_of, normalise_host

NAMES = {
    "main": ["main.example.com", "alias"],
    "one": ["*.example.com"],
    "any": ["#.example.com"],
    "left": ["eu.*.org"],
    "right": ["*.shop.org"],
    "all.of.it": [],
    "münchen.example": ["ROOT."],
}


@pytest.mark.parametrize(
    ("hostname", "vhost"),
    [
        ("main", "main"),
        ("MAIN", "main"),
        ("alias", "main"),
        ("main.example.com", "main"),
        ("x.example.com", "one"),
        ("x.y.example.com", "any"),
        ("example.com", "any"),
        ("eu.shop.org", "left"),  # exact beats `*`, label by label from the left
        ("us.shop.org", "right"),
        ("all.of.it", "all.of.it"),
        ("nobody", None),
        ("", None),
        (None, None),
        (".".join("a" * 300), None),
        ("Main.Example.COM.", "main"),
        ("root", "münchen.example"),
        ("MÜNCHEN.example", "münchen.example"),
        ("xn--mnchen-3ya.EXAMPLE", "münchen.example"),
        ("ü" * 300, None),
        (".", None),
    ],
)
def test_exact_beats_star_beats_hash(hostname: str | None, vhost: str | None) -> None:
    assert HostnameIndex(NAMES).find(hostname) == vhost


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        ({"a": ["b"], "b": []}, "[vhosts.a] aliases: 'b' is already a name of the virtual host 'b'"),
        ({"a": ["c"], "b": ["c"]}, "[vhosts.b] aliases: 'c' is already a name of the virtual host 'a'"),
        ({"a": ["a"]}, "[vhosts.a] aliases: 'a' is already a name of the virtual host 'a'"),
        ({"a": ["c", "C"]}, "is already a name of the virtual host 'a'"),
        ({"a": [""]}, "[vhosts.a] aliases: '' is blank"),
        ({"a": ["#.*.x"], "b": ["*.#.x"]}, "conflicts with the virtual host 'a'"),
        ({"a": ["*.x"], "*.x": []}, "conflicts with the virtual host '*.x'"),
    ],
)
def test_conflicting_names_are_rejected(names: dict[str, list[str]], expected: str) -> None:
    (found,) = HostnameIndex.validate(names)
    assert expected in found
    with pytest.raises(ValueError):
        HostnameIndex(names)


@pytest.mark.parametrize(
    ("texts", "host", "inside"),
    [
        ([], "127.0.0.1", False),
        (["*"], "127.0.0.1", True),
        (["*"], "whatever", True),
        (["10.0.0.1"], "10.0.0.1", True),
        (["10.0.0.1"], "10.0.0.2", False),
        (["10.0.0.1-10.0.0.9"], "10.0.0.1", True),
        (["10.0.0.1-10.0.0.9"], "10.0.0.9", True),
        (["10.0.0.1 - 10.0.0.9"], "10.0.0.5", True),
        (["10.0.0.1-10.0.0.9"], "10.0.0.10", False),
        (["::1"], "::1", True),
        (["2001:db8::1-2001:db8::ff"], "2001:db8::aa", True),
        (["2001:db8::1-2001:db8::ff"], "2001:db8::1:0", False),
        (["0.0.0.0-255.255.255.255"], "::1", False),
        (["::-ffff:ffff::"], "10.0.0.1", False),
        (["10.0.0.1"], "::ffff:10.0.0.1", True),
        (["10.0.0.0/8"], "10.200.3.4", True),
        (["::ffff:10.0.0.0/104"], "10.200.3.4", True),
        (["::ffff:10.0.0.0/104"], "::ffff:11.0.0.1", False),
        (["::/0"], "10.200.3.4", False),
        (["fe80::/10"], "fe80::1%eth0", True),
        (["localhost"], "127.0.0.1", True),
        (["localhost"], "::1", True),
        (["localhost"], "10.0.0.1", False),
        (["10.0.0.1"], "whatever", False),
    ],
)
def test_remote_hosts(texts: list[str], host: str, inside: bool) -> None:
    assert (host in RemoteHosts.read(texts)) is inside


@pytest.mark.parametrize(
    "text",
    ["", "10.0.0", "10.0.0.1-", "-10.0.0.1", "10.0.0.9-10.0.0.1", "10.0.0.1-::1", "a-b", "10.0.0.1/8", "1.2.3.4-5-6",
     "broker.example.com", "10.0.0.*"],
)  # fmt: skip
def test_malformed_remote_host_is_rejected(text: str) -> None:
    with pytest.raises(ValueError) as raised:
        RemoteHosts.read([text])
    assert repr(text) in str(raised.value)


@pytest.mark.parametrize(
    ("text", "host"),
    [("localhost", "127.0.0.1"), (" LocalHost ", "127.0.0.1"), ("10.0.0.7", "10.0.0.7"),
     ("::ffff:10.0.0.7", "10.0.0.7"), ("[::1]", "::1")],
)  # fmt: skip
def test_normalise_host(text: str, host: str) -> None:
    assert normalise_host(text) == host


@pytest.mark.parametrize("text", ["", "*", "broker.example.com", "10.0.0.0/8", "10.0.0.1:5672"])
def test_normalise_host_rejects_non_addresses(text: str) -> None:
    with pytest.raises(ValueError, match="names are not looked up"):
        normalise_host(text)


@pytest.mark.parametrize("alias", ["::1", "[::1]"])
@pytest.mark.parametrize("hostname", ["::1", "[::1]"])
def test_ipv6_hostname_can_be_bracketed(alias: str, hostname: str) -> None:
    assert HostnameIndex({"shop": [alias]}).find(hostname) == "shop"
    assert HostnameIndex({"[x]": []}).find("x") is None


@pytest.mark.parametrize(
    ("peer", "host"),
    [
        ("127.0.0.1:5672", "127.0.0.1"),
        ("[::1]:5672", "::1"),
        ("[::ffff:10.0.0.1]:5672", "10.0.0.1"),
        ("[2001:db8::1]", "2001:db8::1"),
        ("10.0.0.1", "10.0.0.1"),
        ("vm://broker", "127.0.0.1"),
        ("", "127.0.0.1"),
        ("memory", "memory"),
    ],
)
def test_host_of_peer(peer: str, host: str) -> None:
    assert host_of(peer) == host
