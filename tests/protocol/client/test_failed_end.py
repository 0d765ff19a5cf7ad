"""A broker can answer the close of a session with an error, after which it has discarded the session's frames."""

import pytest

from jmsish import AcknowledgeMode, JMSError, Queue, Topic
from jmsish.client.commit import commit
from jmsish.codec.states import AmqpError
from jmsish.engine import events
from tests.support.protocol.peer import Peer

# What RabbitMQ answers to the detach of a consumer whose classic queue is being deleted.
CRASH = AmqpError("amqp:internal-error", "{normal,{gen_server2,call,[<0.1168.0>,{stop_consumer,...}]}}")


class FailingPeer(Peer):
    """Ends the session with an error in place of its answer to a detach or an end."""

    def _on_event(self, event):
        if event[0] == events.DETACHED:
            event[1].session.end(CRASH)
        elif event[0] == events.ENDED:
            event[1].end(CRASH)
        else:
            super()._on_event(event)


def acknowledge_one(peer, session, source):
    consumer = peer.consumer(session, 0, source)
    peer.enqueue(1)
    peer.receive(consumer, 1)


def test_close_raises_if_rabbitmq_may_have_dropped_its_acknowledgements(caplog):
    peer = FailingPeer(profile="rabbitmq")
    session = peer.session(AcknowledgeMode.AUTO)
    for name in ("orders", "doomed"):
        acknowledge_one(peer, session, Queue(name))
    with pytest.raises(JMSError, match=r"queue://orders, queue://doomed can be delivered again.*stop_consumer"):
        peer.run(session.close())
    assert "can be delivered again" in caplog.text
    assert session not in peer.core.sessions


@pytest.mark.parametrize("profile", ["artemis", "activemq", "broker-j", "jmsish"])
def test_close_only_warns_on_a_broker_that_applies_acknowledgements_at_once(caplog, profile):
    """Broker-J ends the session if a send crosses the refusal of its link, as a reply to a vanished requester can."""
    peer = FailingPeer(profile=profile)
    session = peer.session(AcknowledgeMode.AUTO)
    acknowledge_one(peer, session, Queue("orders"))
    peer.run(session.close())
    assert "queue://orders can be delivered again" in caplog.text


def test_close_raises_if_the_error_interrupts_its_drain():
    peer = Peer(profile="rabbitmq")
    session = peer.session(AcknowledgeMode.AUTO)
    consumer = peer.consumer(session)
    peer.enqueue(8)
    peer.receive(consumer, 8)
    peer.answers_drains = False
    closing = peer.begin(session.close())
    peer.pump()
    peer.links[0].session.end(CRASH)
    with pytest.raises(JMSError, match="can be delivered again"):
        peer.run(closing)


@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.NONE])
def test_close_succeeds_if_nothing_was_acknowledged(caplog, mode):
    peer = FailingPeer(profile="rabbitmq")
    session = peer.session(mode)
    peer.producer(session)
    peer.consumer(session, 0)
    if mode is AcknowledgeMode.NONE:
        acknowledge_one(peer, session, Queue("orders"))
    peer.run(session.close())
    assert caplog.messages == []


def test_commit_has_confirmed_the_acknowledgements_of_a_transaction(caplog):
    peer = FailingPeer(profile="artemis")
    session = peer.session(AcknowledgeMode.TRANSACTED)
    acknowledge_one(peer, session, Queue("orders"))
    peer.run(commit(session))
    peer.run(session.close())
    assert caplog.messages == []


def test_source_that_ends_with_its_consumer_needs_no_acknowledgements(caplog):
    peer = FailingPeer(profile="artemis")
    session = peer.session(AcknowledgeMode.AUTO)
    acknowledge_one(peer, session, Topic("news"))
    peer.run(session.close())
    assert caplog.messages == []
