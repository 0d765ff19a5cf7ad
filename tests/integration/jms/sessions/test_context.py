"""The simplified API: JMSContext, JMSProducer and JMSConsumer."""

from __future__ import annotations

import asyncio
import gc
import threading
from typing import Any

import pytest

import jmsish
from jmsish import AcknowledgeMode, aio
from tests.support.jms.api import Api, SyncApi
from tests.support.jms.blocking import Blocking, unwrap
from tests.support.jms.steps import (
    completion_callback,
    describe,
    expect,
    open_context,
    result_or_error,
    retry_until_free,
    send,
    track_context,
)

AUTO, CLIENT, TRANSACTED = AcknowledgeMode.AUTO, AcknowledgeMode.CLIENT, AcknowledgeMode.TRANSACTED


async def from_factory(api: Api, mode: AcknowledgeMode = AUTO, **options: Any) -> Any:
    if isinstance(api, SyncApi):
        return track_context(api, Blocking(jmsish.ConnectionFactory(api.url, **options).create_context(mode)))
    return track_context(api, await aio.ConnectionFactory(api.url, **options).create_context(mode))


def connection_of(context: Any) -> Any:
    return unwrap(context)._connection


def call_during_session_creation(api: Api, context: Any, work: Any) -> list[Any]:
    """Call `work(context)` from another thread or task while the session is created. Return a list for its result."""
    connection, results, create = connection_of(context), [], connection_of(context).create_session
    raw = unwrap(context)

    def in_thread(**arguments: Any) -> Any:
        second = threading.Thread(target=lambda: results.append(try_call(lambda: work(raw))))
        second.start()
        second.join()
        return create(**arguments)

    async def in_task(**arguments: Any) -> Any:
        results.extend(await asyncio.gather(work(raw), return_exceptions=True))
        return await create(**arguments)

    connection.create_session = in_thread if isinstance(api, SyncApi) else in_task
    return results


def try_call(work: Any) -> Any:
    try:
        return work()
    except Exception as error:
        return error


# Contexts


async def test_send_and_receive(api: Api) -> None:
    context = await open_context(api)
    assert context.session_mode is AUTO and not context.transacted and not context.is_closed
    orders = context.create_queue("orders")
    assert context.create_topic("news") == jmsish.Topic("news")
    producer = await context.create_producer()
    await producer.send(orders, context.create_text_message("m1"))
    await producer.send(orders, "m2")
    browser = await context.create_browser(orders)
    assert [message.body async for message in browser] == ["m1", "m2"]
    consumer = await context.create_consumer(orders)
    await expect(consumer, "m1 m2 none")
    assert consumer.destination == orders and consumer.message_selector is None and consumer.selector is None
    created = [context.create_message(), context.create_bytes_message(b"x"), context.create_map_message({"a": 1})]
    created += [context.create_stream_message([1]), context.create_object_message(1.5)]
    assert [type(unwrap(message)).__name__ for message in created] == [
        "Message", "BytesMessage", "MapMessage", "StreamMessage", "ObjectMessage",
    ]  # fmt: skip
    assert context.metadata.jms_version == "3.1"


async def test_temporary_queue(api: Api) -> None:
    context = await open_context(api)
    replies = await context.create_temporary_queue()
    producer = await context.create_producer()
    await producer.send(replies, "m1")
    consumer = await context.create_consumer(replies)
    await expect(consumer, "m1")
    await consumer.close()
    await replies.delete()
    assert isinstance(await result_or_error(producer.send(replies, "m2")), jmsish.JMSError)


async def test_transactions(api: Api) -> None:
    context = await open_context(api, TRANSACTED)
    assert context.transacted
    orders = context.create_queue("orders")
    producer = await context.create_producer()
    await producer.send(orders, "m1")
    await api.observe("orders").assert_depth(0)
    await context.commit()
    consumer = await context.create_consumer(orders)
    await expect(consumer, "m1")
    await context.rollback()
    with pytest.raises(ZeroDivisionError):
        async with context.transaction():
            await expect(consumer, "m1[R2]")
            raise ZeroDivisionError
    async with context.transaction() as same:
        assert unwrap(same) is unwrap(context)
        await expect(consumer, "m1[R3]")
    await api.observe("orders").assert_depth(0)


