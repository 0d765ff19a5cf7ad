"""The six usual messaging patterns on RabbitMQ 4, with jmsish at one end or both, and pika at the other."""

import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial

import pytest

import jmsish
from tests.interop.support import on_brokers
from tests.support.app import TIMEOUT, take_bodies, wait_for

pika = pytest.importorskip("pika")
pytestmark = [on_brokers("rabbitmq"), pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")]


class Pika:
    """A service on pika. It has pika's defaults, except for the queue arguments that the manual asks for."""

    def __init__(self, server):
        self._connection = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", server.port))
        self.channel = self._connection.channel()
        self.channel.confirm_delivery()
        self.channel.basic_qos(prefetch_count=1)

    def declare_queue(self, name):
        self.channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum", "x-delivery-limit": -1})

    def declare_exchange(self, name, kind):
        self.channel.exchange_declare(name, kind)

    def send(self, queue, text):
        self.publish("", queue, text)

    def publish(self, exchange, key, text):
        self.channel.basic_publish(exchange, key, text)

    def listen(self, queue):
        self._deliveries = self.channel.consume(queue, inactivity_timeout=TIMEOUT)

    def subscribe(self, exchange, keys):
        queue = self.channel.queue_declare("", exclusive=True).method.queue
        for key in keys:
            self.channel.queue_bind(queue, exchange, key)
        self.listen(queue)

    def receive(self):
        """Return a message's routing key and text, and the function that acknowledges it."""
        method, _, body = next(self._deliveries)
        return method.routing_key, body.decode(), partial(self.channel.basic_ack, method.delivery_tag)

    def request(self, queue, text):
        replies = self.channel.queue_declare("", exclusive=True).method.queue
        sent = pika.BasicProperties(reply_to=replies, correlation_id=str(uuid.uuid4()))
        self.channel.basic_publish("", queue, text, sent)
        _, received, body = next(self.channel.consume(replies, auto_ack=True, inactivity_timeout=TIMEOUT))
        self.channel.cancel()
        assert received.correlation_id == sent.correlation_id
        return body.decode()

    def answer(self, queue, count):
        self.listen(queue)
        for _ in range(count):
            method, request, body = next(self._deliveries)
            reply = pika.BasicProperties(correlation_id=request.correlation_id)
            self.channel.basic_publish("", request.reply_to, body.decode().upper(), reply)
            self.channel.basic_ack(method.delivery_tag)

    def close(self):
        if self._connection.is_open:
            self._connection.close()


class Jmsish:
    """The same service on jmsish."""

    def __init__(self, server):
        self._url = server.url
        self._connection = jmsish.connect(server.url, declare=True, prefetch=0)
        self._session = self._connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.INDIVIDUAL)
        self.jms = jmsish.JMSTemplate(server.url, timeout=TIMEOUT)

    def declare_queue(self, name):
        self.jms.declare_queue(name)

    def declare_exchange(self, name, kind):
        self.jms.declare_exchange(name, kind, durable=False)

    def send(self, queue, text):
        self.jms.send(queue, text)

    def publish(self, exchange, key, text):
        with suppress(jmsish.UnroutableError):
            self.jms.send(jmsish.Topic(f"/exchanges/{exchange}/{key}"), text)

    def listen(self, destination):
        self._consumer = self._session.create_consumer(destination)

    def subscribe(self, exchange, keys):
        if len(keys) == 1:
            self.listen(jmsish.Topic(f"/exchanges/{exchange}/{keys[0]}"))
            return
        queue = uuid.uuid4().hex
        self.jms.declare_queue(queue, arguments={"x-expires": 60_000})
        for key in keys:
            self.jms.bind_queue(queue, exchange, key)
        self.listen(queue)

    def receive(self):
        message = self._consumer.receive(TIMEOUT)
        return message.annotations["x-routing-key"], read_text(message), message.acknowledge

    def request(self, queue, text):
        return read_text(self.jms.request(queue, text))

    def answer(self, queue, count):
        worker = jmsish.Worker(self._url, declare=True)

        @worker.listener(queue)
        def shout(request: jmsish.Message):
            return read_text(request).upper()

        with worker:
            wait_for(lambda: worker.health.processed == count)

    def close(self):
        self.jms.close()
        self._connection.close()


def read_text(message):
    """pika sets no content type by default, so its text arrives as bytes."""
    return message.body.decode() if isinstance(message, jmsish.BytesMessage) else message.body


def consume(service, count):
    """Acknowledge messages, and return the routing key and text of each."""
    received = []
    for _ in range(count):
        key, text, acknowledge = service.receive()
        acknowledge()
        received.append((key, text))
    return received


@pytest.fixture
def name():
    return f"p{uuid.uuid4().hex[:10]}"


