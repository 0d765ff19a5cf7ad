"""Topic patterns, the topic trie, its persistent map, and topic exchanges."""

from __future__ import annotations

import random
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsish.broker.common.persistent_map import PersistentMap
from jmsish.broker.common.topic_trie import (
    Node,
    find_matches,
    matcher,
    normalised,
    with_item,
    without_item,
    without_items,
)
from jmsish.broker.config.bindings import Binding
from jmsish.broker.config.settings import DEFAULT_SETTINGS, QueueSettings
from jmsish.broker.exchanges.exchange import Exchange
from jmsish.broker.exchanges.registry import ExchangeRegistry
from jmsish.broker.queues.entries import History
from jmsish.broker.queues.queue import Arrival, Queue
from jmsish.errors import InvalidDestinationError
from tests.support.broker.topology import OVERLAPPING_PATTERNS, StubHost
from tests.support.broker.world import World

# --- Patterns

TABLE = [
    ("", "empty", "a, ."),
    (".", ".", "empty, a."),
    ("*", "a, empty", "a.b, ."),
    ("#", "empty, a, a.b, ., ..", ""),
    ("a.*", "a.b, a.", "a, a.b.c"),
    ("*.a", "x.a, .a", "a, x.y.a"),
    ("a.#", "a, a.b, a.b.c, a.", "b, ab"),
    ("#.a", "a, x.a, x.y.a, a.a", "a.x"),
    ("a.#.b", "a.b, a.x.b, a..x.y.b, a.b.b", "a.b., q.x.b, a"),
    ("a.*.#", "a.b, a.b.c", "a"),
    ("a.*.#.b", "a.c.b, a.c.d.d.b", "a.b"),
    ("a.*.#.b.c", "a.a.b.c, a.b.c.b.c", "a.c.b.b, a.b.c.b"),
    ("a.*.#.b.c.#.d", "a.a.b.c.d", "a.c.b.b.c"),
    ("a.#.*.#.d", "a.a.b.c.d", "a.c.b.b.c"),
    ("*.x.#.y", "a.x.y, a.x.p.q.y", "a.a.x.y"),
    ("*.*.*.#", "x.y.z, x.y.z.a", "x.y"),
    ("a.#.b.#.c", "a.b.c, a.x.x.b.y.y.c", "a.c"),
    ("*.stock.#", "usd.stock, eur.stock.db", "stock.nasdaq"),
    ("#.b.#", "b, a.b, b.c, a.b.c.b", "a.c"),
    ("x.x.*", "x.x.y, x.x.", "x.x"),
    # Wildcard characters are literal when they are part of a longer word.
    ("a*", "a*", "ab, a.b"),
    ("#b", "#b", "ab, b"),
    ("a.b#.c", "a.b#.c", "a.bx.c"),
]


def keys(listed: str) -> list[str]:
    return ["" if key == "empty" else key for key in listed.split(", ")] if listed else []


@pytest.mark.parametrize(("pattern", "yes", "no"), TABLE)
def test_pattern_matching(pattern: str, yes: str, no: str) -> None:
    assert [key for key in keys(yes) if not matcher(pattern)(key)] == []
    assert [key for key in keys(no) if matcher(pattern)(key)] == []


def test_wildcards_in_key_are_literal() -> None:
    candidates = ["*", "#", "a", "*.*", "a.#", ""]
    assert [pattern for pattern in candidates if matcher(pattern)("*")] == ["*", "#"]
    assert [pattern for pattern in candidates if matcher(pattern)("#")] == ["*", "#"]


@pytest.mark.parametrize(("pattern", "normal"), [
    ("#.#.#.#", "#"),
    ("#.*.#.*.#.#.*", "*.*.*.#"),
    ("a.*.#.*.#.*.#", "a.*.*.*.#"),
    ("#.#", "#"),
    ("#.*", "*.#"),
    ("a.#.#", "a.#"),
    ("#.*.a.#.*", "*.#.a.*.#"),
    ("a.b.c", "a.b.c"),
    ("a.*.b.#.c", "a.*.b.#.c"),
    ("", ""),
    ("..", ".."),
    ("a*.#b", "a*.#b"),
])  # fmt: skip
def test_wildcard_runs_are_normalised(pattern: str, normal: str) -> None:
    assert normalised(pattern) == normal
    assert normalised(normal) == normal


def test_pattern_has_at_most_256_words() -> None:
    assert normalised(".".join("a" * 256)).count(".") == 255
    with pytest.raises(ValueError, match="at most 256 words; this one has 10000"):
        normalised(".".join(["a"] * 10_000))


