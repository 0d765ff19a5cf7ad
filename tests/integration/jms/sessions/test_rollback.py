"""Message order and delivery counts after rollback."""

from __future__ import annotations

from typing import Any

import pytest

import jmsish
from jmsish.testing import VirtualClock
from tests.support.jms.api import Api
from tests.support.jms.steps import Env, create_env, expect, numbered, receive_all, redelivered, send


async def test_rollback_marks_message_redelivered(api: Api) -> None:
    env = await create_env(api, "transacted", "m1")
    consumer = await env.consumer()
    await expect(consumer, "m1")
    await env.session.rollback()
    await expect(consumer, "m1[R2]")
    await env.session.close()
    await env.queue.assert_depth(1, acquired=0)


async def test_each_rollback_increments_the_count(api: Api) -> None:
    env = await create_env(api, "transacted", "m1")
    consumer = await env.consumer()
    await expect(consumer, "m1")
    await env.session.rollback()
    await expect(consumer, "m1[R2]")
    await env.session.rollback()
    await expect(consumer, "m1[R3]")
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_rolled_back_messages_precede_unread(api: Api) -> None:
    env = await create_env(api, "transacted", numbered(1, 5))
    consumer = await env.consumer()
    await env.queue.wait_prefetched(5)
    await expect(consumer, "m1 m2")
    await env.session.rollback()
    await expect(consumer, "m1[R2] m2[R2] m3 m4 m5 none")
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_unread_message_is_not_marked_redelivered(api: Api) -> None:
    env = await create_env(api, "transacted", "A B")
    consumer = await env.consumer(prefetch=1)
    await expect(consumer, "A")
    await env.queue.wait_prefetched(2)
    await env.session.rollback()
    await expect(consumer, "A[R2] B none")
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_large_rollback_keeps_order(api: Api) -> None:
    sequence = numbered(0, 999)
    env = await create_env(api, "transacted")
    producing = await env.connection.create_session(transacted=True)
    producer = await producing.create_producer(env.destination)
    for body in sequence.split():
        await producer.send(body)
    await producing.commit()
    consumer = await env.consumer()
    await expect(consumer, sequence)
    await env.session.rollback()
    await expect(consumer, redelivered(sequence) + " none")
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_close_after_rollback_does_not_count_again(api: Api) -> None:
    env = await create_env(api, "transacted", "m1")
    await expect(await env.consumer(), "m1")
    await env.session.rollback()
    await env.queue.wait_prefetched(1)
    await env.session.close()
    await env.queue.assert_depth(1, acquired=0)
    other = await env.another("auto", same_connection=True)
    await expect(await other.consumer(), "m1[R2] none")
    await env.queue.wait_for_depth(0)


async def test_close_passes_messages_to_another_session(api: Api) -> None:
    env = await create_env(api, "transacted", "m1 m2")
    await expect(await env.consumer(), "m1 m2")
    other = await env.another("transacted")
    waiting = await other.consumer()
    await env.session.close()
    await expect(waiting, "m1[R2] m2[R2] none")
    await other.session.commit()
    await env.queue.assert_depth(0)


async def test_rollback_and_close_with_competing_consumer(api: Api) -> None:
    env = await create_env(api, "transacted", "m1 m2")
    await expect(await env.consumer(), "m1 m2")
    other = await env.another("transacted")
    waiting = await other.consumer()
    await env.session.rollback()
    await env.session.close()
    # The broker may dispatch m1 to either consumer after the rollback, so the order is undefined.
    assert sorted(await receive_all(waiting)) == ["m1[R2]", "m2[R2]"]
    await other.session.commit()
    await env.queue.assert_depth(0)


async def test_rollback_spans_queues(api: Api) -> None:
    env = await create_env(api, "transacted", "a1 a2", queue="a")
    await send(env.connection, "b", "b1 b2")
    first = await env.consumer()
    second = await env.session.create_consumer(env.session.create_queue("b"))
    for suffix in ("", "[R2]"):
        await expect(first, "a1" + suffix)
        await expect(second, "b1" + suffix)
        await (env.session.commit() if suffix else env.session.rollback())
    await expect(first, "a2 none")
    await expect(second, "b2 none")
    await env.session.commit()
    await api.observe("a").assert_depth(0)
    await api.observe("b").assert_depth(0)


