"""Binding identity, atomic rebinding and exchange-to-exchange bindings, also checked against a model."""

from __future__ import annotations

import random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from jmsish.broker import Binding
from jmsish.broker.common.topic_trie import matcher, normalised
from jmsish.broker.exchanges.bindings import target_id
from jmsish.broker.exchanges.exchange import Exchange
from jmsish.broker.exchanges.tables import MAX_CACHED_MATCHES, BindingTable
from jmsish.errors import InvalidDestinationError, InvalidSelectorError
from tests.support.broker.topology import (
    OVERLAPPING_PATTERNS,
    TYPES,
    Topology,
    app_properties,
    arguments_for,
    headers_match,
    names,
    put,
)
from tests.support.broker.world import World
from tests.support.effort import examples

# --- Bind and unbind


@pytest.mark.parametrize("type", TYPES)
def test_bind_is_idempotent(topology: Topology, type: str) -> None:
    exchange = topology.declare("x", type)
    arguments = arguments_for(type)
    assert topology.bind(exchange, "q0", "k", arguments)
    table = exchange.table
    assert not topology.bind(exchange, "q0", "k", arguments)
    assert exchange.table is table
    assert [bound.binding for bound in table] == [Binding("x", "q0", "k", arguments)]


@pytest.mark.parametrize("type", TYPES)
def test_unbind_reports_missing_binding(topology: Topology, type: str) -> None:
    exchange = topology.declare("x", type)
    topology.bind(exchange, "q0", "k", arguments_for(type))
    assert not topology.unbind(exchange, "q0", "other") and not topology.unbind(exchange, "q1", "k")
    assert topology.unbind(exchange, "q0", "k")
    assert not topology.unbind(exchange, "q0", "k")


@pytest.mark.parametrize("type", TYPES)
def test_changing_arguments_requires_replace(topology: Topology, type: str) -> None:
    exchange = topology.declare("x", type)
    plain = arguments_for(type)
    chosen = {**(plain or {}), "x-filter-jms-selector": "n = 1"}
    topology.bind(exchange, "q0", "k", plain)
    with pytest.raises(ValueError, match="unbind it first, or pass replace"):
        topology.bind(exchange, "q0", "k", chosen)
    assert names(exchange, "k") == ["q0"]
    assert topology.bind(exchange, "q0", "k", chosen, replace=True)
    assert not topology.bind(exchange, "q0", "k", chosen, replace=True)
    assert names(exchange, "k") == [] and names(exchange, "k", app_properties(n=1)) == ["q0"]


def test_binding_is_immutable_value() -> None:
    binding = Binding("x", "q", "k", {"x-match": "all"})
    assert binding == Binding("x", "q", "k", {"x-match": "all"}) and hash(binding) == hash(Binding("x", "q", "k"))
    assert binding.kind == "queue" and Binding("x", "q", kind="exchange") != Binding("x", "q")
    with pytest.raises(AttributeError):
        binding.key = "other"


def test_bind_copies_arguments(topology: Topology) -> None:
    exchange = topology.declare("x", "headers")
    arguments = {"x-match": "all", "a": 1}
    topology.bind(exchange, "q0", "k", arguments)
    arguments["a"] = 2
    (bound,) = exchange.table
    assert bound.binding.arguments == {"x-match": "all", "a": 1}
    assert names(exchange, "", app_properties(a=1)) == ["q0"]


@pytest.mark.parametrize("type", TYPES)
@pytest.mark.parametrize("key", [None, 5, b"k", ["k"]])
def test_key_must_be_string(topology: Topology, type: str, key: Any) -> None:
    exchange = topology.declare("x", type)
    with pytest.raises(TypeError, match="the key of a binding must be a str"):
        topology.bind(exchange, "q0", key, arguments_for(type))
    with pytest.raises(TypeError, match="the key of a binding must be a str"):
        topology.unbind(exchange, "q0", key)
    assert exchange.table.size == 0


