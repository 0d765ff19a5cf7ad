"""Attaching, detaching, stealing and reattaching links (Part 2, 2.6, 2.7.3, 2.7.7)."""

from __future__ import annotations

import pytest

from jmsish.types import Described, ULong
from tests.support.protocol.frames import RECEIVER, SENDER, composite
from tests.support.protocol.raw import error, like
from tests.support.protocol.steps import ALL_OUTCOMES, RELEASED, BrokerUnderTest, Client, body_of

MODIFIED_FAILED = composite("modified", delivery_failed=True)


def test_attach_without_mandatory_fields_is_refused(client: Client) -> None:
    client.send_frame("attach", client.channel)
    client.expect_refusal("amqp:decode-error", "amqp:invalid-field")


def test_sender_attaches_and_gets_credit(client: Client, server: BrokerUnderTest) -> None:
    client.attach_sender(server.queue)
    client.expect("attach", name="testLink", role=RECEIVER, source=..., target=like("target", address=server.queue))
    client.expect("flow", link_credit=lambda credit: credit > 0)
    client.close()


def test_receiver_attaches(client: Client, server: BrokerUnderTest) -> None:
    client.attach_receiver(server.queue)
    source = like("source", address=server.queue)
    client.expect("attach", name="testLink", role=SENDER, source=source, target=..., initial_delivery_count=...)
    client.close()


def test_nothing_is_delivered_without_credit(client: Client, server: BrokerUnderTest) -> None:
    server.put("m")
    client.receiver(server.queue)
    client.expect_silence()
    client.close()


def test_sender_without_initial_delivery_count_is_refused(client: Client, server: BrokerUnderTest) -> None:
    """2.7.3: "This MUST NOT be null if role is sender"."""
    client.attach_sender(server.queue, initial_delivery_count=None)
    client.expect_refusal("amqp:invalid-field", "amqp:decode-error")


def test_sender_without_a_target_is_refused(client: Client) -> None:
    """The broker attaches, detaches and then forgets the handle (2.6.3)."""
    client.attach_sender("q", target=None)
    client.expect("attach", role=RECEIVER, target=None)
    client.expect("detach", closed=True, error=error("amqp:invalid-field"))
    client.send_frame("detach", client.channel, handle=0, closed=True)
    client.flow(0, link_credit=1)
    client.expect("end", error=error("amqp:session:unattached-handle"))


def test_receiver_without_a_source_is_refused(client: Client) -> None:
    client.attach_receiver("q", source=None)
    client.expect("attach", role=SENDER, source=None)
    client.expect("detach", closed=True, error=error("amqp:invalid-field", "amqp:not-found"))
    client.send_frame("detach", client.channel, handle=0, closed=True)
    client.flow(0, link_credit=1)
    client.expect("end", error=error("amqp:session:unattached-handle"))


def test_handle_in_use_ends_the_session(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue)
    client.attach_sender(server.queue, name="other")
    client.expect("end", error=error("amqp:session:handle-in-use"))


def test_link_names_are_unique_per_direction(client: Client, server: BrokerUnderTest) -> None:
    client.sender(server.queue, 0, name="same")
    client.receiver(server.queue, 1, name="same")
    client.transfer("m", 0)
    client.expect("disposition", state="accepted")
    client.close()


@pytest.mark.parametrize("closed", [True, False])
def test_detach_echoes_the_closed_flag(client: Client, server: BrokerUnderTest, closed: bool) -> None:
    client.sender(server.queue)
    client.detach(closed=closed)
    client.sender(server.queue)
    client.close()


def test_detach_of_unknown_handle_ends_the_session(client: Client) -> None:
    client.send_frame("detach", client.channel, handle=4, closed=True)
    client.expect("end", error=error("amqp:session:unattached-handle"))


def test_handle_above_handle_max_closes_the_connection(server: BrokerUnderTest) -> None:
    peer = server.peer()
    peer.open()
    limit = peer.begin().handle_max
    if limit in (None, 0xFFFFFFFF):
        server.require(False, "handle-max")
    peer.attach_sender(server.queue, limit + 1)
    peer.expect("close", error=error("amqp:connection:framing-error"))