@pytest.fixture
def start(server):
    with ExitStack() as stack:
        yield lambda service: stack.enter_context(closing(service(server)))


@pytest.mark.parametrize(("sending", "receiving"), [(Jmsish, Pika), (Pika, Jmsish), (Jmsish, Jmsish)])
class TestPatterns:
    """Both ends declare what they share, and the sender starts first. The pairs thus cover either start order."""

    @pytest.fixture
    def sender(self, start, sending):
        return start(sending)

    @pytest.fixture
    def listen(self, start, receiving, name):
        def listen():
            receiver = start(receiving)
            receiver.declare_queue(name)
            receiver.listen(name)
            return receiver

        return listen

    @pytest.fixture
    def subscribe(self, start, receiving, name):
        def subscribe(kind, *keys):
            receiver = start(receiving)
            receiver.declare_exchange(name, kind)
            receiver.subscribe(name, keys)
            return receiver

        return subscribe

    def test_queue_keeps_messages_for_a_later_consumer(self, sender, listen, name):
        sender.declare_queue(name)
        sender.send(name, "Grüße")
        sender.send(name, "bye")
        assert consume(listen(), 2) == [(name, "Grüße"), (name, "bye")]

    def test_work_queue_passes_a_busy_worker_and_takes_back_its_task(self, server, sender, listen, name):
        sender.declare_queue(name)
        for task in "abc":
            sender.send(name, task)
        busy = listen()
        assert busy.receive()[1] == "a"
        idle = listen()
        assert consume(idle, 2) == [(name, "b"), (name, "c")]
        busy.close()
        assert consume(idle, 1) == [(name, "a")]
        idle.close()
        assert take_bodies(server.url, name, 0) == []

    def test_fanout_reaches_each_current_subscriber(self, sender, subscribe, name):
        sender.declare_exchange(name, "fanout")
        sender.publish(name, "", "early")
        subscribers = [subscribe("fanout", "") for _ in range(2)]
        sender.publish(name, "", "news")
        for subscriber in subscribers:
            assert consume(subscriber, 1) == [("", "news")]

    def test_routing_selects_by_key(self, sender, subscribe, name):
        sender.declare_exchange(name, "direct")
        images = subscribe("direct", "images/png")
        both = subscribe("direct", "images/png", "text")
        for key in ("video", "text", "images/png"):
            sender.publish(name, key, "file")
        assert consume(images, 1) == [("images/png", "file")]
        assert consume(both, 2) == [("text", "file"), ("images/png", "file")]

    def test_topics_select_by_pattern_and_deliver_one_copy(self, sender, subscribe, name):
        sender.declare_exchange(name, "topic")
        cities = subscribe("topic", "city.*")
        overlapping = subscribe("topic", "city.#", "*.New York")
        keys = ["lake.Como", "city.Rome.centre", "city.New York", "city.Zürich"]
        for key in keys:
            sender.publish(name, key, "rain")
        assert consume(cities, 2) == [(key, "rain") for key in keys[2:]]
        assert consume(overlapping, 3) == [(key, "rain") for key in keys[1:]]

    def test_each_request_gets_its_reply(self, sender, start, receiving, name):
        sender.declare_queue(name)
        with ThreadPoolExecutor(1) as pool:
            answered = pool.submit(start(receiving).answer, name, 2)
            assert [sender.request(name, text) for text in ("one", "twö")] == ["ONE", "TWÖ"]
            answered.result()


@pytest.fixture
def pass_to_pika(start, queue):
    def pass_to_pika(*body, **options):
        start(Jmsish).jms.send(queue, *body, **options)
        return next(start(Pika).channel.consume(queue.name, inactivity_timeout=TIMEOUT))[1:]

    return pass_to_pika


@pytest.mark.parametrize(
    ("content", "content_type", "expected"),
    [
        ({"body": b"\x08\xff"}, "application/x-protobuf", b"\x08\xff"),
        ({"body": "<ü/>"}, "application/xml", "<ü/>".encode()),
        ({"body": "a: ü"}, "application/yaml", "a: ü".encode()),
        ({"json": [1]}, "application/cloudevents+json", b"[1]"),
    ],
)
def test_pika_sees_the_content_type(pass_to_pika, content, content_type, expected):
    properties, body = pass_to_pika(**content, content_type=content_type)
    assert properties.content_type == content_type
    assert body == expected


def test_pika_sees_a_dict_in_its_amqp_encoding(pass_to_pika):
    properties, body = pass_to_pika({"id": 7})
    assert properties.type == "amqp-1.0"
    assert body.startswith(b"\x00Sw")


def test_pika_must_pass_the_delivery_limit_of_our_queue(start, name):
    start(Jmsish).declare_queue(name)
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="406.*x-delivery-limit"):
        start(Pika).channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum"})
