"""A dict that offers its keys as attributes is a body, although it may seem to have those of a message."""

import pytest

from tests.support.jms.blocking import TIMEOUT


class LenientDict(dict):
    __getattr__ = dict.get


class StrictDict(dict):
    __getattr__ = dict.__getitem__


class ForeignMapMessage(dict):
    jms_correlation_id = "c1"
    body = "text"


async def round_trip(api, body):
    session = await (await api.connect()).create_session()
    await (await session.create_producer("orders")).send(body)
    return await (await session.create_consumer("orders")).receive(TIMEOUT)


@pytest.mark.parametrize("cls", [LenientDict, StrictDict])
async def test_dict_arrives_with_its_entries(api, cls):
    assert (await round_trip(api, cls(order=17))).body == {"order": 17}


@pytest.mark.parametrize("has_keys", [False, True])
async def test_dict_with_the_attributes_of_a_message_is_one(api, has_keys):
    sent = LenientDict(body="text", jms_correlation_id="c1") if has_keys else ForeignMapMessage()
    message = await round_trip(api, sent)
    assert (message.body, message.jms_correlation_id) == ("text", "c1")