async def test_client_id_can_be_set_before_first_use(api: Api) -> None:
    context = await from_factory(api)
    assert context.client_id is None
    context.client_id = "me"
    assert context.client_id == "me"
    await (await context.create_producer()).send(context.create_queue("orders"), "m1")
    with pytest.raises(jmsish.IllegalStateError):
        context.client_id = "you"
    preset = await from_factory(api, client_id="you")
    assert preset.client_id == "you"
    with pytest.raises(jmsish.IllegalStateError):
        preset.client_id = "me too"


async def test_failed_create_context_leaves_no_connection(api: Api) -> None:
    with pytest.raises(ValueError):
        await open_context(api, 99)  # type: ignore[arg-type]
    await open_context(api, client_id="me")
    assert isinstance(await result_or_error(open_context(api, client_id="me")), jmsish.InvalidClientIDError)
    assert len(list(api.broker.connections())) == 1


async def test_create_context_during_receive(api: Api) -> None:
    context = await open_context(api)
    consumer = await context.create_consumer(context.create_queue("orders"))
    waiting = await api.spawn(consumer.receive(timeout=30))
    await api.wait_until_receiving(consumer)
    other = await context.create_context(CLIENT)
    assert other.session_mode is CLIENT and connection_of(other) is connection_of(context)
    await (await other.create_producer()).send(other.create_queue("orders"), "m1")
    assert describe(await waiting) == "m1"


async def test_add_listener_while_another_runs(api: Api) -> None:
    context = await open_context(api)
    log = api.log()

    async def first(message: Any) -> None:
        log.add(f"first {message.body}")
        await log.wait_for("making")
        await api.round_trips(2)
        log.add("first ends")

    async def second(message: Any) -> None:
        log.add(f"second {message.body}")

    (await context.create_consumer(context.create_queue("orders"))).message_listener = first
    sender = await api.connect()
    await send(sender, "orders", "m1")
    await log.wait_for("first m1")

    async def add_listener() -> None:
        log.add("making")
        consumer = await context.create_consumer(context.create_queue("others"))
        consumer.listener = second
        log.add("made")

    await (await api.spawn(add_listener()))
    await send(sender, "others", "m2")
    assert await log.wait_for_count(5) == ["first m1", "making", "first ends", "made", "second m2"]
    await context.close()


async def test_connection_closes_with_its_last_context(api: Api) -> None:
    first = await open_context(api)
    second = await first.create_context(TRANSACTED)
    third = await second.create_context(CLIENT)
    connection = connection_of(first)
    orders = first.create_queue("orders")
    producer = await second.create_producer()
    await producer.send(orders, "lost")
    await first.close()
    assert first.is_closed and not connection.is_closed and not second.is_closed
    await second.close()
    assert not connection.is_closed
    await api.observe("orders").assert_depth(0)
    await (await third.create_producer()).send(orders, "m1")
    await third.close()
    assert connection.is_closed and third.is_closed
    await third.close()
    await first.close()
    assert list(api.broker.connections()) == []


async def test_concurrent_close_of_contexts(api: Api) -> None:
    for _ in range(10):
        first = await open_context(api)
        contexts = [first, *[await first.create_context(TRANSACTED) for _ in range(4)]]
        closing = [await api.spawn(context.close(), name=f"closer {n}") for n, context in enumerate(contexts)]
        for each in closing:
            await each
        assert connection_of(first).is_closed and all(context.is_closed for context in contexts)
    assert list(api.broker.connections()) == []


async def test_context_managers(api: Api) -> None:
    context = await open_context(api)
    async with context:
        async with await context.create_consumer(context.create_queue("orders")) as consumer:
            await expect(consumer, "none")
        assert isinstance(await result_or_error(consumer.receive_no_wait()), jmsish.IllegalStateError)
    assert context.is_closed and connection_of(context).is_closed


async def test_calls_fail_after_close(api: Api) -> None:
    context = await open_context(api)
    orders = context.create_queue("orders")
    producer = await context.create_producer()
    consumer = await context.create_consumer(orders)
    await producer.send(orders, "m1")
    (message,) = await expect(consumer, "m1")
    await context.close()
    waiting: list[Any] = [
        context.create_producer(), context.create_consumer(orders), context.create_browser(orders),
        context.create_temporary_queue(), context.create_temporary_topic(), context.create_context(AUTO),
        context.start(), context.stop(), context.commit(), context.rollback(), context.recover(),
        context.acknowledge(), producer.send(orders, "m2"), consumer.receive(), consumer.receive_no_wait(),
        message.acknowledge(),
    ]  # fmt: skip
    for call in waiting:
        assert isinstance(await result_or_error(call), jmsish.IllegalStateError)
    for plain in (context.create_queue, context.create_topic, context.create_text_message):
        with pytest.raises(jmsish.IllegalStateError):
            plain("x")
    with pytest.raises(jmsish.IllegalStateError):
        context.exception_listener = None
    assert message.body == "m1"


