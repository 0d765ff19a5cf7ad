"""Sends and streams that overlap with another send, a close or a failover."""

import asyncio
import io

import pytest

import jmsish
from jmsish import aio
from jmsish.codec.message import ReceivedMessage, encode_message
from jmsish.codec.message.readdressing import Addressing, readdress
from tests.support.jms.api import Api, SyncApi
from tests.support.jms.blocking import TIMEOUT, inline, unwrap
from tests.support.jms.steps import create_env, expect, result_or_error
from tests.support.jms.streams import BODY, SMALL, read_all
from tests.support.simulated import Node, settle, simulated


def pausing(api: Api, data: bytes, action):
    """Return a stream that runs a coroutine function between `data` and its last byte."""

    def chunks():
        yield data
        inline(action())
        yield b"."

    async def async_chunks():
        yield data
        await action()
        yield b"."

    return chunks() if isinstance(api, SyncApi) else async_chunks()


async def test_send_inside_a_small_stream_goes_first(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    await producer.send(stream=pausing(api, b"small", lambda: producer.send("progress")))
    assert env.queue.bodies == ["progress", b"small."]


@pytest.mark.parametrize("inner", [{"json": "progress"}, {"stream": b"progress"}])
async def test_send_inside_a_large_stream_is_refused(api: Api, inner) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    with pytest.raises(jmsish.IllegalStateError, match="use another producer"):
        await producer.send(stream=pausing(api, BODY, lambda: producer.send(**inner)))
    await producer.send("m1")
    await expect(await env.consumer(), "m1 none")


async def test_another_producer_can_send_inside_a_large_stream(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    other = await env.session.create_producer(env.destination)
    await producer.send(stream=pausing(api, BODY, lambda: other.send("progress")))
    assert env.queue.bodies == ["progress", BODY + b"."]


@pytest.mark.parametrize("closed", ["connection", "session"])
async def test_close_lets_a_listener_finish_its_streams(api: Api, closed: str) -> None:
    env = await create_env(api, "auto", stream_threshold=SMALL)
    await (await env.session.create_producer(env.destination)).send(BODY)
    producer = await env.session.create_producer("copies")
    log = api.log()

    async def copy(message):
        await producer.send(stream=io.BytesIO(await read_all(message.open())))

    async def copy_during_close(message):
        log.add("started")
        while not unwrap(env.session)._core.closing:
            await api.pause()
        log.add(await result_or_error(copy(message)))

    (await env.consumer()).listener = copy_during_close
    await log.wait_for("started")
    await getattr(env, closed).close()
    assert log.items == ["started", None]
    assert api.observe("copies").bodies == [BODY]
    await env.queue.wait_for_depth(0)


async def test_callbacks_keep_their_order_over_several_links(api: Api, tmp_path) -> None:
    broker = api.start_broker(profile="qpidd", store=tmp_path)
    routes = [("stored", jmsish.DeliveryMode.PERSISTENT), ("quick", jmsish.DeliveryMode.NON_PERSISTENT)]
    producer = await (await create_env(api, "auto")).session.create_producer()
    for queue, _ in routes:
        broker.declare_queue(queue)
        await producer.send("attach", destination=queue)
    completed = []

    def record(message, error):
        completed.append(error or message.json())

    for number, (queue, mode) in enumerate(routes * 10):
        await producer.send(json=number, destination=queue, delivery_mode=mode, on_completion=record)
    await producer.close()
    assert completed == list(range(20))


@simulated
async def test_bare_body_gets_the_prefix_of_the_new_broker() -> None:
    first, second = Node(), Node()
    async with aio.connect(f"failover:({first.url}?jms.queuePrefix=a.,{second.url}?jms.queuePrefix=b.)") as connection:
        session = await connection.create_session()
        producer = await session.create_producer()
        await producer.send("m1", destination="orders")
        async with first.outage():
            await settle()
            await producer.send("m2", destination="orders")
            await expect(await session.create_consumer("orders"), "m2 none")


@pytest.mark.parametrize("kind", ["waiting", "streamed", "resent"])
@pytest.mark.parametrize(("destination", "annotated"), [("orders", True), ("orders", False), ("topic://orders", True)])
@simulated
async def test_send_that_spans_a_failover_gets_the_prefixes_of_the_new_broker(kind, destination, annotated) -> None:
    async def chunks():
        yield b"m1"

    first, second = Node(), Node()
    old_url = f"{first.url}?jms.queuePrefix=a.&jms.topicPrefix=at."
    new_url = f"{second.url}?jms.queuePrefix=b.&jms.topicPrefix=bt."
    url = f"failover:({old_url},{new_url})"
    async with (
        aio.connect(url, jms_annotations=annotated, resend_in_flight=True) as connection,
        aio.connect(new_url) as other,
    ):
        consumer = await (await other.create_session()).create_consumer(destination)
        producer = await (await connection.create_session()).create_producer()
        first.proxy.stays_down = True
        first.cut()
        while kind != "resent" and not connection._core.offline:
            await asyncio.sleep(0)
        body = {"stream": chunks()} if kind == "streamed" else {"message_or_body": b"m1"}
        await producer.send(**body, destination=destination, reply_to="replies")
        message = await consumer.receive(TIMEOUT)
        assert message.body == b"m1"
        assert message.jms_reply_to.name == "replies"


def test_readdressed_message_names_the_new_user() -> None:
    payload = encode_message(properties=["ID:1", b"alice", "orders"])
    changed = readdress(payload, Addressing(("", ""), "alice"), Addressing(("", ""), "bob"))
    assert ReceivedMessage(changed).properties()[:3] == ["ID:1", b"bob", "orders"]


@pytest.mark.parametrize(
    ("url", "options"),
    [
        ("{}", {"stream_threshold": SMALL}),
        ("{}?jms.stream_threshold=1000", {}),
        ("failover:({}?jms.stream_threshold=1000)", {}),
    ],
)
def test_template_ignores_stream_threshold(url, options) -> None:
    with jmsish.EmbeddedBroker() as broker:
        worker = jmsish.Worker(broker.url)
        worker.listener("files")(lambda message: BODY)
        with worker, jmsish.JMSTemplate(url.format(broker.url), **options) as jms:
            assert jms.request("files", "film", timeout=TIMEOUT).body == BODY
