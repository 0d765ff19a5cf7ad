"""Maps the hostname in an open frame to a virtual host.

In a virtual host's name and aliases, ``*`` matches one dot-separated label and ``#`` any number. If several patterns
match, their labels are compared from the left: a literal wins over ``*``, which wins over ``#``. Case, a trailing dot
and IDNA encoding make no difference.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from jmsish.broker.common.topic_trie import (
    ANY,
    ONE,
    Node,
    find_matches,
    has_too_many_words,
    has_wildcard,
    normalised,
    with_item,
    words_of,
)

_RANKS: Final = {ONE: 1, ANY: 2}
_END: Final = 3


class HostnameIndex:
    """Finds a virtual host by name, alias or pattern."""

    def __init__(self, names: Mapping[str, Sequence[str]]) -> None:
        """Index the aliases of each virtual host; raise ValueError on a conflict."""
        self._exact: dict[str, str] = {}
        self._patterns: dict[str, str] = {}
        self._tree: Node[str] = Node()
        for message in self._add_all(names):
            raise ValueError(message)

    @classmethod
    def validate(cls, names: Mapping[str, Sequence[str]]) -> list[str]:
        """Return an error message for each invalid or conflicting name."""
        return cls({})._add_all(names)

    def _add_all(self, names: Mapping[str, Sequence[str]]) -> list[str]:
        errors = []
        for vhost in names:
            errors += self._add(vhost, vhost, f"[vhosts]: the virtual host {vhost!r}")
        for vhost, aliases in names.items():
            for alias in aliases:
                errors += self._add(alias, vhost, f"[vhosts.{vhost}] aliases: {alias!r}")
        return errors

    def _add(self, name: str, vhost: str, label: str) -> list[str]:
        """Register one name and return its errors, each starting with ``label``."""
        key = _normalise_hostname(name)
        if not key:
            return [f"{label} is blank"]
        if has_wildcard(key):
            try:
                pattern = normalised(key)
            except ValueError as error:
                return [f"{label}: {error}"]
            if pattern in self._patterns:
                return [f"{label} conflicts with the virtual host {self._patterns[pattern]!r}: {pattern!r}"]
            self._patterns[pattern] = vhost
            self._tree = with_item(self._tree, pattern, pattern)
            return []
        if key in self._exact:
            return [f"{label} is already a name of the virtual host {self._exact[key]!r}"]
        self._exact[key] = vhost
        return []

    def find(self, hostname: str | None) -> str | None:
        """Return the name of the virtual host that best matches a hostname, or None."""
        if not hostname:
            return None
        key = _normalise_hostname(hostname)
        exact = self._exact.get(key)
        if exact is not None or not self._patterns or has_too_many_words(key):
            return exact
        matches = find_matches(self._tree, key)
        return self._patterns[min(matches, key=_rank)] if matches else None


def _normalise_hostname(name: str) -> str:
    """Convert to lower-case ASCII without a trailing dot (RFC 3490, 4.1).

    Also strip the brackets that some clients put around an IPv6 address.
    """
    name = name.lower().removesuffix(".")
    if name.startswith("[") and name.endswith("]") and ":" in name:
        name = name[1:-1]
    if name.isascii():
        return name
    try:
        return name.encode("idna").decode("ascii")
    except UnicodeError:
        return name  # not a DNS name, but still a valid virtual host name


def _rank(pattern: str) -> tuple[int, ...]:
    """Return a sort key that puts the most specific pattern first. A pattern that ends loses to one that goes on."""
    return (*(_RANKS.get(word, 0) for word in words_of(pattern)), _END)
