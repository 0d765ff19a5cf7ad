"""Links to exchanges: addresses, binding filters, subscriptions and unroutable messages."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec import NULL, encode, encode_described, encode_map, encode_string
from jmsish.codec.states import ACCEPTED, RELEASED, Modified, Rejected, TransactionalState
from jmsish.codec.termini import Source, Target
from jmsish.types import Byte, Described, Symbol, UInt, ULong
from tests.support.broker.frozen import FreezeWorld
from tests.support.broker.pubsub import (
    applied_filters,
    attach,
    condition,
    durable,
    look_up,
    only_subscription,
    publisher,
    selector,
    shared,
    subscriber,
)
from tests.support.broker.world import Peer, World, in_transaction, message, properties

DIRECT, TOPIC, FANOUT, HEADERS = "direct", "topic", "fanout", "headers"
TYPES = (DIRECT, TOPIC, FANOUT, HEADERS)
CODES = {DIRECT: ULong(0x0000468C00000000), TOPIC: ULong(0x0000468C00000001), HEADERS: ULong(0x0000468C00000002)}
SYMBOLS = {
    DIRECT: Symbol("apache.org:legacy-amqp-direct-binding:string"),
    TOPIC: Symbol("apache.org:legacy-amqp-topic-binding:string"),
    HEADERS: Symbol("apache.org:legacy-amqp-headers-binding:map"),
}
FORMS = (CODES, SYMBOLS)
DEFAULTS = {
    DIRECT: {"default-subject-filter": Described(SYMBOLS[DIRECT], "")},
    TOPIC: {"default-subject-filter": Described(SYMBOLS[TOPIC], "#")},
    FANOUT: {},
    HEADERS: {"default-headers-filter": Described(SYMBOLS[HEADERS], {"x-match": "all"})},
}


@pytest.fixture
def peer(world: World) -> Peer:
    """Connect to a broker that has one exchange of each type, named after the type."""
    for type in TYPES:
        world.broker.declare_exchange(type, type, unroutable="discard")
    return world.connect("client")


def keyed(body: str, key: str | None = None, **headers: Any) -> bytes:
    """Encode a message with a subject and application properties."""
    subject = b"" if key is None else properties(NULL, NULL, NULL, encode_string(key))
    pairs = [each for name, value in headers.items() for each in (encode_string(name), encode(value))]
    return subject + (encode_described(0x74, encode_map(pairs)) if headers else b"") + message(body)


def post(peer: Peer, address: str, *keys: str | None, **headers: Any) -> list[list[Any]]:
    """Send one message per key, with the key as its body ("-" for None), and return the outcomes."""
    sender = peer.sender(address)
    states = [sender.transfer(keyed("-" if key is None else key, key, **headers)) for key in keys]
    peer.world.run()
    return states


def bound(world: World, exchange: str) -> list[str]:
    return sorted(binding.key for binding in world.broker.exchange(exchange).bindings())


def filters(*specs: Any) -> dict[Any, Any]:
    return {Symbol(f"f{number}"): spec for number, spec in enumerate(specs)}


def by_headers(mode: str, **entries: Any) -> Described:
    return Described(CODES[HEADERS], {"x-match": mode, **entries})


def by_topic(pattern: str) -> Described:
    return Described(CODES[TOPIC], pattern)


def descriptors(granted: dict[Any, Any]) -> list[type]:
    return [type(value.descriptor) for value in granted.values()]


# --- Addresses


@pytest.mark.parametrize("capabilities", [(), ("queue",), ("topic",)])
@pytest.mark.parametrize("type", [DIRECT, TOPIC])
def test_source_address_with_key_binds(world: World, peer: Peer, type: str, capabilities: tuple[str, ...]) -> None:
    receiver = attach(peer, address=f"{type}/a.b", capabilities=capabilities)
    post(peer, type, "a.b", "a.c", None)
    assert receiver.receive() == ["a.b"] and bound(world, type) == ["a.b"] and applied_filters(receiver) == {}
    assert [view.name for view in world.broker.queues()] == [only_subscription(world).queue]


@pytest.mark.parametrize("type", [FANOUT, HEADERS])
def test_key_only_names_fanout_or_headers_binding(world: World, peer: Peer, type: str) -> None:
    receiver = attach(peer, address=f"{type}/a.b")
    post(peer, type, "a.b", "a.c", None)
    assert receiver.receive() == ["a.b", "a.c", "-"] and bound(world, type) == ["a.b"]


@pytest.mark.parametrize("type", [DIRECT, TOPIC])
def test_target_address_key_overrides_subject(peer: Peer, type: str) -> None:
    receiver = attach(peer, address=f"{type}/fixed", credit=10)
    assert post(peer, f"{type}/fixed", "another", "fixed", None) == [[ACCEPTED]] * 3
    assert receiver.receive() == ["another", "fixed", "-"]


def test_target_key_has_no_wildcards(peer: Peer) -> None:
    star, word = attach(peer, address="topic/*"), attach(peer, address="topic/b")
    post(peer, "topic/*", None)
    assert star.receive() == ["-"] and word.receive() == []


@pytest.mark.parametrize("address", ["topic/", "direct/"])
def test_address_key_can_be_empty(world: World, peer: Peer, address: str) -> None:
    receiver = attach(peer, address=address)
    post(peer, address.rstrip("/"), None, "", "a")
    assert receiver.receive() == ["-", ""] and applied_filters(receiver) == {}


def test_key_can_contain_slash(peer: Peer) -> None:
    receiver = attach(peer, address="topic/a/b.*")
    post(peer, "topic", "a/b.c", "a/b")
    assert receiver.receive() == ["a/b.c"]


@pytest.mark.parametrize("address", ["/topic", "/topic/a", "/", "none/a"])
def test_other_addresses_with_slash_name_queues(world: World, peer: Peer, address: str) -> None:
    attach(peer, address=address)
    assert [view.name for view in world.broker.queues()] == [address] and world.broker.subscriptions() == []


def test_key_defaults_to_subject_or_empty(peer: Peer) -> None:
    named, empty = attach(peer, address="direct/k"), attach(peer, address="direct/")
    post(peer, "direct", "k", None)
    assert named.receive() == ["k"] and empty.receive() == ["-"]


def test_queue_wins_name_clash_unless_topic_requested(world: World, peer: Peer) -> None:
    world.broker.declare_queue("topic")
    exchange = attach(peer, address="topic", capabilities=("topic",))
    peer.sender("topic").send("for the queue")
    publisher(peer, "topic").send("for the exchange")
    both = attach(peer, address="topic", capabilities=("topic", "queue"), distribution_mode="copy")
    queue = attach(peer, address="topic")
    assert (queue.receive(), exchange.receive(), both.receive()) == (
        ["for the queue"], ["for the exchange"], ["for the queue"],
    )  # fmt: skip


@pytest.mark.parametrize("address", ["nobody", "nobody/a"])
def test_unknown_node_is_not_found(address: str) -> None:
    peer = World({"policy": {"auto_create": False}}).connect()
    for end in (attach(peer, address=address), peer.sender(address)):
        assert condition(end) == "amqp:not-found"


# --- The default binding of each type


@pytest.mark.parametrize(("type", "key", "expected"), [
    (TOPIC, "#", ["a", "b.c", "-"]), (FANOUT, "", ["a", "b.c", "-"]), (DIRECT, "", ["-"]),
    (HEADERS, "", ["a", "b.c", "-"]),
])  # fmt: skip
def test_default_binding_is_applied_and_reported(
    world: World, peer: Peer, type: str, key: str, expected: list[str]
) -> None:
    receiver = attach(peer, address=type)
    post(peer, type, "a", "b.c", None)
    assert receiver.receive() == expected and bound(world, type) == [key] and only_subscription(world).topic == type
    assert applied_filters(receiver) == DEFAULTS[type]


@pytest.mark.parametrize("type", TYPES)
def test_attach_to_predeclared_exchange(world: World, type: str) -> None:
    peer, name = world.connect(), "amq.match" if type == HEADERS else f"amq.{type}"
    receiver = attach(peer, address=name)
    post(peer, name, None)
    assert receiver.receive() == ["-"] and applied_filters(receiver) == DEFAULTS[type]


# --- Filters that bind


@pytest.mark.parametrize("form", FORMS, ids=["code", "symbol"])
@pytest.mark.parametrize(("type", "value", "expected"), [(DIRECT, "a.*", ["a.*"]), (TOPIC, "a.*", ["a.b", "a.*"])])
def test_subject_filter_binds_and_is_echoed(
    world: World, peer: Peer, form: dict[str, Any], type: str, value: str, expected: list[str]
) -> None:
    spec = filters(Described(form[type], value))
    receiver = attach(peer, address=type, filter=spec)
    post(peer, type, "a.b", "a.*", "b", None)
    assert receiver.receive() == expected and bound(world, type) == [value]
    assert applied_filters(receiver) == spec and descriptors(applied_filters(receiver)) == [form[type].__class__]


@pytest.mark.parametrize("form", FORMS, ids=["code", "symbol"])
@pytest.mark.parametrize(("arguments", "expected"), [
    ({"x-match": "all", "colour": "red", "size": 9}, True), ({"x-match": "any", "colour": "blue", "size": 9}, True),
    ({"x-match": "all", "colour": "blue", "size": 9}, False), ({"x-match": "all", "colour": None}, True),
    ({"x-match": "all", "colour": ""}, False), ({"x-match": "any"}, False), ({"x-match": "ALL"}, True),
    ({"x-match": "all", "x-other": 1}, True), ({"x-match": "all", "size": ULong(9)}, True),
    ({"x-match": "all", "size": True}, False), ({"x-match": "all", "x-filter-jms-selector": "= 1"}, True),
])  # fmt: skip
def test_headers_filter_binds_and_is_echoed(
    peer: Peer, form: dict[str, Any], arguments: dict[str, Any], expected: bool
) -> None:
    spec = filters(Described(form[HEADERS], arguments))
    receiver = attach(peer, address=HEADERS, filter=spec)
    post(peer, HEADERS, "m1", colour="red", size=9)
    assert receiver.receive() == ["m1"] * expected
    assert applied_filters(receiver) == spec and descriptors(applied_filters(receiver)) == [form[HEADERS].__class__]


@pytest.mark.parametrize(("type", "expected"), [(DIRECT, ["a.*"]), (TOPIC, ["a.b", "a.*"])])
def test_plain_string_is_subject_filter(peer: Peer, type: str, expected: list[str]) -> None:
    spec = filters("a.*")
    receiver = attach(peer, address=type, filter=spec)
    post(peer, type, "a.b", "a.*", None)
    assert receiver.receive() == expected and applied_filters(receiver) == spec
    assert not isinstance(applied_filters(receiver)["f0"], Symbol)


@pytest.mark.parametrize("form", FORMS, ids=["code", "symbol"])
def test_topic_filter_on_direct_exchange_becomes_direct(peer: Peer, form: dict[str, Any]) -> None:
    receiver = attach(peer, address=DIRECT, filter=filters(Described(form[TOPIC], "a.*")))
    post(peer, DIRECT, "a.b", "a.*")
    assert receiver.receive() == ["a.*"] and applied_filters(receiver) == filters(Described(form[DIRECT], "a.*"))
    assert descriptors(applied_filters(receiver)) == [form[DIRECT].__class__]


@pytest.mark.parametrize(("type", "spec"), [
    (TOPIC, Described(CODES[DIRECT], "a")), (TOPIC, by_headers("any")),
    (DIRECT, by_headers("any")), (FANOUT, Described(CODES[DIRECT], "a")),
    (FANOUT, by_topic("a")), (FANOUT, "a"), (FANOUT, by_headers("any")),
    (HEADERS, by_topic("a")), (HEADERS, Described(CODES[DIRECT], "a")), (HEADERS, "a"),
    (TOPIC, Described(ULong(0x0000468C00000005), "xquery")), (TOPIC, Symbol("a")), (TOPIC, Described(ULong(7), "a")),
])  # fmt: skip
def test_inapplicable_filter_is_ignored(peer: Peer, type: str, spec: Any) -> None:
    receiver = attach(peer, address=type, filter=filters(spec))
    post(peer, type, None)
    assert receiver.receive() == ["-"] and applied_filters(receiver) == DEFAULTS[type]


@pytest.mark.parametrize("second", [Described(SYMBOLS[TOPIC], "b.#"), "b.#", by_topic("a.*")])
def test_first_subject_filter_wins(world: World, peer: Peer, second: Any) -> None:
    first = by_topic("a.*")
    receiver = attach(peer, address=TOPIC, filter=filters(first, second))
    post(peer, TOPIC, "a.x", "b.x")
    assert (
        receiver.receive() == ["a.x"] and applied_filters(receiver) == filters(first) and bound(world, TOPIC) == ["a.*"]
    )


def test_address_key_and_filter_both_bind(world: World, peer: Peer) -> None:
    spec = filters(by_topic("*.b"))
    receiver = attach(peer, address="topic/a.*", filter=spec)
    post(peer, TOPIC, "a.b", "a.c", "c.b", "c.c")
    assert receiver.receive() == ["a.b", "a.c", "c.b"] and applied_filters(receiver) == spec
    assert bound(world, TOPIC) == ["*.b", "a.*"]


def test_equivalent_patterns_create_one_binding(world: World, peer: Peer) -> None:
    attach(peer, address="topic/#.*", filter=filters(by_topic("*.#")))
    assert bound(world, TOPIC) == ["*.#"]


def test_subject_filter_with_selector_and_no_local(world: World, peer: Peer) -> None:
    spec = {**filters(Described(SYMBOLS[TOPIC], "a.*")), **selector("colour = 'red'"),
            Symbol("local"): Described(ULong(0x0000468C00000003), [])}  # fmt: skip
    receiver = attach(peer, address=TOPIC, filter=spec)
    other = world.connect()
    for colour in ("red", "green"):
        post(other, TOPIC, "a.b", "b", colour=colour)
    post(peer, TOPIC, "a.mine", colour="red")
    assert receiver.receive() == ["a.b"] and applied_filters(receiver) == spec
    view = world.broker.exchange(TOPIC)
    assert (view.routed, view.dropped, world.broker.queue(only_subscription(world).queue).enqueued) == (1, 4, 1)


@pytest.mark.parametrize(("type", "spec", "word"), [
    (HEADERS, Described(CODES[HEADERS], {"x-match": "all", "nested": {"a": 1}}), "nested"),
    (HEADERS, Described(CODES[HEADERS], {"x-match": "all", "nested": [1]}), "nested"),
    (HEADERS, Described(CODES[HEADERS], {"x-match": "all", "nested": Described(ULong(1), 1)}), "nested"),
    (HEADERS, Described(CODES[HEADERS], {"x-match": "all", UInt(7): 1}), "7"),
    (HEADERS, Described(CODES[HEADERS], {}), "x-match"),
    (HEADERS, by_headers("some"), "some"),
    (HEADERS, Described(CODES[HEADERS], {"x-match": 1}), "x-match"),
    (HEADERS, Described(CODES[HEADERS], "x-match"), "map"), (HEADERS, Described(CODES[HEADERS], None), "map"),
    (TOPIC, Described(CODES[TOPIC], None), "string"), (TOPIC, Described(CODES[TOPIC], 7), "string"),
    (DIRECT, Described(SYMBOLS[DIRECT], ["a"]), "string"),
    (TOPIC, Described(CODES[TOPIC], ".".join(["*"] * 10_000)), "256"), (TOPIC, ".".join(["#"] * 10_000), "256"),
])  # fmt: skip
def test_invalid_filter_creates_nothing(world: World, peer: Peer, type: str, spec: Any, word: str) -> None:
    for address in (type, "a queue"):
        refused = attach(peer, address=address, filter=filters(spec))
        assert condition(refused) == "amqp:invalid-field"
        assert refused.error is not None and refused.error.info == {"field": "filter"}
        assert word in str(refused.error.description) and len(str(refused.error.description)) < 400
    dynamic = attach(peer, dynamic=True, capabilities=("temporary-topic",), filter=filters(spec))
    assert condition(dynamic) == "amqp:invalid-field"
    assert world.broker.queues() == [] and len(world.broker.exchanges()) == 8


def test_invalid_address_pattern_names_source_field(peer: Peer) -> None:
    refused = attach(peer, address="topic/" + ".".join(["#"] * 10_000))
    assert condition(refused) == "amqp:invalid-field"
    assert refused.error is not None and refused.error.info == {"field": "source"}


def test_jms_topic_accepts_subject_filter(world: World) -> None:
    peer = world.connect()
    receiver = subscriber(peer, "news", filter=filters(by_topic("weather.*")))
    for topic in ("news", "weather.today", "sport"):
        publisher(peer, topic).send(topic)
    assert receiver.receive() == ["news", "weather.today"]


# --- Bugs reported against other brokers


@pytest.mark.parametrize(("report", "pattern", "key", "expected"), [
    ("lavinmq 1607", "a.*.c.#", "a.b.c", True), ("lavinmq 1299", "a.*", "a.b.c", False),
    ("kombu 2568", "*.b", "x.y.b", False), ("kombu 2568", "a*", "ab", False),
    ("rabbitmq-mock 137", "something.#", "something", True), ("rabbitmq-server 1383", "a.#.b", "a.b", True),
    ("rabbitmq-server 14810", "#.b.#", "b", True),
    ("backtrack", "#.a", "a.a", True), ("backtrack", "a.#.b", "a.b.b", True), ("backtrack", "#.*", "a.b", True),
    ("backtrack", "a.#.#", "a", True), ("backtrack", "#.a", "a.x", False),
])  # fmt: skip
@pytest.mark.parametrize("form", ["filter", "address", "queue", "browsed"])
def test_wildcards_match_alike_on_exchanges_and_queues(
    world: World, peer: Peer, report: str, pattern: str, key: str, expected: bool, form: str
) -> None:
    address, spec = {
        "filter": (TOPIC, filters(by_topic(pattern))), "address": (f"topic/{pattern}", None),
    }.get(form, ("q", filters(by_topic(pattern))))  # fmt: skip
    receiver = attach(peer, address=address, filter=spec, distribution_mode="copy" if form == "browsed" else None)
    post(peer, address.partition("/")[0], key)
    assert receiver.receive() == [key] * expected, report


def test_empty_key_stays_in_its_exchange(world: World, peer: Peer) -> None:
    """In a release of RabbitMQ, such messages reached queues bound to other exchanges."""
    readers = [attach(peer, address=address) for address in ("direct", "fanout", "amq.topic", "topic/", "topic/*")]
    post(peer, "topic", None)
    assert [reader.receive() for reader in readers] == [[], [], [], ["-"], ["-"]]


def test_overlapping_patterns_deliver_one_copy(world: World, peer: Peer) -> None:
    """A message that matches both the address and the filter arrives once."""
    receiver = attach(peer, address="topic/a.#", filter=filters("#.b"))
    post(peer, TOPIC, "a.b")
    assert receiver.receive() == ["a.b"]


@pytest.mark.parametrize("closed", [True, False])
def test_detach_frees_wildcard_subscription(world: World, peer: Peer, closed: bool) -> None:
    """Neither trie nodes nor cached matches may leak."""
    exchange = world.broker.exchange(TOPIC).exchange
    for number in range(3):
        receiver = attach(
            peer, f"link-{number}", address=f"topic/a.{number}.#", filter=filters("*.b"), expiry_policy="link-detach"
        )
        post(peer, TOPIC, "x.b")
        assert exchange.table.size == 2 and receiver.receive() == ["x.b"]
        receiver.detach(closed=closed)
        assert exchange.table.size == 0 and not exchange.table.cache and list(exchange.table) == []
    assert world.broker.queues() == []


# --- Subject filters on queues


@pytest.mark.parametrize("form", FORMS, ids=["code", "symbol"])
@pytest.mark.parametrize("mode", ["move", "copy"])
@pytest.mark.parametrize(("kind", "expected"), [(TOPIC, ["a.b", "a.*"]), (DIRECT, ["a.*"])])
def test_subject_filter_selects_from_queue(
    world: World, form: dict[str, Any], mode: str, kind: str, expected: list[str]
) -> None:
    peer = world.connect()
    post(peer, "q", "a.b", "b", "a.*", None)
    spec = filters(Described(form[kind], "a.*"))
    receiver = attach(peer, address="q", distribution_mode=mode, filter=spec)
    assert receiver.receive() == expected and applied_filters(receiver) == spec
    assert world.depth("q") == ((4, 0) if mode == "copy" else (4 - len(expected), len(expected)))
    rest = [body for body in ("a.b", "b", "a.*", "-") if mode == "copy" or body not in expected]
    assert attach(peer, address="q").receive() == rest


@pytest.mark.parametrize(
    ("pattern", "expected"), [("a.*", ["a.b"]), ("#", ["a.b", "b", "-"]), ("", ["-"]), ("*", ["b", "-"])]
)
def test_plain_string_on_queue_is_topic_pattern(world: World, pattern: str, expected: list[str]) -> None:
    peer = world.connect()
    post(peer, "q", "a.b", "b", None)
    receiver = attach(peer, address="q", filter=filters(pattern))
    assert receiver.receive() == expected and applied_filters(receiver) == filters(pattern)


def test_queue_applies_subject_filter_and_selector(world: World) -> None:
    peer = world.connect()
    spec = {**filters(by_topic("a.#")), **selector("colour = 'red'")}
    receiver = attach(peer, address="q", filter=spec)
    for colour in ("red", "green"):
        post(peer, "q", "a.b", "b", colour=colour)
    assert receiver.receive() == ["a.b"] and applied_filters(receiver) == spec


def test_queue_ignores_headers_filter(world: World) -> None:
    peer = world.connect()
    receiver = attach(peer, address="q", filter=filters(by_headers("any")))
    post(peer, "q", "a")
    assert receiver.receive() == ["a"] and applied_filters(receiver) == {}


def test_skipped_messages_keep_their_position(world: World) -> None:
    peer = world.connect()
    post(peer, "q", "a", "b", "c")
    chosen = attach(peer, address="q", filter=filters("b"), credit=1)
    chosen.dispose(chosen.take(), Modified(delivery_failed=True))
    chosen.detach()
    assert attach(peer, address="q").receive() == ["a", "b+1", "c"]


# --- Subscription queues


def test_private_subscription_is_per_container(world: World, peer: Peer) -> None:
    other = world.connect("other")
    for each in (peer, other):
        durable(each, "name", HEADERS, capabilities=())
    names = {view.queue for view in world.broker.subscriptions()}
    assert names == {"jmsish.subscription.durable/client/name", "jmsish.subscription.durable/other/name"}


@pytest.mark.parametrize("is_global", [True, False])
@pytest.mark.parametrize("type", [FANOUT, TOPIC])
def test_shared_subscription_is_per_container_or_global(world: World, peer: Peer, type: str, is_global: bool) -> None:
    other = world.connect("other")
    readers = [shared(each, "name|1", type, is_global=is_global) for each in (peer, other)]
    post(peer, type, "m1", "m2")
    taken = [reader.receive() for reader in readers]
    assert sorted(taken[0] + taken[1]) == sorted(["m1", "m2"] * (1 if is_global else 2))
    assert len(world.broker.subscriptions()) == (1 if is_global else 2)
    for reader in readers:
        assert ("global" in reader.link.remote_source.capabilities) == is_global
        assert "shared" in reader.link.remote_source.capabilities


@pytest.mark.parametrize(("policy", "after_link", "after_session"), [
    ("link-detach", 0, 0), ("session-end", 1, 0), ("connection-close", 1, 1), ("never", 1, 1),
])  # fmt: skip
@pytest.mark.parametrize("type", TYPES)
def test_subscription_follows_expiry_policy(
    world: World, peer: Peer, type: str, policy: str, after_link: int, after_session: int
) -> None:
    session = peer.begin()
    receiver = attach(peer, "link", session=session, address=type, expiry_policy=policy, credit=0)
    receiver.detach(closed=False)
    assert len(world.broker.subscriptions()) == after_link
    session.end()
    world.run()
    assert len(world.broker.subscriptions()) == after_session
    peer.close()
    assert len(world.broker.subscriptions()) == (policy == "never")


def test_timeout_delays_expiry(world: World, peer: Peer) -> None:
    attach(peer, "link", address=FANOUT, expiry_policy="link-detach", timeout=10).detach(closed=False)
    world.advance(9)
    assert len(world.broker.subscriptions()) == 1
    world.advance(2)
    assert world.broker.subscriptions() == [] and bound(world, FANOUT) == []


def test_private_subscription_in_use_is_locked(world: World, peer: Peer) -> None:
    durable(peer, "name", DIRECT, capabilities=())
    assert condition(durable(world.connect("client"), "name", DIRECT, capabilities=())) == "amqp:resource-locked"


@pytest.mark.parametrize(("type", "first", "second"), [
    (TOPIC, by_topic("a"), by_topic("b")), (TOPIC, "a", None),
    (DIRECT, Described(CODES[DIRECT], "a"), "b"),
    (HEADERS, by_headers("all", n=1), by_headers("any", n=1)),
    (HEADERS, by_headers("all", n=1), None),
])  # fmt: skip
def test_reattach_with_different_filters(world: World, peer: Peer, type: str, first: Any, second: Any) -> None:
    """An idle subscription is recreated empty. An active one is locked."""
    other, specs = world.connect("client"), [None if spec is None else filters(spec) for spec in (first, second)]
    reader = durable(peer, "name", type, capabilities=(), filter=specs[0], credit=0)
    post(peer, type, "a", n=1)
    assert only_subscription(world).depth == 1
    again = durable(other, "name", type, capabilities=(), filter=specs[1])
    assert condition(again) == "amqp:resource-locked" and only_subscription(world).depth == 1
    reader.detach(closed=False)
    assert (
        durable(other, "name", type, capabilities=(), filter=specs[1]).receive() == []
        and only_subscription(world).depth == 0
    )
    assert len(bound(world, type)) == 1


@pytest.mark.parametrize(("type", "first", "second"), [
    (TOPIC, by_topic("#.*"), "*.#"), (DIRECT, by_topic("a"), Described(SYMBOLS[DIRECT], "a")),
    (TOPIC, None, "#"), (HEADERS, None, Described(CODES[HEADERS], {"x-match": "ALL", "x-y": 1})),
    (HEADERS, by_headers("all", n=1), by_headers("all", n=Byte(1))),
])  # fmt: skip
def test_equivalent_filters_resume_subscription(world: World, peer: Peer, type: str, first: Any, second: Any) -> None:
    specs = [None if spec is None else filters(spec) for spec in (first, second)]
    durable(peer, "name", type, capabilities=(), filter=specs[0], credit=0).detach(closed=False)
    post(peer, type, "a", n=1)
    assert durable(peer, "name", type, capabilities=(), filter=specs[1]).receive() == ["a"]


def test_active_shared_subscription_rejects_other_filters(world: World, peer: Peer) -> None:
    shared(peer, "name|1", TOPIC, filter=filters("a"))
    refused = shared(peer, "name|2", TOPIC, filter=filters("b"))
    assert condition(refused) == "amqp:precondition-failed" and "'topic/b'" in str(refused.error)


def test_unsubscribe_fails_while_others_consume(world: World, peer: Peer) -> None:
    readers = [durable(peer, f"name|{number}", FANOUT, capabilities=("shared",), credit=0) for number in range(2)]
    readers[0].detach()
    assert condition(readers[0]) == "amqp:resource-locked" and len(world.broker.subscriptions()) == 1
    readers[1].detach()
    assert condition(readers[1]) is None and world.broker.subscriptions() == []


def test_null_source_lookup_returns_filters(world: World, peer: Peer) -> None:
    spec = filters(by_headers("any", n=1))
    durable(peer, "name", HEADERS, capabilities=(), filter=spec).detach(closed=False)
    source = look_up(peer, "name").link.remote_source
    assert source.address == HEADERS and source.filter == spec


@pytest.mark.parametrize("settled", [True, False])
def test_requested_settle_mode_is_used(peer: Peer, settled: bool) -> None:
    receiver = attach(peer, address=FANOUT, link={"snd_settle_mode": 1 if settled else 0})
    post(peer, FANOUT, "m1")
    (delivery,) = receiver.take()
    assert delivery.remote_settled == settled


# --- Capabilities


@pytest.mark.parametrize(("address", "granted"), [
    ("topic", {"topic", "legacy-amqp-topic-binding", "create-on-demand"}),
    ("direct/a", {"topic", "legacy-amqp-direct-binding", "create-on-demand"}),
    ("headers", {"topic", "legacy-amqp-headers-binding", "create-on-demand"}),
    ("amq.fanout", {"topic", "durable", "create-on-demand"}), ("q", {"queue", "create-on-demand"}),
    ("kept", {"queue", "durable", "create-on-demand"}),
])  # fmt: skip
def test_only_applicable_capabilities_are_echoed(world: World, peer: Peer, address: str, granted: set[str]) -> None:
    world.broker.declare_queue("kept", durable=True)
    requested = ("create-on-demand", "durable", "legacy-amqp-direct-binding", "legacy-amqp-topic-binding",
             "legacy-amqp-headers-binding", "unheard-of", "queue" if "queue" in granted else "topic")  # fmt: skip
    receiver = attach(peer, address=address, capabilities=requested)
    sender = peer.sender(target=Target(address=address, capabilities=requested))
    assert set(receiver.link.remote_source.capabilities) == granted == set(sender.link.remote_target.capabilities)


# --- Exchange deletion


@pytest.mark.parametrize("type", TYPES)
def test_exchange_deletion_detaches_its_links(world: World, peer: Peer, type: str) -> None:
    world.broker.declare_queue("plain")
    world.broker.exchange(type).bind("plain", "", {"x-match": "all"} if type == HEADERS else None)
    ends = [peer.sender(type), peer.sender(f"{type}/k"), attach(peer, address=type),
            durable(peer, "name", type, capabilities=()), shared(peer, "s", type)]  # fmt: skip
    relay, bystander = peer.sender(None), attach(peer, address="plain")
    world.broker.delete_exchange(type)
    world.broker.step()
    world.run()
    assert [condition(end) for end in ends] == ["amqp:resource-deleted"] * 5
    assert {str(end.error.description) for end in ends if end.error} == {f"the exchange {type!r} was deleted"}
    assert not relay.detached and not bystander.detached and world.broker.subscriptions() == []


def test_deleting_secondary_exchange_keeps_subscription(world: World, peer: Peer) -> None:
    receiver = attach(peer, address=FANOUT)
    world.broker.exchange(DIRECT).bind(only_subscription(world).queue, "k")
    world.broker.delete_exchange(DIRECT)
    world.broker.step()
    world.run()
    assert not receiver.detached and len(world.broker.subscriptions()) == 1


# --- Unroutable messages


@pytest.fixture
def strict(world: World) -> Peer:
    for name in ("discard", "reject", "release"):
        world.broker.declare_exchange(name, "fanout", unroutable=name)
    return world.connect()


def unroutable_sender(peer: Peer, exchange: str, *capabilities: str, **options: Any) -> Any:
    return peer.sender(target=Target(address=exchange, capabilities=capabilities), **options)


@pytest.mark.parametrize(("exchange", "requested", "outcome"), [
    ("discard", (), "accepted"), ("discard", ("REJECT_UNROUTABLE",), "rejected"),
    ("reject", (), "rejected"), ("reject", ("DISCARD_UNROUTABLE",), "accepted"),
    ("release", (), "released"), ("release", ("DISCARD_UNROUTABLE",), "accepted"),
    ("release", ("REJECT_UNROUTABLE",), "rejected"), ("discard", ("DISCARD_UNROUTABLE",), "accepted"),
    ("reject", ("DISCARD_UNROUTABLE", "REJECT_UNROUTABLE"), "rejected"),
    ("discard", ("DISCARD_UNROUTABLE", "REJECT_UNROUTABLE"), "accepted"),
])  # fmt: skip
def test_link_capability_overrides_unroutable_policy(
    world: World, strict: Peer, exchange: str, requested: tuple[str, ...], outcome: str
) -> None:
    sender = unroutable_sender(strict, exchange, *requested)
    result = sender.transfer(keyed("m1", "the.key"))
    world.run()
    (state,) = result
    assert type(state).__name__.lower() == outcome
    if isinstance(state, Rejected):
        assert state.error is not None and state.error.condition == "amqp:not-found"
        assert "the.key" in str(state.error.description)
    view = world.broker.exchange(exchange)
    assert (view.dropped, view.rejected, view.released) == tuple(
        int(outcome == each) for each in ("accepted", "rejected", "released")
    )
    assert list(sender.link.remote_target.capabilities) == (list(requested) if len(requested) == 1 else [])


def test_queue_ignores_unroutable_capabilities(strict: Peer) -> None:
    assert list(unroutable_sender(strict, "q", "REJECT_UNROUTABLE").link.remote_target.capabilities) == []


def test_jms_topic_honours_reject_unroutable(world: World, strict: Peer) -> None:
    sender = unroutable_sender(strict, "news", "topic", "REJECT_UNROUTABLE")
    assert set(sender.link.remote_target.capabilities) == {"topic", "REJECT_UNROUTABLE"}
    assert isinstance(sender.send("m1")[0][0], Rejected)
    subscriber(strict, "news")
    assert sender.send("m2") == [[ACCEPTED]]


def test_anonymous_relay_honours_reject_unroutable(world: World, strict: Peer) -> None:
    relay = strict.sender(target=Target(capabilities=("REJECT_UNROUTABLE",)))
    assert list(relay.link.remote_target.capabilities) == ["REJECT_UNROUTABLE"]
    states = [relay.transfer(properties(NULL, NULL, encode_string(to)) + message("m")) for to in ("discard", "q")]
    world.run()
    assert isinstance(states[0][0], Rejected) and states[1] == [ACCEPTED]


def test_alternate_precedes_reject_unroutable(world: World, strict: Peer) -> None:
    world.broker.declare_queue("q")
    world.broker.declare_exchange("alternate", "fanout").bind("q")
    world.broker.declare_exchange("discard", "fanout", alternate="alternate")
    assert unroutable_sender(strict, "discard", "REJECT_UNROUTABLE").send("m1") == [[ACCEPTED]]
    assert world.bodies("q") == ["m1"]


def test_unroutable_detaches_if_rejected_is_unsupported(strict: Peer) -> None:
    source = Source(address="here", outcomes=("amqp:accepted:list",))
    sender = unroutable_sender(strict, "discard", "REJECT_UNROUTABLE", source=source)
    sender.transfer(keyed("m1", "the.key"))
    strict.world.run()
    assert condition(sender) == "amqp:not-found" and "the.key" in str(sender.error.description)


def test_presettled_unroutable_detaches_link(strict: Peer) -> None:
    sender = unroutable_sender(strict, "discard", "REJECT_UNROUTABLE")
    sender.send("m1", settled=True)
    assert condition(sender) == "amqp:not-found"


def test_presettled_unroutable_fails_commit(world: World, strict: Peer) -> None:
    controller, sender = strict.controller(), unroutable_sender(strict, "discard", "REJECT_UNROUTABLE")
    txn = controller.declare()
    strict.sender("q").send("m0", state=in_transaction(txn))
    sender.send("m1", settled=True, state=in_transaction(txn))
    assert not sender.detached and controller.commit(txn) == "amqp:transaction:rollback"
    assert world.bodies("q") == []


@pytest.mark.parametrize(("requested", "outcome"), [("DISCARD_UNROUTABLE", ACCEPTED), ("REJECT_UNROUTABLE", Rejected)])
def test_unroutable_post_gets_transactional_outcome(strict: Peer, requested: str, outcome: Any) -> None:
    controller = strict.controller()
    txn = controller.declare()
    ((state, *_),) = unroutable_sender(strict, "release", requested).send("m1", state=in_transaction(txn))
    assert isinstance(state, TransactionalState)
    assert state.outcome == outcome if outcome is ACCEPTED else isinstance(state.outcome, outcome)
    assert controller.commit(txn) is None


def test_release_policy_releases_unroutable(strict: Peer) -> None:
    assert strict.sender("release").send("m1") == [[RELEASED]]


@pytest.mark.parametrize("type", TYPES)
def test_one_full_queue_rejects_for_all(world: World, peer: Peer, type: str) -> None:
    readers = [durable(peer, name, type, capabilities=(), credit=0) for name in ("one", "two")]
    world.broker.declare_queue("jmsish.subscription.durable/client/two", max_messages=1)
    first, second = post(peer, type, None, None)
    assert first == [ACCEPTED] and isinstance(second[0], Rejected)
    assert second[0].error is not None and second[0].error.condition == "amqp:resource-limit-exceeded"
    assert [len(reader.receive(5)) for reader in readers] == [1, 1]


def test_bindings_are_evaluated_at_transfer(world: World, peer: Peer) -> None:
    controller = peer.controller()
    txn = controller.declare()
    publisher(peer, HEADERS).send("m1", state=in_transaction(txn))
    late = attach(peer, address=HEADERS)
    assert controller.commit(txn) is None and late.receive() == []


# --- Frozen exchanges


@pytest.mark.parametrize("type", TYPES)
def test_attach_to_frozen_exchange_waits_for_thaw(type: str) -> None:
    world = FreezeWorld()
    world.exchange("x", type)
    spec = {
        DIRECT: filters("a"), TOPIC: filters("a.#"), HEADERS: filters(by_headers("all")),
    }.get(type)  # fmt: skip
    freeze, peer = world.held("x"), world.connect()
    receiver = attach(peer, address="x/b", filter=spec)
    sender = peer.sender("x")
    assert receiver.link.remote_source is None and world.bound() == [] and not sender.detached
    world.thaw(freeze)
    states = [sender.transfer(keyed(key, key)) for key in ("a", "b")]
    world.run()
    assert states == [[ACCEPTED]] * 2
    assert receiver.receive() == ["a", "b"] and applied_filters(receiver) == (spec or {})
