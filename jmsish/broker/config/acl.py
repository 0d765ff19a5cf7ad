"""From which hosts a group may connect: addresses, ranges of them, networks, or from everywhere.

From the hostname of an open to a virtual host: by its name, an alias, or a pattern of either.

A name with a label ``*`` or ``#`` is a pattern: ``*.example.com`` is for one label, ``#.example.com`` for any number.
What is written exactly wins over ``*``, and that over ``#``, label by label from the left. Hostnames have no case, a
dot at their end says nothing, and ``münchen.example`` is ``xn--mnchen-3ya.example``.

Which addresses a group may use: lists of names and prefixes, or patterns of words; both may name the user.

A list has names as they are written; a ``*`` at the end of one stands for any rest, none included. A pattern has words,
divided by ``.`` or ``/``, as those of a topic: ``*`` is one word, ``#`` any number of them. In both ``${user}`` stands
for the name of who is connected, once: in a list anywhere, in a pattern alone in its first or last word. A name that
would make a wildcard there allows its user nothing by that entry.

An address that has wildcards itself, as a subscription to many topics has, is allowed where all are that it stands for.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final

from jmsish.broker.common.topic_trie import (
    ANY,
    ONE,
    Node,
    added,
    covers,
    found,
    has_wildcard,
    is_endless,
    normalised,
    words_of,
)

USER: Final = "${user}"
"""What stands for the user's name."""
_PLACES: Final = re.compile(r"\$\{[^}]*\}")
"""What looks like it."""
REST: Final = "*"
"""At the end of an item of a list: any rest."""

Decision = Callable[[str], bool]


def check_item(item: str) -> None:
    """What an item of a list may be; ``ValueError`` says what is wrong with it."""
    _check_user(item)
    if REST in item[:-1]:
        raise ValueError(f"{item!r}: {REST!r} is allowed at the end only")


def check_pattern(pattern: str) -> None:
    """What a pattern may be; ``ValueError`` says what is wrong with it."""
    _check_user(pattern)
    words = _words(pattern)
    for place, word in enumerate(words):
        if USER in word and (word != USER or 0 < place < len(words) - 1):
            raise ValueError(f"{pattern!r}: {USER} is the whole first or last word of a pattern, and nothing else")
    normalised(".".join(words))


def _check_user(text: str) -> None:
    if not text:
        raise ValueError("an address is not empty")
    unknown = [name for name in _PLACES.findall(text) if name != USER]
    if unknown:
        raise ValueError(f"{text!r}: there is no {unknown[0]}, only {USER}, the name of who is connected")
    if text.count(USER) > 1:
        raise ValueError(f"{text!r}: {USER} is allowed once")


def _words(text: str) -> list[str]:
    """The words of a pattern or an address: a slash, behind an exchange, divides as a dot does."""
    return words_of(text.replace("/", "."))


@dataclass(frozen=True, slots=True)
class Access:
    """The addresses that a group may use, in one of the two forms. Nothing said is nothing allowed."""

    items: tuple[str, ...] = ()
    patterns: tuple[str, ...] = ()

    @property
    def is_open(self) -> bool:
        """Everything is allowed, whoever it is."""
        return REST in self.items or ANY in self.patterns

    def decision(self, user: str) -> Decision:
        """What tells whether an address is allowed to this user."""
        if self.is_open:
            return bool  # a blank address never matches
        return _by_pattern(self.patterns, user) if self.patterns else _by_list(self.items, user)


def _by_list(items: Iterable[str], user: str) -> Decision:
    names, prefixes = set(), []
    for item in items:
        filled = item.removesuffix(REST).replace(USER, user)
        if USER in item and has_wildcard(filled.replace("/", ".")):
            continue
        if item.endswith(REST):
            prefixes.append(filled)
        else:
            names.add(filled)
    beginnings = tuple(prefixes)

    def is_allowed(address: str) -> bool:
        if address in names:
            return bool(address)
        if not address or not address.startswith(beginnings):
            return False
        if not has_wildcard(address.replace("/", ".")):
            return True
        # `a.#` also stands for `a`, which need not begin like it.
        shortest = ".".join(word for word in _words(address) if word != ANY)
        return shortest.startswith(tuple(each.replace("/", ".") for each in beginnings))

    return is_allowed


