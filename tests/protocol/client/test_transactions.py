"""The order of the frames that the client sends on commit, rollback, recover and close."""

from __future__ import annotations

from contextlib import nullcontext
from typing import Any

import pytest

from jmsish.client.commit import commit, roll_back_nowait, rollback
from jmsish.client.consumer import ClientConsumer
from jmsish.client.receive import receive
from jmsish.client.streamed_send import StreamedSend
from jmsish.codec.states import ACCEPTED, AmqpError, Modified, Rejected
from jmsish.codec.termini import Source, Target
from jmsish.engine.link import BaseLink, Link
from jmsish.errors import (
    IllegalStateError,
    JMSError,
    OperationTimeoutError,
    TransactionInDoubtError,
    TransactionRolledBackError,
)
from jmsish.modes import AcknowledgeMode
from tests.support.protocol.frames import write
from tests.support.protocol.peer import Peer, message
from tests.support.transactions.calls import play


def received_two_of_five(peer: Peer, prefetch: int = 10) -> tuple:  # type: ignore[type-arg]
    session = peer.session()
    consumer = peer.consumer(session, prefetch)
    peer.enqueue(5)
    assert peer.receive(consumer, 2) == [message(1), message(2)]
    return session, consumer


def test_receive_sends_a_transactional_acknowledgement() -> None:
    peer = Peer()
    session = peer.session()
    consumer = peer.consumer(session)
    peer.enqueue(2)
    peer.take_log()
    peer.receive(consumer, 1)
    assert peer.take_log() == ["accepted in a transaction 0"]


def test_commit_sends_only_discharge_and_declare() -> None:
    peer = Peer()
    session, _ = received_two_of_five(peer)
    peer.take_log()
    peer.run(commit(session))
    assert peer.take_log() == ["commit", "declare"]


def test_frame_order_of_receive_send_and_commit() -> None:
    peer = Peer()
    session = peer.session()
    consumer, producer = peer.consumer(session), peer.producer(session)
    peer.enqueue(1)
    peer.take_log()
    assert consumer.receive_now() is not None
    assert producer.post(message(9), None)
    peer.run(commit(session))
    assert peer.take_log() == ["transfer", "accepted in a transaction 0", "commit", "declare"]


def test_closed_consumer_detaches_after_the_commit() -> None:
    peer = Peer()
    session, consumer = received_two_of_five(peer)
    peer.take_log()
    peer.run(consumer.close())
    assert peer.take_log() == ["drain", "released 2-4"]
    peer.run(commit(session))
    assert peer.take_log() == ["commit", "declare", "detach"]


def test_consumer_closed_after_commit_detaches_at_once() -> None:
    peer = Peer()
    session, consumer = received_two_of_five(peer)
    peer.run(commit(session))
    peer.take_log()
    peer.run(consumer.close())
    assert peer.take_log() == ["drain", "released 2-4", "detach"]


def test_rollback_releases_before_granting_credit() -> None:
    peer = Peer()
    session, _ = received_two_of_five(peer)
    peer.take_log()
    peer.run(rollback(session))
    assert peer.take_log() == ["drain", "rollback", "declare", "released 2-4", "credit 10"]


def test_closed_consumer_detaches_after_the_rollback() -> None:
    peer = Peer()
    session, consumer = received_two_of_five(peer)
    peer.take_log()
    peer.run(consumer.close())
    peer.run(rollback(session))
    assert peer.take_log() == ["drain", "released 2-4", "rollback", "declare", "detach"]


def test_full_buffer_needs_no_drain() -> None:
    peer = Peer()
    session = peer.session()
    consumer = peer.consumer(session, prefetch=5)
    peer.enqueue(5)
    consumer.prefetch = 0  # Prevent credit top-ups while receiving.
    peer.receive(consumer, 2)
    peer.take_log()
    consumer.prefetch = 5
    peer.run(rollback(session))
    assert peer.take_log() == ["rollback", "declare", "released 2-4", "credit 5"]


def test_messages_arriving_during_the_drain_are_released() -> None:
    peer = Peer()
    session, consumer = received_two_of_five(peer)
    peer.answers_drains = False
    peer.take_log()
    steps = peer.begin(rollback(session))
    data = peer.core.take_output()
    peer.messages = [message(6), message(7)]  # In flight when the drain arrives.
    peer.engine.receive(data)
    peer.answers_drains = True
    peer.pump()
    assert [d.payload for d in consumer.buffer] == [message(n) for n in range(3, 8)]
    peer.run(steps)
    assert "released 2-6" in peer.take_log()