def reference_match(pattern: list[str], key: list[str]) -> bool:
    """Match a pattern by its recursive definition."""
    if not pattern:
        return not key
    if pattern[0] == "#":
        return reference_match(pattern[1:], key) or (bool(key) and reference_match(pattern, key[1:]))
    return bool(key) and pattern[0] in ("*", key[0]) and reference_match(pattern[1:], key[1:])


def test_all_short_patterns_match_reference() -> None:
    patterns = [list(words) for size in (1, 2, 3) for words in product(("a", "b", "", "*", "#"), repeat=size)]
    every = [list(words) for size in (1, 2, 3) for words in product(("a", "b", "", "*"), repeat=size)]
    wrong = [
        (pattern, key)
        for pattern in patterns
        for key in every
        if matcher(".".join(pattern))(".".join(key)) != reference_match(pattern, key)
    ]
    assert wrong == []


words = st.lists(st.sampled_from(["a", "b", "c", "", "*", "#", "a*"]), min_size=1, max_size=6).map(".".join)


@given(st.lists(words, max_size=30, unique_by=normalised), words, st.data())
def test_trie_matches_reference(patterns: list[str], key: str, data: st.DataObject) -> None:
    root: Node[str] = Node()
    for pattern in patterns:
        root = with_item(root, normalised(pattern), pattern)
    expected = {pattern for pattern in patterns if reference_match(pattern.split("."), key.split("."))}
    result = find_matches(root, key)
    assert len(result) == len(set(result)) and set(result) == expected
    removed = data.draw(st.lists(st.sampled_from(patterns), unique=True)) if patterns else []
    before = root
    for pattern in removed:
        root = without_item(root, normalised(pattern), pattern)
    assert set(find_matches(root, key)) == expected - set(removed)
    assert set(find_matches(before, key)) == expected
    assert root.is_empty == (set(removed) == set(patterns))


@given(st.lists(words, max_size=30, unique_by=normalised), words, st.data())
def test_bulk_removal_matches_single_removals(patterns: list[str], key: str, data: st.DataObject) -> None:
    root: Node[str] = Node()
    for pattern in patterns:
        root = with_item(root, normalised(pattern), pattern)
    removed = data.draw(st.lists(st.sampled_from(patterns), unique=True)) if patterns else []
    rest = without_items(root, [(normalised(pattern), pattern) for pattern in removed])
    assert set(find_matches(rest, key)) == set(find_matches(root, key)) - set(removed)
    assert rest.is_empty == (set(removed) == set(patterns))


def test_overlapping_patterns() -> None:
    root: Node[str] = Node()
    for pattern in OVERLAPPING_PATTERNS:
        root = with_item(root, pattern, pattern)
    assert len(OVERLAPPING_PATTERNS) == 17
    assert set(find_matches(root, "a.b.c.d")) == set(OVERLAPPING_PATTERNS) - {"*", "a", "d.#.a"}
    assert set(find_matches(root, "a")) == {"#", "*", "a"}
    assert set(find_matches(root, "d")) == {"#.d", "#", "*"}
    assert set(find_matches(root, "d.a")) == {"#", "d.#.a"}
    shuffled = OVERLAPPING_PATTERNS[:]
    random.Random(17).shuffle(shuffled)
    for pattern in shuffled:
        assert pattern in find_matches(root, pattern.replace("*", "x").replace("#", "y"))
        root = without_item(root, pattern, pattern)
    assert root.is_empty


def test_pathological_pattern_has_bounded_cost() -> None:
    """Each node is visited at most once per word of the key."""
    entered = 0

    class Counting(PersistentMap[Node[str]]):
        def __init__(self, inner: PersistentMap[Node[str]]) -> None:
            super().__init__(inner.buckets, inner.size)

        @property
        def mask(self) -> int:
            nonlocal entered
            entered += 1
            return 0

        @mask.setter
        def mask(self, value: int) -> None: ...

    def counted(node: Node[str] | None) -> Node[str] | None:
        if node is None:
            return None
        inner = None
        if node.words is not None:
            children = {word: counted(child) for word, child in node.words.items()}
            inner = Counting(PersistentMap(({k: v for k, v in children.items() if v is not None},), len(children)))
        return Node(node.items, inner, counted(node.one), counted(node.any))

    depth = 64
    root = counted(with_item(Node(), normalised(".".join(["#", "a"] * depth + ["b"])), "p"))
    assert root is not None
    entered = 0
    assert find_matches(root, ".".join("a" * 200)) == []
    assert 0 < entered <= 2 * (depth + 1) * 200


# --- The persistent map