async def test_listener_cannot_close_or_stop_its_context(api: Api) -> None:
    context = await open_context(api)
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add(type(await result_or_error(context.close())).__name__)
        log.add(type(await result_or_error(context.stop())).__name__)
        log.add(message.body)

    (await context.create_consumer(context.create_queue("orders"))).listener = on_message
    await send(await api.connect(), "orders", "m1 m2")
    assert await log.wait_for_count(6) == ["IllegalStateError", "IllegalStateError", "m1"] + [
        "IllegalStateError", "IllegalStateError", "m2",
    ]  # fmt: skip
    assert not context.is_closed
    await context.close()


async def test_completion_callback_cannot_close_its_context(api: Api) -> None:
    context = await open_context(api)
    log = api.log()

    async def done(message: Any, error: Any) -> None:
        log.add(type(await result_or_error(context.close())).__name__)
        log.add(f"done {message.body} {error}")

    producer = (await context.create_producer()).set_async(completion_callback(api, done))
    await producer.send(context.create_queue("orders"), "m1")
    await context.close()
    assert log.items == ["IllegalStateError", "done m1 None"]
    await api.observe("orders").assert_depth(1)


async def test_acknowledge_covers_all_consumers(api: Api) -> None:
    context = await open_context(api, CLIENT)
    sender = await api.connect()
    await send(sender, "orders", "m1 m2")
    await send(sender, "others", "m3")
    await expect(await context.create_consumer(context.create_queue("orders")), "m1 m2")
    await expect(await context.create_consumer(context.create_queue("others")), "m3")
    await api.observe("orders").assert_depth(2, acquired=2)
    await context.acknowledge()
    await api.observe("orders").assert_depth(0)
    await api.observe("others").assert_depth(0)


@pytest.mark.parametrize("mode", [AUTO, AcknowledgeMode.DUPS_OK, TRANSACTED, AcknowledgeMode.INDIVIDUAL])
async def test_acknowledge_is_ignored_outside_client_mode(api: Api, mode: AcknowledgeMode) -> None:
    context = await open_context(api, mode)
    await send(await api.connect(), "orders", "m1")
    await expect(await context.create_consumer(context.create_queue("orders")), "m1")
    await context.acknowledge()
    if mode in (TRANSACTED, AcknowledgeMode.INDIVIDUAL):
        await api.observe("orders").assert_depth(1)


async def test_first_consumer_starts_the_connection(api: Api) -> None:
    context = await open_context(api)
    connection = connection_of(context)
    orders = context.create_queue("orders")
    await (await context.create_producer()).send(orders, "m1")
    await context.create_browser(orders)
    assert not connection.is_started and context.auto_start
    consumer = await context.create_consumer(orders)
    assert connection.is_started
    await expect(consumer, "m1")
    await context.stop()
    assert not connection.is_started
    await context.start()
    assert connection.is_started


async def test_auto_start_can_be_disabled(api: Api) -> None:
    context = await open_context(api)
    context.auto_start = False
    orders = context.create_queue("orders")
    await (await context.create_producer()).send(orders, "m1")
    consumer = await context.create_consumer(orders)
    assert not connection_of(context).is_started
    await expect(consumer, "none")
    await context.start()
    await expect(consumer, "m1")


async def test_errors_match_the_classic_api(api: Api) -> None:
    context = await open_context(api)
    consumer = await context.create_consumer(context.create_queue("orders"))
    for call, expected_type in [
        (context.commit(), jmsish.IllegalStateError),
        (context.rollback(), jmsish.IllegalStateError),
        ((await context.create_producer()).send(None, "m1"), jmsish.InvalidDestinationError),
    ]:
        error = await result_or_error(call)
        assert type(error) is expected_type and isinstance(error, jmsish.JMSError)
    await consumer.close()
    assert type(await result_or_error(consumer.receive())) is jmsish.IllegalStateError


# Producers