def test_drain_timeout_does_not_prevent_the_rollback() -> None:
    peer = Peer()
    session, _ = received_two_of_five(peer)
    peer.answers_drains = False
    peer.take_log()
    with pytest.raises(OperationTimeoutError):
        peer.run(rollback(session))
    lines = peer.take_log()
    assert lines[0] == lines[1] == "drain", "the drain must be retried"
    assert [line for line in lines if line != "drain"][:2] == ["rollback", "declare"]


def test_source_of_a_transacted_consumer() -> None:
    peer = Peer()
    peer.consumer(peer.session())
    source = peer.links[0].remote_source
    assert isinstance(source, Source)
    assert source.default_outcome == Modified(delivery_failed=True)
    assert set(source.outcomes or ()) == {f"amqp:{n}:list" for n in ("accepted", "rejected", "released", "modified")}


def test_rejected_discharge_is_a_rollback() -> None:
    peer = Peer()
    session, _ = received_two_of_five(peer)
    peer.answer = lambda fail: Rejected(AmqpError("amqp:transaction:rollback", "no room"))
    with pytest.raises(TransactionRolledBackError, match="no room") as caught:
        peer.run(commit(session))
    assert caught.value.condition == "amqp:transaction:rollback"
    lines = peer.take_log()
    assert lines[-5:] == ["commit", "declare", "drain", "released 2-4", "credit 10"]
    peer.answer = None
    peer.run(commit(session))  # An empty transaction sends nothing.
    assert peer.take_log() == []


def test_control_link_loss_before_commit_rolls_back() -> None:
    peer = Peer()
    session, consumer = received_two_of_five(peer)
    peer.coordinators[0].detach(closed=True, error=AmqpError("amqp:transaction:timeout", "too long"))
    peer.pump()
    peer.take_log()
    peer.receive(consumer, 1)
    assert not any("in a transaction" in line for line in peer.take_log()), "no disposition after the loss"
    with pytest.raises(TransactionRolledBackError, match="too long"):
        peer.run(commit(session))
    assert "failed 2" in peer.take_log(), "a message received after the loss must be returned as failed"
    peer.enqueue(1, first=6)
    assert peer.run(receive(consumer, None, wait=False)) is not None
    peer.run(commit(session))
    assert peer.take_log()[-2:] == ["commit", "declare"], "a fresh transaction on a fresh control link"


def test_rollback_detach_during_commit_raises_rolled_back() -> None:
    peer = Peer()
    session, _ = received_two_of_five(peer)
    peer.answer = None
    steps = peer.begin(commit(session))
    peer.pump()
    peer.coordinators[0].detach(closed=True, error=AmqpError("amqp:transaction:rollback", "cannot"))
    with pytest.raises(TransactionRolledBackError, match="cannot"):
        peer.run(steps)


def test_rollback_succeeds_after_control_link_loss() -> None:
    peer = Peer()
    session, _ = received_two_of_five(peer)
    peer.coordinators[0].detach(closed=True)
    peer.pump()
    peer.run(rollback(session))


def test_commit_timeout_is_in_doubt_and_session_survives() -> None:
    peer = Peer()
    session, consumer = received_two_of_five(peer)
    peer.answer = None
    with pytest.raises(TransactionInDoubtError):
        peer.run(commit(session))
    peer.answer = lambda fail: Rejected(None)
    peer.receive(consumer, 1)
    with pytest.raises(TransactionRolledBackError):
        peer.run(commit(session))


def test_unanswered_rollback_times_out() -> None:
    peer = Peer()
    session, _ = received_two_of_five(peer)
    peer.answer = None
    with pytest.raises(OperationTimeoutError):
        peer.run(rollback(session))


def test_session_close_rolls_back() -> None:
    peer = Peer()
    session, _ = received_two_of_five(peer)
    peer.take_log()
    peer.run(session.close())
    assert peer.take_log() == ["drain", "rollback", "released 2-4", "end"]


@pytest.mark.parametrize(
    ("calls", "is_warned"), [("acknowledge", True), ("acknowledge commit", False), ("commit acknowledge", False)]
)
def test_close_warns_of_an_acknowledge_in_place_of_a_commit(calls: str, is_warned: bool, caplog: Any) -> None:
    peer = Peer()
    session, _ = received_two_of_five(peer)
    for call in calls.split():
        if call == "commit":
            peer.run(commit(session))
        else:
            session.deliveries.acknowledge(None)
    peer.run(session.close())
    assert ("acknowledge() has no effect" in caplog.text) == is_warned


