"""Queue redirect: two paired queues receive each other's messages until the redirect ends."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsish.broker.management.operations import process_request
from jmsish.codec import encode, encode_described, encode_map, encode_string, encode_symbol
from jmsish.codec.message import ReceivedMessage
from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, RELEASED, AmqpError, Rejected
from jmsish.errors import IllegalStateError, InvalidDestinationError
from tests.support.broker.management import request
from tests.support.broker.world import Sender, World, in_transaction, message, properties


@pytest.fixture
def world() -> World:
    world = World()
    for name in ("a", "b", "c"):
        world.broker.declare_queue(name)
    return world


def both(world: World) -> tuple[list[str], list[str]]:
    return world.bodies("a"), world.bodies("b")


def names(world: World) -> list[str | None]:
    return [world.queue(name).redirected_to for name in "abc"]


# --- Errors


@pytest.mark.parametrize("pair", [("none", "b"), ("a", "none"), (None, "b"), ("a", 3)])
def test_unknown_queue_is_rejected(world: World, pair: tuple[Any, Any]) -> None:
    with pytest.raises(InvalidDestinationError, match="no queue"):
        world.broker.redirect(*pair)
    assert names(world) == [None] * 3


def test_redirect_to_self_is_rejected(world: World) -> None:
    with pytest.raises(ValueError, match="to itself"):
        world.broker.redirect("a", "a")
    assert names(world) == [None] * 3


@pytest.mark.parametrize("is_source", [True, False])
def test_temporary_queue_is_rejected(world: World, is_source: bool) -> None:
    receiver = world.connect().receiver(None, dynamic=True)
    temporary = receiver.link.remote_source.address
    pair = (temporary, "b") if is_source else ("a", temporary)
    with pytest.raises(ValueError, match="cannot be redirected"):
        world.broker.redirect(*pair)
    assert names(world) == [None] * 3


def test_ending_missing_redirect_fails(world: World) -> None:
    with pytest.raises(IllegalStateError, match="'a' is not redirected"):
        world.broker.end_redirect("a")
    with pytest.raises(InvalidDestinationError):
        world.broker.end_redirect("none")


# --- Pairing


def test_start_and_end_redirect(world: World) -> None:
    world.broker.redirect("a", "b")
    assert names(world) == ["b", "a", None]
    assert world.broker.end_redirect("a") == 0
    assert names(world) == [None] * 3
    world.broker.redirect("b", "a")
    world.broker.end_redirect("a")  # either queue can end it


def test_second_redirect_is_rejected(world: World) -> None:
    world.broker.redirect("a", "b")
    for pair in (("a", "c"), ("c", "a"), ("b", "c"), ("c", "b"), ("a", "b"), ("b", "a")):
        with pytest.raises(IllegalStateError, match="already redirected"):
            world.broker.redirect(*pair)
    assert names(world) == ["b", "a", None]


def test_queues_swap_incoming_messages(world: World) -> None:
    peer = world.connect()
    to_a, to_b = peer.sender("a"), peer.sender("b")
    to_a.send("a1")
    world.broker.redirect("a", "b")
    to_a.send("a2", "a3")
    to_b.send("b1")
    assert both(world) == (["a1", "b1"], ["a2", "a3"])
    receiver = peer.receiver("b", credit=5)
    assert receiver.receive() == ["a2", "a3"]


def test_ending_moves_messages_back_in_order(world: World) -> None:
    peer = world.connect()
    to_a, to_b = peer.sender("a"), peer.sender("b")
    to_a.send("a1", "a2")
    to_b.send("b1")
    world.broker.redirect("a", "b")
    to_a.send("a3", "urgent", priority=9)
    to_a.send("a4", "a5")
    to_b.send("b2")
    assert world.broker.end_redirect("b") == 5
    assert both(world) == (["a3", "urgent", "a1", "a2", "a4", "a5"], ["b1", "b2"])
    to_a.send("a6")
    assert world.bodies("a")[-1] == "a6"


@pytest.mark.parametrize("deleted", ["a", "b"])
def test_deleting_either_queue_ends_redirect(world: World, deleted: str) -> None:
    peer = world.connect()
    senders = {name: peer.sender(name) for name in "ab"}
    world.broker.redirect("a", "b")
    for name in "ab":
        senders[name].send(f"{name}1", f"{name}2")
    world.broker.delete_queue(deleted)
    left = "b" if deleted == "a" else "a"
    assert world.queue(left).redirected_to is None
    assert world.bodies(left) == [f"{left}1", f"{left}2"]
    senders[left].send("after")
    assert world.bodies(left)[-1] == "after"
    assert senders[deleted].detached and not senders[left].detached


# --- Message sources


def test_routed_messages_are_redirected(world: World) -> None:
    world.broker.declare_exchange("x", "fanout")
    view = world.broker.exchange("x")
    view.bind("a")
    sender = world.connect().sender("x")
    world.broker.redirect("a", "b")
    sender.send("m1")
    assert both(world) == ([], ["m1"])
    view.bind("b")
    sender.send("m2")
    assert both(world) == (["m2"], ["m1", "m2"])
    world.broker.end_redirect("a")
    assert both(world) == (["m1", "m2"], ["m2"])


@pytest.mark.parametrize("when", ["before", "within"])
def test_commit_uses_current_redirect(world: World, when: str) -> None:
    peer = world.connect()
    controller, sender = peer.controller(), peer.sender("a")
    if when == "before":
        world.broker.redirect("a", "b")
    txn_id = controller.declare()
    sender.send("m1", state=in_transaction(txn_id))
    if when == "within":
        world.broker.redirect("a", "b")
    assert both(world) == ([], [])
    assert controller.commit(txn_id) is None
    assert both(world) == ([], ["m1"])


def test_commit_after_end_uses_original_queue(world: World) -> None:
    peer = world.connect()
    controller, sender = peer.controller(), peer.sender("a")
    world.broker.redirect("a", "b")
    txn_id = controller.declare()
    sender.send("m1", state=in_transaction(txn_id))
    world.broker.end_redirect("a")
    assert controller.commit(txn_id) is None
    assert both(world) == (["m1"], [])


def test_dead_letters_are_redirected(world: World) -> None:
    world.broker.declare_queue("q", dead_letter="a")
    world.broker.redirect("a", "b")
    peer = world.connect()
    peer.sender("q").send("m1")
    receiver = peer.receiver("q", credit=1)
    receiver.dispose(receiver.take(), Rejected(AmqpError("app:bad")))
    assert both(world) == ([], ["m1"])


def test_scheduled_message_is_redirected_when_due(world: World) -> None:
    sender = world.connect().sender("a")
    world.broker.redirect("a", "b")
    sender.transfer(_delayed("m1", 5000))
    world.run()
    assert both(world) == ([], []) and world.queue("a").depth == 1
    world.advance(5)
    assert both(world) == ([], ["m1"])
    sender.transfer(_delayed("m2", 5000))
    world.run()
    world.broker.end_redirect("a")
    world.advance(5)
    assert both(world) == (["m1", "m2"], [])


def _delayed(body: str, milliseconds: int) -> bytes:
    delay = encode_map([encode_symbol("x-opt-delivery-delay"), encode(milliseconds)])
    return message(body, annotations=encode_described(0x72, delay))


# --- Limits, attempts, expiry, groups


def test_target_queue_limits_apply(world: World) -> None:
    world.broker.declare_queue("b", max_messages=1)
    sender = world.connect().sender("a")
    world.broker.redirect("a", "b")
    ((first,), (second,)) = sender.send("m1", "m2")
    assert first == ACCEPTED and isinstance(second, Rejected)
    assert second.error is not None and "'b' is full" in (second.error.description or "")
    world.broker.end_redirect("a")
    sender.send("m3", "m4")
    assert both(world) == (["m1", "m3", "m4"], [])


def test_credit_follows_target_queue(world: World) -> None:
    world.broker.declare_queue("a", max_messages=1, overflow="block")
    sender = world.connect().sender("a")
    sender.send("m1")
    assert sender.link.credit == 0
    world.broker.redirect("a", "b")
    world.run()
    assert sender.link.credit > 100
    sender.send("m2", "m3")
    assert both(world) == (["m1"], ["m2", "m3"])


def test_moving_back_keeps_count_and_expiry(world: World) -> None:
    peer = world.connect()
    sender = peer.sender("a")
    world.broker.redirect("a", "b")
    sender.send("m1", ttl=10_000)
    receiver = peer.receiver("b", credit=1)
    receiver.dispose(receiver.take(), MODIFIED_FAILED)
    receiver.detach()
    world.advance(6)
    assert world.broker.end_redirect("a") == 1
    assert peer.receiver("a", credit=1, distribution_mode="copy").receive() == ["m1+1"]
    world.advance(5)
    assert world.queue("a").expired == 1 and world.queue("b").expired == 0


def test_moving_back_keeps_groups(world: World) -> None:
    peer = world.connect()
    sender = peer.sender("a")
    world.broker.redirect("a", "b")
    for number in range(4):
        group = properties(*[b"\x40"] * 10, encode_string("g"))
        sender.transfer(message(f"m{number}", properties=group))
    world.run()
    world.broker.end_redirect("a")
    one, other = peer.receiver("a", credit=1), peer.receiver("a", credit=5)
    assert one.receive() == ["m0"] and other.receive() == []
    assert one.receive(5) == ["m1", "m2", "m3"]


def test_acquired_messages_are_not_moved(world: World) -> None:
    peer = world.connect()
    sender = peer.sender("a")
    world.broker.redirect("a", "b")
    sender.send("m1", "m2", "m3")
    receiver = peer.receiver("b", credit=2)
    held = receiver.take()
    assert world.broker.end_redirect("a") == 1
    assert both(world) == (["m3"], [])
    receiver.dispose(held[:1], ACCEPTED)
    receiver.dispose(held[1:], RELEASED)
    assert both(world) == (["m3"], ["m2"]) and world.queue("b").depth == 1


def test_waiting_consumers_get_moved_messages(world: World) -> None:
    peer = world.connect()
    sender, at_a, at_b = peer.sender("a"), peer.receiver("a", credit=9), peer.receiver("b", credit=1)
    world.broker.redirect("a", "b")
    sender.send("m1", "m2")
    assert (at_a.receive(), at_b.receive()) == ([], ["m1"])
    world.broker.end_redirect("a")
    world.run()
    assert at_a.receive() == ["m2"]


# --- Management


def test_redirect_operation(world: World) -> None:
    def redirect(**named: Any) -> tuple[int, Any]:
        payload = process_request(world.broker, request("REDIRECT", "queue", reply_to="r", **named))[1]
        assert isinstance(payload, bytes)
        response = ReceivedMessage(payload)
        return int(response.application_properties()["statusCode"]), response.body()[1]

    assert redirect(name="a", target="b") == (200, {"redirected_to": "b"})
    world.connect().sender("a").send("m1")
    assert redirect(name="c", target="b")[0] == 409
    assert redirect(name="none", target="b")[0] == redirect(name="c", target="none")[0] == 404
    assert redirect(name="c", target="c")[0] == 400
    assert redirect(name="a") == (200, {"redirected_to": None, "moved": 1})
    assert redirect(name="a")[0] == 409


# --- Under traffic

STEPS = st.lists(st.sampled_from(["a", "b", "pair", "end", "take a", "take b", "back a", "back b"]), max_size=60)


@given(STEPS)
def test_random_redirects_keep_order_and_count(steps: list[str]) -> None:
    world = World()
    for name in "ab":
        world.broker.declare_queue(name)
    peer = world.connect()
    senders: dict[str, Sender] = {name: peer.sender(name) for name in "ab"}
    receivers = {name: peer.receiver(name) for name in "ab"}
    sent: dict[str, list[str]] = {"a": [], "b": []}
    got: list[str] = []
    for step in steps:
        paired = world.queue("a").redirected_to is not None
        if step in sent:
            sent[step].append(f"{step}{len(sent[step])}")
            senders[step].send(sent[step][-1])
        elif step == "pair" and not paired:
            world.broker.redirect("a", "b")
        elif step == "end" and paired:
            world.broker.end_redirect("b")
        elif step.startswith(("take", "back")):
            receiver = receivers[step[-1]]
            receiver.flow(1, drain=True)
            deliveries = receiver.take()
            receiver.dispose(deliveries, ACCEPTED if step.startswith("take") else RELEASED)
            if step.startswith("take"):
                got += [ReceivedMessage(each.payload).body()[1] for each in deliveries]
    if world.queue("a").redirected_to is not None:
        world.broker.end_redirect("a")
    for name in "ab":
        rest = world.bodies(name)
        assert rest == [body for body in sent[name] if body not in got]
        assert world.depth(name) == (len(rest), 0)
    assert len(got) == len(set(got))