def _by_pattern(patterns: Iterable[str], user: str) -> Decision:
    root: Node[str] = Node()
    own = _words(user)
    filled = []
    for pattern in patterns:
        words = _words(pattern)
        if USER in words:
            if ONE in own or ANY in own:
                continue
            at = words.index(USER)
            words[at : at + 1] = own
        filled.append(normalised(".".join(words)))
        root = added(root, filled[-1], filled[-1])

    def is_allowed(address: str) -> bool:
        if not address or is_endless(address := address.replace("/", ".")):
            return False
        if has_wildcard(address):
            return any(covers(pattern, normalised(address)) for pattern in filled)
        return bool(found(root, address))

    return is_allowed


_RANKS: Final = {ONE: 1, ANY: 2}
_END: Final = 3


class Hostnames:
    """The virtual hosts by all that they are called."""

    def __init__(self, names: Mapping[str, Sequence[str]]) -> None:
        """``names``: of each virtual host its aliases. ``ValueError`` where two are called the same."""
        self._exact: dict[str, str] = {}
        self._patterns: dict[str, str] = {}
        self._tree: Node[str] = Node()
        for fault in self._add_all(names):
            raise ValueError(fault)

    @classmethod
    def faults(cls, names: Mapping[str, Sequence[str]]) -> list[str]:
        """All that is wrong with these names, in sentences that begin with the place in the configuration."""
        return cls({})._add_all(names)

    def _add_all(self, names: Mapping[str, Sequence[str]]) -> list[str]:
        faults = []
        for vhost in names:
            faults += self._add(vhost, vhost, f"[vhosts]: the virtual host {vhost!r}")
        for vhost, aliases in names.items():
            for alias in aliases:
                faults += self._add(alias, vhost, f"[vhosts.{vhost}] aliases: {alias!r}")
        return faults

    def _add(self, name: str, vhost: str, what: str) -> list[str]:
        """Give a virtual host one name, ``what`` where it stands; what is wrong with it."""
        key = _plain(name)
        if not key:
            return [f"{what} is blank"]
        if has_wildcard(key):
            try:
                pattern = normalised(key)
            except ValueError as error:
                return [f"{what}: {error}"]
            if pattern in self._patterns:
                return [f"{what} conflicts with the virtual host {self._patterns[pattern]!r}: {pattern!r}"]
            self._patterns[pattern] = vhost
            self._tree = added(self._tree, pattern, pattern)
            return []
        if key in self._exact:
            return [f"{what} is a name of the virtual host {self._exact[key]!r} already"]
        self._exact[key] = vhost
        return []

    def find(self, hostname: str | None) -> str | None:
        """The virtual host that a hostname means."""
        if not hostname:
            return None
        key = _plain(hostname)
        exact = self._exact.get(key)
        if exact is not None or not self._patterns or is_endless(key):
            return exact
        matches = found(self._tree, key)
        return self._patterns[min(matches, key=_rank)] if matches else None


def _plain(name: str) -> str:
    """One spelling for all of a hostname: in small letters, without the dot of the root, in ASCII (RFC 3490, 4.1).

    Some clients put an address of IPv6 into brackets, as in a URL.
    """
    name = name.lower().removesuffix(".")
    if name.startswith("[") and name.endswith("]") and ":" in name:
        name = name[1:-1]
    if name.isascii():
        return name
    try:
        return name.encode("idna").decode("ascii")
    except UnicodeError:
        return name  # no hostname, but a name that a virtual host may have


def _rank(pattern: str) -> tuple[int, ...]:
    return (*(_RANKS.get(word, 0) for word in words_of(pattern)), _END)


EVERYWHERE: Final = "*"
LOCALHOST: Final = "localhost"
INSIDE: Final = "127.0.0.1"
"""The host of who connects inside the process (``vm://``)."""

