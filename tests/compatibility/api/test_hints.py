"""Errors for common mistakes name the remedy."""

import asyncio
from unittest.mock import Mock

import pytest

import jmsish
from jmsish._api.connect import create_core
from jmsish.options import parse_url
from jmsish.testing import Harness


def test_errors_name_the_remedy():
    with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url) as connection:
        with pytest.raises(AttributeError, match="time_to_live"):
            connection.create_session().create_producer().ttl = 5
        with pytest.raises(AttributeError, match="rollback"):
            jmsish.Message().reject()
        with pytest.raises(jmsish.InvalidDestinationError, match="'typo'.*declare_queue"):
            broker.queue("typo")
        with pytest.raises(TypeError, match="async with"), jmsish.aio.connect(broker.url):
            pass


def test_embedded_broker_supports_async_with():
    async def scenario():
        async with jmsish.EmbeddedBroker() as broker:
            assert broker.is_running
        assert not broker.is_running

    asyncio.run(scenario())


@pytest.mark.parametrize("api", [jmsish, jmsish.aio])
@pytest.mark.parametrize("kind", ["MessageConsumer", "JMSConsumer"])
@pytest.mark.parametrize("name", ["set_message_listener", "setMessageListener"])
def test_java_listener_setter_names_the_property(api, kind, name):
    consumer = object.__new__(getattr(api, kind))
    with pytest.raises(AttributeError, match="consumer.listener = "):
        getattr(consumer, name)
    with pytest.raises(AttributeError, match="has no attribute 'other'$"):
        consumer.other()


@pytest.mark.parametrize(("port", "has_hint"), [(15672, True), (15671, True), (5672, False)])
def test_failed_handshake_names_the_management_port(port, has_hint):
    core = create_core(parse_url(f"amqp://broker.invalid:{port}"), None)
    silence = core.handshake_timeout_error("SASL", jmsish.OperationTimeoutError("no answer"))
    assert ("management port" in str(silence)) == has_hint
    core.on_disconnected(jmsish.ConnectionLostError("the peer closed the socket"))
    assert ("management port" in str(core.failure)) == has_hint


def test_refused_login_shows_that_the_port_is_right():
    core = create_core(parse_url("amqp://broker.invalid:15672"), None)
    core.on_disconnected(jmsish.JMSSecurityError("the credentials were refused"))
    assert "management port" not in str(core.failure)


def test_url_of_a_management_console_names_the_amqp_port():
    with pytest.raises(ValueError, match="management console.*5672"):
        parse_url("http://broker.invalid:15672/#/queues")


def index_unannotated(order):
    return order["id"]


def index_unannotated_list(orders):
    return [order["id"] for order in orders]


def index_message(order: jmsish.Message):
    return order["id"]


def index_number(order):
    return order.json()["id"]["id"]


@pytest.mark.parametrize(
    ("handler", "list_size", "has_hint"),
    [
        (index_unannotated, None, True),
        (index_unannotated_list, 2, True),
        (index_message, None, False),
        (index_number, None, False),
    ],
)
def test_indexing_an_unannotated_parameter_names_the_annotation(handler, list_size, has_hint, caplog):
    worker = jmsish.Worker()
    worker.listener("orders", list_size=list_size)(handler)
    with Harness() as harness:
        harness.start(worker)
        harness.send("orders", json={"id": 7})
        with pytest.raises(TypeError, match="not subscriptable"):
            harness.advance(60)
    assert ("annotate the parameter as dict" in caplog.text) == has_hint


@pytest.mark.parametrize("is_traced", [False, True])
def test_destination_before_the_message_names_the_keyword(is_traced):
    tracing = False
    if is_traced:
        pytest.importorskip("opentelemetry")
        from jmsish.otel import Telemetry

        tracing = Telemetry()

    async def send_with_asyncio(url):
        async with jmsish.aio.connect(url, tracing=tracing) as connection:
            producer = await (await connection.create_session()).create_producer()
            await producer.send("orders", "x")

    with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url, tracing=tracing) as connection:
        with pytest.raises(TypeError, match="destination=queue"):
            connection.create_session().create_producer().send(jmsish.Queue("orders"), "x")
        with pytest.raises(TypeError, match="destination=queue"):
            asyncio.run(send_with_asyncio(broker.url))


@pytest.mark.parametrize("name", ["ack", "accept"])
def test_other_words_for_acknowledge_name_it(name):
    with pytest.raises(AttributeError, match="'acknowledge'"):
        getattr(jmsish.TextMessage("x"), name)


def test_message_with_a_body_names_the_classes():
    with pytest.raises(TypeError, match="TextMessage"):
        jmsish.Message(body="x")
    with pytest.raises(TypeError, match="TextMessage"):
        jmsish.Message("x")


@pytest.mark.parametrize("name", ["correlation_id", "reply_to"])
class TestHeaderWithoutPrefix:
    def test_assignment_names_the_header(self, name):
        with pytest.raises(AttributeError, match=f"'jms_{name}'"):
            setattr(jmsish.TextMessage("x"), name, "a")
        assert not hasattr(jmsish.TextMessage, name)

    def test_subclass_can_use_the_name(self, name):
        message = type("Order", (jmsish.TextMessage,), {})("x")
        setattr(message, name, "a")
        assert getattr(message, name) == "a"
        delattr(message, name)
        assert not hasattr(message, name)

    def test_mixin_can_use_the_name(self, name):
        mixin = type("Mixin", (), {name: property(lambda message: message.body)})
        assert getattr(type("Order", (jmsish.TextMessage, mixin), {})("x"), name) == "x"

    def test_message_can_be_mocked(self, name):
        assert getattr(Mock(spec=jmsish.TextMessage, **{name: "a"}), name) == "a"


def test_every_listed_attribute_of_a_message_can_be_read():
    message = jmsish.TextMessage("a")
    assert [name for name in dir(message) if not name.startswith("_") and not hasattr(message, name)] == []
