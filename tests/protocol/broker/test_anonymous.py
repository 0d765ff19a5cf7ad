"""The anonymous relay: the target has no address, and each message names its own destination.

The unknown address is that of a deleted temporary queue, which a broker should not create on first use.
"""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.protocol.frames import RECEIVER, Frame
from tests.support.protocol.raw import error, like
from tests.support.protocol.steps import (
    ACCEPTED_ONLY,
    WITH_REJECTED,
    BrokerUnderTest,
    Client,
    create_dynamic_node,
    in_transaction,
    message,
)

ROLLBACK = "amqp:transaction:rollback"
UNROUTABLE = ("amqp:not-found", "amqp:not-allowed")


@pytest.fixture
def relay(server: BrokerUnderTest) -> Client:
    peer = server.peer()
    offered = peer.open().offered_capabilities
    server.require("ANONYMOUS-RELAY" in (offered or ()), "ANONYMOUS-RELAY")
    peer.begin()
    return peer


@pytest.fixture
def unknown(server: BrokerUnderTest) -> str:
    client = server.client()
    address = create_dynamic_node(client)
    client.close()
    return address


def assert_unroutable(frame: Frame, number: int) -> None:
    """Check that the error identifies the delivery by its tag."""
    assert frame.condition in UNROUTABLE
    assert frame.fields["error"].fields["info"] == {"delivery-tag": b"tag-%d" % number}


@pytest.mark.parametrize("settled", [True, False])
def test_message_is_routed_by_its_to_field(relay: Client, server: BrokerUnderTest, settled: bool) -> None:
    relay.sender(None)
    relay.transfer(message("m", server.queue), settled=settled)
    if not settled:
        relay.expect("disposition", settled=True, state="accepted")
    relay.close()
    assert server.take() == ["m"]


def test_one_link_sends_to_two_queues(relay: Client, server: BrokerUnderTest) -> None:
    relay.sender(None)
    relay.transfer(message("m1", server.queue), settled=True)
    relay.transfer(message("m2", server.queue + ".other"), settled=True)
    relay.close()
    assert server.take() == ["m1"]
    assert server.take(server.queue + ".other") == ["m2"]


def test_presettled_to_unknown_address_detaches(relay: Client, unknown: str) -> None:
    relay.sender(None, outcomes=WITH_REJECTED)
    number = relay.transfer(message("m", unknown), settled=True)
    assert_unroutable(relay.expect("detach", closed=True), number)


def test_unsettled_to_unknown_address_is_rejected(relay: Client, unknown: str) -> None:
    relay.sender(None, outcomes=WITH_REJECTED)
    number = relay.transfer(message("m", unknown))
    disposition = relay.expect("disposition", role=RECEIVER, first=number, settled=True, state="rejected")
    assert_unroutable(disposition.state, number)
    relay.close()


def test_unknown_address_detaches_if_rejected_is_unsupported(relay: Client, unknown: str) -> None:
    relay.sender(None, outcomes=ACCEPTED_ONLY)
    number = relay.transfer(message("m", unknown))
    assert_unroutable(relay.expect("detach", closed=True), number)


@pytest.mark.parametrize("settled", [True, False])
def test_message_without_an_address_is_refused(relay: Client, server: BrokerUnderTest, settled: bool) -> None:
    server.require_bundled("other brokers use different conditions")
    relay.sender(None, outcomes=WITH_REJECTED)
    relay.transfer("m", settled=settled)
    if settled:
        relay.expect("detach", error=error("amqp:precondition-failed"))
    else:
        state = like("rejected", error=error("amqp:precondition-failed"))
        relay.expect("disposition", settled=True, state=state)


# --- Transactions


def begin_transaction(
    relay: Client, *, controller: list[str] = WITH_REJECTED, publisher: list[str] = WITH_REJECTED
) -> bytes:
    relay.controller(0, outcomes=controller)
    relay.sender(None, 1, outcomes=publisher)
    return relay.declare()


@pytest.mark.parametrize("settled", [True, False])
def test_transacted_message_is_routed_by_its_to_field(relay: Client, server: BrokerUnderTest, settled: bool) -> None:
    txn = begin_transaction(relay)
    relay.transfer(message("m", server.queue), 1, state=in_transaction(txn), settled=settled)
    if not settled:
        state = like("transactional-state", txn_id=txn, outcome="accepted")
        relay.expect("disposition", role=RECEIVER, settled=True, state=state)
    relay.commit(txn)
    relay.close()
    assert server.take() == ["m"]


def test_transacted_send_to_unknown_address_is_rejected(relay: Client, unknown: str) -> None:
    """The sender sees the rejection, so the transaction can still commit."""
    txn = begin_transaction(relay)
    number = relay.transfer(message("m", unknown), 1, state=in_transaction(txn))
    disposition = relay.expect("disposition", role=RECEIVER, first=number, settled=True, state="transactional-state")
    assert disposition.state.txn_id == txn and disposition.state.outcome.name == "rejected"
    assert_unroutable(disposition.state.outcome, number)
    relay.commit(txn)


def test_transacted_send_detaches_if_rejected_is_unsupported(relay: Client, unknown: str) -> None:
    txn = begin_transaction(relay, publisher=ACCEPTED_ONLY)
    number = relay.transfer(message("m", unknown), 1, state=in_transaction(txn))
    assert_unroutable(relay.expect("detach", handle=1, closed=True), number)
    assert_rolled_back(relay.discharge(txn))


def test_presettled_to_unknown_address_fails_the_commit(relay: Client, server: BrokerUnderTest, unknown: str) -> None:
    """Required by Part 4, 4.4.4.1."""
    txn = begin_transaction(relay)
    relay.transfer(message("m1", server.queue), 1, state=in_transaction(txn), settled=True)
    relay.transfer(message("m2", unknown), 1, state=in_transaction(txn), settled=True)
    assert_rolled_back(relay.discharge(txn))
    relay.close()
    assert server.take() == []


def test_failed_commit_detaches_if_rejected_is_unsupported(relay: Client, unknown: str) -> None:
    txn = begin_transaction(relay, controller=ACCEPTED_ONLY)
    relay.transfer(message("m", unknown), 1, state=in_transaction(txn), settled=True)
    response = relay.discharge(txn)
    assert (response.name, response.condition) == ("detach", ROLLBACK) and response.handle == 0


def assert_rolled_back(outcome: Any) -> None:
    assert (outcome.name, outcome.condition) == ("rejected", ROLLBACK)