def test_deleted_node_cannot_be_bound(topology: Topology) -> None:
    exchange, queue = topology.declare("x", "fanout"), topology.queues["q0"]
    topology.delete_queue("q0")
    with pytest.raises(InvalidDestinationError, match="the queue 'q0' was deleted"):
        exchange.bind(queue)
    topology.exchanges.remove(exchange)
    with pytest.raises(InvalidDestinationError, match="the exchange 'x' was deleted"):
        topology.bind(exchange, "q1")


# --- Rebind


def table_of(exchange: Exchange) -> set[tuple[str, str]]:
    return {(bound.binding.queue, bound.binding.key) for bound in exchange.table}


@pytest.mark.parametrize("type", ["direct", "topic", "fanout"])
def test_rebind_is_atomic(topology: Topology, type: str) -> None:
    exchange = topology.declare("x", type)
    exchange.rebind(add=[("q0", "a"), ("q1", "b")])
    before = exchange.table
    exchange.rebind(
        add=[("q2", "a"), Binding("x", "q3", "b"), ("q4", "c", {"x-filter-jms-selector": "n = 1"}), ("q5",)],
        remove=[("q0", "a"), Binding("x", "q1", "b")],
    )
    assert table_of(exchange) == {("q2", "a"), ("q3", "b"), ("q4", "c"), ("q5", "")}
    assert {(bound.binding.queue, bound.binding.key) for bound in before} == {("q0", "a"), ("q1", "b")}
    assert sum(1 for _ in exchange.table) == exchange.table.size == 4


def test_rebind_can_replace_arguments(topology: Topology) -> None:
    exchange = topology.declare("x", "direct")
    topology.bind(exchange, "q0", "a")
    exchange.rebind(add=[("q0", "a", {"x-filter-jms-selector": "n = 1"})], remove=[("q0", "a")])
    assert names(exchange, "a") == [] and names(exchange, "a", app_properties(n=1)) == ["q0"]


def test_empty_rebind_keeps_table(topology: Topology) -> None:
    exchange = topology.declare("x", "direct")
    topology.bind(exchange, "q0", "a")
    table = exchange.table
    exchange.rebind()
    exchange.rebind(add=[("q0", "a")])
    assert exchange.table is table


WRONG: list[tuple[str, Any, Any, str]] = [
    ("none", ("q9x", "a"), InvalidDestinationError, "'q9x', 'a'.*there is no queue 'q9x'"),
    ("not text", (5, "a"), InvalidDestinationError, "there is no queue 5"),
    ("key", ("q1", 5), TypeError, "the key of a binding must be a str"),
    ("pattern", ("q1", ".".join(["#", "a"] * 5000)), ValueError, "at most 256 words; this one has 10000"),
    ("argument", ("q1", "a", {"colour": 1}), ValueError, "unknown argument 'colour'"),
    ("arguments", ("q1", "a", "all"), TypeError, "must be a mapping"),
    ("selector", ("q1", "a", {"x-filter-jms-selector": "= 1"}), InvalidSelectorError, "'q1'"),
    ("other", ("q0", "a", {"x-filter-jms-selector": "n = 1"}), ValueError, "and different arguments"),
    ("exchange", Binding("y", "q1", "a"), ValueError, "it is a binding of 'y', not of 'x'"),
    ("kind", Binding("x", "q1", "a", None, "topic"), ValueError, "'queue' or 'exchange', not 'topic'"),
    ("no exchange", Binding("x", "q1", "a", None, "exchange"), InvalidDestinationError, "no exchange 'q1'"),
    ("text", "q1", TypeError, "must be a Binding"),
    ("too long", ("q1", "a", None, 1), TypeError, "must be a Binding"),
    ("empty", (), TypeError, "must be a Binding"),
    ("nothing", None, TypeError, "must be a Binding"),
]


@pytest.mark.parametrize(("item", "error", "fragment"), [row[1:] for row in WRONG], ids=[row[0] for row in WRONG])
def test_invalid_item_aborts_rebind(topology: Topology, item: Any, error: Any, fragment: str) -> None:
    exchange = topology.declare("x", "topic")
    exchange.rebind(add=[("q0", "a"), ("q0", "b")])
    table, where = exchange.table, dict(topology.exchanges._by_target)
    with pytest.raises(error, match=fragment):
        exchange.rebind(add=[("q2", "a"), item, ("q3", "a")], remove=[("q0", "b")])
    assert exchange.table is table and topology.exchanges._by_target == where
    assert names(exchange, "a") == ["q0"] == names(exchange, "b")