Address = IPv4Address | IPv6Address
Range = tuple[int, int, int]
"""IP version, first and last address."""


@dataclass(frozen=True, slots=True)
class RemoteHosts:
    """The hosts as they are written, and what they mean. None at all is nobody."""

    texts: tuple[str, ...] = ()
    ranges: tuple[Range, ...] = ()
    everywhere: bool = False

    @classmethod
    def read(cls, texts: Iterable[str]) -> RemoteHosts:
        """``ValueError`` names the one that is wrong."""
        every = tuple(texts)
        ranges = [each for text in every if text != EVERYWHERE for each in ranges_of(text)]
        return cls(every, tuple(ranges), EVERYWHERE in every)

    def __contains__(self, host: str) -> bool:
        """Whether it is one of them; what is no address is only where everybody is."""
        if self.everywhere:
            return True
        address = address_of(host)
        if address is None:
            return False
        version, number = address.version, int(address)
        return any(version == each and low <= number <= high for each, low, high in self.ranges)


def ranges_of(text: str) -> list[Range]:
    """What one entry means; ``ValueError`` where it means nothing."""
    if text.strip().lower() == LOCALHOST:
        return [*ranges_of("127.0.0.0/8"), *ranges_of("::1")]
    low, dash, high = (part.strip() for part in text.partition("-"))
    if dash:
        first, last = _parsed(low, text), _parsed(high, text)
        if first.version != last.version:
            raise ValueError(f"{text!r}: a range is of IPv4 or of IPv6, not from one to the other")
        if int(first) > int(last):
            raise ValueError(f"{text!r}: a range begins with the lower address")
        return [(first.version, int(first), int(last))]
    if "/" in low:
        try:
            network = ip_network(low)
        except ValueError as error:
            raise ValueError(f"{text!r} is no network: {error}") from None
        # An address of IPv4 that is written as one of IPv6 (::ffff:10.0.0.0/104) is one of IPv4 here.
        lowest, highest = address_of(str(network[0])), address_of(str(network[-1]))
        assert lowest is not None and highest is not None
        if lowest.version == highest.version:
            return [(lowest.version, int(lowest), int(highest))]
        return [(network.version, int(network[0]), int(network[-1]))]
    address = _parsed(low, text)
    return [(address.version, int(address), int(address))]


def _parsed(text: str, whole: str) -> Address:
    address = address_of(text)
    if address is None:
        raise ValueError(
            f"{whole!r} is no remote host: that is an address (10.0.0.1, ::1), a range of them (10.0.0.1-10.0.0.9), "
            f"a network (10.0.0.0/8), {LOCALHOST!r} or {EVERYWHERE!r}"
        )
    return address


def address_of(host: str) -> Address | None:
    """The address that a host is; an IPv4 address that came as an IPv6 one is that of IPv4."""
    try:
        address = ip_address(host.strip("[]").partition("%")[0])
    except ValueError:
        return None
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        return address.ipv4_mapped
    return address


def host_said(text: str) -> str:
    """The host that is named by who asks what would be granted there; ``ValueError`` for one that is not looked up."""
    if text.strip().lower() == LOCALHOST:
        return INSIDE
    address = address_of(text.strip())
    if address is None:
        raise ValueError(f"{text!r} is no address (10.0.0.1, ::1) and not {LOCALHOST!r}: names are not looked up")
    return str(address)


def is_this_machine(host: str) -> bool:
    """Whether what goes to a host, by its address or the name ``localhost``, passes no wire."""
    address = address_of(host)
    return host.lower() == LOCALHOST if address is None else address.is_loopback


def host_of(peer: str) -> str:
    """The host of a peer that is named as ``host:port``; who is inside the process is at home."""
    if peer.startswith("vm://") or not peer:
        return INSIDE
    host = peer if peer.endswith("]") or ":" not in peer else peer.rpartition(":")[0]
    address = address_of(host)
    return host if address is None else str(address)
