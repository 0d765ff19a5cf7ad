"""Topics and subscriptions, attached the way Qpid JMS attaches them."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.types import Described, Symbol, UInt, ULong
from tests.support.protocol.frames import RECEIVER, SENDER, Frame, Raw, composite
from tests.support.protocol.raw import error, like, symbol_list
from tests.support.protocol.steps import ALL_OUTCOMES, BrokerUnderTest, Client, body_of

SELECTOR = Described(ULong(0x0000468C00000004), "TRUE")
NO_LOCAL = Described(ULong(0x0000468C00000003), "NoLocalFilter{}")
DELETE_ON_CLOSE = {Symbol("lifetime-policy"): Described(ULong(0x2B), [])}
MODIFIED_FAILED = composite("modified", delivery_failed=True)


def source(topic: str, *, durable: bool = False, shared: tuple[str, ...] = (), **fields: Any) -> Raw:
    """Build the source that Qpid JMS sends for a subscription."""
    durability: dict[str, Any] = {"expiry_policy": "link-detach"}
    if durable:
        durability = {"durable": UInt(2), "expiry_policy": "never", "distribution_mode": "copy"}
    return composite(
        "source", address=topic, outcomes=ALL_OUTCOMES, default_outcome=MODIFIED_FAILED,
        capabilities=["topic", *shared], **durability, **fields,
    )  # fmt: skip


def subscribe(client: Client, name: str, topic: str, handle: int = 0, *, credit: int = 10, **options: Any) -> Frame:
    client.attach_receiver(None, handle, name=name, source=source(topic, **options))
    attached = client.expect("attach", role=SENDER, name=name, source=...)
    if credit:
        client.flow(handle, link_credit=credit, delivery_count=0)
    return attached


def publish(server: BrokerUnderTest, topic: str, *bodies: str) -> None:
    client = server.client()
    client.sender(None, target=composite("target", address=topic, capabilities="topic"))
    for body in bodies:
        client.transfer(body, settled=True)
    client.close()


def look_up(client: Client, name: str, handle: int = 0, *, desired: list[str] | None = None) -> Frame:
    """Look up a subscription by attaching its first link name with a null source."""
    client.attach_receiver(None, handle, name=name, source=None, desired_capabilities=desired)
    return client.expect("attach", role=SENDER, name=name)


def test_non_durable_subscription_ends_with_its_link(client: Client, server: BrokerUnderTest) -> None:
    attached = subscribe(client, "qpid-jms:receiver:1:1:1:topic", server.queue)
    assert like("source", address=server.queue, expiry_policy="link-detach", capabilities=symbol_list("topic"))(
        attached.source
    )
    publish(server, server.queue, "m1", "m2")
    assert [body_of(client.take().payload) for _ in range(2)] == ["m1", "m2"]
    client.dispose(0, 1)
    client.detach()
    publish(server, server.queue, "m3")
    subscribe(client, "qpid-jms:receiver:1:1:2:topic", server.queue)
    publish(server, server.queue, "m4")
    assert body_of(client.take().payload) == "m4"


def test_durable_subscription_keeps_messages_while_offline(server: BrokerUnderTest) -> None:
    client = server.client()
    attached = subscribe(client, "sub", server.queue, durable=True)
    assert like("source", durable=2, expiry_policy="never", distribution_mode="copy")(attached.source)
    client.detach(closed=False)
    client.close()
    publish(server, server.queue, "m1")
    reconnected = server.peer()
    reconnected.open(container_id=client.name)
    reconnected.begin()
    subscribe(reconnected, "sub", server.queue, durable=True)
    assert body_of(reconnected.take().payload) == "m1"
    reconnected.dispose(0)
    reconnected.detach()


@pytest.mark.parametrize(("names", "desired", "shared"), [
    (["sub", "sub|2"], None, ("shared",)),
    (["sub|global", "sub|global2"], ["shared", "global"], ("shared", "global")),
])  # fmt: skip
def test_shared_durable_subscription_lifecycle(
    client: Client, server: BrokerUnderTest, names: list[str], desired: list[str] | None, shared: tuple[str, ...]
) -> None:
    names = [server.queue + name for name in names]
    for handle, name in enumerate(names):
        subscribe(client, name, server.queue, handle, durable=True, shared=shared)
    publish(server, server.queue, "m1", "m2")
    taken = [client.take() for _ in range(2)]
    assert sorted(frame.handle for frame in taken) == [0, 1]
    client.dispose(0, 1)
    for handle in (0, 1):
        client.detach(handle, closed=False)
    found = look_up(client, names[0], 2, desired=desired)
    assert like("source", address=server.queue, durable=2, expiry_policy="never")(found.source)
    client.detach(2)
    missing = look_up(client, names[0], 3, desired=desired)
    assert missing.source is None
    client.expect("detach", closed=True, error=error("amqp:not-found"))


def test_lookup_of_unknown_subscription_is_refused(client: Client) -> None:
    assert look_up(client, "nobody").source is None
    client.expect("detach", closed=True, error=error("amqp:not-found"))


def test_unsubscribe_is_refused_while_in_use(client: Client, server: BrokerUnderTest) -> None:
    subscribe(client, "sub|global", server.queue, durable=True, shared=("shared", "global"))
    other = server.client()
    assert look_up(other, "sub|global", desired=["shared", "global"]).source is not None
    other.send_frame("detach", other.channel, handle=0, closed=True)
    other.expect("detach", closed=True, error=error("amqp:resource-locked"))
    client.detach()


def test_unshared_subscription_refuses_a_second_consumer(client: Client, server: BrokerUnderTest) -> None:
    subscribe(client, "sub", server.queue, durable=True)
    other = server.peer()
    other.open(container_id=client.name)
    other.begin()
    other.attach_receiver(None, name="sub", source=source(server.queue, durable=True))
    other.expect("attach", role=SENDER, source=None)
    other.expect("detach", closed=True, error=error("amqp:resource-locked"))
    client.detach()


@pytest.mark.parametrize("requested", [
    {"jms-selector": SELECTOR, "no-local": NO_LOCAL},
    {"selector": Described(Symbol("apache.org:selector-filter:string"), "TRUE")},
    {"x": Described(Symbol("apache.org:no-local-filter:list"), [])},
])  # fmt: skip
def test_only_supported_filters_are_echoed(client: Client, server: BrokerUnderTest, requested: dict[str, Any]) -> None:
    unknown = {"unknown": Described(Symbol("example:unknown-filter"), "x")}
    attached = subscribe(client, "link", server.queue, filter={**requested, **unknown})
    granted = attached.source.fields["filter"]
    assert granted == requested
    assert [type(value.descriptor) for value in granted.values()] == [
        type(item.descriptor) for item in requested.values()
    ]


def test_invalid_selector_is_refused(client: Client, server: BrokerUnderTest) -> None:
    requested = {"jms-selector": Described(ULong(0x0000468C00000004), "= 1")}
    client.attach_receiver(None, source=source(server.queue, filter=requested))
    client.expect("attach", role=SENDER, source=None)
    client.expect("detach", closed=True, error=error("amqp:invalid-field"))


def test_temporary_topic_lifecycle(client: Client, server: BrokerUnderTest) -> None:
    target = composite(
        "target", dynamic=True, capabilities="temporary-topic", expiry_policy="link-detach",
        dynamic_node_properties=DELETE_ON_CLOSE,
    )  # fmt: skip
    client.attach_sender(None, name="qpid-jms:temp-topic-creator:ID:1", target=target)
    created = client.expect("attach", role=RECEIVER).target
    assert like("target", address=..., dynamic=True, capabilities=symbol_list("temporary-topic"))(created)
    client.expect("flow")
    client.attach_receiver(None, 1, name="reader", source=source(created.address))
    client.expect("attach", role=SENDER, source=...)
    client.flow(1, link_credit=10, delivery_count=0)
    publish(server, created.address, "m1")
    assert body_of(client.take().payload) == "m1"
    other = server.client()
    other.attach_receiver(None, source=source(created.address))
    other.expect("attach", source=None)
    other.expect("detach", closed=True)
    client.dispose(0)
    client.send_frame("detach", client.channel, handle=1, closed=True)
    client.expect("detach", closed=True)
    client.detach()
    other.attach_sender(None, 1, name="late", target=composite("target", address=created.address, capabilities="topic"))
    other.expect("attach", target=None)
    other.expect("detach", closed=True, error=error("amqp:not-found"))


def test_connections_share_a_subscription_by_link_name(client: Client, server: BrokerUnderTest) -> None:
    """Qpid C++ clients set the `shared` capability but add no suffix to the link name."""
    server.require_bundled("other brokers require Qpid JMS link names")
    other = server.client()
    for item in (client, other):
        subscribe(item, server.queue + "sub", server.queue, durable=True, shared=("shared", "global"))
    publish(server, server.queue, "m1", "m2")
    taken = [body_of(item.take().payload) for item in (client, other)]
    assert sorted(taken) == ["m1", "m2"]


@pytest.mark.parametrize("name", ["share:group:prices", "prices", "private:app:prices"])
def test_link_name_alone_does_not_share_a_subscription(client: Client, server: BrokerUnderTest, name: str) -> None:
    """IBM MQ shares by link name and treats a bare address as a topic. This broker does neither."""
    server.require_bundled("link name conventions are broker-specific")
    for item in (client, other := server.client()):
        subscribe(item, name, server.queue)
    publish(server, server.queue, "m1")
    assert [body_of(item.take().payload) for item in (client, other)] == ["m1", "m1"]
    server.put("m2", queue="plain." + server.queue)
    assert server.take("plain." + server.queue) == ["m2"]