@pytest.mark.parametrize("item", [("q0", "c"), ("q1", "a"), Binding("x", "q0", "a", None, "exchange"), ("q0x", "a")])
def test_removing_missing_binding_aborts_rebind(topology: Topology, item: Any) -> None:
    topology.declare("q0", "fanout")
    exchange = topology.declare("x", "topic")
    topology.bind(exchange, "q0", "a")
    table = exchange.table
    with pytest.raises((ValueError, InvalidDestinationError), match="q0|q1"):
        exchange.rebind(add=[("q2", "a")], remove=[item])
    with pytest.raises(ValueError, match="there is no such binding in 'x'"):
        exchange.rebind(remove=[("q0", "a"), ("q0", "a")])
    assert exchange.table is table


def test_uncommitted_changes_have_no_effect(topology: Topology) -> None:
    exchange = topology.declare("x", "direct")
    topology.bind(exchange, "q0", "a")
    changes = exchange.changes()
    changes.add(("q1", "a"))
    changes.remove(("q0", "a"))
    assert {bound.binding.queue for bound in changes.table} == {"q1"}
    assert names(exchange, "a") == ["q0"]


def test_commit_detects_concurrent_change(topology: Topology) -> None:
    exchange = topology.declare("x", "direct")
    changes = exchange.changes()
    changes.add(("q1", "a"))
    topology.bind(exchange, "q0", "a")
    with pytest.raises(RuntimeError, match="changed concurrently"):
        changes.commit()
    assert names(exchange, "a") == ["q0"]


# --- Cleanup


