"""Streamed bodies, send order and delivery delay on Artemis, with both APIs."""

from __future__ import annotations

import io
import uuid
from collections.abc import Iterator
from typing import Any

import pytest

import jmsish
from tests.interop.artemis_adapter import create_api
from tests.interop.support import TIMEOUT, drain_queue, fill
from tests.support.jms.api import Api
from tests.support.jms.steps import create_env, expect
from tests.support.jms.streams import BODY, SMALL, partly_read, read_all


@pytest.fixture(params=["sync", "aio"])
def api(request: pytest.FixtureRequest, artemis: str) -> Iterator[Api]:
    yield create_api(request.param, artemis)


@pytest.mark.parametrize("mode", ["auto", "client", "transacted"])
async def test_file_round_trip(api: Api, mode: str) -> None:
    setup = await create_env(api, mode, stream_threshold=SMALL, queue=f"files-{mode}-{type(api).__name__}")
    producer = await setup.session.create_producer(setup.destination)
    await producer.send(stream=io.BytesIO(BODY), properties={"name": "clip"})
    await producer.send("m2")
    if mode == "transacted":
        await setup.session.commit()
    consumer = await setup.consumer()
    message: Any = await consumer.receive(timeout=30)
    assert message.properties["name"] == "clip" and await read_all(message.open()) == BODY
    await expect(consumer, "m2 none")
    if mode != "auto":
        await setup.settle(message)


@pytest.mark.parametrize("mode", ["client", "transacted"])
async def test_partly_read_message_is_redelivered_whole(api: Api, mode: str) -> None:
    """Artemis may already have sent the next message, so the order is not checked.

    It reports a delivery count of 1 for every delivery of a large message.
    """
    setup, consumer, (_, body) = await partly_read(api, mode, queue=f"back-{mode}-{type(api).__name__}")
    await setup.rollback_or_recover()
    with pytest.raises(jmsish.IllegalStateError):
        await body.read(1)
    received = set()
    for _ in range(2):
        message: Any = await consumer.receive(timeout=30)
        if isinstance(getattr(message, "raw", message), jmsish.BytesMessage):
            assert message.delivery_count == 1 and await read_all(message.open()) == BODY
            received.add("large")
        else:
            received.add(message.body)
    assert received == {"large", "m2"}
    await expect(consumer, "none")
    await setup.settle(message)


async def test_failing_source_leaves_no_message(api: Api) -> None:
    setup = await create_env(api, "auto", queue=f"failing-{type(api).__name__}")
    producer = await setup.session.create_producer(setup.destination)

    def chunks() -> Iterator[bytes]:
        yield BODY
        raise OSError("the disk is gone")

    with pytest.raises(OSError, match="disk"):
        await producer.send(stream=chunks())
    await producer.send("m2")
    await expect(await setup.consumer(), "m2 none")


async def test_mixed_send_modes_keep_their_order(api: Api) -> None:
    setup = await create_env(api, "auto", queue=f"ways-{type(api).__name__}")
    producer = await setup.session.create_producer(setup.destination)
    anonymous = await setup.session.create_producer()
    log = api.log()
    for number in range(0, 40, 4):
        await producer.send(f"m{number}")
        await producer.send(f"m{number + 1}", on_completion=lambda message, error: log.add(f"{message.body} {error}"))
        await producer.send(f"m{number + 2}", delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT)
        await producer.send(f"m{number + 3}")
    await anonymous.send("m40", destination=setup.destination)
    await expect(await setup.consumer(), " ".join(f"m{number}" for number in range(41)) + " none")
    assert await log.wait_for_count(10) == [f"m{number} None" for number in range(1, 40, 4)]


async def test_delivery_delay(api: Api) -> None:
    setup = await create_env(api, "auto", queue=f"later-{type(api).__name__}")
    producer = await setup.session.create_producer(setup.destination)
    await producer.send("late", delivery_delay=2.0)
    await producer.send("m1")
    consumer = await setup.consumer()
    (first,) = await expect(consumer, "m1")
    (late,) = await expect(consumer, "late")
    assert late.jms_delivery_time == late.jms_timestamp + 2000 and first.jms_delivery_time == first.jms_timestamp


LARGE = 3_000_000


@pytest.mark.parametrize("engine", ["native", pytest.param("proton", marks=pytest.mark.extended)])
def test_streamed_body_is_whole_without_acknowledgements(artemis: str, engine: str) -> None:
    """Artemis settles only the last frame of such a message."""
    queue, bodies = f"unacknowledged-{uuid.uuid4().hex}", [bytes([number]) * LARGE for number in range(4)]
    fill(artemis, queue, bodies)
    with jmsish.connect(artemis, stream_threshold=1_000_000, engine=engine) as connection:
        consumer = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.NONE).create_consumer(queue)
        consumer.receive(TIMEOUT).open().read(1)  # The next receive discards the rest.
        assert [consumer.receive(TIMEOUT).open().read() == body for body in bodies[1:]] == [True] * 3
    assert drain_queue(artemis, queue) == []


@pytest.mark.parametrize("body", [b"x" * LARGE, "x" * LARGE], ids=["streamed", "text"])
@pytest.mark.parametrize("prefetch", [0, 1, 1000])
def test_drains_end_although_artemis_answers_in_the_middle_of_a_message(artemis: str, body, prefetch: int) -> None:
    queue = f"large-{uuid.uuid4().hex}"
    fill(artemis, queue, [body] * 5)
    with jmsish.connect(artemis, stream_threshold=100_000, prefetch=prefetch, request_timeout=8) as connection:
        session = connection.create_session()
        for _ in range(2):
            assert sum(1 for _ in session.create_browser(queue)) == 5
        consumer = session.create_consumer(queue)
        for number in range(5):
            message = consumer.receive(8) if number % 2 else consumer.receive_no_wait()
            assert len(message.body if isinstance(body, str) else message.open().read()) == LARGE
        assert consumer.receive_no_wait() is None
