"""Receiving from a queue, and the effect of each outcome (Part 2, 2.6.12, 2.7.6; Part 3, 3.4)."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec.message import split_header
from tests.support.protocol.frames import RECEIVER, SENDER, composite
from tests.support.protocol.raw import one_of
from tests.support.protocol.steps import (
    ACCEPTED,
    ALL_OUTCOMES,
    REJECTED,
    RELEASED,
    BrokerUnderTest,
    Client,
    body_of,
    in_transaction,
)


def delivery_count_of(payload: bytes) -> int:
    header, _ = split_header(payload)
    return 0 if header is None else header.delivery_count


def test_delivery_has_the_mandatory_fields(client: Client, server: BrokerUnderTest) -> None:
    server.put("m")
    client.receiver(server.queue, credit=1)
    delivery = client.take(delivery_id=..., delivery_tag=..., message_format=one_of(None, 0), settled=False)
    assert 0 < len(delivery.delivery_tag) <= 32


@pytest.mark.tcp
def test_connection_loss_requeues_unsettled_messages(client: Client, server: BrokerUnderTest) -> None:
    server.put("m1", "m2")
    client.receiver(server.queue, credit=2)
    client.take()
    client.take()
    client.drop()
    assert server.take() == ["m1", "m2"]


@pytest.mark.parametrize("ending", ["detach", "end", "close"])
def test_orderly_close_requeues_unsettled_messages(client: Client, server: BrokerUnderTest, ending: str) -> None:
    server.put("m1", "m2")
    client.receiver(server.queue, credit=2)
    client.dispose(client.take().delivery_id)
    client.take()
    fields: dict[str, Any] = {"handle": 0, "closed": True} if ending == "detach" else {}
    client.send_frame(ending, 0 if ending == "close" else client.channel, **fields)
    client.expect(ending)
    client.drop()
    assert server.take() == ["m2"]


def test_receiver_settles_first(client: Client, server: BrokerUnderTest) -> None:
    server.put("m")
    client.receiver(server.queue, credit=1, rcv_settle_mode=0)
    client.dispose(client.take().delivery_id)
    client.close()
    assert server.take() == []


def test_receiver_settles_second(client: Client, server: BrokerUnderTest) -> None:
    server.put("m")
    attached = client.receiver(server.queue, credit=1, rcv_settle_mode=1)
    server.require(attached.rcv_settle_mode == 1, "rcv-settle-mode second")
    number = client.take().delivery_id
    client.dispose(number, settled=False)
    client.expect("disposition", role=SENDER, first=number, settled=True, state=one_of(None, "accepted"))
    client.close()
    assert server.take() == []


def test_receiver_settles_second_and_rejects(client: Client, server: BrokerUnderTest) -> None:
    server.put("m")
    attached = client.receiver(server.queue, credit=1, rcv_settle_mode=1)
    server.require(attached.rcv_settle_mode == 1, "rcv-settle-mode second")
    number = client.take().delivery_id
    client.dispose(number, state=REJECTED, settled=False)
    client.expect("disposition", role=SENDER, first=number, settled=True, state=one_of(None, "rejected"))
    client.close()
    if not server.external:  # Dead-lettering is broker-specific.
        assert server.take() == []
        assert server.take("DLQ") == ["m"]


def test_settling_without_an_outcome_requeues(client: Client, server: BrokerUnderTest) -> None:
    server.put("m")
    client.receiver(server.queue, credit=1, rcv_settle_mode=1)
    client.dispose(client.take().delivery_id, state=None)
    client.detach()
    client.close()
    assert server.take() == ["m"]


def test_broker_settles_an_unsettled_outcome_in_mode_first(client: Client, server: BrokerUnderTest) -> None:
    server.put("m")
    client.receiver(server.queue, credit=1, rcv_settle_mode=0)
    number = client.take().delivery_id
    client.dispose(number, settled=False)
    client.expect("disposition", role=SENDER, first=number, settled=True)
    client.close()


def test_broker_sends_presettled_on_request(client: Client, server: BrokerUnderTest) -> None:
    server.put("m1", "m2")
    attached = client.receiver(server.queue, credit=1, snd_settle_mode=1)
    server.require(attached.snd_settle_mode == 1, "snd-settle-mode settled")
    assert body_of(client.take(settled=True).payload) == "m1"
    client.close()
    assert server.take() == ["m2"]


@pytest.mark.tcp
def test_disposition_applies_to_a_range(client: Client, server: BrokerUnderTest) -> None:
    server.put("m1", "m2", "m3", "m4")
    client.receiver(server.queue, credit=4)
    numbers = [client.take().delivery_id for _ in range(4)]
    client.dispose(numbers[0], numbers[-1])
    client.close()
    assert server.take() == []


def test_range_may_include_unknown_deliveries(client: Client, server: BrokerUnderTest) -> None:
    server.put("m1", "m2")
    client.receiver(server.queue, credit=1)
    client.take()
    client.dispose(0, 0xFFFF)
    client.close()
    assert server.take() == ["m2"]


def test_outcome_for_unknown_delivery_is_ignored(client: Client, server: BrokerUnderTest) -> None:
    client.receiver(server.queue, credit=1)
    client.dispose(17)
    client.close()


def test_ranges_in_and_out_of_a_transaction(client: Client, server: BrokerUnderTest) -> None:
    server.put("m1", "m2", "m3", "m4")
    client.controller(0)
    client.receiver(server.queue, 1, credit=4)
    numbers = [client.take().delivery_id for _ in range(4)]
    client.dispose(numbers[0], numbers[1])
    txn = client.declare()
    client.dispose(numbers[2], numbers[3], state=in_transaction(txn, ACCEPTED))
    client.commit(txn)
    client.close()
    assert server.take() == []


def test_released_keeps_position_and_delivery_count(client: Client, server: BrokerUnderTest) -> None:
    server.put("m1", "m2")
    client.receiver(server.queue, credit=1)
    client.dispose(client.take().delivery_id, state=RELEASED)
    client.flow(0, link_credit=2, delivery_count=1)
    redelivered, other = client.take(), client.take()
    assert [body_of(redelivered.payload), body_of(other.payload)] == ["m1", "m2"]
    assert delivery_count_of(redelivered.payload) == 0


def test_delivery_failed_increments_the_delivery_count(client: Client, server: BrokerUnderTest) -> None:
    server.put("m1", "m2")
    attached = client.receiver(server.queue, credit=1, outcomes=ALL_OUTCOMES)
    server.require("amqp:modified:list" in (attached.source.outcomes or ()), "outcome modified")
    client.dispose(client.take().delivery_id, state=composite("modified", delivery_failed=True))
    client.flow(0, link_credit=1, delivery_count=1)
    redelivered = client.take()
    assert (body_of(redelivered.payload), delivery_count_of(redelivered.payload)) == ("m1", 1)


def test_undeliverable_here_skips_only_that_link(client: Client, server: BrokerUnderTest) -> None:
    server.put("m1", "m2")
    attached = client.receiver(server.queue, credit=1, outcomes=ALL_OUTCOMES)
    server.require("amqp:modified:list" in (attached.source.outcomes or ()), "outcome modified")
    state = composite("modified", delivery_failed=True, undeliverable_here=True)
    client.dispose(client.take().delivery_id, state=state)
    client.flow(0, link_credit=1, delivery_count=1)
    second = client.take()
    assert body_of(second.payload) == "m2"
    client.dispose(second.delivery_id, state=RELEASED)
    client.detach()
    client.close()
    assert server.take() == ["m1", "m2"]


def test_outcome_applies_after_a_received_state(client: Client, server: BrokerUnderTest) -> None:
    """`received` is not terminal, so the delivery stays unsettled (3.4.1)."""
    server.put("m")
    client.receiver(server.queue, credit=1)
    number = client.take().delivery_id
    client.dispose(number, state=composite("received", section_number=0, section_offset=0), settled=False)
    client.expect_silence()
    client.dispose(number)
    client.close()
    assert server.take() == []


def test_received_state_is_allowed_in_mid_delivery(server: BrokerUnderTest) -> None:
    server.put("x" * 1200, "m2")
    client = server.client(max_frame_size=512)
    client.receiver(server.queue)
    client.flow(0, link_credit=1, delivery_count=0, incoming_window=1)
    first = client.expect("transfer", more=True)
    client.received += 1
    client.send_frame(
        "disposition", client.channel, role=RECEIVER, first=first.delivery_id, settled=False,
        state=composite("received", section_number=0, section_offset=len(first.payload)),
    )  # fmt: skip
    chunks = [first.payload]
    more: bool | None = True
    while more:
        client.flow(incoming_window=1)
        frame = client.expect("transfer", skip=("flow",))
        client.received += 1
        chunks.append(frame.payload)
        more = frame.more
    assert body_of(b"".join(chunks)) == "x" * 1200
    client.dispose(first.delivery_id)
    client.close()
    assert server.take() == ["m2"]


@pytest.mark.parametrize("default", ["accepted", None])
def test_presettled_delivery_is_removed(client: Client, server: BrokerUnderTest, default: str | None) -> None:
    server.put("m")
    outcome = composite(default) if default else None
    attached = client.receiver(server.queue, credit=1, snd_settle_mode=1, default_outcome=outcome)
    server.require(attached.snd_settle_mode == 1, "snd-settle-mode settled")
    client.take(settled=True)
    client.drop()
    assert server.take() == []


@pytest.mark.parametrize(("default", "count"), [("released", 0), ("modified", 0), ("failed", 1), ("rejected", 1)])
def test_default_outcome_applies_to_presettled_delivery(server: BrokerUnderTest, default: str, count: int) -> None:
    """A pre-settled message must not stay acquired, although its consumer never sends an outcome."""
    server.require_bundled("no other tested broker implements this")
    server.put("m")
    client = server.client()
    outcome = composite("modified", delivery_failed=True) if default == "failed" else composite(default)
    client.receiver(server.queue, credit=1, snd_settle_mode=1, default_outcome=outcome)
    assert body_of(client.take(settled=True).payload) == "m"
    client.expect_silence()
    reader = server.client()
    reader.receiver(server.queue, credit=1)
    assert delivery_count_of(reader.take().payload) == count
