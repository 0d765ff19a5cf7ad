"""Selectors, groups, consumer priorities and exclusive queues over links, with transactions and failures."""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.broker.queues.selection import SCAN_BUDGET
from jmsish.broker.server.broker import SCANS_PER_STEP
from jmsish.codec import NULL, encode_described, encode_int, encode_map, encode_string, encode_uint
from jmsish.codec.states import ACCEPTED, MODIFIED_FAILED, RELEASED
from jmsish.types import Described, Symbol, ULong
from tests.support.broker.world import SETTLED, Peer, Receiver, Sender, World, in_transaction, message, properties


def numbered(body: str, number: int) -> bytes:
    """Encode a message with the application property ``n``."""
    section = encode_described(0x74, encode_map([encode_string("n"), encode_int(number)]))
    return message(body, properties=section)


def post(sender: Sender, *bodies: str, number: int = 0, group: str = "", **options: Any) -> None:
    for body in bodies:
        in_group = properties(*[NULL] * 10, encode_string(group))
        sender.transfer(message(body, properties=in_group) if group else numbered(body, number), **options)
    sender.world.run()


def selecting(peer: Peer, selector: str, **options: Any) -> Receiver:
    filter_set = {Symbol("selector"): Described(ULong(0x0000468C00000004), selector)}
    return peer.receiver(filter=filter_set, **options)


def test_selector_filters_deliveries(world: World) -> None:
    peer = world.connect()
    sender = peer.sender()
    post(sender, "a", "b", number=1)
    post(sender, "c", number=2)
    assert selecting(peer, "n = 2").drain() == ["c"]
    assert peer.receiver().drain() == ["a", "b"]


def test_drain_completes_after_long_scan(world: World) -> None:
    """Credit is drained only when nothing is left to send (AMQP 2.6.7), which takes several steps here."""
    peer = world.connect()
    sender = peer.sender()
    for start in range(0, 3 * SCAN_BUDGET, 500):
        post(sender, *map(str, range(start, start + 500)), number=1)
    post(sender, "found", number=2)
    receiver = selecting(peer, "n = 2")
    receiver.flow(10, drain=True, run=False)
    peer.flush()
    world.broker.step()
    peer.poll()
    assert receiver.link.credit == 10 and world.broker.unfinished
    other = peer.receiver("other")
    peer.sender("other").send("m1")
    assert other.receive(1) == ["m1"]
    world.run()
    assert receiver.link.credit == 0 and receiver.receive() == ["found"]


def test_detach_cancels_scan(world: World) -> None:
    peer = world.connect()
    sender = peer.sender()
    for start in range(0, 3 * SCAN_BUDGET, 500):
        post(sender, *map(str, range(start, start + 500)), number=1)
    receiver = selecting(peer, "n = 2")
    receiver.flow(10, drain=True, run=False)
    peer.flush()
    world.broker.step()
    receiver.detach()
    assert not world.broker.unfinished and world.queue().consumer_count == 0


def test_rollback_redelivers_to_matching_consumer(world: World) -> None:
    peer = world.connect()
    sender = peer.sender()
    post(sender, "a1", number=1)
    post(sender, "b1", number=2)
    post(sender, "a2", number=1)
    receiver = selecting(peer, "n = 1", credit=2, default_outcome=MODIFIED_FAILED)
    controller = peer.controller()
    txn = controller.declare()
    receiver.dispose(receiver.take(), in_transaction(txn, ACCEPTED))
    receiver.flow(5)
    assert receiver.receive() == []
    controller.roll_back(txn)
    assert receiver.receive() == ["a1+1", "a2+1"] and world.bodies() == ["b1"]


def test_rolled_back_acquisition_is_selected_again(world: World) -> None:
    """AMQP 4.4.3."""
    peer = world.connect()
    post(peer.sender(), "a1", number=1)
    receiver = selecting(peer, "n = 1", default_outcome=MODIFIED_FAILED)
    controller = peer.controller()
    txn = controller.declare()
    receiver.flow(1, properties={Symbol("txn-id"): txn})
    assert len(receiver.take()) == 1
    controller.roll_back(txn)
    assert receiver.receive(1) == ["a1"]


def test_presettled_receiver_with_selector(world: World) -> None:
    peer = world.connect()
    post(peer.sender(), "a1", "a2", number=1)
    receiver = selecting(peer, "n = 1", snd_settle_mode=SETTLED, credit=5)
    assert receiver.receive() == ["a1", "a2"] and world.queue().depth == 0


def test_presettled_release_redelivers_on_next_flow(world: World) -> None:
    peer = world.connect()
    post(peer.sender(), "a1", number=1)
    receiver = selecting(peer, "n = 1", snd_settle_mode=SETTLED, default_outcome=RELEASED, credit=5)
    assert receiver.receive() == ["a1"]
    assert receiver.receive(5) == ["a1"]


