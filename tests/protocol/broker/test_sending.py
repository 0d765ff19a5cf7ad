"""Sending to a queue: transfers, settlement and invalid payloads (Part 2, 2.6.12, 2.7.5, 2.7.6; Part 3)."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec import encode_string
from tests.support.protocol.frames import RECEIVER, SENDER, Frame, composite, write
from tests.support.protocol.raw import error, one_of
from tests.support.protocol.steps import ACCEPTED_ONLY, ALL_OUTCOMES, BrokerUnderTest, Client, in_transaction, message

ACCEPTANCE: dict[str, Any] = {"role": RECEIVER, "settled": True, "state": "accepted"}


def delivery_ids(frame: Frame) -> range:
    return range(frame.first, (frame.first if frame.last is None else frame.last) + 1)


def test_transfer_without_handle_is_refused(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    client.transfer("m", handle=None)  # type: ignore[arg-type]
    client.expect_refusal("amqp:decode-error", "amqp:invalid-field", "amqp:illegal-state")


def test_transfer_without_delivery_id_is_refused(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    client.transfer("m", delivery_id=None)
    client.expect_refusal("amqp:decode-error", "amqp:invalid-field")


def test_transfer_without_delivery_tag_is_refused(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    client.transfer("m", delivery_tag=None)
    client.expect_refusal("amqp:decode-error", "amqp:invalid-field")


def test_transfer_on_unknown_handle_ends_the_session(client: Client) -> None:
    client.transfer("m", handle=9)
    client.expect("end", error=error("amqp:session:unattached-handle"))


def test_transfer_on_a_receiving_link_is_refused(client: Client, server: BrokerUnderTest) -> None:
    client.receiver(server.queue, credit=1)
    client.transfer("m")
    client.expect_refusal()
    assert server.take() == []


@pytest.mark.tcp
def test_unsettled_transfer_is_accepted_and_settled(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    number = client.transfer("m")
    assert delivery_ids(client.expect("disposition", **ACCEPTANCE)) == range(number, number + 1)
    client.close()
    assert server.take() == ["m"]


def test_presettled_transfer_gets_no_disposition(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    client.transfer("m", settled=True)
    client.close()
    assert server.take() == ["m"]


@pytest.mark.parametrize("settled", [True, False])
def test_empty_payload_is_refused(client: Client, server: BrokerUnderTest, settled: bool) -> None:
    client.sender(server.queue, outcomes=ACCEPTED_ONLY)
    client.transfer(b"", settled=settled)
    client.expect_refusal("amqp:not-implemented", "amqp:decode-error")
    assert server.take() == []


def test_tags_are_unique_per_link(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue, 0, name="one")
    client.sender(server.queue, 1, name="two")
    client.transfer("m1", 0, delivery_tag=b"same")
    client.transfer("m2", 1, delivery_tag=b"same")
    settled_ids = delivery_ids(client.expect("disposition", **ACCEPTANCE))
    if len(settled_ids) == 1:
        client.expect("disposition", **ACCEPTANCE)
    client.close()
    assert server.take() == ["m1", "m2"]


def test_tag_can_be_reused_after_settlement(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    for body in ("m1", "m2"):
        client.transfer(body, delivery_tag=b"same")
        client.expect("disposition", **ACCEPTANCE)
    client.transfer("m3", delivery_tag=b"same", settled=True)
    client.transfer("m4", delivery_tag=b"same", settled=True)
    client.close()
    assert server.take() == ["m1", "m2", "m3", "m4"]


def test_delivery_id_in_use_is_refused(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    client.send(_part(client, 7, b"t1", more=True))
    client.send(_part(client, 7, b"t2", handle=0))
    client.expect_refusal()
    assert server.take() == []


def _part(client: Client, number: int, tag: bytes, *, handle: int = 0, more: bool = False) -> bytes:
    fields: dict[str, Any] = {"handle": handle, "delivery_id": number, "delivery_tag": tag, "more": more}
    return write("transfer", client.channel, message("m"), **fields)


def test_transfer_may_request_settle_mode_first(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    client.transfer("m", rcv_settle_mode=0)
    client.expect("disposition", **ACCEPTANCE)
    client.close()
    assert server.take() == ["m"]


def test_transfer_cannot_override_mode_first_with_second(client: Client, server: BrokerUnderTest) -> None:
    """2.7.5: "if the negotiated link value is first, then it is illegal to set this field to second"."""
    client.sender(server.queue, rcv_settle_mode=0)
    client.transfer("m", rcv_settle_mode=1)
    client.expect_refusal("amqp:invalid-field")
    assert server.take() == []


def test_broker_settles_second(client: Client, server: BrokerUnderTest) -> None:
    """The broker sends an unsettled outcome, the sender settles, and no further frame follows."""
    attached = client.sender(server.queue, rcv_settle_mode=1)
    server.require(attached.rcv_settle_mode == 1, "rcv-settle-mode second")
    number = client.transfer("m")
    client.expect("disposition", role=RECEIVER, first=number, settled=False, state="accepted")
    client.send_frame(
        "disposition", client.channel, role=SENDER, first=number, settled=True, state=composite("accepted")
    )
    client.close()
    assert server.take() == ["m"]


def test_transfer_can_override_mode_second_with_first(client: Client, server: BrokerUnderTest) -> None:
    attached = client.sender(server.queue, rcv_settle_mode=1)
    server.require(attached.rcv_settle_mode == 1, "rcv-settle-mode second")
    client.transfer("m", rcv_settle_mode=0)
    client.expect("disposition", **ACCEPTANCE)
    client.close()


def test_dispositions_arrive_in_send_order(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    for number in range(3):
        client.transfer(f"m{number}")
    settled_ids: list[int] = []
    while len(settled_ids) < 3:
        settled_ids += delivery_ids(client.expect("disposition", **ACCEPTANCE))
    assert settled_ids == [0, 1, 2]
    client.close()
    assert server.take() == ["m0", "m1", "m2"]


def test_sender_may_support_only_the_accepted_outcome(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue, outcomes=ACCEPTED_ONLY)
    client.transfer("m")
    client.expect("disposition", first=0, last=one_of(None, 0), settled=True, state="accepted")
    client.close()


@pytest.mark.parametrize("settled", [True, False])
def test_transacted_and_plain_sends_are_settled_in_order(
    client: Client, server: BrokerUnderTest, settled: bool
) -> None:
    client.controller(0)
    client.sender(server.queue, 1)
    txn = client.declare()
    client.transfer("m1", 1)
    client.transfer("m2", 1)
    client.transfer("m3", 1, state=in_transaction(txn), settled=settled)
    settled_ids: list[int] = []
    while len(settled_ids) < (2 if settled else 3):
        settled_ids += delivery_ids(
            client.expect("disposition", skip=("flow",), role=RECEIVER, settled=True, state=...)
        )
    assert settled_ids == list(range(1, 3 if settled else 4))
    client.commit(txn)
    client.close()
    assert server.take() == ["m1", "m2", "m3"]


def test_transfer_with_invalid_state_is_refused(client: Client, server: BrokerUnderTest) -> None:
    server.require_bundled("other brokers ignore the state")
    client.sender(server.queue, outcomes=ALL_OUTCOMES)
    number = client.transfer("m", state=composite("released"))
    response = client.expect("disposition", "detach", "end", "close")
    if response.name == "disposition":
        assert response.first == number and response.state.name == "rejected"
    assert server.take() == []


def test_resuming_an_unknown_delivery_is_refused(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    client.transfer("m", resume=True)
    client.expect_refusal()
    assert server.take() == []


def test_exceeding_credit_detaches_the_link(client: Client, server: BrokerUnderTest) -> None:
    """The deliveries within the credit are kept."""
    server.require_bundled("needs a bounded queue")
    assert server.broker is not None
    server.broker.declare_queue(server.queue, max_messages=2, overflow="block")
    client.attach_sender(server.queue)
    client.expect("attach")
    credit = client.expect("flow").link_credit
    assert credit == 2
    for number in range(credit + 1):
        client.transfer(f"m{number}")
    client.expect("detach", skip=("disposition", "flow"), error=error("amqp:link:transfer-limit-exceeded"))
    assert server.take() == ["m0", "m1"]


# --- Payloads


@pytest.mark.parametrize(
    "payload",
    [
        encode_string("bare"),
        b"\x00\x53\x70\xc0\x02\x01\x41" + encode_string("between") + message("m"),
        b"\x00\x53\x99\x45" + message("m"),
    ],
    ids=["a bare string", "a string between sections", "an unknown section"],
)
@pytest.mark.parametrize("settled", [True, False])
def test_malformed_message_is_refused(client: Client, server: BrokerUnderTest, payload: bytes, settled: bool) -> None:
    client.sender(server.queue, outcomes=ALL_OUTCOMES)
    client.transfer(payload, settled=settled)
    response = client.expect("detach", "end", "close", "disposition", skip=("flow",))
    if response.name == "disposition":
        assert response.state.name == "rejected" and response.state.condition == "amqp:decode-error"
    assert server.take() == []


@pytest.mark.parametrize("payload", [message("m")[:-1], message("m") + b"\x00\x53\x77"], ids=["truncated", "trailing"])
def test_body_is_forwarded_without_parsing(client: Client, server: BrokerUnderTest, payload: bytes) -> None:
    server.require_bundled("other brokers parse the body")
    client.sender(server.queue)
    client.transfer(payload)
    client.expect("disposition", **ACCEPTANCE)
    client.close()
    reader = server.client()
    reader.receiver(server.queue, credit=1)
    reader.take(payload=payload, message_format=one_of(None, 0))


@pytest.mark.parametrize("settled", [True, False])
def test_unknown_message_format_is_refused(client: Client, server: BrokerUnderTest, settled: bool) -> None:
    server.require_bundled("other brokers may support or ignore the format")
    client.sender(server.queue)
    client.transfer("m", message_format=0x80013700, settled=settled)
    client.expect("detach", closed=True, error=error("amqp:not-implemented"))
    assert server.take() == []
