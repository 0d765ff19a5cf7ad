"""The consumer that a worker's units share without transactions, against a scripted broker."""

import pytest

from jmsish.app.shared_consumer import Distributor, Redelivery
from jmsish.client.held import HeldDeliveries
from jmsish.client.operations import StepFuture
from jmsish.client.redelivery import with_delivery_count
from jmsish.client.requeue import drain_and_requeue
from jmsish.codec.message import encode_message
from jmsish.codec.states import RELEASED
from jmsish.engine.transfers import OutgoingStream
from jmsish.message.fields import AMQP_VALUE
from jmsish.modes import AcknowledgeMode
from tests.support.protocol.peer import Peer


class Rig:
    """Messages are named like "a1", whose letter is their group. One with a verdict is a redelivery."""

    def __init__(self, **verdicts):
        self.peer, self.verdicts, self.waits = Peer(prefetch_bytes=None), verdicts, {}
        consumer = self.peer.consumer(self.peer.session(AcknowledgeMode.INDIVIDUAL), prefetch=0)
        held = HeldDeliveries(consumer, on_loss=lambda: None)
        self.shared = Distributor(consumer, held, 32, lambda delivery: verdicts[delivery.context.body])
        self.consumer = consumer
        self.peer.take_log()

    def enqueue(self, *bodies):
        for body in bodies:
            payload = encode_message(properties=[*[None] * 10, body[0]], body=(AMQP_VALUE, body))
            self.peer.messages.append(with_delivery_count(payload, 1) if body in self.verdicts else payload)
        self.peer.pump()

    def wait(self):
        """Let a receiver begin to wait, and return the future of its message."""
        steps = self.shared.receive(StepFuture())
        arrival, _ = next(steps)
        self.waits[arrival] = steps  # closing the generator would end the wait
        self.peer.pump()
        return arrival

    def receive(self):
        return self.peer.run(self.shared.receive(StepFuture()))

    def return_unread(self, *given_back):
        self.peer.run(
            self.shared.make_unread(given_back, drain_and_requeue(self.consumer.session, [self.consumer], None))
        )

    @property
    def credit(self):
        self.peer.pump()
        return self.peer.links[0].credit


def test_one_message_is_asked_for_until_the_first_has_been_seen():
    rig = Rig()
    for _ in range(5):
        rig.wait()
    assert rig.credit == 1
    rig.enqueue("a1")
    assert rig.credit == 4


def test_acknowledgement_gives_an_idle_receiver_the_next_of_the_group():
    rig = Rig()
    rig.enqueue("a1", "a2")
    first, second = rig.receive(), rig.wait()
    assert not second.done()
    rig.shared.acknowledge([first])
    assert second.result(0).context.body == "a2"


def test_waiting_message_that_the_broker_has_taken_back_is_not_handed_out():
    rig = Rig()
    rig.enqueue("a1", "a2", "a3")
    first, second = rig.receive(), rig.wait()
    session = rig.peer.links[0].session
    session.disposition(sorted(session.outgoing.values(), key=lambda each: each.id)[1], RELEASED, False)
    rig.peer.pump()
    rig.shared.acknowledge([first])
    assert second.result(0).context.body == "a3"


def test_credit_of_an_aborted_transfer_is_replaced():
    rig = Rig()
    arrival = rig.wait()
    stream = OutgoingStream(rig.peer.links[0], state=None, settled=False, context=None)
    stream.put(b"\x00\x53", last=False)
    stream.abort()
    rig.enqueue("a1")
    assert arrival.result(0).context.body == "a1"


def test_fewer_redeliveries_are_held_and_a_new_message_restores_the_speed():
    worn = [f"a{number}" for number in range(6)]
    rig = Rig(**dict.fromkeys(worn, Redelivery(max_held=3)))
    rig.enqueue(*worn, *[f"a{number}" for number in range(6, 20)])
    current, arrival = rig.receive(), rig.wait()
    assert len(rig.peer.messages) == 20 - 3
    for _ in range(4):
        rig.shared.acknowledge([current])
        current, arrival = arrival.result(0), rig.wait()
    assert not rig.peer.messages


def test_message_near_deletion_does_not_wait_for_its_group():
    rig = Rig(a3=Redelivery(max_held=9, is_near_deletion=True))
    rig.enqueue("a1", "a2", "a3")
    assert [rig.receive().context.body for _ in range(2)] == ["a1", "a3"]


@pytest.mark.parametrize(("gives_back", "released"), [(False, "released 2-4"), (True, "released 1-4")])
def test_nothing_stays_beside_a_suspect(gives_back, released):
    rig = Rig(**dict.fromkeys(["a1", "a2", "b1", "a3"], Redelivery(max_held=1, is_exclusive=True)))
    rig.enqueue("z1")
    rig.shared.acknowledge([rig.receive()])
    arrivals = [rig.wait() for _ in range(6)]
    rig.enqueue("a1", "a2", "b1", "a3")
    assert [each.done() for each in arrivals] == [True, *[False] * 5]
    rig.peer.take_log()
    rig.return_unread(*([arrivals[0].result()] if gives_back else []))
    assert rig.peer.take_log() == ["drain", released]
    assert [each.result(0) for each in arrivals[1:]] == [None] * 5


def test_follower_of_a_suspect_is_not_polled_for():
    rig = Rig(**dict.fromkeys(["a1", "a2"], Redelivery(max_held=1, is_exclusive=True)))
    rig.enqueue("a1", "a2")
    suspect = rig.peer.run(rig.shared.poll())
    rig.return_unread()
    assert (rig.peer.run(rig.shared.poll()), len(rig.peer.messages)) == (None, 1)
    rig.shared.acknowledge([suspect])
    assert rig.peer.run(rig.shared.poll()).context.body == "a2"


def test_group_goes_on_after_its_suspect_was_given_back():
    rig = Rig(a1=Redelivery(max_held=1, is_exclusive=True))
    rig.enqueue("a1")
    rig.return_unread(rig.receive())
    rig.enqueue("a1")
    assert rig.peer.run(rig.shared.poll()).context.body == "a1"


def test_nothing_is_read_ahead_beside_a_suspect_that_has_waited_for_its_group():
    rig = Rig(a2=Redelivery(max_held=9, is_exclusive=True))
    rig.shared.add_prefetch(5)
    rig.enqueue("a1", "a2", "a3")
    first, arrival = rig.receive(), rig.wait()
    rig.shared.acknowledge([first])
    assert arrival.result(0).context.body == "a2"
    rig.return_unread()
    rig.shared.add_prefetch(-1)  # the other receivers withdraw their parts one by one
    assert rig.credit == 0


def test_stop_fetches_and_releases_a_message_that_the_drain_has_left_behind():
    rig = Rig()
    rig.consumer.redelivery.strands_messages = True
    rig.shared.join()
    waiting = rig.peer.begin(rig.shared.release_early())
    rig.enqueue("a1")
    rig.peer.run(waiting)
    assert (rig.peer.messages, len(rig.consumer.buffer), rig.credit) == ([], 0, 0)
    assert sum("release" in line for line in rig.peer.take_log()) == 1
