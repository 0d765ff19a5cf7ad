"""The message IDs by which an application finds out what became of a commit without a response."""

from uuid import UUID

import pytest

from tests.support.jms.api import Api
from tests.support.jms.steps import create_env, cut_after_discharge, expect

pytestmark = pytest.mark.slow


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