def test_link_is_stolen_within_a_session(client: Client, server: BrokerUnderTest) -> None:
    server.require_bundled("other brokers do not implement link stealing (2.6.1)")
    client.sender(server.queue, 0)
    client.attach_sender(server.queue, 1)
    client.expect("detach", handle=..., error=error("amqp:link:stolen"))
    client.expect("attach")
    client.expect("flow")
    client.send_frame("detach", client.channel, handle=0, closed=True)
    client.transfer("m", 1)
    client.expect("disposition", state="accepted")
    client.close()


def test_link_is_stolen_across_sessions(client: Client, server: BrokerUnderTest) -> None:
    server.require_bundled("other brokers do not implement link stealing (2.6.1)")
    client.sender(server.queue)
    client.begin(2)
    client.attach_sender(server.queue)
    assert client.expect("detach", error=error("amqp:link:stolen")).channel == 0
    client.expect("attach")
    client.expect("flow")
    client.close()


def test_link_names_are_unique_per_container(client: Client, server: BrokerUnderTest) -> None:
    other = server.client()
    client.sender(server.queue)
    other.sender(server.queue)
    client.transfer("m")
    client.expect("disposition", state="accepted")
    other.transfer("m")
    other.expect("disposition", state="accepted")
    client.close()
    other.close()


def test_receiver_reattaches_with_an_empty_unsettled_map(client: Client, server: BrokerUnderTest) -> None:
    server.put("m1", "m2")
    client.receiver(server.queue, credit=1)
    first = client.take()
    client.dispose(first.delivery_id)
    client.detach(closed=False)
    client.attach_receiver(server.queue, unsettled={})
    attached = client.expect("attach", role=SENDER)
    assert not attached.unsettled and not attached.incomplete_unsettled
    client.flow(0, link_credit=1, delivery_count=attached.initial_delivery_count)
    assert body_of(client.take().payload) == "m2"
    client.close()


def test_outcomes_apply_after_the_link_is_detached(client: Client, server: BrokerUnderTest) -> None:
    """Deliveries belong to the session, not to the link (2.6.3)."""
    server.put("m1", "m2")
    client.receiver(server.queue, credit=2)
    first, second = client.take(), client.take()
    client.detach(closed=False)
    client.dispose(second.delivery_id)
    client.dispose(first.delivery_id, state=RELEASED)
    client.close()
    assert server.take() == ["m1"]


@pytest.mark.parametrize("outcomes", [None, ALL_OUTCOMES])
def test_attach_echoes_the_outcomes_and_default_outcome(
    client: Client, server: BrokerUnderTest, outcomes: list[str] | None
) -> None:
    attached = client.receiver(server.queue, outcomes=outcomes, default_outcome=MODIFIED_FAILED)
    offered = {str(outcome) for outcome in attached.source.outcomes or ()}
    assert {"amqp:accepted:list", "amqp:released:list", "amqp:rejected:list"} <= offered
    server.require("amqp:modified:list" in offered, "outcome modified")
    assert like("modified", delivery_failed=True)(attached.source.default_outcome)
    client.close()


def test_non_terminal_default_outcome_is_refused(client: Client, server: BrokerUnderTest) -> None:
    server.require_bundled("other brokers do not validate the default outcome")
    state = composite("received", section_number=0, section_offset=0)
    client.attach_receiver(server.queue, default_outcome=state)
    client.expect("attach", source=None)
    rejection = client.expect("detach", closed=True, error=error("amqp:invalid-field"))
    assert "default-outcome" in rejection.description
    client.close()


def test_unknown_default_outcome_is_refused(client: Client, server: BrokerUnderTest) -> None:
    server.require_bundled("other brokers do not validate the default outcome")
    client.attach_receiver(server.queue, default_outcome=Described(ULong(0x123_0000_0001), []))
    client.expect("attach", source=None)
    client.expect("detach", closed=True, error=error("amqp:not-implemented"))
    client.close()


@pytest.mark.parametrize("mode", [0, 1, 2])
def test_settle_modes_are_echoed(client: Client, server: BrokerUnderTest, mode: int) -> None:
    attached = client.receiver(server.queue, snd_settle_mode=mode, rcv_settle_mode=1 if mode == 0 else 0)
    server.require(attached.snd_settle_mode in (mode, None if mode == 2 else mode), f"snd-settle-mode {mode}")
    server.require(attached.rcv_settle_mode == 1 or mode != 0, "rcv-settle-mode second")
    client.close()