@given(st.lists(st.tuples(st.integers(0, 300), st.booleans())))
def test_map_updates_preserve_old_versions(steps: list[tuple[int, bool]]) -> None:
    map_: PersistentMap[int] = PersistentMap()
    model: dict[str, int] = {}
    past: list[tuple[PersistentMap[int], dict[str, int]]] = []
    for number, put in steps:
        past.append((map_, dict(model)))
        if put:
            map_ = map_.put(str(number), number)
            model[str(number)] = number
        else:
            map_ = map_.without(str(number))
            model.pop(str(number), None)
    for each, expected in [*past, (map_, model)]:
        assert dict(each.items()) == expected and each.size == len(expected)
        assert all(each.get(name) == value for name, value in expected.items())


@given(
    st.dictionaries(st.integers(0, 300), st.integers()),
    st.dictionaries(st.integers(0, 300), st.one_of(st.none(), st.integers()), max_size=200),
)
def test_bulk_update_matches_dict(before: dict[int, int], changes: dict[int, int | None]) -> None:
    map_: PersistentMap[int] = PersistentMap(({},)).changed(before)
    after = map_.changed(changes)
    expected = {name: value for name, value in {**before, **changes}.items() if value is not None}
    assert dict(map_.items()) == before and map_.size == len(before)
    assert dict(after.items()) == expected and after.size == len(expected)
    assert all(after.get(name) == value for name, value in expected.items())
    assert after.put(-1, 5).without(-1).size == len(expected)


def test_update_copies_about_square_root_of_entries() -> None:
    map_: PersistentMap[int] = PersistentMap()
    for number in range(20_000):
        map_ = map_.put(str(number), number)
    assert len(map_.buckets) + max(map(len, map_.buckets)) < 500
    for number in range(20_000):
        map_ = map_.without(str(number))
    assert map_.size == 0 and len(map_.buckets) <= 2


# --- Topic exchanges


def queue(name: str, **settings: object) -> Queue:
    return Queue(name, QueueSettings.from_mapping(settings, name) if settings else DEFAULT_SETTINGS, StubHost())


@pytest.fixture
def exchange() -> Exchange:
    return ExchangeRegistry().declare("prices", "topic")


def names(exchange: Exchange, key: str) -> list[str]:
    return sorted(each.name for each in exchange.route(key, b"", 0, None).queues)


def test_multiple_matches_deliver_one_copy(exchange: Exchange) -> None:
    q1, q2 = queue("q1"), queue("q2")
    for pattern in ("a.*", "a.#", "#.b", "#.b.#"):
        exchange.bind(q1, pattern)
    exchange.bind(q2, "a.b")
    assert names(exchange, "a.b") == ["q1", "q2"]
    assert names(exchange, "a.b.c.b") == ["q1"]


def test_unfiltered_binding_overrides_filtered_ones(exchange: Exchange) -> None:
    q1, q2 = queue("q1"), queue("q2")
    exchange.bind(q1, "a", lambda payload, count, origin: False)
    exchange.bind(q2, "a", lambda payload, count, origin: payload == b"yes")
    exchange.bind(q2, "#", lambda payload, count, origin: count == 7)
    assert names(exchange, "a") == []
    assert [each.name for each in exchange.route("a", b"yes", 7, None).queues] == ["q2"]
    exchange.bind(q1, "*")
    assert names(exchange, "a") == ["q1"]


def test_equivalent_patterns_are_one_binding(exchange: Exchange) -> None:
    q = queue("q")
    assert exchange.bind(q, "#.*")
    assert not exchange.bind(q, "*.#")
    assert [bound.binding for bound in exchange.table] == [Binding("prices", "q", "*.#")]
    assert exchange.unbind(q, "#.#.*")
    assert not exchange.unbind(q, "#.*")
    assert list(exchange.table) == [] and names(exchange, "a") == []


def test_bind_replaces_table_and_cache(exchange: Exchange) -> None:
    q1, q2 = queue("q1"), queue("q2")
    exchange.bind(q1, "a")
    before = exchange.table
    assert names(exchange, "a") == names(exchange, "a") == ["q1"]
    exchange.bind(q2, "#")
    assert names(exchange, "a") == ["q1", "q2"]
    assert [each.name for each in before.match("a", b"").targets.queues] == ["q1"]
    exchange.unbind(q1, "a")
    assert names(exchange, "a") == ["q2"]


def test_route_cache_is_bounded(exchange: Exchange) -> None:
    q = queue("q")
    exchange.bind(q, "#")
    for number in range(10_000):
        exchange.route(f"key.{number}", b"", 0, None)
    exchange.route("long" * 100, b"", 0, None)
    assert len(exchange.table.cache) <= 4096
    assert "long" * 100 not in exchange.table.cache