def test_priority_comes_from_link_property(world: World) -> None:
    peer = world.connect()
    low = peer.receiver(credit=2)
    high = peer.receiver(credit=2, properties={Symbol("priority"): 5})
    peer.sender().send(*"1234")
    assert (high.receive(), low.receive()) == (["1", "2"], ["3", "4"])


def test_blocked_high_priority_consumer_is_skipped(world: World) -> None:
    slow, quick = world.connect(), world.connect()
    high = slow.receiver(credit=100, properties={Symbol("priority"): 5})
    low = quick.receiver(credit=100)
    slow.poll = lambda: False
    quick.sender().send(*(f"{number:02}" + "x" * 200 for number in range(3)))
    before = slow.connection.output_space
    slow.connection.output_space = 0
    quick.sender().send("later")
    slow.connection.output_space = before
    assert low.receive() == ["later"] and not high.arrived


@pytest.mark.parametrize("how", ["detach", "end", "close", "cut"])
def test_group_is_reassigned_when_owner_ends(world: World, how: str) -> None:
    """The group's messages are requeued before the next owner receives a later one."""
    owner, successor = world.connect(), world.connect()
    session = owner.begin()
    first = owner.receiver(session=session, credit=2)
    sender = successor.sender()
    post(sender, "a1", "a2", "a3", group="a")
    second = successor.receiver(credit=10)
    assert (first.receive(), second.receive()) == (["a1", "a2"], [])
    if how == "detach":
        first.detach()
        world.advance(0)
        assert second.receive() == [], "late dispositions have a one-second grace period"
        world.advance(2)
    elif how == "end":
        session.end()
        world.run()
    elif how == "close":
        owner.close()
    else:
        owner.cut()
    assert second.receive() == ["a1+1", "a2+1", "a3"]


def test_group_stays_assigned_until_discharge(world: World) -> None:
    owner, successor = world.connect(), world.connect()
    post(successor.sender(), "a1", "a2", group="a")
    first = owner.receiver(credit=1)
    controller = owner.controller()
    txn = controller.declare()
    first.dispose(first.take(), in_transaction(txn, ACCEPTED))
    second = successor.receiver(credit=10)
    first.detach()
    world.advance(0)
    world.advance(2)
    assert second.receive() == []
    controller.commit(txn)
    assert second.receive() == ["a2"]


def test_groups_are_per_queue(world: World) -> None:
    peer = world.connect()
    readers = [peer.receiver("prices", capabilities=("topic",), credit=10) for _ in range(2)]
    sender = peer.sender("amq.topic/prices")
    post(sender, "a1", "a2", group="a")
    assert [reader.receive() for reader in readers] == [["a1", "a2"]] * 2


def test_group_sequence_minus_one_closes_group(world: World) -> None:
    """JMSXGroupSeq -1 is encoded as the largest uint."""
    peer = world.connect()
    first = peer.receiver(credit=1)
    sender = peer.sender()
    section = properties(*[NULL] * 10, encode_string("a"), encode_uint(0xFFFFFFFF))
    sender.transfer(message("a1", properties=section))
    world.run()
    second = world.connect().receiver(credit=10)
    first.accept(first.take())
    post(sender, "a2", group="a")
    assert second.receive() == ["a2"]


def test_empty_group_id_is_ignored(world: World) -> None:
    peer = world.connect()
    sender = peer.sender()
    for body in "12":
        sender.transfer(message(body, properties=properties(*[NULL] * 10, encode_string(""))))
    world.run()
    assert world.broker.nodes.queues["q"].groups is None and world.depth() == (2, 0)


def test_exclusive_consumer_fails_over_on_disconnect(world: World) -> None:
    world.broker.declare_queue("q", exclusive_consumer=True)
    owner, successor = world.connect(), world.connect()
    first, second = owner.receiver(credit=2), successor.receiver(credit=10)
    successor.sender().send(*"123")
    assert (first.receive(), second.receive()) == (["1", "2"], [])
    owner.cut()
    assert second.receive() == ["1+1", "2+1", "3"]


def test_concurrent_scans_are_interleaved(world: World) -> None:
    peer = world.connect()
    readers = []
    for queue in range(10):
        sender = peer.sender(f"q{queue}")
        for start in range(0, 2 * SCAN_BUDGET, 500):
            post(sender, *map(str, range(start, start + 500)), number=1)
        post(sender, f"found{queue}", number=2)
        readers.append(selecting(peer, "n = 2", address=f"q{queue}"))
    for reader in readers:
        reader.flow(1, run=False)
    peer.flush()
    world.broker.step()
    steps = 0
    while world.broker.unfinished:
        world.broker.step()
        steps += 1
    world.run()
    assert [reader.receive() for reader in readers] == [[f"found{queue}"] for queue in range(10)]
    assert steps >= 2 * 10 / SCANS_PER_STEP
