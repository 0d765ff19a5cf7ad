"""The probe for ActiveMQ Classic's scheduler. The peer answers as Classic 5.19 to 6.4 do, with and without one."""

import pytest

import jmsish
from jmsish import AcknowledgeMode, OperationTimeoutError
from jmsish.codec.message import ReceivedMessage
from jmsish.codec.states import AmqpError
from jmsish.codec.termini import Target
from jmsish.engine.link import BaseLink
from jmsish.testing import cut
from tests.support.protocol.peer import Peer
from tests.support.protocol.reconnecting_peer import ReconnectingPeer


class ClassicPeer(ReconnectingPeer):
    """Passes what is sent to a temporary queue on to its consumer, unless the scheduler drops or holds that."""

    def __init__(self, drops=(), **options):
        self.drops, self.bodies, self.held = drops, [], []
        super().__init__(profile="activemq", **options)
        self.answer_attach = self._name_temporary_queue
        self.sender = self.producer(self.session(AcknowledgeMode.AUTO))
        self.take_log()

    def _name_temporary_queue(self, link):
        if link.is_sender or not link.remote_target.dynamic:
            BaseLink.attach(link)
        else:
            link.attach(target=Target(address="temp-queue://probe", dynamic=True))

    _attached = Peer._attached

    def _delivered(self, link, delivery):
        self.bodies.append(body := ReceivedMessage(delivery.payload).body()[1])
        (self.held if body in self.drops else self.messages).append(delivery.payload)

    def probe(self):
        self.run(self.sender.probe_delays(None))
        return self.core.provisioner.ignores_delays


def test_scheduler_is_recognised_without_giving_it_a_job():
    peer = ClassicPeer(drops=["invalid", "delayed"])
    assert peer.probe() is False
    assert peer.bodies == ["invalid", "plain"]
    assert peer.take_log()[-2:] == ["detach", "detach"]


def test_missing_scheduler_is_confirmed_by_a_delayed_message():
    peer = ClassicPeer()
    assert peer.probe() is True
    assert peer.bodies == ["invalid", "plain", "delayed", "plain"]
    assert peer.take_log()[-2:] == ["detach", "detach"]


def test_queue_stays_until_a_scheduler_that_takes_the_first_test_has_delivered_the_second():
    peer = ClassicPeer(drops=["delayed"])
    assert peer.probe() is False
    assert "detach" not in peer.take_log()
    peer.messages += peer.held
    assert peer.take_log() == ["detach", "detach"]
    assert peer.core.provisioner.ignores_delays is False


def test_delayed_message_that_arrives_when_it_is_due_proves_nothing():
    peer = ClassicPeer(drops=["delayed", "plain"])
    probing = peer.begin(peer.sender.probe_delays(None))
    peer.pump()
    peer.core.now += 2
    peer.messages += peer.held
    peer.run(probing)
    assert peer.core.provisioner.ignores_delays is False


def test_verdict_lasts_until_a_reconnect():
    peer = ClassicPeer()
    peer.probe()
    peer.take_log()
    assert peer.probe() is True
    assert peer.take_log() == []
    peer.drops = ["invalid"]
    peer.reconnect()
    assert peer.probe() is False


def test_user_without_temporary_queues_may_send_with_a_delay():
    peer = ClassicPeer()
    peer.answer_attach = lambda link: link.refuse(AmqpError("amqp:unauthorized-access", "no temporary queues"))
    assert peer.probe() is False


def test_silent_broker_lets_delays_pass_until_its_answer_comes():
    peer = ClassicPeer(drops=["invalid", "plain"])
    assert peer.probe() is False
    peer.drops = ()
    peer.messages += peer.held
    peer.pump()
    assert peer.core.provisioner.ignores_delays is True


def test_send_that_loses_its_connection_during_the_probe_waits_for_the_next_brokers_verdict():
    peer = ClassicPeer()
    probing = peer.begin(peer.sender.probe_delays(None))
    peer.core.receive_eof()
    with pytest.raises(OperationTimeoutError):
        peer.run(probing)
    peer.reconnect()
    assert peer.probe() is True


def test_cancelled_send_leaves_the_probe_to_finish():
    peer = ClassicPeer()
    peer.interrupt(peer.sender.probe_delays(None))
    assert peer.take_log()[-2:] == ["detach", "detach"]
    assert peer.core.provisioner.ignores_delays is True


def test_router_gets_no_probe():
    peer = ClassicPeer(properties={"product": "qpid-dispatch-router"})
    assert peer.probe() is False
    assert peer.take_log() == []


def test_emulation_in_this_process_gets_no_probe():
    """The probe's message would use up the fault, and show among the broker's queues."""
    with jmsish.EmbeddedBroker(profile="activemq") as broker, jmsish.JMSTemplate(broker.url) as jms:
        jms.send("reminders", "now")
        cut(jms, at="after_commit")
        with pytest.raises(jmsish.ConnectionLostError):
            jms.send("reminders", "later", delivery_delay=600)
        assert [(queue.name, queue.delayed) for queue in broker.queues()] == [("reminders", 1)]
