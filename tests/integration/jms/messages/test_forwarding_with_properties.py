"""A received message can be sent on with further properties."""

import pytest

import jmsish
from tests.support.app import TIMEOUT, blocking_api, take

ORIGINAL = {"tenant": "acme", "JMSXGroupID": "7", "step": 1}


@pytest.fixture
def session(url):
    with jmsish.connect(url) as connection:
        yield connection.create_session(transacted=True)


@pytest.fixture
def received(session):
    session.create_producer("in").send("order", properties=ORIGINAL)
    session.commit()
    return session.create_consumer("in").receive(TIMEOUT)


def test_producer_keeps_the_other_properties(url, session, received):
    session.create_producer("out").send(received, properties={"why": "late", "step": 2})
    session.commit()
    (copy,) = take(url, "out")
    assert copy.body == "order"
    assert dict(copy.properties).items() >= {**ORIGINAL, "why": "late", "step": 2}.items()


@pytest.mark.parametrize("api_name", ["sync", "aio"])
def test_template_keeps_the_other_properties(url, received, api_name):
    with blocking_api(api_name) as api, api.JMSTemplate(url) as jms:
        jms.send("out", received, properties={"why": "late"})
    assert dict(take(url, "out")[0].properties).items() >= {**ORIGINAL, "why": "late"}.items()


def test_original_keeps_its_read_only_properties(session, received):
    before = dict(received.properties)
    session.create_producer("out").send(received, properties={"why": "late", "JMSXGroupID": "8"})
    assert dict(received.properties) == before
    with pytest.raises(jmsish.MessageNotWriteableError):
        received.properties["why"] = "late"


@pytest.mark.parametrize("properties", [None, {"why": "late"}])
def test_original_shows_the_headers_of_the_send(url, session, received, properties):
    session.create_producer("out").send(received, properties=properties)
    session.commit()
    assert received.jms_message_id == take(url, "out")[0].jms_message_id


def test_acknowledgement_type_is_set_on_the_original(session, received):
    session.create_producer("out").send(received, properties={"JMS_AMQP_ACK_TYPE": 2})
    assert received.properties["JMS_AMQP_ACK_TYPE"] == 2
