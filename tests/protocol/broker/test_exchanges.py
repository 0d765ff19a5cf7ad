"""Links to exchanges: addresses, binding filters, dynamic exchanges and unroutable messages.

The filters follow the conventions of the Qpid C++ broker.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest

from jmsish.codec import encode, encode_described, encode_list, encode_map, encode_string
from jmsish.codec.message import ReceivedMessage
from jmsish.types import Described, Symbol, ULong
from tests.support.protocol.frames import RECEIVER, SENDER, Frame, composite
from tests.support.protocol.raw import error, like, symbol_list
from tests.support.protocol.steps import (
    ACCEPTED_ONLY,
    EXTERNAL_TARGET,
    WITH_REJECTED,
    BrokerUnderTest,
    Client,
    body_of,
    in_transaction,
    message,
)

DIRECT, TOPIC, HEADERS = (ULong(0x0000468C00000000 + number) for number in range(3))
DIRECT_NAME, TOPIC_NAME = (
    Symbol(f"apache.org:legacy-amqp-{type}-binding:string") for type in ("direct", "topic")
)  # fmt: skip
HEADERS_NAME = Symbol("apache.org:legacy-amqp-headers-binding:map")


pytestmark = pytest.mark.skipif(bool(EXTERNAL_TARGET), reason="bundled broker only: exchanges are broker-specific")


def keyed(body: str, key: str | None = None, **headers: Any) -> bytes:
    """Encode a message with a subject and application properties."""
    subject = b"\x40" if key is None else encode_string(key)
    section = encode_described(0x73, encode_list([b"\x40", b"\x40", b"\x40", subject]))
    pairs = [item for name, value in headers.items() for item in (encode_string(name), encode(value))]
    return section + (encode_described(0x74, encode_map(pairs)) if headers else b"") + message(body)


def listen(client: Client, address: str, handle: int = 0, **fields: Any) -> Mapping[str, Any]:
    """Attach a receiver with credit and return the filters that the broker echoed."""
    source = composite("source", address=address, **fields)
    client.attach_receiver(None, handle, name=f"reader-{handle}", source=source)
    attached = client.expect("attach", role=SENDER, source=like("source", address=address))
    client.flow(handle, link_credit=100, delivery_count=0)
    granted: Mapping[str, Any] | None = attached.source.fields.get("filter")
    return granted or {}


def publish(server: BrokerUnderTest, address: str, *payloads: bytes) -> None:
    """Send the payloads and wait until each is settled."""
    client = server.client()
    client.sender(address)
    for payload in payloads:
        number = client.transfer(payload)
        client.expect("disposition", skip=("flow",), role=RECEIVER, first=number, settled=True)
    client.close()


def receive_exactly(client: Client, count: int) -> list[Any]:
    """Receive `count` bodies, then drain to check that no more are available."""
    bodies = [body_of(client.take().payload) for _ in range(count)]
    client.flow(0, link_credit=100, delivery_count=count, drain=True)
    client.expect("flow", handle=0, link_credit=0)
    return bodies


def expect_refused_attach(client: Client, condition: str, **pattern: Any) -> Frame:
    """Expect an attach with a null terminus, followed by a detach with the error."""
    response = client.expect("attach")
    assert (response.target if response.role == RECEIVER else response.source) is None
    return client.expect("detach", closed=True, error=error(condition, **pattern))


@pytest.mark.parametrize(("requested", "granted"), [
    ({"f": Described(TOPIC, "a.*")}, {"f": Described(TOPIC, "a.*")}),
    ({"f": Described(TOPIC_NAME, "a.*")}, {"f": Described(TOPIC_NAME, "a.*")}),
    ({"f": "a.*"}, {"f": "a.*"}),
    ({"f": Described(TOPIC, "a.*"), "g": Described(TOPIC, "b")}, {"f": Described(TOPIC, "a.*")}),
    ({"f": Described(DIRECT, "a.*"), "g": "a.*"}, {"g": "a.*"}),
])  # fmt: skip
@pytest.mark.tcp
def test_filter_binds_to_topic_exchange(
    client: Client, server: BrokerUnderTest, requested: dict[str, Any], granted: dict[str, Any]
) -> None:
    assert listen(client, "amq.topic", filter=requested) == granted
    publish(server, "amq.topic", keyed("m1", "a.b"), keyed("m2", "b"), keyed("m3", "a."), keyed("m4"))
    assert receive_exactly(client, 2) == ["m1", "m3"]


@pytest.mark.parametrize(("requested", "granted"), [
    (Described(DIRECT, "a.*"), Described(DIRECT, "a.*")), ("a.*", "a.*"),
    (Described(DIRECT_NAME, "a.*"), Described(DIRECT_NAME, "a.*")),
    (Described(TOPIC, "a.*"), Described(DIRECT, "a.*")),
    (Described(TOPIC_NAME, "a.*"), Described(DIRECT_NAME, "a.*")),
])  # fmt: skip
@pytest.mark.tcp
def test_filter_binds_to_direct_exchange(client: Client, server: BrokerUnderTest, requested: Any, granted: Any) -> None:
    in_force = listen(client, "amq.direct", filter={"f": requested})
    assert in_force == {"f": granted}
    if isinstance(granted, Described):
        assert type(in_force["f"].descriptor) is type(granted.descriptor)
    publish(server, "amq.direct/a.*", keyed("m1", "a.b"))
    publish(server, "amq.topic", keyed("m2", "a.*"))
    assert receive_exactly(client, 1) == ["m1"]


@pytest.mark.parametrize("descriptor", [HEADERS, HEADERS_NAME])
@pytest.mark.tcp
def test_filter_binds_to_headers_exchange(client: Client, server: BrokerUnderTest, descriptor: Any) -> None:
    requested = {"f": Described(descriptor, {"x-match": "any", "colour": "red", "size": 9})}
    in_force = listen(client, "amq.match", filter=requested)
    assert in_force == requested and type(in_force["f"].descriptor) is type(descriptor)
    publish(server, "amq.match", keyed("m1", colour="red"), keyed("m2", size=ULong(9)), keyed("m3", colour="blue"))
    assert receive_exactly(client, 2) == ["m1", "m2"]


@pytest.mark.parametrize(("address", "granted", "expected"), [
    ("amq.topic", {"default-subject-filter": Described(TOPIC_NAME, "#")}, ["a", "-"]),
    ("amq.direct", {"default-subject-filter": Described(DIRECT_NAME, "")}, ["-"]),
    ("amq.match", {"default-headers-filter": Described(HEADERS_NAME, {"x-match": "all"})}, ["a", "-"]),
    ("amq.fanout", {}, ["a", "-"]),
    ("amq.topic/*", {}, ["a", "-"]), ("amq.direct/a", {}, ["a"]), ("amq.fanout/a", {}, ["a", "-"]),
])  # fmt: skip
def test_default_binding_is_reported_as_a_filter(
    client: Client, server: BrokerUnderTest, address: str, granted: dict[str, Any], expected: list[str]
) -> None:
    assert listen(client, address) == granted
    sender = server.client()
    sender.sender(address.partition("/")[0], target=composite(
        "target", address=address.partition("/")[0], capabilities="DISCARD_UNROUTABLE",
    ))  # fmt: skip
    for payload in (keyed("a", "a"), keyed("-")):
        sender.transfer(payload, settled=True)
    sender.close()
    assert receive_exactly(client, len(expected)) == expected


def test_address_key_and_filter_both_bind(client: Client, server: BrokerUnderTest) -> None:
    requested = {"f": Described(TOPIC, "*.b")}
    assert listen(client, "amq.topic/a.*", filter=requested) == requested
    publish(server, "amq.topic", *(keyed(key, key) for key in ("a.b", "a.c", "c.b", "c.c")))
    assert receive_exactly(client, 3) == ["a.b", "a.c", "c.b"]


def test_target_key_overrides_the_subject(client: Client, server: BrokerUnderTest) -> None:
    listen(client, "amq.direct/fixed")
    publish(server, "amq.direct/fixed", keyed("m1", "another"), keyed("m2"))
    assert receive_exactly(client, 2) == ["m1", "m2"]


@pytest.mark.parametrize(("descriptor", "expected"), [(TOPIC, ["a.a", "a"]), (TOPIC_NAME, ["a.a", "a"]), (DIRECT, [])])
@pytest.mark.parametrize("mode", ["move", "copy"])
@pytest.mark.tcp
def test_subject_filter_on_a_queue(
    client: Client, server: BrokerUnderTest, descriptor: Any, expected: list[str], mode: str
) -> None:
    """Matching `#.a` against `a.a` requires backtracking."""
    publish(server, server.queue, keyed("a.a", "a.a"), keyed("a.b", "a.b"), keyed("a", "a"))
    requested = {"f": Described(descriptor, "#.a")}
    assert listen(client, server.queue, filter=requested, distribution_mode=Symbol(mode)) == requested
    assert receive_exactly(client, len(expected)) == expected


@pytest.mark.parametrize("requested", [
    Described(HEADERS, {"x-match": "all", "nested": {"a": 1}}), Described(HEADERS, {"x-match": "all", "nested": [1]}),
    Described(HEADERS, {"colour": "red"}), Described(HEADERS, []), Described(TOPIC, 7),
    Described(TOPIC, ".".join(["#"] * 10_000)), Described(HEADERS_NAME, {1: 2, "x-match": "all"}),
])  # fmt: skip
@pytest.mark.tcp
def test_invalid_filter_is_refused(client: Client, server: BrokerUnderTest, requested: Any) -> None:
    client.attach_receiver(None, source=composite("source", address="amq.match", filter={"f": requested}))
    expect_refused_attach(client, "amqp:invalid-field", info={"field": "filter"})
    client.attach_receiver("amq.match", 1, name="another")
    client.expect("attach", source=like("source", address="amq.match"))


@pytest.mark.parametrize("type", ["direct", "topic", "fanout", "headers"])
@pytest.mark.tcp
def test_dynamic_exchange_is_deleted_with_its_link(client: Client, server: BrokerUnderTest, type: str) -> None:
    requested = {"exchange-type": type, "lifetime-policy": Described(ULong(0x2B), []), "unheard-of": 1, "durable": True}
    target = composite("target", dynamic=True, capabilities="topic", dynamic_node_properties=requested)
    client.attach_sender(None, target=target)
    created = client.expect("attach", role=RECEIVER, target=like("target", address=..., dynamic=True)).target
    assert created.dynamic_node_properties == {name: value for name, value in requested.items() if name != "unheard-of"}
    client.expect("flow")
    other = server.client()
    listen(other, created.address)
    client.transfer(keyed("m1"))
    client.expect("disposition", skip=("flow",), state="accepted")
    assert body_of(other.take().payload) == "m1"
    client.detach()
    other.expect("detach", closed=True, error=error("amqp:resource-deleted"))


@pytest.mark.parametrize("requested", [
    {"exchange-type": "unknown"}, {"durable": 1}, {"exclusive": "x"}, {"auto-delete": ULong(1)},
    {"lifetime-policy": Described(ULong(0x2F), [])},
])  # fmt: skip
def test_invalid_node_property_is_refused(client: Client, requested: dict[str, Any]) -> None:
    client.attach_sender(None, target=composite(
        "target", dynamic=True, capabilities="topic", dynamic_node_properties=requested,
    ))  # fmt: skip
    expect_refused_attach(client, "amqp:invalid-field")


def test_unknown_alternate_exchange_is_refused(client: Client) -> None:
    client.attach_sender(None, target=composite(
        "target", dynamic=True, capabilities="topic", dynamic_node_properties={"alternate-exchange": "nobody"},
    ))  # fmt: skip
    expect_refused_attach(client, "amqp:not-found")


def unroutable_sender(
    client: Client, handle: int = 0, *, capability: str = "REJECT_UNROUTABLE", **fields: Any
) -> Frame:
    """Attach a sender to an exchange that has no bindings."""
    target = composite("target", address="amq.fanout", capabilities=capability)
    attached = client.sender(None, handle, target=target, **{"outcomes": WITH_REJECTED, **fields})
    assert like("target", capabilities=symbol_list(capability))(attached.target)
    return attached


@pytest.mark.parametrize(
    ("capability", "state"), [("REJECT_UNROUTABLE", "rejected"), ("DISCARD_UNROUTABLE", "accepted")]
)
@pytest.mark.tcp
def test_link_capability_decides_unroutable_outcome(client: Client, capability: str, state: str) -> None:
    unroutable_sender(client, capability=capability)
    client.transfer(keyed("m1", "the.key"))
    disposition = client.expect("disposition", skip=("flow",), role=RECEIVER, settled=True, state=state)
    if state == "rejected":
        assert like("rejected", error=error("amqp:not-found", description=lambda text: "the.key" in text))(
            disposition.state
        )


@pytest.mark.parametrize(("outcomes", "settled"), [(ACCEPTED_ONLY, False), (WITH_REJECTED, True)])
def test_unroutable_message_detaches_if_it_cannot_be_rejected(
    client: Client, outcomes: list[str], settled: bool
) -> None:
    unroutable_sender(client, outcomes=outcomes)
    client.transfer(keyed("m1", "the.key"), settled=settled)
    client.expect("detach", skip=("flow",), closed=True, error=error("amqp:not-found"))


def test_presettled_unroutable_message_fails_the_commit(client: Client) -> None:
    client.controller(0)
    unroutable_sender(client, 1)
    txn = client.declare()
    client.transfer(keyed("m1", "the.key"), 1, settled=True, state=in_transaction(txn))
    outcome = client.discharge(txn, fail=False)
    assert like("rejected", error=error("amqp:transaction:rollback"))(outcome)


def test_deleting_an_exchange_detaches_its_links(client: Client, server: BrokerUnderTest) -> None:
    broker = server.require_bundled("deletes an exchange")
    broker.declare_exchange("x", "headers")
    listen(client, "x", filter={"f": Described(HEADERS, {"x-match": "all"})})
    client.sender("x/k", 1)
    broker.delete_exchange("x")
    detached = [client.expect("detach", closed=True, error=error("amqp:resource-deleted")).handle for _ in range(2)]
    assert sorted(detached) == [0, 1]


def test_exchange_forwards_the_payload_unchanged(client: Client, server: BrokerUnderTest) -> None:
    listen(client, "amq.match", filter={"f": Described(HEADERS, {"x-match": "all", "n": 1})})
    payload = keyed("m1", "k", n=1)
    publish(server, "amq.match", payload)
    received = client.take().payload
    assert received == payload and ReceivedMessage(received).body()[1] == "m1"
