"""Address access lists: prefix items, word patterns and the ``${user}`` placeholder."""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from jmsish.broker.common.topic_trie import covers, matcher, normalised
from jmsish.broker.config.acl import AccessList, check_item, check_pattern


@pytest.mark.parametrize(
    ("items", "address", "allowed"),
    [
        ((), "joe", False),
        (("*",), "joe", True),
        (("*",), "", False),
        (("joe*",), "joe", True),
        (("joe*",), "joey", True),
        (("joe*",), "jo", False),
        (("joe",), "joe", True),
        (("joe",), "joey", False),
        (("joe",), "Joe", False),
        (("", "a*"), "", False),
        (("a", "b*"), "b/c", True),
        (("prices/eu.*",), "prices/eu.fr", True),
        (("prices/eu.*",), "prices", False),
        (("prices",), "prices/eu.fr", False),
        # A wildcard address is allowed only if every address it matches is allowed.
        (("a.*",), "a.#", False),
        (("a*",), "a.#", True),
        (("a.b*",), "a.b.*", True),
        (("a.#",), "a.#", True),
        (("*",), "#", True),
        (("prices/*",), "prices/eu.#", True),
    ],
)
def test_lists(items: tuple[str, ...], address: str, allowed: bool) -> None:
    assert AccessList(items=items).predicate_for("joe")(address) is allowed


@pytest.mark.parametrize(
    ("items", "user", "address", "allowed"),
    [
        (("${user}",), "joe", "joe", True),
        (("${user}",), "joe", "joey", False),
        (("${user}*",), "joe", "joey", True),
        (("temp.${user}.*",), "joe", "temp.joe.1", True),
        (("temp.${user}.*",), "joe", "temp.ann.1", False),
        (("x-${user}-y",), "joe", "x-joe-y", True),
        (("${user}",), "joe*", "joe", False),
        (("${user}",), "joe*", "joe*", True),
        # Wildcard characters in a user name grant nothing extra.
        (("${user}",), "*", "*", False),
        (("${user}",), "#", "#", False),
        (("${user}*",), "#", "#", False),
        (("a.${user}",), "#", "a.#", False),
    ],
)
def test_user_placeholder_in_lists(items: tuple[str, ...], user: str, address: str, allowed: bool) -> None:
    assert AccessList(items=items).predicate_for(user)(address) is allowed


@pytest.mark.parametrize(
    ("patterns", "address", "allowed"),
    [
        (("a.*",), "a.b", True),
        (("a.*",), "a/b", True),
        (("a/*",), "a.b", True),
        (("a.*",), "a", False),
        (("a.*",), "a.b.c", False),
        (("a.#",), "a", True),
        (("a.#",), "a.b.c", True),
        (("#",), "", False),
        (("a.#", "b"), "b", True),
        (("a.#.c",), "a.b.b.c", True),
        (("a.*",), "a.#", False),
        (("a.*",), "a.*", True),
        (("a.#",), "a.*.#", True),
        (("a.#",), "#", False),
        (("#",), "#", True),
        (("a.b", "a.c"), "a.*", False),
        (("a.#",), ".".join("a" * 300), False),
    ],
)
def test_patterns(patterns: tuple[str, ...], address: str, allowed: bool) -> None:
    assert AccessList(patterns=patterns).predicate_for("joe")(address) is allowed


@pytest.mark.parametrize(
    ("pattern", "user", "address", "allowed"),
    [
        ("${user}.#", "joe", "joe.in", True),
        ("${user}.#", "joe", "ann.in", False),
        ("in.${user}", "joe", "in.joe", True),
        ("${user}", "joe", "joe", True),
        ("${user}.#", "joe.smith", "joe.smith.in", True),
        ("${user}.#", "joe.smith", "joe.in", False),
        ("${user}", "*", "anything", False),
        ("${user}.#", "#", "anything", False),
        ("${user}", "a.#", "a.b", False),
    ],
)
def test_user_placeholder_in_patterns(pattern: str, user: str, address: str, allowed: bool) -> None:
    assert AccessList(patterns=(pattern,)).predicate_for(user)(address) is allowed


@pytest.mark.parametrize("item", ["", "*a", "a*b", "**", "${user}${user}", "${user}.${user}*"])
def test_invalid_items(item: str) -> None:
    with pytest.raises(ValueError):
        check_item(item)


@pytest.mark.parametrize(
    "pattern", ["", "${user}.${user}", "a.${user}.b", "a${user}", "${user}b.c", ".".join("#" * 300)]
)
def test_invalid_patterns(pattern: str) -> None:
    with pytest.raises(ValueError):
        check_pattern(pattern)


@pytest.mark.parametrize("item", ["a", "*", "a*", "${user}", "${user}*", "x-${user}-*", "a.#"])
def test_valid_items(item: str) -> None:
    check_item(item)


@pytest.mark.parametrize("pattern", ["a", "*", "#", "${user}", "${user}.#", "a/${user}", "a.*.#"])
def test_valid_patterns(pattern: str) -> None:
    check_pattern(pattern)


WORDS = st.lists(st.sampled_from(["a", "b", "*", "#"]), min_size=1, max_size=5).map(".".join)
KEYS = st.lists(st.sampled_from(["a", "b", "c"]), min_size=1, max_size=6).map(".".join)


@given(WORDS, WORDS, KEYS)
@example("a.*", "a.#", "a")
@example("#.*", "*", "a")
def test_covering_pattern_matches_superset(pattern: str, other: str, key: str) -> None:
    """Otherwise a subscription could collect messages that its user may not receive."""
    if covers(normalised(pattern), normalised(other)) and matcher(other)(key):
        assert matcher(pattern)(key)


@given(WORDS)
def test_pattern_covers_itself(pattern: str) -> None:
    assert covers(normalised(pattern), normalised(pattern))


@given(WORDS, WORDS, KEYS)
def test_wildcard_address_cannot_widen_access(item: str, address: str, key: str) -> None:
    for access in (
        AccessList(items=(f"{item}*",)),
        AccessList(items=(item,)),
        AccessList(patterns=(normalised(item),)),
    ):
        if item == address and access.items:
            continue  # an address that is listed literally is allowed
        is_allowed = access.predicate_for("joe")
        if is_allowed(address) and matcher(address)(key) and "#" not in item and "*" not in item:
            assert is_allowed(key)
