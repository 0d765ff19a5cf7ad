"""`GroupReadAhead` on a consumer whose broker is scripted."""

import pytest

from jmsish.app import read_ahead
from jmsish.app.read_ahead import GroupReadAhead
from jmsish.client.held import HeldDeliveries
from jmsish.codec.message import encode_message
from jmsish.message.fields import AMQP_VALUE
from jmsish.modes import AcknowledgeMode
from tests.support.protocol.peer import Peer


class Rig:
    """A unit that is busy with a message of the group "own"."""

    def __init__(self, **options):
        self.peer = Peer(**options)
        self.consumer = self.peer.consumer(self.peer.session(AcknowledgeMode.INDIVIDUAL), prefetch=0)
        self.read_ahead = GroupReadAhead(self.consumer, HeldDeliveries(self.consumer, lambda: None))
        self.read_ahead.on_grouped_message("own")

    def enqueue(self, group, count=1, size=1):
        self.peer.messages += [encode_message(properties=[*[None] * 10, group], body=(AMQP_VALUE, "x" * size))] * count

    def check(self, times=1):
        """Run the supervisor's check, and return how often the unit has asked the broker."""
        requests = 0
        for _ in range(times):
            self.read_ahead.make_room()
            requests += self.consumer.link.credit
            self.peer.pump()
        return requests


def test_unit_without_groups_asks_for_nothing():
    rig = Rig()
    rig.read_ahead = GroupReadAhead(rig.consumer, rig.consumer.holder)
    assert rig.check(20) == 0


def test_unit_reads_at_most_32_messages_ahead():
    rig = Rig()
    rig.enqueue("own", 50)
    assert (rig.check(100), len(rig.consumer.buffer)) == (32, 32)


def test_unit_stops_at_prefetch_bytes():
    rig = Rig(prefetch_bytes=2500)
    rig.enqueue("own", 10, size=1000)
    assert (rig.check(10), len(rig.consumer.buffer)) == (3, 3)


def test_quiet_queue_is_soon_asked_only_at_every_tenth_check():
    rig = Rig()
    assert (rig.check(10), rig.check(50)) == (10, 5)


def test_message_of_a_known_group_makes_the_unit_eager_again():
    rig = Rig()
    rig.check(10)
    rig.enqueue("own")
    assert (rig.check(10), rig.check(9)) == (1, 9)


@pytest.mark.parametrize(("group", "kept"), [("new", 1), (None, 0)])
def test_catch_from_a_burst_slows_the_requests(group, kept):
    rig = Rig()
    rig.enqueue(group)
    assert (rig.check(), len(rig.consumer.buffer)) == (1, kept)
    assert rig.check(9) == 0


def test_least_recently_used_group_is_forgotten_first(monkeypatch):
    monkeypatch.setattr(read_ahead, "_MAX_KNOWN_GROUPS", 2)
    rig = Rig()
    for group in ("old", "own", "recent"):
        rig.read_ahead.on_grouped_message(group)
    rig.enqueue("own")
    rig.enqueue("old")
    assert rig.check(5) == 2
