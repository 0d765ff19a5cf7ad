"""Access control lists: the addresses that a user group may receive from or send to.

A group lists them in one of two forms. A list (``sources``, ``targets``) holds literal addresses, where a trailing
``*`` matches any suffix, even an empty one. A pattern (``source_pattern``, ``target_pattern``) consists of words
separated by ``.`` or ``/``, where ``*`` matches one word and ``#`` any number.

An entry may contain ``${user}`` once: anywhere in a list entry, or as the whole first or last word of a pattern. If
the user name would introduce a wildcard, the entry matches nothing.

An address that itself has wildcards, such as a topic subscription, is allowed only if every address it covers is.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from jmsish.broker.common.topic_trie import (
    ANY,
    ONE,
    Node,
    covers,
    find_matches,
    has_too_many_words,
    has_wildcard,
    normalised,
    with_item,
    words_of,
)

USER: Final = "${user}"
_PLACEHOLDER: Final = re.compile(r"\$\{[^}]*\}")
ANY_SUFFIX: Final = "*"

AddressPredicate = Callable[[str], bool]


def check_item(item: str) -> None:
    """Raise ValueError if a list entry is invalid."""
    _check_placeholders(item)
    if ANY_SUFFIX in item[:-1]:
        raise ValueError(f"{item!r}: {ANY_SUFFIX!r} is allowed at the end only")


def check_pattern(pattern: str) -> None:
    """Raise ValueError if an address pattern is invalid."""
    _check_placeholders(pattern)
    words = address_words(pattern)
    for index, word in enumerate(words):
        if USER in word and (word != USER or 0 < index < len(words) - 1):
            raise ValueError(f"{pattern!r}: {USER} must be the whole first or last word of a pattern")
    normalised(".".join(words))


def _check_placeholders(text: str) -> None:
    if not text:
        raise ValueError("an address must not be empty")
    unknown = [name for name in _PLACEHOLDER.findall(text) if name != USER]
    if unknown:
        raise ValueError(f"{text!r}: unknown placeholder {unknown[0]}; only {USER} is supported")
    if text.count(USER) > 1:
        raise ValueError(f"{text!r}: {USER} is allowed once")


def address_words(text: str) -> list[str]:
    """Split an address into words at dots and slashes, so that ``exchange/a.b`` has three."""
    return words_of(text.replace("/", "."))


@dataclass(frozen=True, slots=True)
class AccessList:
    """The addresses that a group may use, as a list or as patterns. The default allows none."""

    items: tuple[str, ...] = ()
    patterns: tuple[str, ...] = ()

    @property
    def allows_all(self) -> bool:
        """Whether every address is allowed for every user."""
        return ANY_SUFFIX in self.items or ANY in self.patterns

    def predicate_for(self, user: str) -> AddressPredicate:
        """Return a predicate that tests whether the user may use an address."""
        if self.allows_all:
            return bool  # a blank address never matches
        return _pattern_predicate(self.patterns, user) if self.patterns else _list_predicate(self.items, user)


def _list_predicate(items: Iterable[str], user: str) -> AddressPredicate:
    names, prefixes = set(), []
    for item in items:
        expanded = item.removesuffix(ANY_SUFFIX).replace(USER, user)
        if USER in item and has_wildcard(expanded.replace("/", ".")):
            continue
        if item.endswith(ANY_SUFFIX):
            prefixes.append(expanded)
        else:
            names.add(expanded)
    prefix_tuple = tuple(prefixes)

    def is_allowed(address: str) -> bool:
        if address in names:
            return bool(address)
        if not address or not address.startswith(prefix_tuple):
            return False
        if not has_wildcard(address.replace("/", ".")):
            return True
        # `a.#` also covers `a`, which may not have the prefix.
        shortest = ".".join(word for word in address_words(address) if word != ANY)
        return shortest.startswith(tuple(prefix.replace("/", ".") for prefix in prefix_tuple))

    return is_allowed


def _pattern_predicate(patterns: Iterable[str], user: str) -> AddressPredicate:
    root: Node[str] = Node()
    user_words = address_words(user)
    expanded = []
    for pattern in patterns:
        words = address_words(pattern)
        if USER in words:
            if ONE in user_words or ANY in user_words:
                continue
            index = words.index(USER)
            words[index : index + 1] = user_words
        expanded.append(normalised(".".join(words)))
        root = with_item(root, expanded[-1], expanded[-1])

    def is_allowed(address: str) -> bool:
        if not address or has_too_many_words(address := address.replace("/", ".")):
            return False
        if has_wildcard(address):
            return any(covers(pattern, normalised(address)) for pattern in expanded)
        return bool(find_matches(root, address))

    return is_allowed