async def receive_interleaved(api: Api) -> tuple[Env, Any, Any, str]:
    """Receive five of nine messages on two consumers. Also return the sequence expected after rollback."""
    env = await create_env(api, "transacted", numbered(1, 9))
    a, b = await env.consumer(), await env.consumer(prefetch=3)
    received = set()
    for consumer in (a, b, b, a, b):
        message: Any = await consumer.receive(timeout=30)
        received.add(message.body)
    assert len(received) == 5
    expected = " ".join(f"{word}[R2]" if word in received else word for word in numbered(1, 9).split())
    return env, a, b, expected + " none"


async def test_interleaved_rollback_to_existing_consumer(api: Api) -> None:
    env, _, b, expected = await receive_interleaved(api)
    await env.session.rollback()
    await expect(b, expected)
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_interleaved_rollback_to_new_consumer(api: Api) -> None:
    env, a, b, expected = await receive_interleaved(api)
    await env.session.rollback()
    await a.close()
    await b.close()
    await expect(await env.consumer(), expected)
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_interleaved_consumers_closed_before_rollback(api: Api) -> None:
    env, a, b, expected = await receive_interleaved(api)
    await a.close()
    await b.close()
    await env.queue.assert_depth(9, acquired=5)
    await env.session.rollback()
    await env.queue.assert_depth(9, acquired=0)
    await expect(await env.consumer(), expected)
    await env.session.commit()


async def test_rolled_back_message_of_a_closed_consumer_precedes_what_its_successor_has_prefetched(api: Api) -> None:
    env = await create_env(api, "transacted", numbered(1, 3))
    first = await env.consumer()
    await expect(first, "m1")
    await first.close()
    successor = await env.consumer()
    await env.queue.wait_prefetched(3)
    await env.session.rollback()
    await expect(successor, "m1[R2] m2 m3 none")


async def test_rollback_releases_for_closed_consumers(api: Api) -> None:
    sequence = numbered(1, 30)
    env = await create_env(api, "transacted")
    queues = ["q1", "q2", "q3"]
    for name in queues:
        await send(env.connection, name, sequence)
        consumer = await env.session.create_consumer(env.session.create_queue(name))
        await expect(consumer, sequence)
        await consumer.close()
        await api.observe(name).assert_depth(30, acquired=30)
    await env.session.rollback()
    for name in queues:
        await api.observe(name).assert_depth(30, acquired=0)
    for name in queues:
        await expect(await env.session.create_consumer(env.session.create_queue(name)), redelivered(sequence) + " none")
    await env.session.commit()


async def test_redelivery_follows_commit_order(api: Api) -> None:
    env = await create_env(api, "transacted")
    sessions = [await env.connection.create_session(transacted=True) for _ in range(2)]
    late, early = [await session.create_producer(env.destination) for session in sessions]
    for number in (1, 3):
        await late.send(f"m{number + 1}")
        await early.send(f"m{number}")
        await sessions[1].commit()
        await sessions[0].commit()
    consumer = await env.consumer()
    await env.queue.wait_prefetched(4)
    await expect(consumer, "m1 m2")
    await env.session.close()
    other = await env.another("transacted")
    await expect(await other.consumer(), "m1[R2] m2[R2] m3 m4 none")
    await other.session.commit()
    await env.queue.assert_depth(0)


async def test_failed_commit_rolls_back(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock, config={"policy": {"transaction_timeout": 60}})
    env = await create_env(api, "transacted", "j1 j2 j3 j4")
    consumer = await env.consumer()
    producer = await env.session.create_producer(env.session.create_queue("results"))
    await expect(consumer, "j1 j2")
    await producer.send("never")
    await api.barrier()
    clock.advance(61)
    with pytest.raises(jmsish.TransactionRolledBackError):
        await env.session.commit()
    await expect(consumer, "j1[R2] j2[R2] j3 j4 none")
    await env.session.commit()
    await env.queue.assert_depth(0)
    await api.observe("results").assert_depth(0)


