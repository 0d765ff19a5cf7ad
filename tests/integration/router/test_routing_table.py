"""Routing tables and the encoding of their incremental updates."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from jmsish.broker.router.control import Update, decode_update, encode_update
from jmsish.broker.router.routing_table import RoutingLoopError, RoutingTable
from jmsish.codec import DecodeError, encode
from tests.support.effort import examples


def connect(*pairs: tuple[RoutingTable[str], RoutingTable[str]]) -> None:
    for one, other in pairs:
        one.add_neighbour(other.router)
        other.add_neighbour(one.router)
    converge(*pairs)


def converge(*pairs: tuple[RoutingTable[str], RoutingTable[str]]) -> None:
    """Exchange updates until the tables converge."""
    moved = True
    while moved:
        moved = False
        for pair in pairs:
            for sender, receiver in (pair, pair[::-1]):
                add, remove = sender.take_changes(receiver.router, 100)
                if add or remove:
                    moved = True
                    receiver.learn(sender.router, add, remove)


def test_hops_are_counted() -> None:
    a, b, c = RoutingTable[str]("a"), RoutingTable[str]("b"), RoutingTable[str]("c")
    connect((a, b), (b, c))
    c.add_local("Ax")
    converge((a, b), (b, c))
    assert (a.distance("Ax"), b.distance("Ax"), c.distance("Ax")) == (2, 1, 0)


def test_split_horizon() -> None:
    a, b = RoutingTable[str]("a"), RoutingTable[str]("b")
    connect((a, b))
    b.add_local("Ax")
    converge((a, b))
    assert a.distance("Ax", "b") is None
    assert not a.has_changes("b") or a.take_changes("b", 100) == ({}, [])


def test_only_first_add_and_last_remove_are_advertised() -> None:
    a, b = RoutingTable[str]("a"), RoutingTable[str]("b")
    connect((a, b))
    assert a.add_local("Ax") and not a.add_local("Ax")
    assert a.take_changes("b", 100) == ({"Ax": 0}, [])
    assert not a.remove_local("Ax") and not a.has_changes("b")
    assert a.remove_local("Ax")
    assert a.take_changes("b", 100) == ({}, ["Ax"])


def test_transient_key_is_not_advertised() -> None:
    a, b = RoutingTable[str]("a"), RoutingTable[str]("b")
    connect((a, b))
    a.add_local("Ax")
    a.remove_local("Ax")
    assert a.take_changes("b", 100) == ({}, [])


def test_loop_rejects_whole_update() -> None:
    a = RoutingTable[str]("a")
    a.learn("b", {"Rc": 1}, ())
    with pytest.raises(RoutingLoopError, match="c"):
        a.learn("d", {"Ax": 0, "Rc": 1}, ())
    with pytest.raises(RoutingLoopError, match="a"):
        a.learn("d", {"Ra": 1}, ())
    assert a.distance("Ax") is None


class Tree:
    """A random tree of routers, with reference distances."""

    def __init__(self, parents: list[int]) -> None:
        self.tables = [RoutingTable[str](str(number)) for number in range(len(parents) + 1)]
        self.edges = [(child + 1, parent % (child + 1)) for child, parent in enumerate(parents)]
        connect(*self.pairs())

    def pairs(self) -> list[tuple[RoutingTable[str], RoutingTable[str]]]:
        return [(self.tables[one], self.tables[other]) for one, other in self.edges]

    def distance(self, start: int, targets: set[int]) -> int | None:
        seen, level, hops = {start}, {start}, 0
        while level:
            if level & targets:
                return hops
            level = {b if a in level else a for a, b in self.edges if (a in level) != (b in level)} - seen
            seen |= level
            hops += 1
        return None


@settings(max_examples=examples(60))
@given(
    st.lists(st.integers(0, 9), max_size=8),
    st.lists(st.tuples(st.booleans(), st.integers(0, 8), st.sampled_from("xy"), st.booleans()), max_size=30),
)
def test_random_tree_converges(parents: list[int], steps: list[tuple[bool, int, str, bool]]) -> None:
    tree = Tree(parents)
    here: dict[str, list[int]] = {"x": [], "y": []}
    for add, where, name, propagate in steps:
        where %= len(tree.tables)
        if add:
            here[name].append(where)
            tree.tables[where].add_local("A" + name)
        elif where in here[name]:
            here[name].remove(where)
            tree.tables[where].remove_local("A" + name)
        if propagate:
            converge(*tree.pairs())
    converge(*tree.pairs())
    for number, table in enumerate(tree.tables):
        for name, places in here.items():
            assert table.distance("A" + name) == tree.distance(number, set(places))
        assert table.keys("R") == {str(other): tree.distance(number, {other}) for other in range(len(tree.tables))}


def test_update_round_trip() -> None:
    update = Update(7, {"Aorders": 0, "RINT.A": 3}, ["Agone"])
    assert decode_update(encode_update(update)) == update


@pytest.mark.parametrize(
    "body",
    [
        [],
        {"number": "1", "add": {}, "remove": []},
        {"number": 1, "add": [], "remove": []},
        {"number": 1, "add": {"Ax": -1}, "remove": []},
        {"number": 1, "add": {"Ax": 10**6}, "remove": []},
        {"number": 1, "add": {"A": 1}, "remove": []},
        {"number": 1, "add": {}, "remove": [3]},
    ],
)
def test_malformed_update_is_rejected(body: object) -> None:
    with pytest.raises(DecodeError):
        decode_update(b"\x00\x53\x77" + encode(body))
