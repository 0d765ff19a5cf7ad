"""Messages reach their queue although the prefixes of two brokers, or of two clients, differ."""

from __future__ import annotations

import pytest

import jmsish
from tests.support.jms.api import Api, tcp_only
from tests.support.jms.blocking import TIMEOUT
from tests.support.jms.failover import FailoverClient
from tests.support.jms.steps import expect


class TwoSettings(FailoverClient):
    """Reaches the same broker first as alice, and then as bob with another prefix."""

    @property
    def url(self) -> str:
        assert self.proxy is not None
        first, second = self.proxy.url.replace("//", "//alice:x@"), self.api.url.replace("//", "//bob:x@")
        return f"failover:({first}?jms.queuePrefix=a.,{second}?jms.queuePrefix=b.)?jms.populate_user_id=true"


def check_arrival(api: Api) -> None:
    (message,) = api.broker.queue("b.orders").messages()
    assert message.body == b"order"
    assert message.jms_reply_to == jmsish.Queue("b.answers")
    assert message.properties["JMSXUserID"] == "bob"


@tcp_only
@pytest.mark.parametrize("body", [{"message_or_body": b"order"}, {"stream": [b"order"]}], ids=["bytes", "stream"])
async def test_send_during_the_outage_is_addressed_for_the_new_broker(api: Api, body: dict) -> None:
    client = TwoSettings(api)
    producer = await (await (await client.connect()).create_session()).create_producer()
    async with client.offline():
        sending = await api.spawn(producer.send(**body, destination="orders", reply_to="answers"))
        core = getattr(producer, "raw", producer)._core
        await api.eventually(lambda: core.send_waiter is not None, lambda: "the send does not wait")
    await sending
    check_arrival(api)


@tcp_only
async def test_resend_is_addressed_for_the_new_broker(api: Api) -> None:
    client = TwoSettings(api)
    producer = await (await (await client.connect(resend_in_flight=True)).create_session()).create_producer()
    await producer.send("first", destination="other")
    client.proxy.mute = True
    await producer.send(b"order", destination="orders", reply_to="answers", on_completion=lambda message, error: None)
    client.proxy.refusing = True
    await client.cut_and_wait()
    await producer.close()
    check_arrival(api)


@tcp_only
@pytest.mark.parametrize(("profile", "prefix"), [(None, "app."), ("activemq", "queue://")])
async def test_reply_to_an_unmarked_temporary_queue_gets_no_prefix(api: Api, profile: str | None, prefix: str) -> None:
    api.start_broker(profile=profile)
    requester = await (await api.connect(queue_prefix=prefix, jms_annotations=False)).create_session()
    responder = await (await api.connect(queue_prefix=prefix)).create_session()
    replies = await requester.create_temporary_queue()
    await (await requester.create_producer("requests")).send("request", reply_to=replies)
    request = await (await responder.create_consumer("requests")).receive(TIMEOUT)
    assert not request.jms_reply_to.is_temporary, "the outbox would refuse it"
    await (await responder.create_producer(request.jms_reply_to)).send("m1")
    await expect(await requester.create_consumer(replies), "m1")
