"""Scenarios for prefetched messages, which must reach the next consumer in order and not marked as redelivered.

In a script such as ``"m1[R2] none"``, ``m1`` is an expected body, ``[R2]`` its delivery count, and ``none`` no message.
"""

from __future__ import annotations

from jmsish import AcknowledgeMode, MessageConsumer, Session
from jmsish.conformance.registry import scenario, transacted
from jmsish.conformance.stage import Stage

THREE = "m1 m2 m3"


def _prefetch_three(stage: Stage, session: Session) -> MessageConsumer:
    """Send m1, m2 and m3 and return a consumer that has prefetched them."""
    stage.send(THREE)
    consumer = session.create_consumer(stage.queue())
    stage.wait_for_prefetch(consumer, 3)
    return consumer


@transacted("redelivery-001", "after a commit, a new consumer receives an open consumer's prefetched messages")
def second_consumer_takes_over(stage: Stage) -> None:
    session = stage.transacted()
    first = _prefetch_three(stage, session)
    stage.expect(first, "m1")
    session.commit()
    second = session.create_consumer(stage.queue())
    stage.expect(second, "m2 m3 none")
    session.commit()
    stage.expect(first, "none")
    stage.expect_queue("")


@transacted("redelivery-002", "after a commit, the first consumer continues in order")
def first_continues(stage: Stage) -> None:
    session = stage.transacted()
    first = _prefetch_three(stage, session)
    stage.expect(first, "m1")
    session.commit()
    stage.expect(first, "m2 m3 none")
    session.commit()
    stage.expect_queue("")


@transacted("redelivery-003", "order is kept when the first consumer closes after the second is created")
def first_closes_late(stage: Stage) -> None:
    session = stage.transacted()
    first = _prefetch_three(stage, session)
    stage.expect(first, "m1")
    session.commit()
    second = session.create_consumer(stage.queue())
    first.close()
    stage.expect(second, "m2 m3 none")
    session.commit()
    stage.expect_queue("")


@transacted("redelivery-004", "order is kept when a consumer is replaced before the commit")
def replace_then_commit(stage: Stage) -> None:
    session = stage.transacted()
    first = _prefetch_three(stage, session)
    stage.expect(first, "m1")
    first.close()
    second = session.create_consumer(stage.queue())
    session.commit()
    stage.expect(second, "m2 m3")
    session.commit()
    stage.expect_queue("")


@transacted("redelivery-005", "order is kept when a consumer created on an empty queue is replaced")
def replace_early_consumer(stage: Stage) -> None:
    session = stage.transacted()
    first = session.create_consumer(stage.queue())
    stage.send(THREE)
    stage.expect(first, "m1")
    first.close()
    second = session.create_consumer(stage.queue())
    session.commit()
    stage.expect(second, "m2 m3 none")
    session.commit()
    stage.expect_queue("")


@transacted("redelivery-006", "order is kept when a consumer is replaced after the commit")
def commit_then_replace(stage: Stage) -> None:
    session = stage.transacted()
    first = _prefetch_three(stage, session)
    stage.expect(first, "m1")
    first.close()
    session.commit()
    stage.expect(session.create_consumer(stage.queue()), "m2 m3")
    session.commit()
    stage.expect_queue("")


@transacted("redelivery-007", "a rolled-back message is redelivered before prefetched ones")
def rollback_open(stage: Stage) -> None:
    session = stage.transacted()
    first = _prefetch_three(stage, session)
    stage.expect(first, "m1")
    session.rollback()
    stage.expect(first, "m1[R2] m2 m3")
    session.commit()
    stage.expect_queue("")


@transacted("redelivery-008", "after close and rollback, a new consumer receives all messages in order")
def rollback_closed(stage: Stage) -> None:
    session = stage.transacted()
    first = _prefetch_three(stage, session)
    stage.expect(first, "m1")
    first.close()
    session.rollback()
    stage.expect(session.create_consumer(stage.queue()), "m1[R2] m2 m3")
    session.commit()
    stage.expect_queue("")


@scenario("redelivery-009", "a recovered message is redelivered before prefetched ones")
def recover_open(stage: Stage) -> None:
    session = stage.session(AcknowledgeMode.CLIENT)
    first = _prefetch_three(stage, session)
    stage.expect(first, "m1")
    session.recover()
    stage.expect(first, "m1[R2] m2 m3")[-1].acknowledge()
    stage.expect_queue("")


@scenario("redelivery-010", "recover includes messages received by a closed consumer")
def recover_closed(stage: Stage) -> None:
    session = stage.session(AcknowledgeMode.CLIENT)
    first = _prefetch_three(stage, session)
    stage.expect(first, "m1")
    first.close()
    session.recover()
    stage.expect(session.create_consumer(stage.queue()), "m1[R2] m2 m3")[-1].acknowledge()
    stage.expect_queue("")


@scenario("redelivery-011", "closing a consumer releases only its unread messages")
def close_does_not_recover(stage: Stage) -> None:
    session = stage.session(AcknowledgeMode.CLIENT)
    first = _prefetch_three(stage, session)
    received = stage.expect(first, "m1")
    first.close()
    received += stage.expect(session.create_consumer(stage.queue()), "m2 m3 none")
    for message in received:
        message.acknowledge()
    stage.expect_queue("")


@scenario("redelivery-012", "unread messages of a closed consumer are not marked as redelivered")
def close_unread(stage: Stage) -> None:
    session = stage.session()
    _prefetch_three(stage, session).close()
    stage.expect(session.create_consumer(stage.queue()), "m1 m2 m3 none")
    stage.expect_queue("")
