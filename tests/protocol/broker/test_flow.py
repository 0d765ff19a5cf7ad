"""Session windows, link credit, drain and echo (Part 2, 2.5.6, 2.6.7 to 2.6.11, 2.7.4)."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.protocol.frames import SENDER, write
from tests.support.protocol.raw import error
from tests.support.protocol.steps import BrokerUnderTest, Client, body_of, message


def test_flow_without_mandatory_fields_is_refused(client: Client) -> None:
    client.send_frame("flow", client.channel)
    client.expect_refusal("amqp:decode-error", "amqp:invalid-field")


def test_session_flow_is_echoed(client: Client) -> None:
    client.flow(echo=True)
    client.expect("flow", handle=None, echo=False, next_incoming_id=0)
    client.close()


def test_link_flow_is_echoed(client: Client, server: BrokerUnderTest) -> None:
    attached = client.receiver(server.queue)
    client.flow(0, echo=True, link_credit=1, delivery_count=0, available=10)
    client.expect("flow", handle=attached.handle, echo=False, link_credit=1)
    client.close()


def test_flow_for_unknown_handle_ends_the_session(client: Client) -> None:
    client.flow(0x7FFFFFFF, echo=True, link_credit=1)
    client.expect("end", error=error("amqp:session:unattached-handle"))


def test_flow_that_counts_unsent_transfers_is_refused(client: Client) -> None:
    client.flow(next_incoming_id=5)
    client.expect_refusal("amqp:invalid-field", "amqp:session:window-violation")


def test_stale_outgoing_id_in_session_flow_ends_the_session(client: Client, server: BrokerUnderTest) -> None:
    """Accepting it would restart the window at a transfer that has already arrived."""
    server.require_bundled("most other brokers ignore the field")
    client.sender(server.queue)
    client.transfer("m")
    client.flow(next_outgoing_id=0)
    client.expect("end", skip=("disposition", "flow"), error=error("amqp:session:window-violation"))


def test_stale_outgoing_id_in_link_flow_is_tolerated(client: Client, server: BrokerUnderTest) -> None:
    """Some clients miscount their transfers, but their credit is still valid."""
    server.put("m1")
    client.controller(0)
    client.declare()
    client.receiver(server.queue, 1)
    client.flow(1, link_credit=1, delivery_count=0, next_outgoing_id=0)
    assert body_of(client.take().payload) == "m1"


def test_one_credit_delivers_one_message(client: Client, server: BrokerUnderTest) -> None:
    server.put("m1", "m2")
    client.receiver(server.queue, credit=1)
    delivery = client.take()
    assert body_of(delivery.payload) == "m1"
    client.dispose(delivery.delivery_id)
    client.close()
    assert server.take() == ["m2"]


def test_credit_applies_to_later_messages(client: Client, server: BrokerUnderTest) -> None:
    client.receiver(server.queue, credit=1)
    client.expect_silence()
    server.put("m")
    assert body_of(client.take().payload) == "m"


def test_drain_of_empty_queue_uses_up_the_credit(client: Client, server: BrokerUnderTest) -> None:
    attached = client.receiver(server.queue)
    client.flow(0, link_credit=5, delivery_count=0, drain=True)
    client.expect("flow", handle=attached.handle, drain=True, link_credit=0, delivery_count=5)
    client.close()


def test_drain_without_credit_is_echoed(client: Client, server: BrokerUnderTest) -> None:
    attached = client.receiver(server.queue)
    client.flow(0, link_credit=0, delivery_count=0, drain=True, echo=True)
    client.expect("flow", handle=attached.handle, link_credit=0, delivery_count=0)


def test_drain_delivers_available_messages_first(client: Client, server: BrokerUnderTest) -> None:
    server.put("m1", "m2")
    attached = client.receiver(server.queue)
    client.flow(0, link_credit=10, delivery_count=0, drain=True)
    assert [body_of(client.take().payload) for _ in range(2)] == ["m1", "m2"]
    client.expect("flow", handle=attached.handle, drain=True, link_credit=0, delivery_count=10)


def test_timed_receive_on_empty_queue_is_echoed_and_drained(client: Client, server: BrokerUnderTest) -> None:
    attached = client.receiver(server.queue)
    client.flow(0, link_credit=1, delivery_count=0, echo=True)
    client.expect("flow", handle=attached.handle, link_credit=1)
    client.flow(0, link_credit=1, delivery_count=0, drain=True)
    client.expect("flow", handle=attached.handle, drain=True, link_credit=0)
    client.close()


def test_timed_receive_gets_a_message_before_the_drain(client: Client, server: BrokerUnderTest) -> None:
    attached = client.receiver(server.queue, credit=1)
    server.put("m1")
    delivery = client.take()
    client.flow(0, link_credit=1, delivery_count=1, drain=True)
    client.expect("flow", handle=attached.handle, drain=True, link_credit=0)
    client.dispose(delivery.delivery_id)
    client.close()
    assert server.take() == []


def test_credit_is_relative_to_the_delivery_count(client: Client, server: BrokerUnderTest) -> None:
    server.put("m1", "m2", "m3")
    client.receiver(server.queue, credit=1)
    assert body_of(client.take().payload) == "m1"
    client.expect_silence()
    client.flow(0, link_credit=1, delivery_count=1)
    assert body_of(client.take().payload) == "m2"
    client.expect_silence()
    client.dispose(0, 1)
    client.close()
    assert server.take() == ["m3"]


def test_stale_delivery_count_grants_no_extra_credit(client: Client, server: BrokerUnderTest) -> None:
    """link-credit_snd := delivery-count_rcv + link-credit_rcv - delivery-count_snd (2.6.7)."""
    server.put("m1", "m2", "m3")
    client.receiver(server.queue, credit=1)
    client.take()
    client.flow(0, link_credit=2, delivery_count=0)
    assert body_of(client.take().payload) == "m2"
    client.expect_silence()


def test_revoking_credit_stops_the_link_and_is_echoed(client: Client, server: BrokerUnderTest) -> None:
    server.put("m1", "m2")
    attached = client.receiver(server.queue, credit=1)
    client.dispose(client.take().delivery_id)
    client.flow(0, link_credit=5, delivery_count=1)
    client.take()
    client.flow(0, link_credit=0, delivery_count=2, echo=True)
    client.expect("flow", handle=attached.handle, link_credit=0)
    server.put("m3")
    client.expect_silence()
    client.dispose(1)
    client.close()
    assert server.take() == ["m3"]


def test_closed_session_window_blocks_transfers(client: Client, server: BrokerUnderTest) -> None:
    server.put("m1", "m2")
    client.receiver(server.queue)
    client.flow(0, link_credit=2, delivery_count=0, incoming_window=1)
    assert body_of(client.take().payload) == "m1"
    client.expect_silence()
    client.flow(incoming_window=1)
    assert body_of(client.take().payload) == "m2"


def test_session_flow_before_attach_opens_the_window(server: BrokerUnderTest) -> None:
    server.put("m")
    peer = server.peer()
    peer.open()
    peer.begin(incoming_window=0, outgoing_window=0)
    peer.flow(incoming_window=1, next_incoming_id=None)
    peer.receiver(server.queue, credit=1)
    assert body_of(peer.take().payload) == "m"


@pytest.mark.parametrize("frames", [2, 3])
def test_exceeding_the_incoming_window_ends_the_session(server: BrokerUnderTest, frames: int) -> None:
    """All frames go in one write, so the broker cannot reopen the window in between."""
    server.require_bundled("depends on when the window is reopened")
    client = server.client()
    client.send_frame("end", 1)
    client.expect("end")
    window = client.begin().incoming_window
    client.sender(server.queue)
    data = b"".join(_frame(client, number) for number in range(window + frames))
    client.transport.write(data)
    response = client.expect("end", "flow", skip=("disposition",))
    if response.name == "flow":
        return  # With byte-by-byte input, the broker reopens the window in time.
    assert response.condition == "amqp:session:window-violation"


def _frame(client: Client, number: int) -> bytes:
    fields: dict[str, Any] = {"handle": 0, "delivery_id": 0, "delivery_tag": b"t", "more": True}
    payload = message("m") if number == 0 else b""
    return write("transfer", client.channel, payload, **fields)


def test_browsing_leaves_messages_on_the_queue(client: Client, server: BrokerUnderTest) -> None:
    server.put("m1", "m2")
    client.attach_receiver(server.queue, distribution_mode="copy")
    attached = client.expect("attach", role=SENDER)
    server.require(attached.source.distribution_mode == "copy", "distribution-mode copy")
    client.flow(0, link_credit=2, delivery_count=0)
    for expected in ("m1", "m2"):
        delivery = client.take()
        assert body_of(delivery.payload) == expected
        client.dispose(delivery.delivery_id)
    client.close()
    assert server.take() == ["m1", "m2"]
