"""Scenarios for acknowledge modes and `recover`.

In a script such as ``"m1[R2] none"``, ``m1`` is an expected body, ``[R2]`` its delivery count, and ``none`` no message.
"""

from __future__ import annotations

from jmsish import AcknowledgeMode
from jmsish.conformance.registry import scenario
from jmsish.conformance.stage import Stage, numbered

CLIENT = AcknowledgeMode.CLIENT


@scenario("recover-053", "recover after two of five messages delivers all five in order")
def recover_keeps_order(stage: Stage) -> None:
    session = stage.session(CLIENT)
    stage.send(numbered(5))
    consumer = session.create_consumer(stage.queue())
    stage.expect(consumer, "m1 m2")
    session.recover()
    stage.expect(consumer, "m1[R2] m2[R2] m3 m4 m5")[-1].acknowledge()
    stage.expect_queue("")


@scenario("recover-054", "acknowledge covers all received messages; later ones are recovered")
def recover_unacknowledged_only(stage: Stage) -> None:
    session = stage.session(CLIENT)
    stage.send(numbered(4))
    consumer = session.create_consumer(stage.queue())
    stage.expect(consumer, "m1 m2 m3")[1].acknowledge()
    stage.expect(consumer, "m4")
    session.recover()
    stage.expect(consumer, "m4[R2] none")


@scenario("recover-055", "one acknowledge covers all consumers of the session")
def all_consumers(stage: Stage) -> None:
    session = stage.session(CLIENT)
    consumers = [session.create_consumer(stage.queue(name)) for name in ("q", "q2")]
    for name in ("q", "q2"):
        stage.send("m1", stage.queue(name))
    messages = [stage.expect(consumer, "m1")[0] for consumer in consumers]
    messages[-1].acknowledge()
    session.close()
    stage.expect_queue("", stage.queue("q"))
    stage.expect_queue("", stage.queue("q2"))


@scenario("recover-058", "twenty recovered messages are redelivered in order")
def recover_all(stage: Stage) -> None:
    session = stage.session(CLIENT)
    stage.send(numbered(20))
    consumer = session.create_consumer(stage.queue())
    stage.expect(consumer, numbered(20))
    session.recover()
    stage.expect(consumer, " ".join(f"{word}[R2]" for word in numbered(20).split()))[-1].acknowledge()
    stage.expect_queue("")


@scenario("recover-059", "messages after an acknowledged one are redelivered in order")
def recover_after_acknowledge(stage: Stage) -> None:
    session = stage.session(CLIENT)
    stage.send("m0 m1 m2 m3")
    consumer = session.create_consumer(stage.queue())
    stage.expect(consumer, "m0")[0].acknowledge()
    stage.expect(consumer, "m1 m2")
    session.recover()
    stage.expect(consumer, "m1[R2] m2[R2] m3")[-1].acknowledge()
    stage.expect_queue("")


@scenario("recover-061", "AUTO: recover does not redeliver received messages")
def auto_recover(stage: Stage) -> None:
    session = stage.session()
    stage.send("m1 m2")
    consumer = session.create_consumer(stage.queue())
    stage.expect(consumer, "m1")
    session.recover()
    stage.expect(consumer, "m2 none")
    stage.expect_queue("")


@scenario("acknowledge-001", "AUTO: a received message is removed")
def auto_acknowledges(stage: Stage) -> None:
    session = stage.session()
    stage.send("m1")
    stage.expect(session.create_consumer(stage.queue()), "m1")
    session.close()
    stage.expect_queue("")


@scenario("acknowledge-002", "DUPS_OK: closing the session acknowledges all received messages")
def dups_ok(stage: Stage) -> None:
    session = stage.session(AcknowledgeMode.DUPS_OK)
    stage.send(numbered(25))
    stage.expect(session.create_consumer(stage.queue()), numbered(25))
    session.close()
    stage.expect_queue("")


@scenario("acknowledge-003", "CLIENT: an unacknowledged message is redelivered with a higher count")
def client_redelivers(stage: Stage) -> None:
    session = stage.session(CLIENT)
    stage.send("m1 m2")
    stage.expect(session.create_consumer(stage.queue()), "m1")
    session.close()
    stage.expect_queue("m1[R2] m2")


@scenario("acknowledge-004", "INDIVIDUAL: messages are acknowledged separately, in any order")
def individual(stage: Stage) -> None:
    session = stage.session(AcknowledgeMode.INDIVIDUAL)
    stage.send("m1 m2 m3")
    messages = stage.expect(session.create_consumer(stage.queue()), "m1 m2 m3")
    messages[1].acknowledge()
    session.close()
    stage.expect_queue("m1[R2] m3[R2]")


@scenario("acknowledge-005", "NONE: a message is removed when it is dispatched")
def presettled(stage: Stage) -> None:
    session = stage.session(AcknowledgeMode.NONE)
    stage.send("m1")
    consumer = session.create_consumer(stage.queue())
    stage.expect(consumer, "m1")
    session.close()
    stage.expect_queue("")
