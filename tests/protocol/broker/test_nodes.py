"""Dynamic nodes, temporary queues and deleted queues (Part 3, 3.5; AMQP JMS mapping)."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.types import Array, Described, Symbol, UInt, ULong
from tests.support.protocol.frames import RECEIVER, SENDER, Raw, composite
from tests.support.protocol.raw import error, like
from tests.support.protocol.steps import BrokerUnderTest, Client, body_of, create_dynamic_node, in_transaction


def dynamic(kind: str, **fields: Any) -> Raw:
    return composite(kind, dynamic=True, **fields)


def exists(server: BrokerUnderTest, address: str) -> bool:
    """Return whether another connection can attach to the address."""
    other = server.client()
    other.attach_receiver(address, name="look")
    attached = other.expect("attach")
    other.drop()
    return attached.source is not None


@pytest.mark.parametrize("kind", ["source", "target"])
def test_dynamic_node_is_deleted_when_its_link_closes(client: Client, server: BrokerUnderTest, kind: str) -> None:
    address = create_dynamic_node(client, kind)
    assert exists(server, address)
    client.detach()
    assert not exists(server, address)


@pytest.mark.parametrize("kind", ["source", "target"])
def test_dynamic_node_survives_a_non_closing_detach(client: Client, server: BrokerUnderTest, kind: str) -> None:
    """Reattaching under the same link name returns the same node (2.6.3)."""
    address = create_dynamic_node(client, kind)
    client.detach(closed=False)
    assert exists(server, address)
    assert create_dynamic_node(client, kind) == address
    client.detach()
    assert not exists(server, address)


def test_each_link_direction_gets_its_own_dynamic_node(client: Client) -> None:
    source = create_dynamic_node(client, "source")
    client.detach(closed=False)
    assert create_dynamic_node(client, "target") != source


@pytest.mark.parametrize("ending", ["end", "close", "drop"])
def test_dynamic_node_is_deleted_with_session_or_connection(
    client: Client, server: BrokerUnderTest, ending: str
) -> None:
    address = create_dynamic_node(client)
    if ending == "drop":
        client.drop()
    else:
        client.send_frame(ending, client.channel if ending == "end" else 0)
        client.expect(ending)
    assert not exists(server, address)


def test_dynamic_node_acts_as_a_queue(client: Client, server: BrokerUnderTest) -> None:
    address = create_dynamic_node(client)
    server.put("m", queue=address)
    client.flow(0, link_credit=1, delivery_count=0)
    assert body_of(client.take().payload) == "m"


def test_dynamic_source_with_an_address_is_refused(client: Client, server: BrokerUnderTest) -> None:
    """3.5.3: "if dynamic is set to true the address MUST NOT be set"."""
    server.require_bundled("other brokers ignore one of the two fields")
    client.attach_receiver(None, source=dynamic("source", address=server.queue))
    client.expect("attach", source=None)
    client.expect("detach", closed=True, error=error("amqp:invalid-field"))


@pytest.mark.parametrize("policy", range(0x2B, 0x2F))
def test_standard_lifetime_policies_are_accepted(client: Client, server: BrokerUnderTest, policy: int) -> None:
    properties = {"lifetime-policy": Described(ULong(policy), [])}
    client.attach_receiver(None, source=dynamic("source", dynamic_node_properties=properties))
    granted = client.expect("attach", role=SENDER, source=...).source.dynamic_node_properties
    if not server.external:
        assert granted == properties


@pytest.mark.parametrize("policy", [UInt(0xFFFFFFFF), Symbol("delete-on-close"), Described(ULong(0x24), [])], ids=repr)
def test_invalid_lifetime_policy_is_refused(client: Client, policy: object) -> None:
    """3.5.9: "the value of this entry MUST be of a type which provides the lifetime-policy archetype"."""
    client.attach_receiver(None, source=dynamic("source", dynamic_node_properties={"lifetime-policy": policy}))
    _expect_invalid_field(client)


@pytest.mark.parametrize("modes", [UInt(0), Array([UInt(1)], 0x70)], ids=repr)
def test_invalid_distribution_mode_is_refused(client: Client, modes: object) -> None:
    client.attach_sender(None, target=dynamic("target", dynamic_node_properties={"supported-dist-modes": modes}))
    _expect_invalid_field(client)


@pytest.mark.parametrize("modes", [Symbol("move"), Array([Symbol("move"), Symbol("copy")], 0xA3)], ids=repr)
def test_valid_distribution_modes_are_accepted(client: Client, modes: object) -> None:
    client.attach_sender(None, target=dynamic("target", dynamic_node_properties={"supported-dist-modes": modes}))
    client.expect("attach", target=like("target", address=...))


def _expect_invalid_field(client: Client) -> None:
    response = client.expect("attach", "end", "close")
    if response.name == "attach":
        assert (response.target if response.role == RECEIVER else response.source) is None
        response = client.expect("detach", closed=True)
    assert response.condition in ("amqp:decode-error", "amqp:invalid-field")


# --- JMS temporary queues


def test_temporary_queue_is_deleted_with_its_connection(client: Client, server: BrokerUnderTest) -> None:
    address = create_dynamic_node(client, "target", capability="temporary-queue")
    client.close()
    assert not exists(server, address)


def test_owner_can_receive_from_a_temporary_queue(client: Client) -> None:
    address = create_dynamic_node(client, "target", capability="temporary-queue")
    client.transfer("m")
    client.expect("disposition", state="accepted")
    client.receiver(address, 1, name="reader", credit=1)
    assert body_of(client.take().payload) == "m"


def test_others_cannot_receive_from_a_temporary_queue(client: Client, server: BrokerUnderTest) -> None:
    address = create_dynamic_node(client, "target", capability="temporary-queue")
    other = server.client()
    other.attach_receiver(address)
    other.expect("attach", source=None)
    other.expect("detach", closed=True, error=error("amqp:resource-locked"))
    other.close()


def test_others_can_send_to_a_temporary_queue(client: Client, server: BrokerUnderTest) -> None:
    address = create_dynamic_node(client, "source", capability="temporary-queue")
    other = server.client()
    other.sender(address)
    other.transfer("reply")
    other.expect("disposition", state="accepted")
    client.flow(0, link_credit=1, delivery_count=0)
    assert body_of(client.take().payload) == "reply"


# --- Deleted queues


def test_deleting_a_queue_detaches_its_links(client: Client, server: BrokerUnderTest) -> None:
    broker = server.require_bundled("deletes the queue")
    client.sender(server.queue, 0, name="sender")
    client.receiver(server.queue, 1, name="receiver", credit=1)
    broker.delete_queue(server.queue)
    detached = [client.expect("detach", closed=True, error=error("amqp:resource-deleted")).handle for _ in range(2)]
    assert sorted(detached) == [0, 1]


def test_send_to_a_deleted_queue_fails_the_commit(client: Client, server: BrokerUnderTest) -> None:
    broker = server.require_bundled("deletes the queue")
    client.controller(0)
    client.sender(server.queue, 1)
    txn = client.declare()
    client.transfer("m", 1, state=in_transaction(txn))
    client.expect("disposition", state="transactional-state")
    broker.delete_queue(server.queue)
    client.expect("detach", error=error("amqp:resource-deleted"))
    outcome = client.discharge(txn)
    assert outcome.name == "rejected" and outcome.condition == "amqp:transaction:rollback"


def test_acknowledgement_on_a_deleted_queue_fails_the_commit(client: Client, server: BrokerUnderTest) -> None:
    broker = server.require_bundled("deletes the queue")
    server.put("m")
    client.controller(0)
    txn = client.declare()
    client.receiver(server.queue, 1, credit=1)
    number = client.take().delivery_id
    client.dispose(number, state=in_transaction(txn, composite("accepted")))
    broker.delete_queue(server.queue)
    client.expect("detach", error=error("amqp:resource-deleted"))
    outcome = client.discharge(txn)
    assert outcome.name == "rejected" and outcome.condition == "amqp:transaction:rollback"


def test_deleted_temporary_queue_is_not_recreated(client: Client, server: BrokerUnderTest) -> None:
    address = create_dynamic_node(client)
    client.detach()
    client.attach_sender(address)
    client.expect("attach", target=None)
    client.expect("detach", closed=True, error=error("amqp:not-found"))