def test_queues_share_payload(exchange: Exchange) -> None:
    q1, q2 = queue("q1"), queue("q2")
    exchange.bind(q1, "#")
    exchange.bind(q2, "#")
    payload = bytes(1000)
    exchange.route("a", payload, 0, None).append(payload, 4)
    first, second = q1.take(), q2.take()
    assert first is not None and second is not None and first.payload is second.payload is payload


def test_each_queue_has_its_own_history(exchange: Exchange) -> None:
    q1, q2 = queue("q1"), queue("q2")
    exchange.bind(q1, "#")
    exchange.bind(q2, "#")
    exchange.route("a", b"m", 2, None).add(Arrival(b"m", 4, History(2, 2000.0)))
    first, second = q1.take(), q2.take()
    assert first is not None and second is not None and first.history is not second.history
    first.ensure_history().count += 1
    assert second.ensure_history().count == 2 and second.ensure_history().expires == 2000.0


def test_capacity_check_covers_all_queues(exchange: Exchange) -> None:
    q1, q2 = queue("q1"), queue("q2", max_messages=1)
    exchange.bind(q1, "#")
    exchange.bind(q2, "#")
    routed = exchange.route("a", b"m", 0, None)
    assert routed.capacity_error(1, 1) is None
    routed.append(b"m", 4)
    assert "q2" in (routed.capacity_error(1, 1) or "")
    q2.deleted = True
    assert routed.capacity_error(1, 1) is None and routed.live_queues == (q1,)


def test_counters(exchange: Exchange) -> None:
    exchange.bind(queue("q"), "a")
    for key in ("a", "b", "a"):
        exchange.route(key, b"", 0, None)
    assert (exchange.received, exchange.routed, exchange.dropped) == (3, 2, 1)


def test_invalid_pattern_changes_nothing(exchange: Exchange) -> None:
    q = queue("q")
    exchange.bind(q, "a")
    table = exchange.table
    with pytest.raises(ValueError, match="256 words"):
        exchange.bind(q, ".".join(["#", "a"] * 5000))
    assert exchange.table is table


# --- Declaration and deletion

PREDECLARED = ["amq.direct", "amq.topic", "amq.fanout", "amq.match"]


def test_amq_topic_is_predeclared(world: World) -> None:
    view = world.broker.exchange("amq.topic")
    assert (view.name, view.type, view.is_temporary, view.bindings()) == ("amq.topic", "topic", False, [])
    assert world.broker.declare_exchange("amq.topic", "topic").name == "amq.topic"
    with pytest.raises(ValueError, match="predeclared"):
        world.broker.delete_exchange("amq.topic")


def test_declare_is_idempotent(world: World) -> None:
    world.broker.declare_exchange("prices", "topic")
    world.broker.declare_exchange("prices", "topic")
    assert [view.name for view in world.broker.exchanges()] == [*PREDECLARED, "prices"]
    world.broker.delete_exchange("prices")
    with pytest.raises(InvalidDestinationError, match="no exchange 'prices'"):
        world.broker.exchange("prices")
    with pytest.raises(InvalidDestinationError, match="no exchange 'prices'"):
        world.broker.delete_exchange("prices")


@pytest.mark.parametrize(("name", "kind", "fragment"), [
    ("prices", "queue", "must be one of 'direct', 'topic', 'fanout', 'headers', not 'queue'"),
    ("", "topic", "needs a name"),
    (None, "topic", "needs a name"),
    ("amq.mine", "topic", "is reserved"),
    ("qpid.mine", "topic", "is reserved"),
    ("jmsish.temporary.x", "topic", "is reserved"),
    ("a/b", "topic", "separates the exchange from the key"),
])  # fmt: skip
def test_invalid_declaration_is_rejected(world: World, name: str, kind: str, fragment: str) -> None:
    with pytest.raises(ValueError, match=fragment):
        world.broker.declare_exchange(name, kind)
    assert [view.name for view in world.broker.exchanges()] == PREDECLARED


def test_exchange_from_configuration() -> None:
    world = World({"exchanges": {"prices": {"type": "topic"}, "amq.topic": {"type": "topic"}}})
    assert world.broker.exchange("prices").type == "topic"


def test_queue_deletion_removes_bindings(world: World) -> None:
    world.broker.declare_queue("q")
    exchange = world.broker.nodes.exchanges.declare("prices", "topic")
    exchange.bind(world.broker.nodes.queues["q"], "a.#")
    exchange.bind(world.broker.nodes.queues["q"], "b")
    assert len(world.broker.exchange("prices").bindings()) == 2
    world.broker.delete_queue("q")
    assert world.broker.exchange("prices").bindings() == []