async def test_producer_setters_are_chainable(api: Api) -> None:
    context = await open_context(api)
    producer = unwrap(await context.create_producer())
    reply_to = context.create_queue("replies")

    def callback(message: Any, error: Any) -> None:
        raise AssertionError("never sent")

    settings: dict[str, Any] = {
        "priority": 9, "time_to_live": 60.0, "delivery_mode": jmsish.DeliveryMode.NON_PERSISTENT,
        "delivery_delay": 1.5, "disable_message_id": True, "disable_message_timestamp": True, "jms_type": "order",
        "jms_correlation_id": "c1", "jms_reply_to": reply_to,
    }  # fmt: skip
    for name, value in settings.items():
        assert getattr(producer, f"set_{name}")(value) is producer
        assert getattr(producer, name) == value, name
    assert producer.set_async(callback) is producer and producer.async_ is callback
    assert producer.set_async(None).async_ is None
    assert producer.set_jms_correlation_id_as_bytes(b"\x01") is producer
    assert producer.jms_correlation_id_as_bytes == b"\x01"
    assert producer.set_property("colour", "red") is producer
    assert producer.clear_properties() is producer
    assert not hasattr(producer, "close")


async def test_producer_defaults_and_validation(api: Api) -> None:
    producer = unwrap(await (await open_context(api)).create_producer())
    assert (producer.delivery_mode, producer.priority, producer.time_to_live, producer.delivery_delay) == (
        jmsish.DeliveryMode.PERSISTENT, 4, 0, 0,
    )  # fmt: skip
    assert producer.jms_type is None and producer.jms_correlation_id is None and producer.jms_reply_to is None
    for setter, value in [("priority", 10), ("priority", -1), ("delivery_mode", 7), ("delivery_delay", -1)]:
        with pytest.raises(ValueError):
            getattr(producer, f"set_{setter}")(value)
    for setter, value in [("priority", "9"), ("jms_reply_to", 7), ("async", 5), ("time_to_live", "long")]:
        with pytest.raises((TypeError, jmsish.InvalidDestinationError)):
            getattr(producer, f"set_{setter}")(value)
    assert producer.priority == 4


async def test_producer_settings_override_the_message(api: Api) -> None:
    context = await open_context(api)
    orders, replies = context.create_queue("orders"), context.create_queue("replies")
    consumer = await context.create_consumer(orders)
    producer = await context.create_producer()
    producer.set_property("colour", "red").set_property("weight", jmsish.Short(7)).set_jms_type("of the producer")
    producer.set_jms_correlation_id("c1").set_jms_reply_to(replies).set_priority(7)
    message = context.create_text_message("m1")
    message.properties["colour"] = "blue"
    message.properties["own"] = True
    message.jms_type, message.jms_correlation_id = "of the message", "c0"
    message.jms_priority = 2
    assert unwrap(await producer.send(orders, message)) is unwrap(producer)
    received = await consumer.receive(timeout=30)
    assert dict(received.properties) | {"JMSXDeliveryCount": 1} == {
        "colour": "red", "weight": 7, "own": True, "JMSXDeliveryCount": 1,
    }  # fmt: skip
    assert received.get_short_property("weight") == 7
    assert (received.jms_type, received.jms_correlation_id, received.jms_reply_to) == ("of the producer", "c1", replies)
    assert received.jms_priority == 7 and message.jms_priority == 7
    # Cleared settings no longer override the message, and other producers are unaffected.
    producer.set_jms_type(None).clear_properties().set_jms_correlation_id_as_bytes(b"\x01\x02")
    other = context.create_text_message("m2")
    other.jms_type = "of the message"
    await producer.send(orders, other)
    received = await consumer.receive(timeout=30)
    assert received.jms_type == "of the message" and "colour" not in received.properties
    assert received.jms_correlation_id_bytes == b"\x01\x02"
    await (await context.create_producer()).send(orders, "m3")
    received = await consumer.receive(timeout=30)
    assert (received.jms_priority, received.jms_type, received.jms_correlation_id, received.jms_reply_to) == (
        4,
        None,
        None,
        None,
    )


async def test_producer_cannot_override_read_only_properties(api: Api) -> None:
    context = await open_context(api)
    orders = context.create_queue("orders")
    producer = await context.create_producer()
    await producer.send(orders, "m1")
    (message,) = await expect(await context.create_consumer(orders), "m1")
    producer.set_property("colour", "red").set_jms_type("t")
    assert isinstance(await result_or_error(producer.send(orders, message)), jmsish.MessageNotWriteableError)
    assert message.jms_type is None
    message.clear_properties()
    await producer.send(orders, message)
    await api.observe("orders").assert_depth(1)


