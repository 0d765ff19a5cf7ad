"""JSON bodies, reply headers and string destinations in the session and context APIs."""

import pytest

import jmsish
from tests.support.app import TIMEOUT, take


def test_json_and_reply_headers(broker):
    headers = {"correlation_id": "c", "reply_to": "topic://replies"}
    with jmsish.create_context(broker.url) as context, jmsish.connect(broker.url) as connection:
        context.create_producer().set_jms_correlation_id("overridden").send("q", json=[{}], **headers)
        producer = connection.create_session().create_producer()
        producer.send(json=[{}], destination="q", **headers)
        producer.send(stream=[b"[{}]"], destination="queue://q", **headers)
        with pytest.raises(TypeError, match="not both"):
            producer.send(stream=b"a", json=1, destination="q")
    assert producer.is_closed
    for message in take(broker.url, "q", 3):
        assert message.json() == [{}]
        assert (message.jms_correlation_id, message.jms_reply_to) == ("c", jmsish.Topic("replies"))


def test_bare_name_in_subscription_is_a_topic(broker):
    with jmsish.create_context(broker.url) as context:
        consumer = context.create_shared_consumer("news", "s")
        context.create_producer().send("topic://news", "a")
        assert consumer.receive_body(str, TIMEOUT) == "a"
