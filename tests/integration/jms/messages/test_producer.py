"""JMS 3.1 requirements for producers.

tests/protocol/client covers late and out-of-order responses from the broker.
"""

from __future__ import annotations

import threading
import time
from datetime import timedelta
from typing import Any

import pytest

import jmsish
from jmsish import DeliveryMode
from jmsish.testing import VirtualClock
from tests.support.hurry import hurried
from tests.support.jms.api import Api
from tests.support.jms.steps import completion_callback, create_env, describe, expect, numbered, result_or_error


def ignore_completion(message: Any, error: Any) -> None:
    """Do nothing. Passing a callback makes the send asynchronous."""


async def send_and_receive(env: Any, *args: Any, **arguments: Any) -> Any:
    producer = await env.session.create_producer(env.destination)
    await producer.send(*args, **arguments)
    consumer = await env.consumer()
    message = await consumer.receive(timeout=30)
    await consumer.close()
    await producer.close()
    return message


async def test_completion_error_is_logged_with_callback_name(api: Api, caplog: pytest.LogCaptureFixture) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    completed: list[Any] = []

    def fails(message: Any, error: Any) -> None:
        raise ValueError("mine")

    await producer.send("m1", on_completion=fails)
    await producer.send("m2", on_completion=lambda message, error: completed.append(message.body))
    await producer.close()
    lines = [record.getMessage() for record in caplog.records if record.exc_info]
    assert len(lines) == 1 and "fails" in lines[0] and "Completion" not in lines[0] and completed == ["m2"]


@pytest.mark.parametrize("wrong", [[("a", 1)], "a", 5], ids=repr)
async def test_properties_must_be_a_mapping(api: Api, wrong: Any) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    with pytest.raises(TypeError, match="properties.*mapping"):
        await producer.send("m1", properties=wrong)
    await env.queue.wait_for_depth(0)


@pytest.mark.parametrize("wrong", [9, "PERSISTENT", None], ids=repr)
async def test_invalid_mode_error_lists_valid_modes(api: Api, wrong: Any) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    with pytest.raises(ValueError, match=r"DeliveryMode.*NON_PERSISTENT \(1\), PERSISTENT \(2\)"):
        producer.delivery_mode = wrong
    with pytest.raises(ValueError, match=r"AcknowledgeMode.*TRANSACTED \(0\), AUTO \(1\), CLIENT \(2\)"):
        await env.connection.create_session(acknowledge_mode=wrong)


# Transactions and completions


@pytest.mark.parametrize("ending", ["commit", "rollback"])
@pytest.mark.parametrize("profile", ["jmsish", "unknown"])  # with and without pre-settled sends
async def test_commit_and_rollback_wait_for_completions(api: Api, ending: str, profile: str) -> None:
    env = await create_env(api, "transacted", profile=profile)
    producer = await env.session.create_producer(env.destination)
    log = api.log()
    for body in numbered(1, 20).split():
        await producer.send(body, on_completion=lambda message, error: log.add(f"{message.body} {env.queue.depth}"))
    await (env.session.commit() if ending == "commit" else env.session.rollback())
    assert log.items == [f"{body} 0" for body in numbered(1, 20).split()]
    await env.queue.assert_depth(20 if ending == "commit" else 0)


@pytest.mark.parametrize("call", ["commit", "rollback"])
async def test_completion_cannot_end_its_transaction(api: Api, call: str) -> None:
    """The call would wait for the callback that made it."""
    env = await create_env(api, "transacted")
    producer = await env.session.create_producer(env.destination)
    log = api.log()

    async def done(message: Any, error: Any) -> None:
        log.add(type(await result_or_error(getattr(env.session, call)())).__name__)

    await producer.send("m1", on_completion=completion_callback(api, done))
    assert await log.wait_for_count(1) == ["IllegalStateError"]
    await env.session.commit()
    await env.queue.assert_depth(1)


