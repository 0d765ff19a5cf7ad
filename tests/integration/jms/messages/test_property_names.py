"""Property names that are not JMS identifiers."""

import pytest

import jmsish

QUEUE, NAME = jmsish.Queue("q"), "x-request-id"


@pytest.mark.parametrize("option", ["validate_property_names=False", "jms.validatePropertyNames=false"])
def test_error_names_the_option(url, option):
    with jmsish.connect(url) as connection, pytest.raises(ValueError, match=option):
        connection.create_session().create_producer(QUEUE).send("", properties={NAME: 1})


def test_session_sends_and_selects_any_name(url):
    with jmsish.connect(url + "?jms.validatePropertyNames=false") as connection:
        session = connection.create_session()
        producer, consumer = session.create_producer(QUEUE), session.create_consumer(QUEUE, f'"{NAME}" > 1')
        producer.send("skipped", properties={NAME: 1})
        message = session.create_text_message()
        message.set_int_property(NAME, 2)
        producer.send(message)
        received = consumer.receive(timeout=10)
        assert received.properties[NAME] == 2
        received.clear_properties()
        received.properties[NAME] = 3
        producer.send(received)
        assert consumer.receive(timeout=10).properties[NAME] == 3


def test_context_sends_any_name(url):
    with jmsish.create_context(url, validate_property_names=False) as context:
        context.create_producer().set_property(NAME, 1).send(QUEUE, "")
        assert context.create_consumer(QUEUE).receive(timeout=10).properties[NAME] == 1