@pytest.mark.parametrize(
    ("body", "expected_type"),
    [
        ("text", "TextMessage"),
        (b"bytes", "BytesMessage"),
        ({"a": 1}, "MapMessage"),
        ([1, "b"], "StreamMessage"),
        (3.25, "ObjectMessage"),
        (True, "ObjectMessage"),
        (None, "Message"),
    ],
)
@pytest.mark.parametrize("with_property", [False, True], ids=["plain", "with-a-property"])
async def test_message_type_follows_body_type(api: Api, body: Any, expected_type: str, with_property: bool) -> None:
    context = await open_context(api)
    orders = context.create_queue("orders")
    producer = await context.create_producer()
    if with_property:
        producer.set_property("colour", "red")
    await producer.send(orders, body)
    message = await (await context.create_consumer(orders)).receive(timeout=30)
    assert type(unwrap(message)).__name__ == expected_type and message.body == body
    assert ("colour" in message.properties) is with_property


async def test_unencodable_body_is_rejected(api: Api) -> None:
    context = await open_context(api)
    producer = await context.create_producer()
    error = await result_or_error(producer.send(context.create_queue("orders"), object()))
    assert isinstance(error, jmsish.MessageFormatError)
    await producer.send(context.create_queue("orders"), "m1")
    await api.observe("orders").assert_depth(1)


async def test_invalid_producer_properties_are_rejected(api: Api) -> None:
    producer = unwrap(await (await open_context(api)).create_producer())
    for name in (None, "", "1st", "NULL"):
        with pytest.raises(ValueError):
            producer.set_property(name, 1)
    with pytest.raises(jmsish.MessageFormatError):
        producer.set_property("list", [1])
    assert producer.property_names == frozenset()


async def test_producer_property_conversions(api: Api) -> None:
    producer = unwrap(await (await open_context(api)).create_producer())
    producer.set_property("n", jmsish.Byte(5)).set_property("b", True).set_property("d", 1.5).set_property("s", "7")
    assert producer.get_byte_property("n") == producer.get_short_property("n") == producer.get_int_property("n") == 5
    assert producer.get_long_property("n") == 5 and producer.get_string_property("n") == "5"
    assert producer.get_boolean_property("b") and producer.get_double_property("d") == 1.5
    assert producer.get_float_property("s") == 7.0 and producer.get_object_property("s") == "7"
    with pytest.raises(jmsish.MessageFormatError):
        producer.get_int_property("b")
    assert producer.property_exists("n") and not producer.property_exists("other")
    assert producer.property_names == {"n", "b", "d", "s"}


async def test_completions_follow_send_order(api: Api) -> None:
    context = await open_context(api)
    orders = context.create_queue("orders")
    log = api.log()
    producer = await context.create_producer()
    producer.set_async(lambda message, error: log.add(f"{message.body} {error}"))
    for number in range(20):
        await producer.send(orders, f"m{number}")
    assert await log.wait_for_count(20) == [f"m{number} None" for number in range(20)]
    producer.set_async(None)
    await producer.send(orders, "last")
    await api.observe("orders").assert_depth(21)
    assert len(log.items) == 20


async def test_producer_settings_are_independent(api: Api) -> None:
    """The producers of a context share one link."""
    context = await open_context(api)
    orders = context.create_queue("orders")
    urgent = (await context.create_producer()).set_priority(9).set_disable_message_id(True).set_time_to_live(60)
    plain = await context.create_producer()
    for producer in (plain, urgent, plain):
        await producer.send(orders, "m1")
    browser = await context.create_browser(orders)
    headers = [(m.jms_priority, m.jms_message_id is None, m.jms_expiration > 0) async for m in browser]
    assert sorted(headers) == [(4, False, False), (4, False, False), (9, True, True)]


# Consumers


async def test_consumer_receive_methods_and_listener(api: Api) -> None:
    context = await open_context(api)
    orders = context.create_queue("orders")
    producer = await context.create_producer()
    for body in ("m1", b"m2", "m3", "m4"):
        await producer.send(orders, body)
    consumer = await context.create_consumer(orders)
    assert await consumer.receive_body(str, timeout=30) == "m1"
    assert await consumer.receive_body_no_wait(bytes) == b"m2"
    async for message in consumer:
        assert describe(message) == "m3"
        break
    log = api.log()

    async def on_message(message: Any) -> None:
        log.add(describe(message))

    consumer.message_listener = on_message
    plain = unwrap(consumer)
    assert plain.listener is not None and plain.message_listener is plain.listener
    assert await log.wait_for_count(1) == ["m4"]
    consumer.listener = None
    assert consumer.message_listener is None
    assert await retry_until_free(lambda: consumer.receive_body_no_wait(str), api) is None
    await consumer.close()