async def test_completion_can_commit_another_session(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    other = await env.another("transacted", same_connection=True)
    await (await other.session.create_producer(other.session.create_queue("answers"))).send("done")
    log = api.log()

    async def done(message: Any, error: Any) -> None:
        await other.session.commit()
        await other.session.close()
        log.add(message.body)

    await producer.send("m1", on_completion=completion_callback(api, done))
    assert await log.wait_for_count(1) == ["m1"]
    await api.observe("answers").wait_for_depth(1)


@pytest.mark.parametrize("target", ["producer", "session", "connection"])
async def test_close_fails_in_completion(api: Api, target: str) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    closing: Any = {"producer": producer, "session": env.session, "connection": env.connection}[target]
    log = api.log()

    async def done(message: Any, error: Any) -> None:
        log.add(type(await result_or_error(closing.close())).__name__)

    await producer.send("m1", on_completion=completion_callback(api, done))
    assert await log.wait_for_count(1) == ["IllegalStateError"]
    await producer.send("m2")
    await env.queue.assert_depth(2)


@pytest.mark.parametrize("target", ["producer", "session", "connection"])
async def test_close_waits_for_completions(api: Api, target: str) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    closing: Any = {"producer": producer, "session": env.session, "connection": env.connection}[target]
    log = api.log()
    for body in numbered(1, 30).split():
        await producer.send(body, on_completion=lambda message, error: log.add(f"{message.body} {error}"))
    await closing.close()
    assert log.items == [f"{body} None" for body in numbered(1, 30).split()]
    assert env.queue.depth == 30


async def test_times_count_from_send_not_commit(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "transacted", clock=clock)
    producer = await env.session.create_producer(env.destination)
    message: Any = env.session.create_text_message("m1")
    await producer.send(message, time_to_live=1000, delivery_delay=500)
    sent = message.jms_timestamp
    assert (message.jms_expiration, message.jms_delivery_time) == (sent + 1_000_000, sent + 500_000)
    await producer.send("gone", time_to_live=10)
    clock.advance(501)
    await env.session.commit()
    consumer = await env.consumer()
    (received, _) = await expect(consumer, "m1 none")
    assert (received.jms_timestamp, received.jms_expiration, received.jms_delivery_time) == (
        sent,
        sent + 1_000_000,
        sent + 500_000,
    )
    await env.session.commit()


async def test_transaction_spans_all_producers(api: Api) -> None:
    env = await create_env(api, "transacted")
    other = env.session.create_queue("other")
    named = await env.session.create_producer(env.destination)
    anonymous = await env.session.create_producer()
    for session_end, depth in ((env.session.rollback, 0), (env.session.commit, 2)):
        await named.send("m1")
        await anonymous.send("m2", destination=other)
        await anonymous.send("m3", destination=env.destination)
        await named.send(stream=[b"m4"])
        await session_end()
        await env.queue.assert_depth(depth + (1 if depth else 0))
        await api.observe("other").assert_depth(1 if depth else 0)


# Order


async def test_order_is_kept_across_producers_of_a_session(api: Api) -> None:
    env = await create_env(api, "auto")
    producers = [await env.session.create_producer(env.destination) for _ in range(3)]
    for number, body in enumerate(numbered(1, 60).split()):
        await producers[number % 3].send(body)
    await expect(await env.consumer(), numbered(1, 60) + " none")


async def test_priority_and_delay_reorder_messages(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "auto", clock=clock)
    producer = await env.session.create_producer(env.destination)
    await producer.send("late", priority=9, delivery_delay=60)
    for priority in (0, 4, 9, 5, 9, 0):
        await producer.send(f"p{priority}", priority=priority)
    await env.queue.assert_depth(7)
    consumer = await env.consumer()
    await expect(consumer, "p9 p9 p5 p4 p0 p0 none")
    clock.advance(61)
    await expect(consumer, "late none")


async def test_order_is_kept_across_delivery_modes(api: Api) -> None:
    """JMS requires order only within each mode. The embedded broker guarantees more."""
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    modes = (DeliveryMode.PERSISTENT, DeliveryMode.NON_PERSISTENT)
    for number, body in enumerate(numbered(1, 40).split()):
        await producer.send(body, delivery_mode=modes[number % 2])
    received = await expect(await env.consumer(), numbered(1, 40) + " none")
    assert [message.jms_delivery_mode for message in received[:2]] == list(modes)


async def test_order_is_kept_across_sync_and_async_sends(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    for number, body in enumerate(numbered(1, 60).split()):
        await producer.send(body, on_completion=ignore_completion if number % 2 else None)
    await expect(await env.consumer(), numbered(1, 60) + " none")


# Arguments and headers


async def test_destination_must_be_given_exactly_once(api: Api) -> None:
    env = await create_env(api, "auto")
    named = await env.session.create_producer(env.destination)
    anonymous = await env.session.create_producer()
    assert (named.destination, anonymous.destination) == (env.destination, None)
    with pytest.raises(jmsish.IllegalStateError, match="queue://orders"):
        await named.send("m1", destination=env.destination)
    with pytest.raises(jmsish.IllegalStateError, match="destination"):
        await anonymous.send("m1")
    await anonymous.send("m2", destination=env.destination)
    await expect(await env.consumer(), "m2 none")


async def test_invalid_destination_or_message(api: Api) -> None:
    env = await create_env(api, "auto")
    anonymous = await env.session.create_producer()
    nowhere: Any = 7
    with pytest.raises(jmsish.InvalidDestinationError):
        await anonymous.send("m1", destination=nowhere)
    name = "topics://orders"
    with pytest.raises(ValueError, match="topic://orders"):
        await anonymous.send("m1", destination=name)
    with pytest.raises(jmsish.MessageFormatError):
        await anonymous.send(object(), destination=env.destination)
    with pytest.raises(TypeError, match="message.*body.*stream"):
        await anonymous.send(destination=env.destination)
    await anonymous.send("m2", destination=env.destination)
    await expect(await env.consumer(), "m2 none")


async def test_persistent_send_returns_after_enqueue(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    for count in range(1, 20):
        await producer.send("m1")
        assert env.queue.depth == count


async def test_send_sets_headers_on_the_message(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    message: Any = env.session.create_text_message("m1")
    options: Any = {"delivery_mode": DeliveryMode.NON_PERSISTENT, "priority": 8, "time_to_live": timedelta(minutes=2)}
    await producer.send(message, delivery_delay=0.001, **options)
    received: Any = await (await env.consumer()).receive(timeout=30)
    for each in (message, received):
        assert each.jms_destination == env.destination
        assert (each.jms_delivery_mode, each.jms_priority) == (DeliveryMode.NON_PERSISTENT, 8)
        assert each.jms_expiration == each.jms_timestamp + 120_000
        assert each.jms_delivery_time == each.jms_timestamp + 1
        assert each.jms_message_id == message.jms_message_id


async def test_send_overwrites_provider_headers(api: Api) -> None:
    env = await create_env(api, "auto")
    message: Any = env.session.create_text_message("m1")
    message.jms_message_id = "ID:mine"
    message.jms_priority = 9
    message.jms_timestamp = message.jms_expiration = message.jms_delivery_time = 1
    message.jms_delivery_mode = DeliveryMode.NON_PERSISTENT
    message.jms_destination = env.session.create_queue("elsewhere")
    message.jms_redelivered = True
    received = await send_and_receive(env, message)
    for each in (message, received):
        assert each.jms_message_id != "ID:mine" and each.jms_destination == env.destination
        assert (each.jms_priority, each.jms_delivery_mode, each.jms_expiration) == (4, DeliveryMode.PERSISTENT, 0)
        assert each.jms_timestamp > 1 and each.jms_delivery_time == each.jms_timestamp
    assert not received.jms_redelivered


async def test_message_ids_are_prefixed_and_unique(api: Api) -> None:
    env = await create_env(api, "auto")
    ids = []
    for _ in range(2):
        other = await env.another("auto")
        for _ in range(2):
            producer = await other.session.create_producer(env.destination)
            for body in (None, "a", b"b", {"c": 1}, ["d"]):
                await producer.send(body)
            for _ in range(5):
                ids.append((await (await other.consumer()).receive(timeout=30)).jms_message_id)  # type: ignore[union-attr]
    assert len(set(ids)) == len(ids) == 20
    assert all(str(each).startswith("ID:") for each in ids)


@pytest.mark.parametrize("body", ["m1", b"bytes", "stream"])
async def test_disable_message_id(api: Api, body: Any) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    consumer = await env.consumer()
    for disabled in (True, False):
        producer.disable_message_id = disabled
        message: Any = env.session.create_bytes_message()
        if body == "stream":
            await producer.send(message, stream=[b"bytes"])
        else:
            await producer.send(body)
        received: Any = await consumer.receive(timeout=30)
        assert (received.jms_message_id is None) is disabled
        if body == "stream":
            assert message.jms_message_id == received.jms_message_id


@pytest.mark.parametrize("as_message", [False, True])
async def test_disable_timestamp_keeps_expiration(api: Api, as_message: bool) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    consumer = await env.consumer()
    producer.time_to_live = 100
    for disabled in (True, False):
        producer.disable_message_timestamp = disabled
        before = int(time.time() * 1000)
        await producer.send(env.session.create_text_message("m1") if as_message else "m1")
        after = int(time.time() * 1000)
        received: Any = await consumer.receive(timeout=30)
        if disabled:
            assert received.jms_timestamp == 0
        else:
            assert before <= received.jms_timestamp <= after
        assert before + 100_000 <= received.jms_expiration <= after + 100_000


async def test_expiration_is_send_time_plus_time_to_live(api: Api) -> None:
    env = await create_env(api, "auto")
    received = await send_and_receive(env, "m1", time_to_live=1.5)
    assert received.jms_expiration == received.jms_timestamp + 1500
    received = await send_and_receive(env, "m1", time_to_live=0)
    assert received.jms_expiration == 0


async def test_delivery_time_is_send_time_plus_delay(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "auto", clock=clock)
    producer = await env.session.create_producer(env.destination)
    message: Any = env.session.create_text_message("m1")
    await producer.send(message, delivery_delay=timedelta(days=1))
    await producer.send("m2")
    consumer = await env.consumer()
    (now, _) = await expect(consumer, "m2 none")
    assert now.jms_delivery_time == now.jms_timestamp
    clock.advance(86_400)
    (later,) = await expect(consumer, "m1")
    assert later.jms_delivery_time == message.jms_delivery_time == later.jms_timestamp + 86_400_000


async def test_defaults(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    assert (producer.delivery_mode, producer.priority) == (DeliveryMode.PERSISTENT, 4)
    assert (producer.time_to_live, producer.delivery_delay) == (0, 0)
    assert not producer.disable_message_id and not producer.disable_message_timestamp
    received = await send_and_receive(env, "m1")
    assert (received.jms_delivery_mode, received.jms_priority, received.jms_expiration) == (
        DeliveryMode.PERSISTENT,
        4,
        0,
    )


@pytest.mark.parametrize(
    ("name", "value", "error"),
    [
        ("priority", -1, ValueError),
        ("priority", 10, ValueError),
        ("priority", True, TypeError),
        ("priority", 4.0, TypeError),
        ("delivery_mode", 0, ValueError),
        ("delivery_mode", 3, ValueError),
        ("delivery_mode", "PERSISTENT", ValueError),
        ("time_to_live", -1, ValueError),
        ("time_to_live", "1", TypeError),
        ("time_to_live", float("nan"), ValueError),
        ("delivery_delay", -0.5, ValueError),
        ("delivery_delay", timedelta(seconds=-1), ValueError),
        ("delivery_delay", True, TypeError),
        ("on_completion", "later", TypeError),
        ("properties", {"not a name": 1}, ValueError),
    ],
)
async def test_invalid_send_options_are_rejected(api: Api, name: str, value: Any, error: type[Exception]) -> None:
    env = await create_env(api, "auto")
    producer: Any = await env.session.create_producer(env.destination)
    with pytest.raises(error):
        await producer.send("m1", **{name: value})
    if hasattr(producer, name):
        before = getattr(producer, name)
        with pytest.raises(error):
            setattr(producer, name, value)
        assert getattr(producer, name) == before
    await producer.send("m2")
    await expect(await env.consumer(), "m2 none")


async def test_send_options_apply_to_one_send(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    producer.priority, producer.time_to_live, producer.delivery_mode = 7, 100, DeliveryMode.NON_PERSISTENT
    consumer = await env.consumer()
    await producer.send("m1", priority=1, time_to_live=0, delivery_mode=DeliveryMode.PERSISTENT)
    await producer.send("m2")
    first, second = [await consumer.receive(timeout=30) for _ in range(2)]
    by_name: Any = {message.body: message for message in (first, second) if message is not None}
    one, two = by_name["m1"], by_name["m2"]
    assert (one.jms_priority, one.jms_expiration, one.jms_delivery_mode) == (1, 0, DeliveryMode.PERSISTENT)
    assert (two.jms_priority, two.jms_delivery_mode) == (7, DeliveryMode.NON_PERSISTENT)
    assert two.jms_expiration == two.jms_timestamp + 100_000
    assert (producer.priority, producer.time_to_live) == (7, 100)


@pytest.mark.parametrize("text", ["ID:AMQP_ULONG:7", "ID:plain", "an application's own", "ID"])
async def test_correlation_id_is_preserved(api: Api, text: str) -> None:
    env = await create_env(api, "auto")
    message: Any = env.session.create_text_message("m1")
    message.jms_correlation_id = text
    received = await send_and_receive(env, message)
    assert received.jms_correlation_id == text


async def test_message_can_be_changed_and_resent(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    message: Any = env.session.create_map_message({"n": 1})
    message.properties["n"] = 1
    await producer.send(message)
    message.set_int("n", 2)
    message.properties["n"] = 2
    message.jms_type = "second"
    await producer.send(message)
    consumer = await env.consumer()
    for number, jms_type in ((1, None), (2, "second")):
        received: Any = await consumer.receive(timeout=30)
        assert (received.body, received.properties["n"], received.jms_type) == ({"n": number}, number, jms_type)


# Asynchronous sends


async def test_completion_reports_the_broker_outcome(api: Api) -> None:
    api.start_broker().declare_queue("small", max_messages=1, overflow="reject")
    env = await create_env(api, "auto", queue="small")
    producer = await env.session.create_producer(env.destination)
    log = api.log()

    def done(message: Any, error: Any) -> None:
        log.add(f"{message.body} {env.queue.depth} {type(error).__name__}")

    await producer.send("m1", on_completion=done)
    await producer.send("m2", on_completion=done)
    assert await log.wait_for_count(2) == ["m1 1 NoneType", "m2 1 SendRejectedError"]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"message_or_body": "m1", "priority": 10}, ValueError),
        ({"message_or_body": object()}, jmsish.MessageFormatError),
        ({"stream": 7}, TypeError),
    ],
)
async def test_send_that_raises_skips_the_completion(
    api: Api, arguments: dict[str, Any], error: type[Exception]
) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    log = api.log()
    with pytest.raises(error):
        await producer.send(**arguments, on_completion=lambda message, error: log.add("never"))
    await producer.send("m1", on_completion=lambda message, error: log.add("m1"))
    await env.session.close()
    assert log.items == ["m1"]


async def test_completions_run_serially_outside_send(api: Api) -> None:
    env = await create_env(api, "auto")
    producers = [await env.session.create_producer(env.destination) for _ in range(2)]
    log = api.log()
    sending = [0]
    running = [0]
    sender = threading.get_ident()

    def done(message: Any, error: Any) -> None:
        running[0] += 1
        inside = sending[0] and threading.get_ident() == sender
        log.add(f"{message.body} {running[0]} {bool(inside)}")
        running[0] -= 1

    for number, body in enumerate(numbered(1, 40).split()):
        sending[0] = 1
        await producers[number % 2].send(body, on_completion=done)
        sending[0] = 0
    completions = await log.wait_for_count(40)
    assert sorted(completions) == sorted(f"{body} 1 False" for body in numbered(1, 40).split())
    for remainder in (0, 1):
        numbers = [int(item.split()[0][1:]) for item in completions if int(item.split()[0][1:]) % 2 == remainder]
        assert numbers == sorted(numbers)


async def test_completion_can_send(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    other = await env.another("auto", same_connection=True)
    answers = await other.session.create_producer(env.session.create_queue("answers"))
    log = api.log()

    async def done(message: Any, error: Any) -> None:
        await answers.send(f"after {message.body}")
        log.add(message.body)

    for body in numbered(1, 5).split():
        await producer.send(body, on_completion=completion_callback(api, done))
    assert await log.wait_for_count(5) == numbered(1, 5).split()
    await api.observe("answers").wait_for_depth(5)


async def test_completions_report_connection_loss(api: Api) -> None:
    env = await create_env(api, "auto", cuttable=True)
    producer = await env.session.create_producer(env.destination)
    log = api.log()
    outcomes: dict[str, Any] = {}

    def done(message: Any, error: Any) -> None:
        outcomes[message.body] = error
        log.add(message.body)

    bodies = []
    for number in range(1, 100_000):
        body = f"m{number}"
        failed = await result_or_error(producer.send(body, on_completion=done))
        if failed is not None:
            break
        bodies.append(body)
        if number == 50:
            api.cut(env.connection)
        await api.yield_()
    assert await log.wait_for_count(len(bodies)) == bodies
    await api.round_trips(2)
    enqueued = env.queue.bodies
    for body in bodies:
        error = outcomes[body]
        assert error is None or isinstance(error, jmsish.ConnectionLostError)
        assert error is not None or body in enqueued
        assert body not in enqueued or error is None or error.outcome_unknown


async def test_on_completion_must_be_callable_or_none(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    await producer.send("m1", on_completion=None)
    assert env.queue.depth == 1
    wrong: Any = 7
    with pytest.raises(TypeError, match="on_completion"):
        await producer.send("m2", on_completion=wrong)
    await env.queue.assert_depth(1)


@pytest.mark.parametrize("mode", list(DeliveryMode))
async def test_no_duplicates_in_either_delivery_mode(api: Api, mode: DeliveryMode) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    producer.delivery_mode = mode
    for body in numbered(1, 300).split():
        await producer.send(body)
    consumer = await env.consumer()
    received = [describe(await consumer.receive(timeout=30)) for _ in range(300)]
    assert received == numbered(1, 300).split()
    assert await consumer.receive_no_wait() is None


# Delivery delay


async def test_delay_hides_message_until_first_delivery(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "transacted", clock=clock)
    other = await env.another("auto", clock=clock)
    producer = await other.session.create_producer(env.destination)
    await producer.send("m1", delivery_delay=100)
    await env.queue.assert_depth(1)
    consumer = await env.consumer()
    browser = await other.session.create_browser(env.destination)
    clock.advance(99)
    assert [describe(message) async for message in browser] == []
    await expect(consumer, "none")
    clock.advance(2)
    await expect(consumer, "m1")
    await env.session.rollback()
    await expect(consumer, "m1[R2]")
    await env.session.commit()
    await env.queue.assert_depth(0)


async def test_delay_outlives_producer_and_consumers(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "auto", clock=clock)
    other = await env.another("transacted", clock=clock)
    producer = await other.session.create_producer(env.destination)
    await producer.send("m1", delivery_delay=100)
    await other.session.commit()
    await other.connection.close()
    api.connections.remove(other.connection)
    await (await env.consumer()).close()
    await env.send("m2")
    consumer = await env.consumer()
    await expect(consumer, "m2 none")
    await env.queue.assert_depth(1)
    clock.advance(101)
    await expect(consumer, "m1 none")


async def test_send_that_would_expire_before_it_is_due_is_refused(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "auto", clock=clock)
    producer = await env.session.create_producer(env.destination)
    with pytest.raises(ValueError, match="expire before it is due"):
        await producer.send("m1", delivery_delay=100, time_to_live=50)
    await producer.send("m2", delivery_delay=100, time_to_live=500)
    consumer = await env.consumer()
    clock.advance(101)
    await expect(consumer, "m2 none")
    await env.queue.wait_for_depth(0)


async def test_delay_applies_to_topics(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "auto", clock=clock)
    topic = env.session.create_topic("news")
    subscriber = await env.session.create_consumer(topic)
    producer = await env.session.create_producer()
    await producer.send("m1", destination=topic, delivery_delay=100)
    await producer.send("m2", destination=topic)
    await expect(subscriber, "m2 none")
    clock.advance(101)
    await expect(subscriber, "m1 none")


async def test_delay_applies_to_streams(api: Api) -> None:
    clock = VirtualClock()
    api.start_broker(clock=clock)
    env = await create_env(api, "auto", clock=clock)
    producer = await env.session.create_producer(env.destination)
    await producer.send(stream=[b"m1"], delivery_delay=100, priority=9)
    await env.queue.assert_depth(1)
    consumer = await env.consumer()
    await expect(consumer, "none")
    clock.advance(101)
    received: Any = await consumer.receive(timeout=30)
    assert (received.body, received.jms_priority) == (b"m1", 9)


# Anonymous producers and topics


async def test_topic_and_queue_with_same_name_are_distinct(api: Api) -> None:
    env = await create_env(api, "auto")
    topic = env.session.create_topic("news")
    subscribers = [await env.session.create_consumer(topic) for _ in range(2)]
    named = await env.session.create_producer(topic)
    anonymous = await env.session.create_producer()
    await named.send("m1")
    await anonymous.send("m2", destination=topic)
    await anonymous.send("m3", destination=env.session.create_queue("news"))
    for subscriber in subscribers:
        await expect(subscriber, "m1 m2 none")
    await expect(await env.session.create_consumer(env.session.create_queue("news")), "m3 none")


# Flow control


async def test_send_without_credit_times_out_unsent(api: Api) -> None:
    api.start_broker().declare_queue("small", max_messages=1, overflow="block")
    env = await create_env(api, "auto", queue="small")
    producer = await env.session.create_producer(env.destination)
    await producer.send("m1")
    with hurried(env.connection, send_timeout=0.1), pytest.raises(jmsish.OperationTimeoutError) as caught:
        await producer.send("m2")
    assert not caught.value.outcome_unknown
    with hurried(env.connection, send_timeout=0.1), pytest.raises(jmsish.OperationTimeoutError):
        await producer.send(stream=[b"m3"])
    consumer = await env.consumer()
    await expect(consumer, "m1 none")
    await producer.send("m4")
    await expect(consumer, "m4 none")
