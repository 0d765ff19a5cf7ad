"""Scenarios for delivery counts and ordering after commit and rollback.

In a script such as ``"m1[R2] none"``, ``m1`` is an expected body, ``[R2]`` its delivery count, and ``none`` no message.
"""

from __future__ import annotations

import jmsish
from jmsish.conformance.registry import transacted
from jmsish.conformance.stage import Stage, expect_raises, numbered
from jmsish.profiles.profile import TOPIC_CONSUMERS


@transacted("commit-013", "a commit includes messages received by a closed consumer")
def commit_after_close(stage: Stage) -> None:
    session = stage.transacted()
    stage.send("m1")
    consumer = session.create_consumer(stage.queue())
    stage.expect(consumer, "m1")
    consumer.close()
    session.commit()
    stage.expect_queue("")


@transacted("commit-016", "100 prefetched messages are committed one at a time")
def commit_each(stage: Stage) -> None:
    session = stage.transacted()
    stage.send(numbered(100))
    consumer = session.create_consumer(stage.queue())
    for body in numbered(100).split():
        stage.expect(consumer, body)
        session.commit()
    stage.expect_queue("")


@transacted("commit-018", "a transaction can receive more messages than the prefetch")
def beyond_prefetch(stage: Stage) -> None:
    session = stage.transacted()
    stage.send(numbered(5))
    stage.expect(session.create_consumer(stage.queue(), prefetch=1), numbered(5))
    session.commit()
    stage.expect_queue("")


@transacted("commit-019", "delivery continues after a full prefetch window is rolled back")
def rollback_full_prefetch(stage: Stage) -> None:
    session = stage.transacted()
    stage.send("m1 m2 m3")
    consumer = session.create_consumer(stage.queue(), prefetch=2)
    stage.expect(consumer, "m1 m2")
    session.rollback()
    stage.expect(consumer, "m1[R2] m2[R2]")
    session.commit()
    stage.expect(consumer, "m3 none")
    session.commit()


@transacted("commit-021", "acknowledge() does nothing in a transaction")
def acknowledge_ignored(stage: Stage) -> None:
    session = stage.transacted()
    stage.send("m1")
    consumer = session.create_consumer(stage.queue())
    stage.expect(consumer, "m1")[0].acknowledge()
    session.rollback()
    stage.expect(consumer, "m1[R2]")
    session.commit()


@transacted("commit-022", "an empty transaction can be committed or rolled back")
def empty_transaction(stage: Stage) -> None:
    session = stage.transacted()
    session.commit()
    session.rollback()
    session.commit()


@transacted("commit-023", "commit, rollback and recover raise in the wrong session mode or state")
def illegal_calls(stage: Stage) -> None:
    plain, session = stage.session(), stage.transacted()
    expect_raises(jmsish.IllegalStateError, plain.commit)
    expect_raises(jmsish.IllegalStateError, plain.rollback)
    expect_raises(jmsish.IllegalStateError, session.recover)
    session.close()
    expect_raises(jmsish.IllegalStateError, session.commit)


@transacted("rollback-025", "each rollback raises the delivery count")
def repeated_rollback(stage: Stage) -> None:
    session = stage.transacted()
    stage.send("m1")
    consumer = session.create_consumer(stage.queue())
    for script in ("m1", "m1[R2]"):
        stage.expect(consumer, script)
        session.rollback()
    stage.expect(consumer, "m1[R3]")
    session.commit()
    stage.expect_queue("")


@transacted("rollback-026", "rollback after two of five messages delivers all five in order")
def rollback_keeps_order(stage: Stage) -> None:
    session = stage.transacted()
    stage.send(numbered(5))
    consumer = session.create_consumer(stage.queue())
    stage.wait_for_prefetch(consumer, 5)
    stage.expect(consumer, "m1 m2")
    session.rollback()
    stage.expect(consumer, "m1[R2] m2[R2] m3 m4 m5")
    session.commit()
    stage.expect_queue("")


@transacted("rollback-027", "messages after a rolled-back one are not marked as redelivered")
def not_marked(stage: Stage) -> None:
    session = stage.transacted()
    stage.send("m1 m2")
    consumer = session.create_consumer(stage.queue(), prefetch=1)
    stage.expect(consumer, "m1")
    session.rollback()
    stage.expect(consumer, "m1[R2] m2")
    session.commit()


@transacted("rollback-029", "200 rolled-back messages are redelivered in order")
def large_rollback(stage: Stage) -> None:
    session = stage.transacted()
    stage.send(numbered(200))
    consumer = session.create_consumer(stage.queue())
    stage.expect(consumer, numbered(200))
    session.rollback()
    stage.expect(consumer, " ".join(f"{body}[R2]" for body in numbered(200).split()))
    session.commit()


