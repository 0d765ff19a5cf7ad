"""The message IDs by which an application finds out what became of a commit without a response."""

from uuid import UUID

import pytest

from tests.support.jms.api import Api
from tests.support.jms.steps import create_env, cut_after_discharge, expect


@pytest.mark.parametrize(
    ("message_id", "reported"),
    [
        ("order-17", "order-17"),
        (17, "ID:AMQP_ULONG:17"),
        (b"\x17", "ID:AMQP_BINARY:17"),
        (UUID(int=17), f"ID:AMQP_UUID:{UUID(int=17)}"),
    ],
)
async def test_every_type_of_id_is_reported(api: Api, message_id, reported: str) -> None:
    env = await create_env(api, "transacted", cuttable=True)
    await env.send("m1", message_id=message_id)
    await expect(await env.consumer(), "m1")
    producer = await env.session.create_producer("results")
    await producer.send("x", message_id=message_id)
    error = await cut_after_discharge(api, lambda: api.cut(env.connection), env.session.commit())
    assert error.last_sent_id == reported
    assert error.last_received_id == reported


@pytest.mark.parametrize(("first", "reported"), [({"stream": b"x"}, "ID:2"), ({"json": "x"}, "ID:1")])
async def test_last_complete_stream_is_reported_unless_an_ordinary_message_is(api: Api, first, reported: str) -> None:
    env = await create_env(api, "transacted", cuttable=True)
    producer = await env.session.create_producer("results")
    await producer.send(**first, message_id="ID:1")
    await producer.send(stream=b"x", message_id="ID:2")
    with pytest.raises(TypeError):
        await producer.send(stream=[bytes(2 << 20), "text"], message_id="ID:3")
    error = await cut_after_discharge(api, lambda: api.cut(env.connection), env.session.commit())
    assert error.last_sent_id == reported
