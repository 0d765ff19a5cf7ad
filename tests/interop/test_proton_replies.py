"""Request and reply with a Proton program at either end. Proton does not mark its dynamic queue as temporary."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

import jmsish
from tests.interop.support import TIMEOUT, extended, on_brokers, wait_until
from tests.support.jms.telemetry import Recorder

proton = pytest.importorskip("proton")
utils = pytest.importorskip("proton.utils")
reactor = pytest.importorskip("proton.reactor")
sqlalchemy = pytest.importorskip("sqlalchemy")

pytestmark = on_brokers("classic-defaults", *extended("artemis", "broker-j", "rabbitmq:quorum", "bundled"))


class Capability(reactor.LinkOption):
    def __init__(self, name):
        self.name = proton.symbol(name)

    def apply(self, link):
        terminus = link.target if link.is_sender else link.source
        terminus.capabilities.put_object(proton.Array(proton.UNDESCRIBED, proton.Data.SYMBOL, self.name))


class RabbitMQTemporaryQueue(Capability):
    """RabbitMQ refuses a dynamic source with Proton's defaults."""

    def __init__(self):
        super().__init__("temporary-queue")

    def apply(self, link):
        super().apply(link)
        link.source.expiry_policy = proton.Terminus.EXPIRE_WITH_LINK


def connect_proton(server):
    return closing(utils.BlockingConnection(server.url, timeout=TIMEOUT, allowed_mechs="ANONYMOUS"))


@contextmanager
def proton_request(server, queue):
    """Send a request, and yield the receiver for its reply."""
    with connect_proton(server) as peer:
        options = RabbitMQTemporaryQueue() if server.profile == "rabbitmq" else None
        replies = peer.create_receiver(None, dynamic=True, options=options)
        address = replies.link.remote_source.address
        request = proton.Message("ping", id=address, reply_to=address, durable=True)
        peer.create_sender(server.queue_prefix + queue.name, options=Capability("queue")).send(request)
        yield replies


def text_of(message):
    return message.body if isinstance(message.body, str) else bytes(message.body).decode()


@pytest.fixture
def database(tmp_path):
    engine = sqlalchemy.create_engine(f"sqlite:///{tmp_path}/shop.db")
    yield engine
    engine.dispose()


@pytest.fixture
def outbox(database):
    from jmsish.contrib.sqlalchemy import Outbox

    outbox = Outbox(database)
    outbox.create_tables()
    return outbox


@pytest.fixture(params=["worker", "inbox"])
def middleware(request, server, outbox):
    with outbox.relay(server.url):
        yield [outbox.inbox] if request.param == "inbox" else []


@pytest.fixture
def responder(server, queue, middleware):
    worker = jmsish.Worker(server.url)

    @worker.listener(queue, middleware=middleware)
    def answer(body: str) -> str:
        return "pong"

    return worker


def test_session_replies(server, connection, queue):
    session = connection.create_session()
    with proton_request(server, queue) as replies:
        reply_to = session.create_consumer(queue).receive(TIMEOUT).jms_reply_to
        session.create_producer(reply_to).send("named")
        session.create_producer().send("anonymous", destination=reply_to)
        assert [text_of(replies.receive()) for _ in range(2)] == ["named", "anonymous"]


def test_reply_queue_gets_no_metric_series_if_its_name_tells(server, queue):
    recorder = Recorder()
    with proton_request(server, queue), jmsish.connect(server.url, tracing=recorder.telemetry) as connection:
        session = connection.create_session()
        session.create_producer(session.create_consumer(queue).receive(TIMEOUT).jms_reply_to).send("pong")
    (point,) = recorder.points("messaging.client.sent.messages")
    assert ("messaging.destination.name" in point.attributes) == (server.profile == "artemis")


def test_outbox_replies(server, queue, database, outbox):
    # With Classic's prefix or its transformer, the queue is a TemporaryQueue, which the outbox refuses.
    if server.profile == "activemq" and server.is_recommended:
        pytest.skip("the outbox refuses a temporary queue")
    url = server.url + ("?jms.queuePrefix=" if server.profile == "activemq" else "")
    with proton_request(server, queue) as replies, jmsish.connect(url) as connection, outbox.relay(url):
        request = connection.create_session().create_consumer(queue).receive(TIMEOUT)
        with database.begin() as transaction:
            outbox.send(transaction, request.jms_reply_to, "pong")
        assert text_of(replies.receive()) == "pong"


def test_handler_replies(server, queue, responder):
    with proton_request(server, queue) as replies, responder:
        assert text_of(replies.receive()) == "pong"


def test_requester_that_has_gone_does_not_hold_up_the_next(server, queue, responder):
    with proton_request(server, queue):
        pass
    with proton_request(server, queue) as replies, responder:
        assert text_of(replies.receive()) == "pong"
        wait_until(lambda: responder.health.processed == 2, "both requests")


def answer_with_proton(server, queue):
    with connect_proton(server) as peer:
        requests = peer.create_receiver(server.queue_prefix + queue.name, options=Capability("queue"))
        request = requests.receive()
        requests.accept()
        reply = proton.Message("pong", correlation_id=request.correlation_id or request.id)
        peer.create_sender(request.reply_to).send(reply)


def test_proton_replies_to_a_template(server, queue):
    with jmsish.JMSTemplate(server.url, timeout=TIMEOUT) as jms, ThreadPoolExecutor() as threads:
        reply = threads.submit(jms.request, queue, "ping")
        answer_with_proton(server, queue)
        assert reply.result().body == "pong"


def test_proton_replies_to_a_session(server, connection, queue):
    session = connection.create_session()
    reply_to = session.create_temporary_queue()
    session.create_producer(queue).send("ping", reply_to=reply_to)
    answer_with_proton(server, queue)
    assert session.create_consumer(reply_to).receive(TIMEOUT).body == "pong"


def test_proton_replies_to_a_handler(server, connection, queue, middleware):
    session = connection.create_session()
    reply_to = session.create_temporary_queue()
    orders = server.create_queue()
    worker = jmsish.Worker(server.url)

    @worker.listener(orders, middleware=middleware)
    def ask(body: str, context):
        context.send(queue, "ping", reply_to=reply_to)

    session.create_producer(orders).send("order")
    with worker:
        answer_with_proton(server, queue)
    assert session.create_consumer(reply_to).receive(TIMEOUT).body == "pong"
