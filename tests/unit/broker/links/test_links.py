"""Broker links: credit, drain, browsing, anonymous relay, temporary queues and attach errors."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.codec import (
    FALSE,
    NULL,
    TRUE,
    encode,
    encode_binary,
    encode_described,
    encode_map,
    encode_string,
    encode_symbol,
    encode_uint,
)
from jmsish.codec.composites import composite
from jmsish.codec.states import (
    ACCEPTED,
    MODIFIED_FAILED_UNDELIVERABLE,
    RELEASED,
    Rejected,
    TransactionalState,
    UnknownState,
)
from jmsish.codec.termini import Source, Target
from jmsish.types import Byte, Described, Symbol, ULong
from tests.support.broker.world import (
    ALL_OUTCOMES,
    SETTLED,
    Receiver,
    Sender,
    World,
    in_transaction,
    message,
    properties,
)


def test_sender_or_receiver_auto_creates_queue(world: World) -> None:
    peer = world.connect()
    peer.receiver("from a receiver")
    peer.sender("from a sender")
    assert {view.name for view in world.broker.queues()} == {"from a receiver", "from a sender"}


def test_unknown_address_without_auto_create() -> None:
    world = World({"policy": {"auto_create": False}, "queues": {"q": {}}})
    peer = world.connect()
    assert not peer.sender("q").detached
    for end in (peer.sender("other"), peer.receiver("other")):
        assert end.detached and end.error is not None and end.error.condition == "amqp:not-found"
    anonymous = peer.sender(None)
    ((outcome,),) = _relay(anonymous, "other")
    assert isinstance(outcome, Rejected) and outcome.error is not None
    assert outcome.error.condition == "amqp:not-found"


def test_transfer_is_accepted(world: World) -> None:
    (states,) = world.connect().sender().send("m1")
    assert states == [ACCEPTED]


def test_broker_settles_second_on_request(world: World) -> None:
    peer = world.connect()
    sender = peer.sender(rcv_settle_mode=1)
    (states,) = sender.send("m1")
    (delivery,) = peer.session.outgoing.values()
    assert states == [ACCEPTED] and not delivery.remote_settled
    assert world.bodies() == ["m1"]
    peer.session.disposition(delivery, ACCEPTED, True)
    world.run()
    assert world.bodies() == ["m1"] and not peer.connection.engine.sessions[0].incoming


def test_sender_credit_is_replenished(world: World) -> None:
    sender = world.connect().sender()
    for number in range(3000):
        sender.send(str(number), run=number % 100 == 99)
    assert sender.link.credit >= 400
    assert world.queue().depth == 3000


@pytest.mark.parametrize("settled", [False, True])
def test_aborted_transfer_is_discarded(world: World, settled: bool) -> None:
    peer = world.connect()
    sender = peer.sender()
    handle = encode_uint(sender.link.handle)
    flag = TRUE if settled else FALSE
    first = composite(0x14, handle, encode_uint(0), encode_binary(b"tag"), encode_uint(0), flag, TRUE)
    abort = composite(0x14, handle, NULL, NULL, NULL, NULL, FALSE, NULL, NULL, NULL, TRUE)
    peer.engine.write(peer.session.channel, first + message("m1")[:5])
    peer.engine.write(peer.session.channel, abort)
    world.run()
    assert world.queue().depth == 0 and not peer.ended and not sender.detached


def test_transfers_before_detach_are_enqueued(world: World) -> None:
    peer = world.connect()
    sender = peer.sender()
    sender.send("m1", run=False)
    sender.send("m2", run=False, settled=True)
    sender.detach()
    assert world.bodies() == ["m1", "m2"]


# --- Credit and drain


def test_delivery_requires_credit(world: World) -> None:
    peer = world.connect()
    peer.sender().send("m1", "m2")
    receiver = peer.receiver()
    assert receiver.receive() == []
    assert world.depth() == (2, 0)
    assert receiver.receive(1) == ["m1"]
    receiver.flow(0)
    peer.sender().send("m3")
    assert receiver.receive() == []


def test_drain_sends_all_available_messages(world: World) -> None:
    peer = world.connect()
    sender = peer.sender()
    sender.send(*map(str, range(50)))
    receiver = peer.receiver()
    receiver.flow(1000, drain=True)
    assert receiver.link.credit == 0
    assert receiver.receive() == [str(number) for number in range(50)]
    sender.send("later")
    assert receiver.receive() == []


def test_drain_of_an_empty_queue(world: World) -> None:
    receiver = world.connect().receiver()
    receiver.flow(1, drain=True)
    assert receiver.link.credit == 0 and receiver.receive() == []


def test_drain_skips_undeliverable_messages(world: World) -> None:
    peer = world.connect()
    peer.sender().send("m1", "m2")
    receiver = peer.receiver(credit=2)
    receiver.dispose(receiver.take(), MODIFIED_FAILED_UNDELIVERABLE)
    receiver.flow(5, drain=True)
    assert receiver.link.credit == 0 and receiver.receive() == []


def test_drained_consumer_has_no_credit_left(world: World) -> None:
    first, second = world.connect().receiver(), world.connect().receiver()
    first.flow(1)
    first.flow(1, drain=True)
    second.flow(1)
    world.connect().sender().send("m1")
    assert first.receive() == [] and second.receive() == ["m1"]


def test_output_buffer_applies_backpressure(world: World) -> None:
    sender = world.connect().sender()
    body = "x" * 200
    for _ in range(20):
        for number in range(500):
            sender.send(body + str(number), run=number == 499)
    peer = world.connect()
    receiver = peer.receiver()
    receiver.link.flow(100_000, drain=True)
    peer.flush()
    world.broker.step()
    held = world.queue().acquired
    assert 80 < held < 200
    assert peer.connection.engine.output_size < 40_000
    world.broker.step()
    assert world.queue().acquired == held
    world.run()
    assert world.depth() == (0, 10_000)
    assert receiver.link.credit == 0 and len(receiver.take()) == 10_000


def test_closed_session_window_keeps_messages_queued(world: World) -> None:
    world.connect().sender().send(*map(str, range(100)))
    peer = world.connect(incoming_window=10)
    receiver = peer.receiver()
    receiver.link.flow(100)
    peer.flush()
    world.broker.step()
    assert world.queue().acquired <= 12
    world.run()
    assert receiver.receive() == [str(number) for number in range(100)]


def test_large_message_is_unchanged(world: World) -> None:
    payload = encode_described(0x77, b"\xb1" + (3 << 20).to_bytes(4, "big") + b"z" * (3 << 20))
    peer = world.connect()
    peer.sender().transfer(payload)
    world.run()
    receiver = peer.receiver(credit=1)
    (delivery,) = receiver.take()
    assert delivery.payload == payload


# --- Message header


@pytest.mark.parametrize("header", [{}, {"durable": True, "priority": 7}, {"priority": 4}])
def test_first_and_released_deliveries_are_unchanged(world: World, header: dict[str, Any]) -> None:
    payload = message("m1", **header)
    peer = world.connect()
    peer.sender().transfer(payload)
    receiver = peer.receiver(credit=1)
    deliveries = receiver.take()
    assert deliveries[0].payload == payload
    receiver.dispose(deliveries, RELEASED)
    receiver.flow(1)
    assert receiver.take()[0].payload == payload


# --- Browsing


def test_browser_sees_only_available_messages(world: World) -> None:
    peer = world.connect()
    sender = peer.sender()
    sender.send("a", "b", "c", "d")
    holder = peer.receiver(credit=2)
    holder.dispose(holder.take()[1:], RELEASED)
    txn_controller = peer.controller()
    txn = txn_controller.declare()
    sender.send("uncommitted", state=in_transaction(txn))
    browser = peer.receiver(distribution_mode="copy", snd_settle_mode=SETTLED)
    source = browser.link.remote_source
    assert isinstance(source, Source) and source.distribution_mode == "copy"
    assert browser.drain() == ["b", "c", "d"]
    assert browser.drain() == []
    assert world.depth() == (3, 1)


def test_browser_follows_priority_and_credit(world: World) -> None:
    sender = world.connect().sender()
    for body, priority in (("1", 4), ("2", 4), ("9", 9), ("0", 0)):
        sender.send(body, priority=priority)
    browser = world.connect().receiver(distribution_mode="copy")
    assert browser.receive(1) == ["9"]
    assert browser.receive(2) == ["1", "2"]
    assert browser.drain() == ["0"]


def test_browser_outcomes_have_no_effect(world: World) -> None:
    peer = world.connect()
    peer.sender().send("a", "b")
    browser = peer.receiver(distribution_mode="copy")
    browser.flow(2)
    first, second = browser.take()
    browser.dispose([first], ACCEPTED)
    browser.dispose([second], Rejected(), settled=False)
    assert second.remote_settled
    browser.detach()
    assert world.depth() == (2, 0)


def test_browser_sees_messages_undeliverable_elsewhere(world: World) -> None:
    peer = world.connect()
    peer.sender().send("a", "b")
    receiver = peer.receiver(credit=1)
    receiver.dispose(receiver.take(), MODIFIED_FAILED_UNDELIVERABLE)
    assert peer.receiver(distribution_mode="copy", snd_settle_mode=SETTLED).drain() == ["a+1", "b"]


# --- Anonymous relay


def _relay(sender: Sender, to: str | None, kind: int | None = None, **options: Any) -> list[list[Any]]:
    annotations = b""
    if kind is not None:
        annotations = encode_described(0x72, encode_map([encode_symbol("x-opt-jms-dest"), encode(Byte(kind))]))
    fields = properties(NULL, NULL, NULL if to is None else encode_string(to))
    return sender.send("m1", annotations=annotations, properties=fields, **options)


def test_relay_routes_by_to_field(world: World) -> None:
    sender = world.connect().sender(None)
    assert _relay(sender, "a") == [[ACCEPTED]]
    assert _relay(sender, "b", kind=0) == [[ACCEPTED]]
    assert world.bodies("a") == world.bodies("b") == ["m1"]


@pytest.mark.parametrize(("to", "kind", "condition"), [
    (None, None, "amqp:precondition-failed"),
    ("jmsish.temporary.gone", None, "amqp:not-found"),
])  # fmt: skip
def test_relay_rejects_unroutable_message(world: World, to: str | None, kind: int | None, condition: str) -> None:
    sender = world.connect().sender(None)
    ((outcome,),) = _relay(sender, to, kind)
    assert isinstance(outcome, Rejected) and outcome.error is not None and outcome.error.condition == condition
    assert not sender.detached


def test_relay_detaches_when_it_cannot_reject(world: World) -> None:
    peer = world.connect()
    sender = peer.sender(None)
    _relay(sender, "jmsish.temporary.gone", settled=True)
    assert sender.detached and sender.error is not None and sender.error.info is not None
    assert sender.error.condition == "amqp:not-found" and "delivery-tag" in sender.error.info
    accept_only = peer.sender(None, source=Source(outcomes=("amqp:accepted:list",)))
    _relay(accept_only, "jmsish.temporary.gone")
    assert accept_only.detached and accept_only.error is not None and accept_only.error.condition == "amqp:not-found"


def test_relay_in_transaction(world: World) -> None:
    peer = world.connect()
    sender, controller = peer.sender(None), peer.controller()
    txn = controller.declare()
    assert _relay(sender, "a", state=in_transaction(txn)) == [[in_transaction(txn, ACCEPTED)]]
    ((refused,),) = _relay(sender, "jmsish.temporary.gone", state=in_transaction(txn))
    assert isinstance(refused, TransactionalState) and isinstance(refused.outcome, Rejected)
    assert controller.commit(txn) is None
    assert world.bodies("a") == ["m1"]
    txn = controller.declare()
    _relay(sender, "jmsish.temporary.gone", state=in_transaction(txn), settled=True)
    assert controller.commit(txn) == "amqp:transaction:rollback"


@pytest.mark.parametrize("payload", [b"hello", b"\x00\x53\x70\xc0\xff", b"\x00\x53\x99\x40"])
def test_malformed_message_is_rejected(world: World, payload: bytes) -> None:
    sender = world.connect().sender()
    states = sender.transfer(payload)
    world.run()
    (outcome,) = states
    assert isinstance(outcome, Rejected) and outcome.error is not None
    assert outcome.error.condition in ("amqp:decode-error", "amqp:not-implemented")
    sender.send("m1")
    assert world.bodies() == ["m1"]


# --- Temporary nodes


def _temporary_source(world: World) -> Receiver:
    receiver = world.connect().receiver(source=Source(dynamic=True, capabilities=("temporary-queue",)))
    source = receiver.link.remote_source
    assert isinstance(source, Source) and source.dynamic and source.address
    assert source.dynamic_node_properties == {Symbol("lifetime-policy"): Described(ULong(0x2B), [])}
    return receiver


def _temporary_target(world: World) -> tuple[Sender, str]:
    sender = world.connect().sender(target=Target(dynamic=True, capabilities=("temporary-queue",)))
    target = sender.link.remote_target
    assert isinstance(target, Target) and target.address
    return sender, target.address


def test_dynamic_source(world: World) -> None:
    receiver = _temporary_source(world)
    address = receiver.link.remote_source.address
    receiver.flow(1)
    world.connect().sender(address).send("m1")
    assert receiver.receive() == ["m1"]
    receiver.detach()
    assert world.broker.queues() == []


def test_only_the_creating_connection_consumes(world: World) -> None:
    creator, address = _temporary_target(world)
    other = world.connect()
    assert not other.sender(address).detached
    for mode in ("move", "copy"):
        foreign = other.receiver(address, distribution_mode=mode)
        assert foreign.detached and foreign.error is not None
        assert foreign.error.condition == "amqp:resource-locked"
    other.sender(address).send("m1")
    assert creator.peer.receiver(address, credit=1).receive() == ["m1"]


@pytest.mark.parametrize("way", ["close", "connection", "cut"])
def test_temporary_queue_is_deleted_with_creator(world: World, way: str) -> None:
    creator, address = _temporary_target(world)
    other = world.connect()
    user = other.sender(address)
    if way == "close":
        creator.detach()
    elif way == "connection":
        creator.peer.close()
    else:
        creator.peer.cut()
    assert world.broker.queues() == []
    assert user.detached and user.error is not None and user.error.condition == "amqp:resource-deleted"
    for end in (other.sender(address), other.receiver(address)):
        assert end.detached and end.error is not None and end.error.condition == "amqp:not-found"
    assert world.broker.queues() == []


def test_non_closing_detach_keeps_temporary_queue(world: World) -> None:
    creator, address = _temporary_target(world)
    creator.detach(closed=False)
    assert world.queue(address).is_temporary
    assert not creator.peer.receiver(address).detached
    # Reattaching and closing the same link deletes the queue.
    creator.peer.session.sender(creator.name(), source=Source(), target=Target(address=address), context=creator)
    world.run()
    assert world.queue(address).is_temporary
    creator.link = creator.peer.session.links[max(creator.peer.session.links)]
    creator.detach()
    assert world.broker.queues() == []


def test_message_too_large_for_receiver_is_skipped(world: World) -> None:
    peer = world.connect()
    peer.sender().send("x" * 200, "small")
    small = peer.receiver(credit=5, max_message_size=100)
    assert small.receive() == ["small"]
    assert peer.receiver().drain() == ["x" * 200]


def test_dynamic_source_with_address_is_rejected(world: World) -> None:
    receiver = world.connect().receiver(source=Source(address="mine", dynamic=True))
    assert receiver.detached and receiver.error is not None and receiver.error.condition == "amqp:invalid-field"


# --- Errors


def test_null_termini_are_rejected(world: World) -> None:
    peer = world.connect()
    receiver = peer.receiver(source=Source())
    assert receiver.error is not None and receiver.error.condition == "amqp:invalid-field"
    lookup = peer.session.receiver("sub|global", source=None, target=Target(), context=receiver)
    receiver.error = None
    world.run()
    assert receiver.error is not None and receiver.error.condition == "amqp:not-found"
    assert lookup.remote_source is None
    no_target = peer.sender(target=None)
    assert no_target.error is not None and no_target.error.condition == "amqp:invalid-field"


def test_unknown_terminus_is_rejected(world: World) -> None:
    peer = world.connect()
    end = Sender(peer, peer.session, "q", {"target": UnknownState(ULong(0x99), [])})
    world.run()
    assert end.detached and end.error is not None and end.error.condition == "amqp:invalid-field"


def test_queue_deletion_detaches_links(world: World) -> None:
    peer = world.connect()
    sender = peer.sender()
    sender.send("m1", "m2")
    receiver = peer.receiver(credit=1)
    held = receiver.take()
    world.broker.delete_queue("q")
    world.run()
    assert receiver.detached and receiver.error is not None
    assert receiver.error.condition == "amqp:resource-deleted"
    receiver.dispose(held, RELEASED)
    assert sender.detached and sender.error is not None
    assert sender.error.condition == "amqp:resource-deleted"
    assert peer.sender().send("m4") == [[ACCEPTED]]
    assert world.bodies() == ["m4"]


def test_session_error_does_not_affect_other_sessions(world: World) -> None:
    """An unknown handle ends the session and requeues its deliveries."""
    peer = world.connect()
    peer.sender().send("m1")
    session = peer.begin()
    peer.receiver(credit=1, session=session, default_outcome=RELEASED)
    receiver = peer.receiver()
    peer.engine.write(session.channel, b"\x00\x53\x13\xc0\x09\x05\x43\x52\x0a\x43\x52\x0a\x52\x63")
    world.run()
    assert len(peer.ended) == 1 and peer.ended[0] is not None and not peer.closed
    assert receiver.receive(1) == ["m1"]


def test_outcomes_offered(world: World) -> None:
    source = world.connect().receiver(outcomes=("amqp:accepted:list",)).link.remote_source
    assert isinstance(source, Source) and source.outcomes == ("amqp:accepted:list",)
    source = world.connect().receiver().link.remote_source
    assert isinstance(source, Source) and set(source.outcomes or ()) == set(ALL_OUTCOMES)