@transacted("rollback-031", "rollback followed by close counts as one failed delivery")
def rollback_then_close(stage: Stage) -> None:
    session = stage.transacted()
    stage.send("m1")
    stage.expect(session.create_consumer(stage.queue()), "m1")
    session.rollback()
    session.close()
    stage.expect_queue("m1[R2]")


@transacted("rollback-032", "rolled-back messages reach a waiting consumer on another session")
def waiting_consumer_takes_over(stage: Stage) -> None:
    session, other = stage.transacted(), stage.transacted()
    stage.send("m1 m2")
    consumer = session.create_consumer(stage.queue())
    stage.expect(consumer, "m1 m2")
    waiting = other.create_consumer(stage.queue())
    session.close()
    stage.expect(waiting, "m1[R2] m2[R2]")
    other.commit()
    stage.expect_queue("")


@transacted("rollback-033", "one transaction over two queues")
def two_queues(stage: Stage) -> None:
    session = stage.transacted()
    consumers = []
    for name in ("q", "q2"):
        stage.send("m1 m2", stage.queue(name))
        consumers.append(session.create_consumer(stage.queue(name)))
    for script in ("m1", "m1[R2]"):
        for consumer in consumers:
            stage.expect(consumer, script)
        session.rollback() if script == "m1" else session.commit()
    for consumer in consumers:
        stage.expect(consumer, "m2 none")
    session.commit()


@transacted("rollback-034", "rollback restores the order of messages shared by two consumers")
def interleaved(stage: Stage) -> None:
    session = stage.transacted()
    first = session.create_consumer(stage.queue(), prefetch=2)
    second = session.create_consumer(stage.queue(), prefetch=2)
    stage.send(numbered(4))
    stage.expect(first, "m1")
    first.close()
    second.close()
    session.rollback()
    stage.expect(session.create_consumer(stage.queue()), "m1[R2] m2 m3 m4")
    session.commit()


@transacted("rollback-037", "redelivery follows commit order, not send order")
def order_of_commits(stage: Stage) -> None:
    late, early = stage.transacted(), stage.transacted()
    late.create_producer(stage.queue()).send("m2")
    early.create_producer(stage.queue()).send("m1")
    early.commit()
    late.commit()
    session = stage.transacted()
    consumer = session.create_consumer(stage.queue())
    stage.expect(consumer, "m1")
    session.rollback()
    stage.expect(consumer, "m1[R2] m2")
    session.commit()


@transacted("rollback-042", "a rolled-back send is never delivered")
def rollback_discards_send(stage: Stage) -> None:
    session = stage.transacted()
    producer = session.create_producer(stage.queue())
    producer.send("m1")
    session.rollback()
    stage.expect_queue("")
    producer.send("m2")
    session.commit()
    stage.expect_queue("m2")


@transacted("rollback-043", "rollback undoes both a send and a receive")
def send_and_receive(stage: Stage) -> None:
    session = stage.transacted()
    stage.send("m1")
    consumer = session.create_consumer(stage.queue())
    stage.expect(consumer, "m1")
    session.create_producer(stage.queue()).send("x")
    session.rollback()
    stage.expect(consumer, "m1[R2] none")
    session.commit()
    stage.expect_queue("")


@transacted("rollback-044", "only committed sends are delivered")
def committed_only(stage: Stage) -> None:
    session = stage.transacted()
    producer = session.create_producer(stage.queue())
    for body, end in (("m1", session.commit), ("x", session.rollback), ("m2", session.commit)):
        producer.send(body)
        end()
    stage.expect_queue("m1 m2")


@transacted("rollback-047", "a rollback on a topic subscription", TOPIC_CONSUMERS)
def on_a_topic(stage: Stage) -> None:
    session = stage.transacted()
    consumer = session.create_consumer(stage.topic())
    stage.send("m1", stage.topic())
    stage.expect(consumer, "m1")
    session.rollback()
    stage.expect(consumer, "m1[R2]")
    session.commit()


@transacted("rollback-049", "a session closed in a transaction counts as one more delivery")
def count_over_close(stage: Stage) -> None:
    session = stage.transacted()
    stage.send("m1")
    consumer = session.create_consumer(stage.queue())
    for script in ("m1", "m1[R2]"):
        stage.expect(consumer, script)
        session.rollback()
    stage.expect(consumer, "m1[R3]")
    session.close()
    stage.expect_queue("m1[R4]")
