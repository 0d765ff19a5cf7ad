"""Nobody waits at a queue that has work or room, and groups neither split nor outlive their messages."""

import gc

import pytest

from jmsish.broker.queues.groups import Group
from jmsish.codec.message import AMQP_VALUE, Header, encode_message
from jmsish.codec.states import Modified, Rejected
from tests.support.broker.pubsub import selector
from tests.support.broker.world import World


def grouped(body, group="g", **sections):
    return encode_message(properties=[*[None] * 10, group], body=(AMQP_VALUE, body), **sections)


def test_drain_is_answered_after_a_competitor_has_emptied_the_queue_during_a_scan(world, monkeypatch):
    monkeypatch.setattr("jmsish.broker.server.broker.SCAN_BUDGET", 1)
    peer = world.connect()
    choosy = peer.receiver(credit=10, filter=selector("a = 1"))
    peer.receiver(credit=10)
    peer.sender().send(*"abc")
    assert choosy.drain() == []


def test_groups_pass_to_each_new_exclusive_consumer():
    world = World({"queues": {"q": {"exclusive_consumer": True}}})
    sender = world.connect().sender()
    first = world.connect().receiver(credit=10)
    sender.send_payload(grouped("a"))
    second = world.connect().receiver(credit=10, properties={"priority": 5})
    sender.send_payload(grouped("b"))
    assert second.receive() == []
    first.accept(first.take())
    assert second.receive() == ["b"]
    second.peer.close()
    assert first.receive() == ["b+1"]


def test_handover_ends_when_the_held_message_begins_its_redelivery_delay():
    world = World({"queues": {"q": {"exclusive_consumer": True, "redelivery_delay": 60}}})
    first = world.connect().receiver(credit=1)
    world.connect().sender().send("a", "b")
    second = world.connect().receiver(credit=10, properties={"priority": 5})
    first.dispose(first.take(), Modified(delivery_failed=True))
    assert second.receive() == ["b"]


@pytest.mark.parametrize("filter", [None, selector("a IS NULL")])
@pytest.mark.parametrize(("window", "bodies"), [(0, "abc"), (2, "ab"), (1, "a")])
def test_new_group_window_applies_at_once(window, bodies, filter):
    world = World({"queues": {"q": {"group_window": 1}}})
    receiver = world.connect().receiver(credit=10, filter=filter)
    sender = world.connect().sender()
    for body in "abc":
        sender.send_payload(grouped(body))
    world.broker.declare_queue("q", group_window=window)
    world.run()
    assert receiver.receive() == [*bodies]


def test_group_leaves_its_idle_owner_when_groups_stop_being_sticky(world):
    owner = world.connect().receiver(credit=1)
    sender = world.connect().sender()
    for body in "ab":
        sender.send_payload(grouped(body))
    owner.accept(owner.take())
    other = world.connect().receiver(credit=1)
    world.broker.declare_queue("q", sticky_groups=False)
    world.run()
    assert other.receive() == ["b"]


@pytest.mark.parametrize(("has_busy_group", "most"), [(False, 0), (True, 70)])
def test_finished_groups_are_freed_although_every_consumer_has_a_selector(has_busy_group, most):
    world = World({"queues": {"q": {"sticky_groups": False}}})
    peer = world.connect()
    receivers = [peer.receiver(credit=1000, filter=selector("a IS NULL")) for _ in range(2)]
    sender = peer.sender()
    if has_busy_group:
        sender.send_payload(grouped("unwanted", application_properties={"a": 1}))
    for number in range(400):
        sender.transfer(grouped("m", str(number // 2)))
    world.run()
    for receiver in receivers:
        receiver.accept(receiver.take())
    queue = world.broker.nodes.queues["q"]
    assert queue.depth == has_busy_group
    gc.collect()
    assert sum(type(each) is Group and each.queue is queue for each in gc.get_objects()) <= most


@pytest.mark.parametrize("is_rejected", [False, True])
def test_expired_and_rejected_messages_keep_their_group(is_rejected):
    world = World({"queues": {"q": {"expiry_address": "next", "dead_letter": "next"}}})
    peer = world.connect()
    receivers = [peer.receiver("next", credit=10) for _ in range(2)]
    sender = peer.sender()
    for body in "abcd":
        sender.send_payload(grouped(body, header=Header(ttl=1000)))
    if is_rejected:
        rejecter = peer.receiver(credit=10)
        rejecter.dispose(rejecter.take(), Rejected())
    world.advance(2)
    assert [receiver.receive() for receiver in receivers] == [[*"abcd"], []]


@pytest.fixture
def blocking():
    return World({"queues": {"blue": {"max_messages": 1, "overflow": "block"}, "green": {}}})


@pytest.mark.parametrize("name", ["blue", "green"])
def test_end_of_a_redirect_unblocks_the_producer_of_the_empty_queue(blocking, name):
    blocking.connect().sender("blue").send("a")
    blocking.broker.redirect("blue", "green")
    sender = blocking.connect().sender("green")
    assert sender.link.credit == 0
    blocking.broker.end_redirect(name)
    blocking.run()
    assert sender.link.credit > 0


def test_delayed_message_that_follows_a_redirect_makes_room(blocking):
    blocking.connect().sender("blue").send_payload(grouped("a", annotations={"x-opt-delivery-delay": 1000}))
    blocking.broker.redirect("blue", "green")
    sender = blocking.connect().sender("green")
    assert sender.link.credit == 0
    blocking.advance(2)
    assert sender.link.credit == 1