async def test_rollback_drops_sends_and_restores_receives(api: Api) -> None:
    sequence = numbered(1, 20)
    env = await create_env(api, "transacted")
    producer = await env.session.create_producer(env.destination)
    consumer = await env.consumer()
    for body in sequence.split():
        await producer.send("x" + body)
    await env.session.rollback()
    await expect(consumer, "none")
    for body in sequence.split():
        await producer.send(body)
    await env.queue.assert_depth(0)
    await env.session.commit()
    await env.queue.assert_depth(20)
    await expect(consumer, sequence)
    await env.queue.assert_depth(20, acquired=20)
    await env.session.rollback()
    await expect(consumer, redelivered(sequence) + " none")
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_rollback_of_send_and_receive(api: Api) -> None:
    env = await create_env(api, "transacted", "m1")
    consumer = await env.consumer()
    producer = await env.session.create_producer(env.destination)
    await expect(consumer, "m1")
    await producer.send("x")
    await env.session.rollback()
    await expect(consumer, "m1[R2] none")
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_transacted_send_is_enqueued_at_commit(api: Api) -> None:
    env = await create_env(api, "transacted", "m1 m2")
    consumer = await env.consumer()
    producer = await env.session.create_producer(env.destination)
    await expect(consumer, "m1")
    await producer.send("x")
    await send(env.connection, "orders", "m3")
    await env.session.commit()
    await expect(consumer, "m2 m3 x none")
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_only_committed_messages_are_visible(api: Api) -> None:
    env = await create_env(api, "transacted")
    producer = await env.session.create_producer(env.destination)
    for body, committed in (("m1", True), ("mX", False), ("m2", True), ("m3", True)):
        await producer.send(body)
        await (env.session.commit() if committed else env.session.rollback())
    reader = await env.another("auto")
    await expect(await reader.consumer(), "m1 m2 m3 none")
    await env.queue.wait_for_depth(0)


async def test_redelivery_discards_local_changes(api: Api) -> None:
    env = await create_env(api, "transacted")
    producer = await env.session.create_producer(env.destination)
    await producer.send({"price": 10}, properties={"colour": "red"})
    await env.session.commit()
    consumer = await env.consumer()
    message: Any = await consumer.receive(timeout=30)
    assert message is not None
    message.clear_body()
    message.set_int("price", 99)
    message.clear_properties()
    message.properties["colour"] = "blue"
    await env.session.rollback()
    message = await consumer.receive(timeout=30)
    assert message is not None and message.jms_redelivered
    assert dict(message.body) == {"price": 10}
    assert message.properties["colour"] == "red"
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_session_close_counts_as_failed_delivery(api: Api) -> None:
    env = await create_env(api, "transacted", "m1")
    consumer = await env.consumer()
    for word in ("m1", "m1[R2]"):
        await expect(consumer, word)
        await env.session.rollback()
    await expect(consumer, "m1[R3]")
    await env.session.close()
    other = await env.another("transacted")
    await expect(await other.consumer(), "m1[R4] none")
    await other.session.commit()
    await env.queue.assert_depth(0)


@pytest.mark.parametrize("mode", ["transacted", "client"])
async def test_connection_close_counts_towards_delivery_limit(api: Api, mode: str) -> None:
    api.broker.declare_queue("orders", max_delivery_attempts=4, dead_letter="orders.dead")
    sender = await api.connect()
    await send(sender, "orders", "m1")
    for word in ("m1", "m1[R2]", "m1[R3]", "m1[R4]"):
        await api.observe("orders").assert_depth(1, acquired=0)
        await api.observe("orders.dead").assert_depth(0)
        env = await create_env(api, mode)
        await expect(await env.consumer(), word)
        await env.connection.close()
    await api.observe("orders").assert_depth(0)
    await api.observe("orders.dead").assert_depth(1)
