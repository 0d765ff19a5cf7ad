"""Transactions (Part 4), in a form that runs against any broker. See tests/protocol/transactions for the details."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.protocol.frames import RECEIVER, SENDER, composite
from tests.support.protocol.raw import error, like, one_of
from tests.support.protocol.steps import (
    ACCEPTED,
    ACCEPTED_ONLY,
    WITH_REJECTED,
    BrokerUnderTest,
    Client,
    body_of,
    in_transaction,
)

UNKNOWN = "amqp:transaction:unknown-id"
UNDECLARED_ID = b"made up by a client"


def enlisted(txn: bytes, outcome: str | None = "accepted") -> Any:
    return like("transactional-state", txn_id=txn, outcome=outcome)


# --- Declare and discharge


def test_coordinator_advertises_its_capabilities(client: Client, server: BrokerUnderTest) -> None:
    attached = client.controller()
    assert attached.target.name == "coordinator"
    offered = {str(capability) for capability in attached.target.capabilities or ()}
    if not server.external:
        assert offered == {"amqp:local-transactions", "amqp:multi-txns-per-ssn", "amqp:multi-ssns-per-txn"}


def test_empty_transaction_commits(client: Client) -> None:
    client.controller()
    txn = client.declare()
    assert txn
    client.commit(txn)
    client.close()


def test_discharge_of_unknown_id_is_rejected(client: Client) -> None:
    client.controller(outcomes=WITH_REJECTED)
    client.declare()
    outcome = client.discharge(UNDECLARED_ID)
    assert (outcome.name, outcome.condition) == ("rejected", UNKNOWN)
    client.close()


def test_unknown_id_detaches_if_rejected_is_unsupported(client: Client) -> None:
    client.controller(outcomes=ACCEPTED_ONLY)
    client.declare()
    response = client.discharge(UNDECLARED_ID)
    assert (response.name, response.condition) == ("detach", UNKNOWN) and response.closed
    client.close()


def test_second_discharge_is_rejected(client: Client) -> None:
    client.controller(outcomes=WITH_REJECTED)
    txn = client.declare()
    client.commit(txn)
    outcome = client.discharge(txn)
    assert (outcome.name, outcome.condition) == ("rejected", UNKNOWN)


def test_transaction_of_another_connection_is_unknown(client: Client, server: BrokerUnderTest) -> None:
    client.controller(outcomes=WITH_REJECTED)
    txn = client.declare()
    other = server.client()
    other.controller(outcomes=WITH_REJECTED)
    outcome = other.discharge(txn)
    assert (outcome.name, outcome.condition) == ("rejected", UNKNOWN)
    client.commit(txn)


@pytest.mark.tcp
def test_acknowledgement_commits_after_receiver_detaches(client: Client, server: BrokerUnderTest) -> None:
    server.put("m1", "m2")
    client.controller(0)
    txn = client.declare()
    client.receiver(server.queue, 1, credit=1)
    number = client.take().delivery_id
    client.detach(1, closed=False)
    client.dispose(number, state=in_transaction(txn, ACCEPTED), settled=False)
    client.commit(txn)
    client.close()
    assert server.take() == ["m2"]


@pytest.mark.parametrize("closed", [True, False])
def test_send_commits_after_sender_detaches(client: Client, server: BrokerUnderTest, closed: bool) -> None:
    client.controller(0)
    txn = client.declare()
    client.sender(server.queue, 1)
    client.transfer("m", 1, state=in_transaction(txn))
    client.expect("disposition", role=RECEIVER, settled=True, state=enlisted(txn))
    client.detach(1, closed=closed)
    client.commit(txn)
    client.close()
    assert server.take() == ["m"]


def test_unsettled_send_commits_after_sender_detaches(client: Client, server: BrokerUnderTest) -> None:
    client.controller(0)
    txn = client.declare()
    attached = client.sender(server.queue, 1, rcv_settle_mode=1)
    server.require(attached.rcv_settle_mode == 1, "rcv-settle-mode second")
    client.transfer("m", 1, state=in_transaction(txn))
    client.expect("disposition", role=RECEIVER, settled=False, state=enlisted(txn))
    client.detach(1)
    client.commit(txn)
    client.close()
    assert server.take() == ["m"]


# --- Posting


@pytest.mark.parametrize("fail", [None, False, True])
def test_send_is_visible_only_after_commit(client: Client, server: BrokerUnderTest, fail: bool | None) -> None:
    client.controller(0)
    txn = client.declare()
    client.sender(server.queue, 1)
    number = client.transfer("m", 1, state=in_transaction(txn))
    client.expect("disposition", role=RECEIVER, first=number, settled=True, state=enlisted(txn))
    assert server.take() == []
    assert client.discharge(txn, fail=fail).name == "accepted"
    client.close()
    assert server.take() == ([] if fail else ["m"])


def test_send_commits_in_settle_mode_second(client: Client, server: BrokerUnderTest) -> None:
    """The provisional outcome precedes the discharge and has an explicit `settled=false`."""
    client.controller(0)
    txn = client.declare()
    attached = client.sender(server.queue, 1, rcv_settle_mode=1)
    server.require(attached.rcv_settle_mode == 1, "rcv-settle-mode second")
    number = client.transfer("m", 1, state=in_transaction(txn))
    reported = client.expect("disposition", role=RECEIVER, first=number, state=enlisted(txn))
    assert reported.settled is False
    client.send_frame(
        "disposition", client.channel, role=SENDER, first=number, settled=True, state=in_transaction(txn, ACCEPTED)
    )
    client.commit(txn)
    client.close()
    assert server.take() == ["m"]


def test_send_commits_if_the_sender_never_settles(client: Client, server: BrokerUnderTest) -> None:
    """The response to the discharge precedes the final outcome of the send."""
    client.controller(0)
    txn = client.declare()
    attached = client.sender(server.queue, 1, rcv_settle_mode=1)
    server.require(attached.rcv_settle_mode == 1, "rcv-settle-mode second")
    number = client.transfer("m", 1, state=in_transaction(txn))
    client.expect("disposition", first=number, settled=False, state=enlisted(txn))
    client.commit(txn)
    if not server.external:
        client.expect("disposition", role=RECEIVER, first=number, settled=False, state="accepted")
    assert server.take() == ["m"]


@pytest.mark.parametrize("settled", [True, False])
def test_send_in_unknown_transaction_is_refused(client: Client, server: BrokerUnderTest, settled: bool) -> None:
    client.controller(0)
    client.declare()
    client.sender(server.queue, 1)
    client.transfer("m", 1, state=in_transaction(UNDECLARED_ID), settled=settled)
    client.expect_refusal(UNKNOWN)
    assert server.take() == []


def test_transaction_spans_two_sessions(client: Client, server: BrokerUnderTest) -> None:
    attached = client.controller(0)
    capabilities = attached.target.capabilities or ()
    server.require("amqp:multi-ssns-per-txn" in capabilities, "amqp:multi-ssns-per-txn")
    txn = client.declare()
    declared = client.sent
    client.sent = 0
    client.begin(2)
    client.sender(server.queue, 0)
    client.transfer("m", 0, state=in_transaction(txn), settled=True)
    client.channel, client.sent = 1, declared
    client.commit(txn)
    assert server.take() == ["m"]


@pytest.mark.parametrize("ending", ["detach", "end", "close", "drop"])
def test_losing_the_control_link_rolls_back(client: Client, server: BrokerUnderTest, ending: str) -> None:
    server.put("m1")
    client.controller(0)
    txn = client.declare()
    client.receiver(server.queue, 1, credit=1)
    client.dispose(client.take().delivery_id, state=in_transaction(txn, ACCEPTED))
    client.sender(server.queue, 2, name="post")
    client.transfer("m2", 2, state=in_transaction(txn), settled=True)
    if ending == "drop":
        client.drop()
    else:
        fields: dict[str, Any] = {"handle": 0, "closed": True} if ending == "detach" else {}
        client.send_frame(ending, 0 if ending == "close" else client.channel, **fields)
        client.expect(ending, error=None, skip=("flow",))
        if ending == "detach":
            client.detach(1)
    assert server.take() == ["m1"]


# --- Retirement


def declare_and_receive(client: Client, server: BrokerUnderTest, **fields: Any) -> tuple[bytes, int]:
    server.put("m")
    client.controller(0)
    txn = client.declare()
    client.receiver(server.queue, 1, credit=1, **fields)
    delivery = client.take()
    assert body_of(delivery.payload) == "m"
    number: int = delivery.delivery_id
    return txn, number


@pytest.mark.parametrize("fail", [False, True])
def test_acknowledgement_applies_only_on_commit(client: Client, server: BrokerUnderTest, fail: bool) -> None:
    txn, number = declare_and_receive(client, server)
    client.dispose(number, state=in_transaction(txn, ACCEPTED))
    assert client.discharge(txn, fail=fail).name == "accepted"
    client.detach(1)
    assert server.take() == (["m"] if fail else [])


def test_acknowledgement_commits_in_settle_mode_second(client: Client, server: BrokerUnderTest) -> None:
    txn, number = declare_and_receive(client, server, rcv_settle_mode=1)
    client.dispose(number, state=in_transaction(txn, ACCEPTED), settled=False)
    reported = []
    response = None
    command = client.transfer(_discharge(txn), 0)
    while response is None or not reported:
        frame = client.expect("disposition", skip=("flow",))
        if frame.role == RECEIVER:
            assert frame.first == command and frame.state.name == "accepted"
            response = frame
        else:
            reported.append(frame)
    assert reported[-1].first == number and reported[-1].settled
    client.close()
    assert server.take() == []


def _discharge(txn: bytes) -> bytes:
    return b"\x00\x53\x77" + composite("discharge", txn_id=txn, fail=False).data


def test_acknowledgement_in_unknown_transaction_is_refused(client: Client, server: BrokerUnderTest) -> None:
    _, number = declare_and_receive(client, server)
    client.dispose(number, state=in_transaction(UNDECLARED_ID, ACCEPTED))
    client.expect_refusal(UNKNOWN)
    assert server.take() == ["m"]


# --- Acquisition


@pytest.mark.parametrize("fail", [False, True])
def test_flow_with_txn_id_acquires_in_the_transaction(client: Client, server: BrokerUnderTest, fail: bool) -> None:
    server.put("m")
    client.controller(0)
    txn = client.declare()
    client.receiver(server.queue, 1)
    client.flow(1, link_credit=1, delivery_count=0, properties={"txn-id": txn})
    delivery = client.take()
    server.require(enlisted(txn, None)(delivery.state), "transactional acquisition")
    client.dispose(delivery.delivery_id, state=in_transaction(txn, ACCEPTED))
    assert client.discharge(txn, fail=fail).name == "accepted"
    client.detach(1)
    assert server.take() == (["m"] if fail else [])


def test_acquisition_in_unknown_transaction_is_refused(client: Client, server: BrokerUnderTest) -> None:
    server.put("m")
    client.receiver(server.queue)
    client.flow(0, link_credit=1, delivery_count=0, properties={"txn-id": UNDECLARED_ID})
    client.expect_refusal(UNKNOWN)
    assert server.take() == ["m"]


# --- Isolation and invalid commands


def test_uncommitted_send_is_invisible_to_its_own_session(client: Client, server: BrokerUnderTest) -> None:
    client.controller(0)
    txn = client.declare()
    client.sender(server.queue, 1)
    client.transfer("m", 1, state=in_transaction(txn), settled=True)
    client.receiver(server.queue, 2, name="reader", credit=1)
    client.expect_silence()
    client.commit(txn)
    assert body_of(client.take().payload) == "m"


def test_presettled_control_message_detaches(client: Client, server: BrokerUnderTest) -> None:
    """4.2: "this message MUST NOT be sent settled"."""
    server.require_bundled("other brokers process or ignore it")
    client.controller()
    client.transfer(b"\x00\x53\x77" + composite("declare").data, settled=True)
    client.expect("detach", closed=True, error=error("amqp:not-allowed"))


def test_invalid_control_message_detaches(client: Client, server: BrokerUnderTest) -> None:
    server.require_bundled("the response is broker-specific")
    client.controller()
    client.transfer("hello")
    client.expect("detach", closed=True, error=error("amqp:decode-error"))


def test_declare_with_global_id_is_refused(client: Client, server: BrokerUnderTest) -> None:
    client.controller(outcomes=WITH_REJECTED)
    response = client.command(composite("declare", global_id=b"global"))
    if response.name == "disposition":
        server.require(response.state.name == "rejected", "refusal of global ids")
    assert one_of("rejected", None)(response.fields.get("state"))
