"""Streamed message bodies: `send(stream=...)` and `message.open()`."""

from __future__ import annotations

import io
from collections.abc import Iterator
from typing import Any

import pytest

import jmsish
from tests.support.jms.api import Api
from tests.support.jms.steps import create_env, expect, result_or_error
from tests.support.jms.streams import BODY, SMALL, partly_read, read_all


class FailingFile(io.RawIOBase):
    """A file whose eleventh read fails."""

    def __init__(self) -> None:
        super().__init__()
        self.pieces = 0

    def readable(self) -> bool:
        return True

    def read(self, size: int = -1) -> bytes:
        self.pieces += 1
        if self.pieces > 10:
            raise OSError("the disk is gone")
        return bytes(size)


@pytest.mark.parametrize("threshold", [None, SMALL])
@pytest.mark.parametrize("mode", ["auto", "client", "dups_ok", "individual", "transacted"])
@pytest.mark.usefixtures("no_ack_delay")
async def test_file_round_trip(api: Api, mode: str, threshold: int | None) -> None:
    env = await create_env(api, mode, stream_threshold=threshold)
    producer = await env.session.create_producer(env.destination)
    message: Any = env.session.create_bytes_message()
    message.jms_type = "film"
    await producer.send(message, stream=io.BytesIO(BODY), properties={"name": "clip"}, priority=6)
    await producer.send("m2")
    if mode == "transacted":
        await env.session.commit()
    await env.queue.assert_depth(2)
    consumer = await env.consumer()
    received: Any = await consumer.receive(timeout=30)
    assert isinstance(getattr(received, "raw", received), jmsish.BytesMessage)
    assert (received.jms_type, received.properties["name"], received.jms_priority) == ("film", "clip", 6)
    assert received.jms_message_id == message.jms_message_id
    assert await read_all(received.open()) == BODY
    await expect(consumer, "m2 none")
    if mode in ("client", "individual", "transacted"):
        await env.settle(received)
    await env.queue.wait_for_depth(1 if mode == "individual" else 0)


async def test_iterable_and_empty_sources(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)

    def chunks() -> Iterator[bytes]:
        yield BODY[:1]
        yield b""
        yield BODY[1:700_000]
        yield memoryview(BODY)[700_000:]  # type: ignore[misc]

    await producer.send(stream=chunks())
    await producer.send(stream=[])
    await producer.send(stream=io.BytesIO())
    consumer = await env.consumer()
    for body in (BODY, b"", b""):
        received: Any = await consumer.receive(timeout=30)
        assert received.data == body