async def test_concurrent_use_names_both_callers(api: Api) -> None:
    context = await open_context(api)
    consumer = await context.create_consumer(context.create_queue("orders"))
    producer = await context.create_producer()
    await producer.send(context.create_queue("others"), "m0")
    waiting = await api.spawn(result_or_error(consumer.receive(timeout=30)), name="the waiter")
    await api.wait_until_receiving(consumer)
    error = await result_or_error(producer.send(context.create_queue("orders"), "m1"))
    assert isinstance(error, jmsish.ConcurrencyError)
    assert "the waiter" in str(error) and api.caller_name() in str(error)
    await context.close()
    assert await waiting is None


def test_unclosed_context_emits_resource_warning() -> None:
    with jmsish.EmbeddedBroker() as broker:
        context = jmsish.create_context(broker.url)
        assert "JMSContext AUTO" in repr(context)
        del context
        with pytest.warns(ResourceWarning, match="close"):
            gc.collect()


# Subscriptions


async def test_all_subscription_types(api: Api) -> None:
    factories = {
        "create_consumer": (), "create_durable_consumer": ("mine",), "create_shared_consumer": ("ours",),
        "create_shared_durable_consumer": ("kept",),
    }  # fmt: skip
    for number, (name, arguments) in enumerate(factories.items()):
        context = await open_context(api, client_id=f"reader-{number}")
        news = context.create_topic("news")
        consumer = await getattr(context, name)(news, *arguments, selector="kind = 'sports'")
        assert connection_of(context).is_started and consumer.message_selector == "kind = 'sports'"
        producer = await context.create_producer()
        await producer.set_property("kind", "weather").send(news, "rain")
        await producer.set_property("kind", "sports").send(news, "a draw")
        message = await consumer.receive(timeout=30)
        assert message.body == "a draw"
        await consumer.close()
        if "durable" in name:
            await context.unsubscribe(*arguments)
            assert isinstance(await result_or_error(context.unsubscribe(*arguments)), jmsish.InvalidDestinationError)
        await context.close()


async def test_unshared_durable_consumer_requires_client_id(api: Api) -> None:
    context = await open_context(api)
    news = context.create_topic("news")
    assert isinstance(await result_or_error(context.create_durable_consumer(news, "mine")), jmsish.IllegalStateError)
    assert not connection_of(context).is_started
    shared = await context.create_shared_durable_consumer(news, "kept")
    await shared.close()
    await context.unsubscribe("kept")


async def test_durable_subscription_keeps_unacknowledged(api: Api) -> None:
    context = await open_context(api, CLIENT, client_id="reader")
    news = context.create_topic("news")
    consumer = await context.create_durable_consumer(news, "mine")
    producer = await context.create_producer()
    await producer.send(news, "m1")
    await expect(consumer, "m1")
    await context.close()
    await (await (publisher := await open_context(api)).create_producer()).send(news, "m2")
    await publisher.close()
    context = await open_context(api, CLIENT, client_id="reader")
    consumer = await context.create_durable_consumer(news, "mine")
    await expect(consumer, "m1[R2] m2")
    await context.acknowledge()
    await expect(consumer, "none")
    await consumer.close()
    await context.unsubscribe("mine")


async def test_concurrent_first_use_creates_one_session(api: Api) -> None:
    context = await from_factory(api)
    results = call_during_session_creation(api, context, lambda raw: raw.create_temporary_queue())
    await context.create_temporary_queue()
    assert [type(each) for each in results] == [jmsish.ConcurrencyError]
    assert len(connection_of(context)._sessions) == 1
    await context.create_temporary_queue()


async def test_close_during_session_creation_leaks_no_session(api: Api) -> None:
    context = await from_factory(api)
    other = track_context(api, await context.create_context(AUTO))
    results = call_during_session_creation(api, context, lambda raw: raw.close())
    with pytest.raises(jmsish.IllegalStateError):
        await context.create_temporary_queue()
    assert results == [None] and context.is_closed and not other.is_closed
    assert len(connection_of(context)._sessions) == 1
