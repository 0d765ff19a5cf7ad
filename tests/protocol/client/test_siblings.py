"""Which of a session's consumers give up their unread messages for another."""

from jmsish.client.commit import commit, rollback
from jmsish.client.held import HeldDeliveries
from tests.support.protocol.peer import Peer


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