async def test_asynchronous_sources(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    if api.caller_name() == "MainThread":  # The sync API does not accept async sources.
        return

    class Source:
        def __init__(self) -> None:
            self.file = io.BytesIO(BODY)

        async def read(self, size: int) -> bytes:
            return self.file.read(size)

    async def chunks() -> Any:
        yield BODY[:5]
        await api.yield_()
        yield BODY[5:]

    consumer = await env.consumer()
    for source in (Source(), chunks()):
        await producer.send(stream=source)
        received: Any = await consumer.receive(timeout=30)
        assert received.body == BODY


@pytest.mark.parametrize("mode", ["auto", "transacted"])
async def test_failing_source_enqueues_nothing(api: Api, mode: str) -> None:
    env = await create_env(api, mode)
    producer = await env.session.create_producer(env.destination)
    called: list[Any] = []
    with pytest.raises(OSError, match="the disk is gone"):
        await producer.send(stream=FailingFile(), on_completion=lambda *args: called.append(args))
    await producer.send("m2")
    if mode == "transacted":
        await env.session.commit()
    await expect(await env.consumer(), "m2 none")
    assert called == []


@pytest.mark.parametrize("ending", ["commit", "rollback"])
async def test_stream_is_part_of_the_transaction(api: Api, ending: str) -> None:
    env = await create_env(api, "transacted")
    producer = await env.session.create_producer(env.destination)
    await producer.send("m1")
    await producer.send(stream=io.BytesIO(BODY))
    await env.queue.assert_depth(0)
    await (env.session.commit() if ending == "commit" else env.session.rollback())
    await env.queue.assert_depth(2 if ending == "commit" else 0)


class ResizedFile(io.BytesIO):
    """A file that grows or shrinks while it is read."""

    def __init__(self, change: int) -> None:
        super().__init__(BODY)
        self.change = change

    def read(self, size: int | None = -1) -> bytes:
        chunk = super().read(size)
        if not chunk and self.change > 0:
            self.change, chunk = 0, bytes(self.change)
        if self.change < 0 and self.tell() >= len(BODY) + self.change:
            return b""
        return chunk


@pytest.mark.parametrize(
    ("arguments", "error", "text"),
    [
        ({"stream": lambda: io.StringIO("text")}, TypeError, "binary mode"),
        ({"stream": lambda: 7}, TypeError, "iterable"),
        ({"stream": lambda: [1, 2]}, TypeError, "not int"),
        ({"stream": lambda: io.BytesIO(BODY), "message_or_body": "text"}, TypeError, "BytesMessage.*str"),
        ({"stream": lambda: io.BytesIO(BODY), "message_or_body": jmsish.TextMessage("a")}, TypeError, "TextMessage"),
        (
            {"stream": lambda: io.BytesIO(BODY), "message_or_body": jmsish.BytesMessage(b"a")},
            ValueError,
            "empty BytesMessage",
        ),
        ({"stream": lambda: ResizedFile(+9)}, ValueError, "more than"),
        ({"stream": lambda: ResizedFile(-9)}, ValueError, "ended after"),
    ],
    ids=["text file", "number", "ints", "str", "TextMessage", "body", "growing", "shrinking"],
)
async def test_invalid_stream_sends_nothing(
    api: Api, arguments: dict[str, Any], error: type[Exception], text: str
) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    with pytest.raises(error, match=text):
        await producer.send(**{**arguments, "stream": arguments["stream"]()})
    await producer.send("m1")
    await expect(await env.consumer(), "m1 none")


async def test_stream_completion_keeps_send_order(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)
    log = api.log()
    await producer.send("m1", on_completion=lambda message, error: log.add(f"m1 {error}"))
    await producer.send(
        stream=io.BytesIO(BODY), on_completion=lambda message, error: log.add(f"{message.jms_priority} {error}")
    )
    await producer.send("m3", on_completion=lambda message, error: log.add(f"m3 {error}"))
    assert await log.wait_for_count(3) == ["m1 None", "4 None", "m3 None"]
    await env.queue.assert_depth(3)


# Reading a body while it arrives


async def test_streamed_body_is_readable_only_by_one_open(api: Api) -> None:
    env, consumer, (message, body) = await partly_read(api, "auto")
    for access in (lambda: message.body, lambda: message.data, lambda: message.get_body(bytes), message.open):
        with pytest.raises(jmsish.IllegalStateError, match="open"):
            access()
    assert await body.read(50) == BODY[100:150]
    with pytest.raises(jmsish.IllegalStateError):
        await (await env.session.create_producer(env.destination)).send(message)
    await body.close()
    with pytest.raises(ValueError, match="closed"):
        await body.read(1)
    await expect(consumer, "m2 none")


@pytest.mark.parametrize("mode", ["auto", "dups_ok"])
@pytest.mark.usefixtures("no_ack_delay")
async def test_auto_acknowledges_after_body_is_read(api: Api, mode: str) -> None:
    env, consumer, (_, body) = await partly_read(api, mode)
    await env.queue.wait_for_depth(2, acquired=2)
    assert await read_all(body) == BODY[100:]
    await env.queue.wait_for_depth(1)
    await expect(consumer, "m2 none")
    await env.queue.wait_for_depth(0)


@pytest.mark.parametrize("mode", ["auto", "client", "transacted"])
async def test_closing_the_body_skips_the_rest(api: Api, mode: str) -> None:
    env, consumer, (message, body) = await partly_read(api, mode)
    await body.close()
    await expect(consumer, "m2 none")
    if mode != "auto":
        await env.settle(message)
    await env.queue.wait_for_depth(0)


@pytest.mark.parametrize("mode", ["auto", "client", "transacted"])
async def test_next_receive_skips_the_rest(api: Api, mode: str) -> None:
    env, consumer, (message, body) = await partly_read(api, mode)
    await expect(consumer, "m2 none")
    with pytest.raises(jmsish.IllegalStateError, match="no longer available"):
        await body.read(1)
    if mode != "auto":
        await env.settle(message)
    await env.queue.wait_for_depth(0)


@pytest.mark.parametrize("mode", ["client", "individual", "transacted"])
async def test_settling_skips_the_rest(api: Api, mode: str) -> None:
    env, consumer, (message, body) = await partly_read(api, mode)
    await env.settle(message)
    with pytest.raises(jmsish.IllegalStateError, match="no longer available"):
        await body.read(1)
    await env.queue.wait_for_depth(1)
    (m2, _) = await expect(consumer, "m2 none")
    await env.settle(m2)
    await env.queue.wait_for_depth(0)


@pytest.mark.parametrize("mode", ["client", "transacted"])
async def test_partly_read_message_is_redelivered_in_full(api: Api, mode: str) -> None:
    env, consumer, (_, body) = await partly_read(api, mode)
    await env.rollback_or_recover()
    with pytest.raises(jmsish.IllegalStateError, match="no longer available"):
        await body.read(1)
    message: Any = await consumer.receive(timeout=30)
    assert message.jms_redelivered and message.delivery_count == 2
    assert await read_all(message.open()) == BODY
    await expect(consumer, "m2 none")
    await env.settle(message)
    await env.queue.wait_for_depth(0)


@pytest.mark.parametrize("mode", ["auto", "client", "transacted"])
async def test_connection_loss_fails_read_and_redelivers(api: Api, mode: str) -> None:
    env, _, (_, body) = await partly_read(api, mode, BODY * 4, cuttable=True)
    api.cut(env.connection)
    with pytest.raises(jmsish.ConnectionLostError):
        while await body.read(1000):
            pass
    await env.queue.wait_for_depth(2, acquired=0)
    other = await env.another("auto")
    received: Any = await (await other.consumer()).receive(timeout=30)
    assert received.jms_redelivered and received.body == BODY * 4


async def test_failed_read_leaves_the_buffer_resizable(api: Api) -> None:
    env, _, (_, body) = await partly_read(api, "transacted")
    await env.session.rollback()
    buffer = bytearray(10)
    with pytest.raises(jmsish.IllegalStateError) as caught:
        await body.readinto(buffer)
    buffer.clear()  # The traceback still holds the frames of the read.
    assert caught.match("no longer available")


async def test_failed_send_leaves_the_buffer_resizable(api: Api) -> None:
    env = await create_env(api, "auto", cuttable=True)
    producer, buffer = await env.session.create_producer(env.destination), bytearray(BODY)
    api.cut(env.connection)
    with pytest.raises(jmsish.JMSError) as caught:
        await producer.send(stream=buffer)
    buffer.clear()  # The traceback still holds the frames of the send.
    assert isinstance(caught.value, jmsish.ConnectionLostError)


async def test_session_close_ends_reading_and_acknowledges(api: Api) -> None:
    env, _, (_, body) = await partly_read(api, "auto")
    await env.session.close()
    with pytest.raises(jmsish.IllegalStateError):
        await body.read(1)
    await env.queue.wait_for_depth(1)


async def test_consumer_close_leaves_the_body_readable(api: Api) -> None:
    env, consumer, (_, body) = await partly_read(api, "auto")
    await consumer.close()
    assert await read_all(body) == BODY[100:]
    await env.queue.wait_for_depth(1)


async def test_consecutive_streams(api: Api) -> None:
    env = await create_env(api, "client", stream_threshold=SMALL)
    producer = await env.session.create_producer(env.destination)
    for number in range(3):
        await producer.send(stream=[bytes([number]) * 1_500_000])
    consumer = await env.consumer()
    for number in range(3):
        message: Any = await consumer.receive(timeout=30)
        assert await read_all(message.open()) == bytes([number]) * 1_500_000
    await message.acknowledge()
    await env.queue.wait_for_depth(0)


async def test_unread_stream_does_not_block_other_consumer(api: Api) -> None:
    """The session window must reopen when another consumer waits for a message."""
    env = await create_env(api, "auto", stream_threshold=SMALL)
    producer = await env.session.create_producer(env.destination)
    await producer.send(stream=[BODY] * 3)
    elsewhere = env.session.create_queue("elsewhere")
    await env.consumer()
    await env.queue.wait_for_depth(1, acquired=1)
    consumer = await env.session.create_consumer(elsewhere)
    await (await env.session.create_producer(elsewhere)).send("m1")
    await expect(consumer, "m1 none")


async def test_large_text_message_is_not_streamed(api: Api) -> None:
    text = "ä" * 400_000
    env = await create_env(api, "auto", stream_threshold=SMALL)
    producer = await env.session.create_producer(env.destination)
    await producer.send(text)
    await expect(await env.consumer(), text)


async def test_listener_reads_a_stream(api: Api) -> None:
    env = await create_env(api, "auto", stream_threshold=SMALL)
    producer = await env.session.create_producer(env.destination)
    await producer.send(stream=io.BytesIO(BODY))
    await producer.send("m2")
    log = api.log()

    async def listen(message: Any) -> None:
        if isinstance(getattr(message, "raw", message), jmsish.BytesMessage):
            log.add(str(len(await read_all(message.open()))))
        else:
            log.add(message.body)

    (await env.consumer()).listener = listen
    assert await log.wait_for_count(2) == [str(len(BODY)), "m2"]
    await env.queue.wait_for_depth(0)


async def test_listener_error_redelivers_the_stream(api: Api) -> None:
    env = await create_env(api, "auto", stream_threshold=SMALL)
    producer = await env.session.create_producer(env.destination)
    await producer.send(stream=io.BytesIO(BODY))
    log = api.log()

    async def listen(message: Any) -> None:
        body = message.open()
        log.add(f"{message.delivery_count} {len(await body.read(10))}")
        if message.delivery_count == 1:
            raise ValueError("on purpose")
        log.add(str(len(await read_all(body))))

    (await env.consumer()).listener = listen
    assert await log.wait_for_count(3) == ["1 10", "2 10", str(len(BODY) - 10)]
    await env.queue.wait_for_depth(0)


async def test_forward_body_while_it_arrives(api: Api) -> None:
    env, _, (message, body) = await partly_read(api, "transacted")
    out = await env.another("transacted", same_connection=True)
    target = await out.session.create_producer(out.session.create_queue("next"))
    message.clear_body()

    class Source:
        async def read(self, size: int) -> bytes:
            return bytes(await body.read(size))

    await target.send(message, stream=body.raw if hasattr(body, "raw") else Source())
    await out.session.commit()
    await env.session.commit()
    received: Any = await (await out.session.create_consumer(out.session.create_queue("next"))).receive(timeout=30)
    assert await read_all(received.open()) == BODY[100:]
    await env.queue.wait_for_depth(1)


async def test_send_while_reading_a_stream(api: Api) -> None:
    """The closed session window must not hold up the outcomes of sends."""
    env, _, (_, body) = await partly_read(api, "client")
    producer = await env.session.create_producer(env.session.create_queue("elsewhere"))
    await producer.send("m1")
    assert await body.read(10) == BODY[100:110]
    await producer.send(stream=io.BytesIO(BODY))
    await body.close()
    await api.observe("elsewhere").assert_depth(2)


async def test_browser_does_not_stream(api: Api) -> None:
    env = await create_env(api, "auto", stream_threshold=SMALL)
    producer = await env.session.create_producer(env.destination)
    await producer.send(stream=io.BytesIO(BODY))
    async for message in await env.session.create_browser(env.destination):
        browsed: Any = message
        assert browsed.body == BODY
    await env.queue.assert_depth(1)


async def test_presettled_stream(api: Api) -> None:
    env, consumer, (_, body) = await partly_read(api, "none")
    assert await read_all(body) == BODY[100:]
    await expect(consumer, "m2 none")
    await env.queue.wait_for_depth(0)


async def test_session_close_aborts_streamed_send(api: Api) -> None:
    env = await create_env(api, "auto")
    producer = await env.session.create_producer(env.destination)

    class ClosingSource:
        """A source that starts to close the session partway through."""

        def __init__(self, count: int) -> None:
            self.count = count

        def read(self, size: int) -> bytes:
            self.count -= 1
            if self.count == 3:
                env.session.raw._core.begin_close() if hasattr(env.session, "raw") else (
                    env.session._core.begin_close()
                )
            return bytes(size) if self.count else b""

    result = await result_or_error(producer.send(stream=ClosingSource(9)))
    assert isinstance(result, jmsish.IllegalStateError) and "closed" in str(result)
    await env.session.close()
    await env.queue.assert_depth(0)


async def test_context_supports_streams(api: Api) -> None:
    env = await create_env(api, "auto", stream_threshold=SMALL)
    await (await env.session.create_producer(env.destination)).send(stream=io.BytesIO(BODY))
    create_context: Any = jmsish.aio.create_context if api.caller_name() != "MainThread" else jmsish.create_context
    created = create_context(api.url, stream_threshold=SMALL)
    if api.caller_name() == "MainThread":
        with created as context:
            message: Any = context.create_consumer(env.destination).receive(timeout=30)
            with message.open() as body:
                assert b"".join(iter(lambda: body.read(100_000), b"")) == BODY
    else:
        async with created as context:
            message = await (await context.create_consumer(env.destination)).receive(timeout=30)
            assert await read_all(message.open()) == BODY
    await env.queue.wait_for_depth(0)