@pytest.mark.parametrize("call", [commit, rollback])
def test_temporary_queue_that_the_transaction_has_kept_is_gone_when_the_call_returns(call: Any) -> None:
    peer = Peer()
    session = peer.session()
    peer.answer_attach = lambda link: link.attach(target=Target(address="replies"))
    queue = peer.run(peer.core.temporary.create(topic=False))
    peer.answer_attach = BaseLink.attach
    consumer = ClientConsumer(session, queue, prefetch=1)
    peer.run(session.add_consumer(consumer))
    peer.enqueue(1)
    peer.receive(consumer, 1)
    peer.run(consumer.close())
    peer.run(peer.core.temporary.delete(queue))

    def end_transaction() -> Any:
        yield from call(session)
        return peer.log.count("detach")

    assert peer.run(end_transaction()) == 2, "the consumer's link and the queue's own"


def test_session_close_discharges_an_empty_transaction() -> None:
    peer = Peer()
    session = peer.session()
    peer.take_log()
    peer.run(session.close())
    assert peer.take_log() == ["rollback", "end"]


def test_closed_consumer_detaches_after_recover() -> None:
    peer = Peer()
    session = peer.session(AcknowledgeMode.CLIENT)
    consumer = peer.consumer(session)
    peer.enqueue(2)
    peer.receive(consumer, 2)
    peer.take_log()
    peer.run(consumer.close())
    assert peer.take_log() == ["drain"]
    peer.run(session.recover())
    assert peer.take_log() == ["failed 0-1", "detach"]


def test_closed_consumer_detaches_after_acknowledge() -> None:
    peer = Peer()
    session = peer.session(AcknowledgeMode.CLIENT)
    consumer = peer.consumer(session)
    peer.enqueue(5)
    peer.receive(consumer, 3)
    third = session.deliveries.delivered[2]
    peer.take_log()
    peer.run(consumer.close())
    assert peer.take_log() == ["drain", "released 3-4"]
    session.deliveries.acknowledge(third)
    assert peer.take_log() == ["accepted 0-2", "detach"]


def test_session_close_fails_delivered_messages() -> None:
    peer = Peer()
    session = peer.session(AcknowledgeMode.CLIENT)
    consumer = peer.consumer(session)
    peer.enqueue(5)
    peer.receive(consumer, 3)
    third = session.deliveries.delivered[2]
    peer.take_log()
    peer.run(session.close())
    assert peer.take_log() == ["drain", "failed 0-2", "released 3-4", "end"]
    with pytest.raises(IllegalStateError):
        session.deliveries.acknowledge(third)


def test_drain_waits_for_a_partial_delivery() -> None:
    """Proton-J can complete a drain in mid-delivery, and then needs new credit to send the rest."""
    peer = Peer()
    session, consumer = received_two_of_five(peer)
    link, limit = peer.links[0], peer.links[0].delivery_count + peer.links[0].credit
    peer.answers_drains = False
    steps = peer.begin(rollback(session))
    peer.pump()
    numbers = {"next_incoming_id": 0, "incoming_window": 2048, "outgoing_window": 2048, "handle": link.handle}
    encoded = message(6)
    peer.core.receive(
        write("transfer", payload=encoded[:3], handle=link.handle, delivery_id=5, delivery_tag=b"6", more=True)
        + write("flow", **numbers, next_outgoing_id=6, delivery_count=limit, link_credit=0, drain=True)
    )
    assert consumer.drain.future is not None and not consumer.drain.future.done()
    assert consumer.link is not None and consumer.link.credit == 1
    peer.core.receive(
        write("transfer", payload=encoded[3:], handle=link.handle, delivery_id=5, delivery_tag=b"6")
        + write("flow", **numbers, next_outgoing_id=7, delivery_count=limit + 1, link_credit=0, drain=True)
    )
    assert consumer.drain.future.done()
    assert [d.payload for d in consumer.buffer] == [message(n) for n in range(3, 7)]
    steps.close()


# --- Links detached during a transaction

DETACH_FORCED = AmqpError("amqp:link:detach-forced", "not wanted here")


def used_in_a_transaction(peer: Peer, how: str) -> Any:
    """Return a session whose transaction has work on the most recently attached link."""
    if how == "received":
        return received_two_of_five(peer)[0]
    session = peer.session()
    producer = peer.producer(session)
    if how == "streamed":
        stream = StreamedSend(producer, None)
        peer.run(stream.begin())
        stream.put(message(9), last=True)
    else:
        assert producer.post(message(9), None)
    peer.pump()
    return session


def commit_new_work(peer: Peer, session: Any) -> None:
    peer.answer = lambda fail: ACCEPTED
    peer.run(peer.producer(session).send(message(10), None))
    peer.run(commit(session))


