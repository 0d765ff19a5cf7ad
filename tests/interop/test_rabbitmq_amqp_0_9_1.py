"""jmsish beside an AMQP 0-9-1 program, which is pika, on RabbitMQ 4."""

import gzip
from decimal import Decimal
from uuid import UUID

import pytest

import jmsish
from tests.interop.brokers import rabbitmq_release
from tests.interop.support import on_brokers
from tests.support.app import run_until, take, wait_for
from tests.support.scenarios.declare_scenarios import DeclareFixtures

pika = pytest.importorskip("pika")
pytestmark = [on_brokers("rabbitmq"), pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")]


class TestPika(DeclareFixtures):
    @pytest.fixture
    def url(self, server):
        return server.url

    @pytest.fixture
    def channel(self, server, name):
        server.declare_queue(name)
        with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", server.port)) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            yield channel

    def get_properties(self, channel, queue):
        received = []
        wait_for(lambda: received.append(channel.basic_get(queue, auto_ack=True)[1]) or received[-1])
        return received[-1]

    def test_type_selects_the_listener_and_survives_a_retry_and_a_dead_letter(self, channel, declaring, name):
        worker, types = jmsish.Worker(declaring), []
        listener = worker.listener(name, type="order.placed", retry="requeue", max_attempts=2, backoff=0.005)
        listener(lambda message: types.append(message.jms_type) / 0)
        channel.basic_publish("", name, b"{}", pika.BasicProperties(type="order.placed"))
        run_until(worker, dead_lettered=1)
        assert types == ["order.placed"] * 2
        assert self.get_properties(channel, f"{name}.dead").type == "order.placed"

    @pytest.mark.parametrize(
        ("jms_type", "basic_type"),
        [("order.placed", "order.placed"), ("ü" * 127, "ü" * 127), ("ü" * 128, None), ("amqp-1.0", None), (None, None)],
        ids=["usual", "longest", "too long", "reserved", "none"],
    )
    def test_type_reaches_pika_if_it_fits(self, channel, url, name, jms_type, basic_type):
        with jmsish.JMSTemplate(url) as jms:
            for _ in range(2):
                jms.send(name, json={"id": 7}, type=jms_type)
        properties = self.get_properties(channel, name)
        assert properties.type == basic_type
        assert "x-basic-type" not in properties.headers
        assert take(url, name)[0].jms_type == jms_type

    @pytest.mark.parametrize("new_type", ["order.billed", None])
    def test_forwarded_message_has_its_new_type(self, channel, session, url, name, new_type):
        channel.basic_publish("", name, b"{}", pika.BasicProperties(type="order.placed"))
        (message,) = take(url, name)
        message.jms_type = new_type
        session.create_producer(name).send(message)
        assert self.get_properties(channel, name).type == new_type

    @pytest.mark.parametrize("source", ["subscription", "queue"])
    def test_routing_key_survives_a_retry_and_a_dead_letter(self, channel, url, declaring, name, source):
        key, worker, seen = f"{name}.eu/ü.paid", jmsish.Worker(declaring), []
        options = {"retry": "requeue", "max_attempts": 3, "backoff": 0.005, "max_backoff": 0.005}
        if source == "queue":
            exchange, destination, listener = "amq.direct", jmsish.Queue(name), worker.listener(name, **options)
            channel.queue_bind(name, exchange, key)
        else:
            exchange, destination = "amq.topic", jmsish.Topic(key)
            listener = worker.listener(f"topic://{name}.#", subscription=name, durable=True, shared=True, **options)

        @listener
        def fail(message):
            annotations = message.annotations
            seen.append((message.jms_destination, annotations["x-exchange"], annotations["x-routing-key"]))
            raise ValueError

        with worker:
            channel.basic_publish(exchange, key, b"{}")
            wait_for(lambda: worker.health.dead_lettered)
        assert seen == [(destination, exchange, key)] * 3
        headers = self.get_properties(channel, f"{name}.dead").headers
        assert (headers["jmsish_original_exchange"], headers["jmsish_original_routing_key"]) == (exchange, key)
        assert headers.get("jmsish_original_topic") == (None if source == "queue" else f"topic://{key}")

    def test_new_message_does_not_inherit_the_routing_key_of_a_retry(self, channel, url, declaring, name):
        worker = jmsish.Worker(declaring)

        @worker.listener(name, retry="requeue", max_attempts=2, backoff=0.005)
        def pass_on(message, context):
            context.send(f"{name}.next", str(1 / (context.attempt - 1)), properties=dict(message.properties))

        channel.queue_bind(name, "amq.direct", name)
        channel.basic_publish("amq.direct", name, b"{}")
        run_until(worker, processed=1)
        assert take(url, f"{name}.next")[0].annotations["x-routing-key"] == f"{name}.next"

    @pytest.mark.parametrize(
        ("text", "content_type", "content_encoding", "charset"),
        [
            ("<é/>", "text/xml; charset=ISO-8859-1", None, "latin-1"),
            ("<é/>", "text/xml; charset=UTF-16", None, "utf-16"),
            ("<a/>", "text/xml; charset=us-ascii", None, "ascii"),
            ("café", "text/plain", "ISO-8859-1", "latin-1"),
            ("ISA", "application/edi-x12; charset=us-ascii", None, "ascii"),
        ],
    )
    def test_text_arrives_in_its_character_set(self, channel, url, name, text, content_type, content_encoding, charset):
        message = jmsish.TextMessage(text)
        message.content_type = content_type
        message.content_encoding = content_encoding
        with jmsish.JMSTemplate(url) as jms:
            for _ in range(2):
                jms.send(name, message)
        assert wait_for(lambda: channel.basic_get(name, auto_ack=True)[2]).decode(charset) == text
        assert take(url, name)[0].body == text

    @pytest.mark.parametrize("request_body", [None, {"id": 7}, [7], "7"])
    @pytest.mark.parametrize(("data", "content_type"), [(b"[7]", "application/json"), (b"\x89PNG", "image/png")])
    def test_reply_with_the_headers_of_its_request_keeps_its_body(
        self, channel, session, url, name, request_body, data, content_type
    ):
        session.create_producer(name).send(request_body)
        headers = self.get_properties(channel, name).headers
        channel.basic_publish("", name, data, pika.BasicProperties(content_type, headers=headers))
        assert take(url, name)[0].body == (data if content_type == "image/png" else data.decode())

    def test_message_with_a_decimal_header_loses_it_or_blocks_its_queue_until_pika_takes_it(self, channel, url, name):
        channel.basic_publish("", name, b"first", pika.BasicProperties(headers={"price": Decimal("19.90")}))
        channel.basic_publish("", name, b"second")
        if rabbitmq_release.DROPS_UNCONVERTIBLE_HEADERS:
            first, second = take(url, name, 2)
            assert (first.body, second.body) == (b"first", b"second")
            assert "price" not in first.properties
            return
        with pytest.raises(jmsish.ConnectionLostError, match="decimal"):
            take(url, name)
        # The queue learns of the lost consumer a moment later.
        wait_for(lambda: channel.queue_declare(name, passive=True).method.message_count == 2)
        assert channel.basic_get(name, auto_ack=True)[2] == b"first"
        assert take(url, name)[0].body == b"second"

    def test_uuid_and_character_reach_pika_as_text_and_keep_their_types_for_jmsish(self, channel, url, name):
        properties = {"tenant": UUID(int=7), "grade": jmsish.Char("a")}
        with jmsish.JMSTemplate(url) as jms:
            for _ in range(2):
                jms.send(name, "order", properties=properties)
        headers = self.get_properties(channel, name).headers
        assert (headers["tenant"], headers["grade"]) == (str(UUID(int=7)), "a")
        received = take(url, name)[0].properties
        assert repr({name: received[name] for name in properties}) == repr(properties)

    @pytest.mark.parametrize("field", ["message_id", "correlation_id"])
    @pytest.mark.parametrize("data", [b"\xff\xfe7", b"\xff" * 255], ids=["short", "longest"])
    def test_id_that_is_not_utf8_arrives_as_a_binary_id(self, channel, url, name, field, data):
        channel.basic_publish("", name, b"order", pika.BasicProperties(**{field: data}))
        (message,) = take(url, name)
        assert getattr(message, f"jms_{field}") == f"ID:AMQP_BINARY:{data.hex().upper()}"

    def test_forwarded_message_keeps_its_binary_correlation_id(self, channel, session, url, name):
        channel.basic_publish("", name, b"order", pika.BasicProperties(correlation_id=b"\xff\xfe7"))
        producer = session.create_producer(name)
        (message,) = take(url, name)
        for _ in range(2):
            producer.send(message)
        assert self.get_properties(channel, name).headers["x-correlation-id"] == b"\xff\xfe7"
        assert take(url, name)[0].jms_correlation_id == "ID:AMQP_BINARY:FFFE37"

    def test_empty_reply_to_means_none(self, channel, declaring, name):
        worker, reply_tos = jmsish.Worker(declaring), []
        worker.listener(name, max_attempts=1)(lambda message: reply_tos.append(message.jms_reply_to) or "result")
        channel.basic_publish("", name, b"{}", pika.BasicProperties(reply_to=""))
        with worker:
            wait_for(lambda: worker.health.processed or worker.health.dead_lettered)
        assert (reply_tos, worker.health.dead_lettered) == ([None], 0)

    @pytest.mark.parametrize("encoding", ["gzip:UTF-8", "gzip, UTF-8"])
    def test_body_that_spring_has_compressed_is_read(self, channel, url, name, encoding):
        properties = pika.BasicProperties(content_type="application/json", content_encoding=encoding)
        channel.basic_publish("", name, gzip.compress('{"city": "Köln"}'.encode()), properties)
        assert take(url, name)[0].json() == {"city": "Köln"}

    def test_app_id_arrives_as_the_group(self, channel, url, name):
        """The manual warns of this, because a worker handles one group's messages one at a time."""
        channel.basic_publish("", name, b"{}", pika.BasicProperties(app_id="shop"))
        assert take(url, name)[0].properties["JMSXGroupID"] == "shop"