@pytest.mark.parametrize("type", TYPES)
def test_queue_deletion_replaces_each_table_once(
    topology: Topology, type: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    exchanges = [topology.declare(name, type) for name in ("x", "y")]
    for exchange in exchanges:
        for number in range(300):
            topology.bind(exchange, "q0", f"k.{number}", arguments_for(type))
        topology.bind(exchange, "q1", "k.1", arguments_for(type))
    tables = [exchange.table for exchange in exchanges]
    replaced: list[BindingTable] = []
    monkeypatch.setattr(BindingTable, "retire", lambda table: replaced.append(table))
    topology.delete_queue("q0")
    assert replaced == tables and all(exchange.table.size == 1 for exchange in exchanges)
    assert names(exchanges[0], "k.1") == ["q1"]
    assert [table.size for table in tables] == [301, 301]


def test_unbinding_one_key_keeps_the_other(topology: Topology) -> None:
    exchange = topology.declare("x", "topic")
    topology.bind(exchange, "q0", "a.#")
    topology.bind(exchange, "q0", "#.a")
    topology.unbind(exchange, "q0", "a.#")
    assert names(exchange, "a") == ["q0"] and names(exchange, "a.b") == []
    # The reverse index must still list the queue.
    topology.delete_queue("q0")
    assert exchange.table.size == 0 and topology.exchanges._by_target == {}


@pytest.mark.parametrize("type", TYPES)
def test_unbind_frees_all_state(topology: Topology, type: str) -> None:
    """Trie nodes, caches and the reverse index are freed."""
    exchange = topology.declare("x", type)
    for number in range(100):
        topology.bind(exchange, f"q{number % 10}", f"k.{number}.*", arguments_for(type))
        names(exchange, f"k.{number}.x", app_properties(a=number))
    for number in range(100):
        topology.unbind(exchange, f"q{number % 10}", f"k.{number}.*")
    table = exchange.table
    assert table.size == 0 and not table.cache and list(table) == [] and not table._targets.size
    assert getattr(table, "is_empty", True) and topology.exchanges._by_target == {}


def test_unbinding_overlapping_patterns_empties_trie(topology: Topology) -> None:
    exchange = topology.declare("x", "topic")
    for number, pattern in enumerate(OVERLAPPING_PATTERNS):
        topology.queue(f"p{number}")
        topology.bind(exchange, f"p{number}", pattern)
    order = list(enumerate(OVERLAPPING_PATTERNS))
    random.Random(4616).shuffle(order)
    while order:
        for key in ("a.b.c.d", "a", "d", "d.a", "", "a.c.x", "x.b"):
            assert names(exchange, key) == sorted(f"p{number}" for number, pattern in order if matcher(pattern)(key))
        number, pattern = order.pop()
        assert topology.unbind(exchange, f"p{number}", pattern)
    assert exchange.table.is_empty


def test_commit_invalidates_route_cache(topology: Topology) -> None:
    for type in TYPES:
        exchange = topology.declare(f"x{type}", type)
        topology.bind(exchange, "q0", "k", arguments_for(type))
        changes = exchange.changes()
        changes.bind(topology.queues["q1"], "k", None, arguments_for(type))
        changes.unbind(topology.queues["q0"], "k")
        assert names(exchange, "k") == ["q0"]
        changes.commit()
        assert names(exchange, "k") == ["q1"]


@pytest.mark.parametrize("type", TYPES)
def test_route_cache_is_bounded(topology: Topology, type: str) -> None:
    exchange = topology.declare("x", type)
    topology.bind(exchange, "q0", "k", {"x-match": "any", "n": None} if type == "headers" else None)
    for number in range(MAX_CACHED_MATCHES + 100):
        exchange.route(f"{number}", app_properties(n=number), 0, None)
        assert len(exchange.table.cache) <= MAX_CACHED_MATCHES


# --- Exchanges bound to exchanges


def test_all_bound_exchanges_are_followed(topology: Topology) -> None:
    outer = topology.declare("outer", "fanout")
    for number in range(5):
        inner = topology.declare(f"inner{number}", "fanout")
        assert outer.bind(inner)
        topology.bind(inner, f"q{number}")
    topology.bind(outer, "q9")
    assert names(outer) == ["q0", "q1", "q2", "q3", "q4", "q9"]
    assert not outer.bind(topology.exchanges.require("inner3"))


def test_chain_can_mix_exchange_types(topology: Topology) -> None:
    topic, direct, headers = (topology.declare(name, name) for name in ("topic", "direct", "headers"))
    topic.bind(direct, "a.#")
    direct.bind(headers, "a.b")
    topology.bind(headers, "q0", "", {"x-match": "all", "n": 1})
    assert names(topic, "a.b", app_properties(n=1)) == ["q0"]
    assert (
        names(topic, "a.b", app_properties(n=2)) == names(topic, "a.c", app_properties(n=1)) == names(topic, "b") == []
    )


def test_multiple_paths_deliver_one_copy(topology: Topology) -> None:
    outer = topology.declare("outer", "fanout")
    for number in range(3):
        inner = topology.declare(f"inner{number}", "topic")
        outer.bind(inner)
        topology.bind(inner, "q0", "#")
        topology.bind(inner, "q0", "*")
    topology.bind(outer, "q0")
    assert put(outer, "m1", "k") == ["q0"]
    assert topology.queues["q0"].depth == 1


@pytest.mark.parametrize("length", [1, 2, 3, 10])
def test_cycles_terminate(topology: Topology, length: int) -> None:
    cycle = [topology.declare(f"x{number}", "fanout") for number in range(length)]
    for number, exchange in enumerate(cycle):
        assert exchange.bind(cycle[(number + 1) % length])
        topology.bind(exchange, f"q{number}")
    for exchange in cycle:
        assert names(exchange) == [f"q{number}" for number in range(length)]
    assert all(exchange.received == length for exchange in cycle)


def test_chain_can_exceed_recursion_limit(topology: Topology) -> None:
    chain = [topology.declare(f"x{number}", "fanout") for number in range(3000)]
    for exchange, following in zip(chain, chain[1:], strict=False):
        exchange.bind(following)
    topology.bind(chain[-1], "q0")
    assert names(chain[0]) == ["q0"] and chain[0].reachable_queues("") == (topology.queues["q0"],)


def test_selector_on_exchange_binding(topology: Topology) -> None:
    outer, inner = topology.declare("outer", "fanout"), topology.declare("inner", "fanout")
    outer.bind(inner, "", None, {"x-filter-jms-selector": "n > 1"})
    topology.bind(inner, "q0")
    assert names(outer, "", app_properties(n=2)) == ["q0"] and names(outer, "", app_properties(n=1)) == []
    assert (inner.received, outer.dropped) == (1, 1)
    assert outer.require_binding(target_id(inner), "").matched == 1


def test_counters_along_chain(topology: Topology) -> None:
    outer, inner, idle = (topology.declare(name, "direct") for name in ("outer", "inner", "idle"))
    outer.bind(inner, "k")
    outer.bind(idle, "k")
    topology.bind(inner, "q0", "k")
    assert names(outer, "k", b"12345") == ["q0"]
    assert [(each.received, each.routed, each.dropped, each.rejected) for each in (outer, inner, idle)] == [
        (1, 1, 0, 0), (1, 1, 0, 0), (1, 0, 1, 0),
    ]  # fmt: skip
    assert inner.received_bytes == 5


def test_inner_exchange_uses_its_own_alternate(topology: Topology) -> None:
    rest = topology.declare("rest", "fanout")
    topology.bind(rest, "q9")
    outer, inner = topology.declare("outer", "fanout"), topology.declare("inner", "direct", alternate="rest")
    outer.bind(inner)
    topology.bind(outer, "q0")
    topology.bind(inner, "q1", "k")
    assert names(outer, "k") == ["q0", "q1"] and names(outer, "other") == ["q0", "q9"]


def test_deleted_exchange_is_unbound_everywhere(world: World) -> None:
    broker = world.broker
    broker.declare_queue("q")
    broker.declare_exchange("inner", "fanout").bind("q")
    outer = broker.exchange("amq.fanout")
    assert outer.bind_exchange("inner") and not outer.bind_exchange("inner")
    assert outer.bindings() == [Binding("amq.fanout", "inner", "", None, "exchange")]
    world.connect().sender("amq.fanout").send("m1")
    broker.delete_exchange("inner")
    assert outer.bindings() == [] and world.bodies() == ["m1"]


def test_unbound_exchange_is_not_followed(world: World) -> None:
    broker = world.broker
    broker.declare_queue("q")
    broker.declare_exchange("inner", "fanout").bind("q")
    outer = broker.exchange("amq.topic")
    outer.bind_exchange("inner", "#.*")
    assert outer.matched("inner", "*.#", kind="exchange") == 0
    sender = world.connect().sender("amq.topic/a")
    sender.send("m1")
    assert outer.matched("inner", "#.*", kind="exchange") == 1
    assert outer.unbind_exchange("inner", "*.#") and not outer.unbind_exchange("inner", "*.#")
    sender.send("m2")
    assert world.bodies() == ["m1"]


def test_binding_unknown_node_fails(world: World) -> None:
    view = world.broker.exchange("amq.direct")
    for call, fragment in (
        (lambda: view.bind("none"), "no queue 'none'"), (lambda: view.unbind("none"), "no queue 'none'"),
        (lambda: view.bind_exchange("none"), "no exchange 'none'"),
        (lambda: view.unbind_exchange("none"), "no exchange 'none'"),
    ):  # fmt: skip
        with pytest.raises(InvalidDestinationError, match=fragment):
            call()
    assert [queue.name for queue in world.broker.queues()] == []


def test_credit_follows_indirectly_bound_queues(world: World) -> None:
    broker = world.broker
    broker.declare_queue("narrow", max_messages=1, overflow="block")
    broker.declare_exchange("inner", "fanout").bind("narrow")
    broker.declare_exchange("outer", "direct").bind_exchange("inner", "k")
    sender = world.connect().sender("outer/k")
    assert sender.link.credit == 1
    sender.send("m1")
    assert sender.link.credit == 0
    world.queue("narrow").purge()
    world.run()
    assert sender.link.credit == 1


# --- Model-based tests

KEYS = ["", "a", "b", "a.b", "a.b.a", "*", "#"]
PATTERNS = [*KEYS, "a.*", "a.#", "#.b", "*.#", "#.*"]
PROPERTIES: list[dict[str, Any]] = [{}, {"n": 1}, {"n": 2, "c": "x"}, {"n": True, "c": None}]
SELECTED = {"x-filter-jms-selector": "n = 1"}
CRITERIA: list[dict[str, Any]] = [
    {"x-match": "all"}, {"x-match": "any"}, {"x-match": "all", "n": 1}, {"x-match": "any", "n": 1, "c": None},
    {"x-match": "all", "n": 2, "c": "x"}, {"x-match": "all", "n": True, **SELECTED},
]  # fmt: skip
Identity = tuple[str, str, str, str]
"""Identifies a binding: exchange, target type, target name and normalised key."""


class Model:
    """A naive reference implementation of routing."""

    def __init__(self, types: dict[str, str], alternates: dict[str, str]) -> None:
        self.types = types
        self.alternates = alternates
        self.bound: dict[Identity, dict[str, Any] | None] = {}

    def identity(self, exchange: str, kind: str, target: str, key: str) -> Identity:
        return exchange, kind, target, normalised(key) if self.types[exchange] == "topic" else key

    def route(self, start: str, key: str, properties: dict[str, Any]) -> list[str]:
        queues: set[str] = set()
        reached: dict[str, bool] = {}

        def follow(exchange: str) -> bool:
            if exchange in reached:
                return reached[exchange]
            matching = [each for each in self.bound if each[0] == exchange and self.accepts(each, key, properties)]
            found = {target for _, kind, target, _ in matching if kind == "queue"}
            queues.update(found)
            reached[exchange] = bool(found)
            for onward in sorted(target for _, kind, target, _ in matching if kind == "exchange"):
                reached[exchange] = follow(onward) or reached[exchange]
            if not reached[exchange] and exchange in self.alternates:
                reached[exchange] = follow(self.alternates[exchange])
            return reached[exchange]

        follow(start)
        return sorted(queues)

    def accepts(self, binding: Identity, key: str, properties: dict[str, Any]) -> bool:
        exchange, _, _, bound_key = binding
        arguments = dict(self.bound[binding] or {})
        selector = arguments.pop("x-filter-jms-selector", None)
        if selector is not None and (type(properties.get("n")) is not int or properties["n"] != 1):
            return False
        kind = self.types[exchange]
        if kind == "headers":
            mode = arguments.pop("x-match")
            return headers_match(mode, arguments, properties)
        return kind == "fanout" or (key == bound_key if kind == "direct" else matcher(bound_key)(key))


exchange_names = ["x0", "x1", "x2"]
TARGETS = [*(("queue", name) for name in ("q0", "q1", "q2", "?")), ("exchange", "x1"), ("exchange", "x2")]
items = st.tuples(
    st.sampled_from(
        [("queue", "q0"), ("queue", "q1"), ("queue", "q2"), ("exchange", "x1"), ("exchange", "x2"), ("queue", "?")]
    ),
    st.sampled_from(PATTERNS),
    st.sampled_from([None, None, SELECTED]),
    st.sampled_from(CRITERIA),
)
steps = st.one_of(
    st.tuples(st.just("bind"), st.sampled_from(exchange_names), items, st.booleans()),
    st.tuples(st.just("unbind"), st.sampled_from(exchange_names), items),
    st.tuples(
        st.just("rebind"), st.sampled_from(exchange_names), st.lists(items, max_size=3), st.lists(items, max_size=2)
    ),
    st.tuples(st.just("delete"), st.sampled_from(["q0", "q1", "q2"])),
)


class ModelChecker:
    """Applies each operation to both the real exchanges and the model."""

    def __init__(self, types: list[str], alternates: dict[str, str]) -> None:
        self.topology = Topology(3)
        self.model = Model(dict(zip(exchange_names, types, strict=True)), alternates)
        self.exchanges = {name: self.topology.declare(name, type) for name, type in self.model.types.items()}
        for name, alternate in alternates.items():
            self.topology.declare(name, self.model.types[name], alternate=alternate)

    def to_binding(self, exchange: str, item: Any) -> Binding:
        (kind, target), key, plain, criteria = item
        arguments = criteria if self.model.types[exchange] == "headers" else plain
        return Binding(exchange, target, key, arguments, kind)

    def do(self, step: Any) -> None:
        getattr(self, step[0])(*step[1:])

    def bind(self, exchange: str, item: Any, replace: bool) -> None:
        changes = self.exchanges[exchange].changes()
        binding = self.to_binding(exchange, item)
        try:
            changes.add(binding, replace=replace)
        except ValueError, InvalidDestinationError:
            assert not self.may_add(binding, {} if replace else self.model.bound)
            return
        changes.commit()
        assert self.may_add(binding, {} if replace else self.model.bound)
        self.model.bound[self.identity(binding)] = binding.arguments and dict(binding.arguments)

    def unbind(self, exchange: str, item: Any) -> None:
        self.rebind(exchange, [], [item])

    def rebind(self, exchange: str, add: list[Any], remove: list[Any]) -> None:
        after, legal = dict(self.model.bound), True
        for binding in (self.to_binding(exchange, item) for item in remove):
            legal = legal and after.pop(self.identity(binding), 0) != 0
        for binding in (self.to_binding(exchange, item) for item in add):
            legal = legal and self.may_add(binding, after)
            after[self.identity(binding)] = binding.arguments and dict(binding.arguments)
        table = self.exchanges[exchange].table
        try:
            self.exchanges[exchange].rebind([self.to_binding(exchange, each) for each in add],
                                            [self.to_binding(exchange, each) for each in remove])  # fmt: skip
        except ValueError, InvalidDestinationError:
            assert not legal and self.exchanges[exchange].table is table
            return
        assert legal
        self.model.bound = after

    def delete(self, queue: str) -> None:
        self.topology.delete_queue(queue)
        self.topology.queue(queue)
        self.model.bound = {each: args for each, args in self.model.bound.items() if each[1:3] != ("queue", queue)}

    def identity(self, binding: Binding) -> Identity:
        return self.model.identity(binding.exchange, binding.kind, binding.queue, binding.key)

    def may_add(self, binding: Binding, bound: dict[Identity, dict[str, Any] | None]) -> bool:
        return binding.queue != "?" and bound.get(self.identity(binding), binding.arguments) == binding.arguments

    def check(self) -> None:
        for name, exchange in self.exchanges.items():
            for key in KEYS:
                for properties in PROPERTIES:
                    expected = self.model.route(name, key, properties)
                    for _ in range(2):  # uncached, then cached
                        assert names(exchange, key, app_properties(properties)) == expected
            assert exchange.table.size == len(list(exchange.table))
        found = {
            (each.binding.exchange, each.binding.kind, each.binding.queue, each.binding.key)
            for exchange in self.exchanges.values() for each in exchange.table
        }  # fmt: skip
        assert found == set(self.model.bound)


@settings(deadline=None, max_examples=examples(60))
@given(
    st.lists(st.sampled_from(TYPES), min_size=3, max_size=3),
    st.dictionaries(st.sampled_from(exchange_names), st.sampled_from(exchange_names), max_size=3).map(
        lambda found: {name: other for name, other in found.items() if name != other}
    ),
    st.lists(steps, max_size=12),
)
def test_routing_matches_model(types: list[str], alternates: dict[str, str], sequence: list[Any]) -> None:
    checker = ModelChecker(types, alternates)
    for step in sequence:
        checker.do(step)
        checker.check()
    for exchange in checker.exchanges.values():
        changes = exchange.changes()
        for bound in exchange.table:
            changes.remove(bound.binding)
        changes.commit()
        assert exchange.table.size == 0 and getattr(exchange.table, "is_empty", True)
    assert checker.topology.exchanges._by_target == {}


@pytest.mark.parametrize("type", TYPES)
def test_long_random_history_matches_model(type: str) -> None:
    rng = random.Random(9698)
    checker = ModelChecker([type, "fanout", "fanout"], {})
    for number in range(400):
        (kind, target), key = ("queue", f"q{rng.randrange(3)}"), rng.choice(PATTERNS)
        item = ((kind, target), key, rng.choice([None, SELECTED]), rng.choice(CRITERIA))
        if rng.random() < 0.6:
            checker.bind("x0", item, True)
        else:
            checker.unbind("x0", item)
        if number % 40 == 39:
            checker.check()


# --- Bugs reported against other brokers

REPORTS = [
    ("lavinmq_1607_trailing_hash_matches_zero_words", "a.*.c.#", "a.b.c", True),
    ("lavinmq_1607_literal_word_is_required", "a.*.c.#", "a.b", False),
    ("lavinmq_1299_a_star_is_one_word", "a.*", "a.b.c", False),
    ("kombu_2568_a_star_crosses_no_dot", "a.*.c", "a.b.b.c", False),
    ("kombu_2568_pattern_is_not_a_regex", "a+.b", "aa.b", False),
    ("kombu_2568_a_dot_is_a_dot", "a.b", "axb", False),
    ("kombu_2568_the_whole_key_counts", "b", "a.b", False),
    ("rabbitmq_mock_137_hash_matches_bare_prefix", "something.#", "something", True),
    ("rabbitmq_1383_inner_hash_matches_zero_words", "a.#.b", "a.b", True),
    ("rabbitmq_14810_leading_hash_matches_zero_words", "#.b", "b", True),
    ("rabbitmq_16425_the_empty_key_is_one_empty_word", "*", "", True),
    ("rabbitmq_16425_empty_key_matches_no_literal", "a", "", False),
    ("qpid_queue_filter_backtracks_1", "#.a", "a.a", True),
    ("qpid_queue_filter_backtracks_2", "a.#.b", "a.b.b", True),
    ("qpid_queue_filter_backtracks_3", "#.*", "a.b", True),
    ("qpid_queue_filter_backtracks_4", "a.#.#", "a", True),
]


@pytest.mark.parametrize(
    ("pattern", "key", "should_match"), [row[1:] for row in REPORTS], ids=[row[0] for row in REPORTS]
)
def test_wildcard_edge_cases(topology: Topology, pattern: str, key: str, should_match: bool) -> None:
    exchange = topology.declare("x", "topic")
    topology.bind(exchange, "q0", pattern)
    assert names(exchange, key) == ["q0"] * should_match


def test_overlapping_patterns_deliver_one_copy(topology: Topology) -> None:
    exchange = topology.declare("x", "topic")
    for pattern in ("a.*", "*.b", "#.b.#", "a.#.b"):
        topology.bind(exchange, "q0", pattern)
    assert put(exchange, "m1", "a.b") == ["q0"] and topology.queues["q0"].depth == 1
    assert put(exchange, "m2", "b.b") == ["q0"] and topology.queues["q0"].depth == 2
    assert [exchange.require_binding("queue:q0", pattern).matched for pattern in ("a.*", "*.b", "#.b.#", "a.#.b")] == [
        1,
        2,
        2,
        1,
    ]


def test_inner_trie_node_is_not_a_binding(topology: Topology) -> None:
    exchange = topology.declare("x", "topic")
    topology.bind(exchange, "q0", "a.b.#.*")
    for key in ("a", "a.b", "a.b.*", "a.b.#"):
        assert exchange.table.find("queue:q0", key) is None
        with pytest.raises(InvalidDestinationError):
            exchange.require_binding("queue:q0", key)
    assert exchange.require_binding("queue:q0", "a.b.#.*").binding.key == "a.b.*.#"


def test_pathological_patterns_route_correctly(topology: Topology) -> None:
    exchange = topology.declare("x", "topic")
    worst = ".".join(["#", "a"] * 127 + ["b"])
    topology.bind(exchange, "q0", worst)
    topology.bind(exchange, "q1", ".".join(["#"] * 256))
    assert names(exchange, ".".join("a" * 2000)) == ["q1"]
    assert names(exchange, ".".join("a" * 2000) + ".b") == ["q0", "q1"]
