"""Which of a session's consumers give up their unread messages for another."""

from jmsish import AcknowledgeMode
from jmsish.client.commit import commit, rollback
from jmsish.client.dispatch import listener_failed, next_for_listener
from jmsish.client.held import HeldDeliveries
from jmsish.client.redelivery import with_delivery_count
from tests.support.protocol.peer import Peer, message


def test_consumers_of_one_queue_keep_their_prefetch_if_cancel_on_commit_is_never():
    peer = Peer(cancel_on_commit="never")
    session = peer.session()
    first = peer.consumer(session)
    peer.enqueue(2)
    peer.receive(first, 1)
    peer.take_log()
    peer.consumer(session)
    peer.run(commit(session))
    assert peer.take_writes() == "attach | credit 10 | commit, declare"


def test_shared_consumer_keeps_its_messages_in_a_rollback():
    peer = Peer()
    consumer = peer.consumer(peer.session())
    held = HeldDeliveries(consumer, on_loss=lambda: None)
    held.share()
    peer.enqueue(2)
    assert held.accept([held.take_unread()])
    peer.take_log()
    peer.run(rollback(consumer.session))
    assert peer.take_writes() == "rollback, declare"


def test_retry_of_a_failing_listener_is_still_delayed_after_its_sibling_has_closed():
    peer = Peer()
    session = peer.session(AcknowledgeMode.AUTO)
    listener, sibling = peer.consumer(session), peer.consumer(session)
    listener.set_listening(True)
    peer.messages = [with_delivery_count(message(1), 1)] * 20
    peer.pump()
    while next_for_listener(session):
        peer.run(listener_failed(session))
    peer.run(sibling.close())
    assert listener.buffer
    assert next_for_listener(session) is None


def test_fiftieth_consumer_of_one_queue_causes_one_warning(caplog):
    peer = Peer()
    session = peer.session()
    for _ in range(51):
        peer.consumer(session, prefetch=0)
    (warning,) = caplog.messages
    assert "50 open consumers of queue://q" in warning
