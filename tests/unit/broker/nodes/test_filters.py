"""Source filters and consumer priority. The attach reply lists exactly the filters that are applied."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec import encode, encode_described, encode_map, encode_string
from jmsish.codec.states import Modified
from jmsish.types import Described, Symbol, ULong
from tests.support.broker.pubsub import (
    NO_LOCAL_CODE,
    SELECTOR_CODE,
    applied_filters,
    attach,
    condition,
    durable,
    no_local,
    only_subscription,
    publisher,
    selector,
    shared,
    shared_durable,
    subscriber,
)
from tests.support.broker.world import World, message

SELECTOR_FORMS = [
    SELECTOR_CODE, Symbol("apache.org:selector-filter:string"), Symbol("apache.org:jms-selector-filter:string"),
]  # fmt: skip
NO_LOCAL_FORMS = [
    NO_LOCAL_CODE, Symbol("apache.org:no-local-filter:list"), Symbol("apache.org:jms-no-local-filter:list"),
]  # fmt: skip


def coloured(colour: str) -> bytes:
    """Encode a message with the colour as both its body and a property."""
    payload = message(colour)
    properties = encode_described(0x74, encode_map([encode_string("colour"), encode(colour)]))
    return properties + payload


def send_colours(sender: Any, *colours: str) -> None:
    for colour in colours:
        sender.transfer(coloured(colour))
    sender.world.run()


# --- Selectors


@pytest.mark.parametrize("descriptor", SELECTOR_FORMS)
@pytest.mark.parametrize("key", ["jms-selector", "selector", "anything"])
@pytest.mark.parametrize("kind", ["queue", "topic"])
def test_selector_is_recognised_by_descriptor_and_echoed(world: World, descriptor: Any, key: str, kind: str) -> None:
    peer = world.connect()
    requested = {Symbol(key): Described(descriptor, "colour = 'red'")}
    receiver = attach(peer, address="d", capabilities=(kind,), filter=requested)
    send_colours(publisher(peer, "d") if kind == "topic" else peer.sender("d"), "red", "green", "red")
    assert receiver.receive() == ["red", "red"]
    assert applied_filters(receiver) == requested
    (echoed,) = applied_filters(receiver).values()
    assert type(echoed.descriptor) is type(descriptor)


def test_subscription_selector_filters_before_enqueue(world: World) -> None:
    peer = world.connect()
    receiver = durable(peer, filter=selector("colour = 'red'"), credit=0)
    send_colours(publisher(peer), "red", "green")
    assert world.broker.queue(only_subscription(world).queue).enqueued == 1
    assert only_subscription(world).selector == "colour = 'red'"
    assert receiver.receive(10) == ["red"]
    exchange = world.broker.exchange("amq.topic")
    assert (exchange.received, exchange.routed, exchange.dropped) == (2, 1, 1)


def test_browser_applies_selector(world: World) -> None:
    peer = world.connect()
    send_colours(peer.sender("q"), "red", "green", "red")
    browser = attach(peer, address="q", distribution_mode="copy", filter=selector("colour = 'red'"))
    assert browser.receive() == ["red", "red"] and applied_filters(browser) == selector("colour = 'red'")
    assert world.depth("q") == (3, 0)


def test_selector_can_use_delivery_count(world: World) -> None:
    peer = world.connect()
    plain = attach(peer, address="q", credit=1)
    peer.sender("q").send("m1")
    again = attach(peer, address="q", filter=selector("JMSXDeliveryCount > 1"))
    assert again.receive() == []
    plain.dispose(plain.take(), Modified(delivery_failed=True))
    assert again.receive() == ["m1+1"]


@pytest.mark.parametrize(
    ("text", "fragment"),
    [("colour = ", "colour = "), ("(" * 10_000, None), ("a = 'x" + "y" * 100_000, None),
     (7, "must be a string"), (None, "must be a string"), ([], "must be a string")],
)  # fmt: skip
@pytest.mark.parametrize("kind", ["queue", "topic"])
def test_invalid_selector_is_rejected(world: World, text: Any, fragment: str | None, kind: str) -> None:
    world.broker.declare_queue("d")
    refused = attach(world.connect(), address="d", capabilities=(kind,), filter=selector(text))
    assert condition(refused) == "amqp:invalid-field"
    assert refused.error is not None and refused.error.info == {"field": "filter"}
    assert fragment is None or fragment in str(refused.error.description)
    assert world.broker.subscriptions() == [] and world.broker.queue("d").consumer_count == 0


def test_invalid_selector_creates_no_node(world: World) -> None:
    peer = world.connect()
    for requested in ({"address": "new"}, {"dynamic": True}, {"dynamic": True, "capabilities": ("temporary-topic",)}):
        assert condition(attach(peer, filter=selector("= 1"), **requested)) == "amqp:invalid-field"
    assert world.broker.queues() == [] and len(world.broker.exchanges()) == 4


@pytest.mark.parametrize("text", ["", "   "])
def test_blank_selector_matches_everything(world: World, text: str) -> None:
    peer = world.connect()
    receiver = subscriber(peer, filter=selector(text))
    publisher(peer).send("m1")
    assert receiver.receive() == ["m1"] and only_subscription(world).selector is None


def test_first_selector_wins(world: World) -> None:
    peer = world.connect()
    first, second = Described(SELECTOR_CODE, "colour = 'red'"), Described(SELECTOR_CODE, "colour = 'green'")
    receiver = subscriber(peer, filter={Symbol("a"): first, Symbol("b"): second})
    send_colours(publisher(peer), "red", "green")
    assert receiver.receive() == ["red"] and applied_filters(receiver) == {"a": first}


# --- Unknown filters


@pytest.mark.parametrize("value", [
    Symbol("colour"), Described(ULong(0x0000468C00000005), "xquery"), Described(Symbol("example:filter"), "x"),
    Described(3.5, "x"), None, 7,
])  # fmt: skip
@pytest.mark.parametrize("kind", ["queue", "topic"])
def test_unknown_filter_is_ignored(world: World, value: Any, kind: str) -> None:
    receiver = attach(world.connect(), address="d", capabilities=(kind,), filter={Symbol("f"): value})
    assert not receiver.detached and applied_filters(receiver) == {}


# --- no-local


@pytest.mark.parametrize("descriptor", NO_LOCAL_FORMS)
@pytest.mark.parametrize("value", ["NoLocalFilter{}", [], None, True])
def test_no_local_accepts_any_value(world: World, descriptor: Any, value: Any) -> None:
    peer, other = world.connect(), world.connect()
    receiver = subscriber(peer, filter=no_local(value, descriptor))
    publisher(peer).send("mine")
    publisher(other).send("theirs")
    assert receiver.receive() == ["theirs"]
    assert applied_filters(receiver) == no_local(value, descriptor) and only_subscription(world).no_local


def test_queue_ignores_no_local(world: World) -> None:
    peer = world.connect()
    receiver = attach(peer, address="q", filter={**no_local(), **selector("colour = 'red'")})
    send_colours(peer.sender("q"), "red")
    assert receiver.receive() == ["red"] and applied_filters(receiver) == selector("colour = 'red'")


@pytest.mark.parametrize("attach_shared", [shared, shared_durable])
def test_shared_subscription_ignores_no_local(world: World, attach_shared: Any) -> None:
    peer = world.connect()
    receiver = attach_shared(peer, filter=no_local())
    publisher(peer).send("mine")
    assert receiver.receive() == ["mine"] and applied_filters(receiver) == {}


def test_non_durable_no_local_is_per_connection(world: World) -> None:
    peer, same = world.connect("client"), world.connect("client")
    receiver = subscriber(peer, filter=no_local())
    publisher(peer).send("mine")
    publisher(same).send("of my other connection")
    relay = peer.sender(None)
    assert receiver.receive() == ["of my other connection"] and not relay.detached


def test_durable_no_local_is_per_client_id(world: World) -> None:
    peer, same, other = world.connect("client"), world.connect("client"), world.connect("other")
    receiver = durable(peer, filter=no_local())
    for number, publishing in enumerate((peer, same, other)):
        publisher(publishing).send(f"m{number}")
    assert receiver.receive() == ["m2"]
    receiver.detach(closed=False)
    peer.close()
    publisher(same).send("m3")
    publisher(other).send("m4")
    again = world.connect("client")
    assert durable(again, filter=no_local(), credit=0).receive(10)[-1] == "m4"
    assert world.broker.queue(only_subscription(world).queue).enqueued == 2


def test_no_local_with_selector(world: World) -> None:
    peer, other = world.connect(), world.connect()
    requested = {**no_local(), **selector("colour = 'red'")}
    receiver = subscriber(peer, filter=requested)
    for sender in (publisher(peer), publisher(other)):
        send_colours(sender, "red", "green")
    assert receiver.receive() == ["red"] and applied_filters(receiver) == requested


# --- Consumer priority


@pytest.mark.parametrize("name", ["priority", "rabbitmq:priority"])
def test_priority_comes_from_link_property(world: World, name: str) -> None:
    peer = world.connect()
    default = attach(peer, address="q", credit=10)
    high = attach(peer, address="q", credit=2, link={"properties": {Symbol(name): 5}})
    low = attach(peer, address="q", credit=10, link={"properties": {Symbol(name): -1}})
    peer.sender("q").send("m1", "m2", "m3")
    assert (high.receive(), default.receive(), low.receive()) == (["m1", "m2"], ["m3"], [])


@pytest.mark.parametrize("value", ["5", True, 5.0, None])
def test_non_integer_priority_is_ignored(world: World, value: Any) -> None:
    peer = world.connect()
    default = attach(peer, address="q", credit=10)
    invalid = attach(peer, address="q", credit=10, link={"properties": {Symbol("priority"): value}})
    peer.sender("q").send("m1", "m2")
    assert default.receive() == ["m1"] and invalid.receive() == ["m2"]