@pytest.mark.parametrize("how", ["received", "sent", "streamed"])
def test_detach_during_the_transaction_fails_the_commit(how: str) -> None:
    """The broker drops work in flight on the detached link, so a commit could be partial."""
    peer = Peer()
    session = used_in_a_transaction(peer, how)
    last_link(peer).detach(closed=True, error=DETACH_FORCED)
    peer.pump()
    peer.take_log()
    with pytest.raises(TransactionRolledBackError, match="detached"):
        peer.run(commit(session))
    assert peer.take_log() == ["rollback", "declare"]
    peer.run(commit(session))  # The next transaction is unaffected.


@pytest.mark.parametrize("how", ["received", "sent"])
def test_detach_during_the_commit_leaves_it_in_doubt(how: str) -> None:
    peer = Peer()
    session = used_in_a_transaction(peer, how)

    def answer(fail: bool) -> Any:
        last_link(peer).detach(closed=True, error=DETACH_FORCED)
        return ACCEPTED

    peer.answer = answer
    with pytest.raises(TransactionInDoubtError, match="only part") as caught:
        peer.run(commit(session))
    assert (caught.value.received, caught.value.sent) == ((2, 0) if how == "received" else (0, 1))
    commit_new_work(peer, session)


def test_detach_during_an_unanswered_commit_does_not_fail_the_next_one() -> None:
    peer = Peer()
    session = used_in_a_transaction(peer, "sent")
    peer.answer = None
    link = last_link(peer)
    with pytest.raises(TransactionInDoubtError):
        play(peer, commit(session), lambda: link.detach(closed=True, error=DETACH_FORCED), OperationTimeoutError)
    commit_new_work(peer, session)


@pytest.mark.parametrize(
    ("call", "detached", "frames", "error"),
    [
        (commit, "used", [ACCEPTED, "detach"], None),
        (commit, "unused", ["detach", ACCEPTED], None),
        (commit, "used", ["detach", Rejected(None)], TransactionRolledBackError),
        (rollback, "used", ["detach", ACCEPTED], None),
    ],
)
def test_no_other_detach_during_a_discharge_leaves_doubt(call: Any, detached: str, frames: Any, error: Any) -> None:
    peer = Peer()
    session = used_in_a_transaction(peer, "sent")
    if detached == "unused":
        peer.producer(session)
    peer.answer = None

    def answer() -> None:
        link = last_link(peer)
        (discharge,) = link.session.incoming.values()
        for frame in frames:
            if frame == "detach":
                link.detach(closed=True, error=DETACH_FORCED)
            else:
                link.session.disposition(discharge, frame, True)

    with pytest.raises(error) if error else nullcontext():
        play(peer, call(session), answer)
    commit_new_work(peer, session)


@pytest.mark.parametrize("ending", ["commit", "rollback without a wait"])
def test_detach_of_a_link_of_the_previous_transaction_does_not_affect_commit(ending: str) -> None:
    peer = Peer()
    session = used_in_a_transaction(peer, "sent")
    earlier = last_link(peer)
    if ending == "commit":
        peer.run(commit(session))
    else:
        roll_back_nowait(session)
    peer.run(peer.producer(session).send(message(10), None))
    earlier.detach(closed=True, error=DETACH_FORCED)
    peer.pump()
    peer.run(commit(session))


def test_detach_during_the_drain_does_not_prevent_the_rollback() -> None:
    peer = Peer()
    session, _ = received_two_of_five(peer)
    peer.answers_drains = False
    peer.answer = None
    link = last_link(peer)

    def confirm_rollback() -> None:
        (discharge,) = link.session.incoming.values()
        link.session.disposition(discharge, ACCEPTED, True)

    with pytest.raises(JMSError, match="not wanted here"):
        play(peer, rollback(session), lambda: link.detach(closed=True, error=DETACH_FORCED), confirm_rollback)
    assert peer.take_log()[-2:] == ["rollback", "declare"]
    peer.run(commit(session))  # The next transaction is unaffected.


def test_detach_of_an_unused_link_does_not_affect_commit() -> None:
    peer = Peer()
    session, _ = received_two_of_five(peer)
    peer.producer(session)
    last_link(peer).detach(closed=True, error=DETACH_FORCED)
    peer.pump()
    peer.take_log()
    peer.run(commit(session))
    assert peer.take_log() == ["commit", "declare"]


def last_link(peer: Peer) -> Link:
    """The broker's end of the link that was attached last."""
    return [link for session in peer.engine.sessions.values() for link in session.links.values()
            if link not in peer.coordinators and link.attached][-1]  # fmt: skip
