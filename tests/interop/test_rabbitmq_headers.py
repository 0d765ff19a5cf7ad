"""Every header that pika can send is taken through each kind of copy on RabbitMQ 4, and read by both clients."""

import subprocess
import sys
from contextlib import closing, nullcontext
from datetime import UTC, datetime
from decimal import Decimal

import pytest

import jmsish
from jmsish.cli.main import main
from tests.interop.brokers import rabbitmq_release
from tests.interop.support import TIMEOUT, extended, on_brokers
from tests.support.app import run_until, take, wait_for
from tests.support.outbox.projects import SQLAlchemyProject

pika = pytest.importorskip("pika")
pytestmark = pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")


def nest(value, depth):
    return value if depth == 0 else {"inner": nest(value, depth - 1)}


# Each field type that pika writes, except Decimal, with its edge values.
VALUES = [
    None,
    *(True, False),
    *(0, -1, 2**31 - 1, -(2**31), 2**31, 2**63 - 1, -(2**63)),
    *(0.0, 0.1, 5e-324, -1.7976931348623157e308),
    *("", "größe \U0001f600", "a\0b", "\uffff", "s" * 255, "s" * 256),
    *(b"", b"\xff\0", b"b" * 256),
    *(datetime(1970, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)),
    *([], [None] * 300, [1, "a", None], {}, {str(number): None for number in range(300)}, nest(None, 29)),
    *({key: "XL", "plain": 1} for key in ("", "größe", "ü" * 127, "k" * 255, "a\0b", b"\xff")),
]
ODD_NAMES = ["", "x-", "X-Upper", "größe", "a\0b", "x-a\0b", "n" * 255, "x-" + "n" * 253]
# RabbitMQ or jmsish gives these a meaning, and a publisher can give them any value.
RESERVED_NAMES = [
    *("x-basic-delivery-mode", "x-basic-expiration", "x-basic-priority", "x-basic-type", "x-cc", "x-delay"),
    *("x-death", "x-opt-deaths", "x-first-death-queue", "x-last-death-queue", "x-last-death-reason"),
    *("x-exchange", "x-routing-key", "x-message-id", "x-correlation-id", "x-opt-rabbitmq-received-time"),
    *("x-opt-jms-dest", "x-opt-jms-reply-to", "x-opt-delivery-time", "x-opt-jmsish-returns", "x-delivery-count"),
    *("timestamp_in_ms", "JMSXGroupID", "JMSXGroupSeq", "JMSXDeliveryCount", "JMSXUserID", "JMS_AMQP_TTL"),
]

PLAIN_HEADERS = [
    {"header": shape, "x-header": shape}
    for value in VALUES
    for shape in (value, [value], {"key": value}, [{"key": [value]}])
]
ODD_HEADERS = [
    {name: value}
    for name in ODD_NAMES + RESERVED_NAMES
    for value in (None, True, -1, 300, "0", "a", b"\xff", [{"key": None}], {"key": 1})
]
FEW_HEADERS = [
    {"header": None, "x-header": None},
    {"x-header": [{"größe": None, b"\xff": 1}]},
    {"x-basic-delivery-mode": "a", "x-basic-expiration": "0", "x-basic-priority": -1},
]
UNREADABLE_HEADERS = [
    {"x-größe": 1},
    {b"x-\xff": 1},
    {b"\xff": 1},
    {"x-header": {"key": 1, b"key": 2}},
    {"x-opt-jms-msg-type": "a"},
]


@pytest.fixture
def channel(server):
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", server.port, heartbeat=0)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel


@pytest.fixture
def source(queue):
    return queue.name


@pytest.fixture
def target(server):
    return server.create_queue().name


def publish(channel, queue, table):
    """Send a message for each set of headers, with its index as the body."""
    for index, headers in enumerate(table):
        channel.basic_publish("", queue, b"%d" % index, pika.BasicProperties(headers=headers))


def look_with_jmsish(url, queue, count):
    """Return the messages of a queue, and leave them there."""
    with jmsish.connect(url) as connection:
        consumer = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT).create_consumer(queue)
        return [consumer.receive(TIMEOUT) for _ in range(count)]


def take_with_pika(channel, queue, count):
    """Return the headers of each message, by its body."""

    def get():
        method, properties, body = channel.basic_get(queue, auto_ack=True)
        return method and (body, properties.headers or {})

    return dict(wait_for(get) for _ in range(count))


def fail(message):
    raise ValueError


def retry(url, source, target, count, folder):
    """Dead-letter each message after the worker has received its delayed copy."""
    worker = jmsish.Worker(url, declare=True)
    worker.listener(source, retry="requeue", max_attempts=2, backoff=0.005, dead_letter=target)(fail)
    run_until(worker, dead_lettered=count)


def dead_letter(url, source, target, count, folder):
    worker = jmsish.Worker(url)
    worker.listener(source, max_attempts=1, dead_letter=target)(fail)
    run_until(worker, dead_lettered=count)


def forward_by_context(url, source, target, count, folder):
    worker = jmsish.Worker(url)
    worker.listener(source)(lambda message, context: context.send(target, message))
    run_until(worker, processed=count)


def forward_by_producer(url, source, target, count, folder):
    with jmsish.connect(url) as connection:
        producer = connection.create_session().create_producer(target)
        for message in take(url, source, count):
            producer.send(message)


def forward_by_outbox(url, source, target, count, folder):
    with closing(SQLAlchemyProject(f"sqlite:///{folder}/shop.db")) as project:
        project.send(target, *take(url, source, count))
        with project.relay(url) as relay:
            wait_for(lambda: relay.health.sent == count)


def move(url, source, target, count, folder):
    assert main(["move", url, source, target]) == 0


def save_and_resend(url, source, target, count, folder):
    command = [sys.executable, "-m", "jmsish", "receive", url, source, "--json", "-n", str(count)]
    (folder / "saved.jsonl").write_bytes(subprocess.check_output(command, timeout=TIMEOUT))
    assert main(["send", url, target, "--envelope", str(folder / "saved.jsonl")]) == 0


COPIES = [retry, dead_letter, forward_by_context, forward_by_producer, forward_by_outbox, move]


def with_bytes(value):
    """Encode the strings in a value, because RabbitMQ turns some of them into bytes."""
    if isinstance(value, dict):
        return {key: with_bytes(item) for key, item in value.items()}
    if isinstance(value, list):
        return [with_bytes(item) for item in value]
    return value.encode() if isinstance(value, str) else value


def as_converted(value):
    """Leave out the keys that are not UTF-8, if this release of RabbitMQ does so."""
    if isinstance(value, dict) and rabbitmq_release.DROPS_UNCONVERTIBLE_HEADERS:
        return {key: as_converted(item) for key, item in value.items() if isinstance(key, str)}
    if isinstance(value, list):
        return [as_converted(item) for item in value]
    return value


@pytest.fixture
def copy_all(server, channel, source, target, tmp_path):
    """A function that has each set of headers copied, and returns what pika gets after jmsish has read the copy."""

    def copy_all(table, copy, engine="native"):
        url, bodies = f"{server.url}?jms.engine={engine}", [b"%d" % index for index in range(len(table))]
        publish(channel, source, table)
        copy(url, source, target, len(table), tmp_path)
        assert {message.body for message in look_with_jmsish(url, target, len(table))} == set(bodies)
        received = take_with_pika(channel, target, len(table))
        return [received[body] for body in bodies]

    return copy_all


@on_brokers("rabbitmq")
@pytest.mark.parametrize("copy", COPIES)
@pytest.mark.parametrize("engine", ["native", *extended("proton")])
def test_copy_lacks_only_the_headers_that_would_block_its_queue(copy_all, copy, engine):
    null, odd_keys, reserved = copy_all(FEW_HEADERS, copy, engine)
    assert null["header"] is None
    assert "x-header" not in null
    assert odd_keys["x-header"] == as_converted(FEW_HEADERS[1]["x-header"])
    assert reserved.keys().isdisjoint(FEW_HEADERS[2])


@pytest.mark.extended
@on_brokers("rabbitmq:classic", "rabbitmq:quorum")
@pytest.mark.parametrize("copy", COPIES)
class TestWholeTable:
    def test_copy_keeps_each_value(self, copy_all, copy):
        for sent, received in zip(PLAIN_HEADERS, copy_all(PLAIN_HEADERS, copy), strict=True):
            value = with_bytes(as_converted(sent["header"]))
            assert with_bytes(received.get("x-header")) == value
            assert with_bytes(received.get("header")) == (None if isinstance(value, (list, dict)) else value)

    def test_copy_with_an_odd_or_reserved_name_can_be_received(self, copy_all, copy):
        copy_all(ODD_HEADERS, copy)


@pytest.mark.extended
@on_brokers("rabbitmq:classic")
def test_resent_envelope_can_be_received(copy_all):
    copy_all(PLAIN_HEADERS + ODD_HEADERS, save_and_resend)


@on_brokers("rabbitmq")
def test_worker_dead_letters_what_it_cannot_read(server, channel, source, target, tmp_path):
    count = len(UNREADABLE_HEADERS)
    publish(channel, source, UNREADABLE_HEADERS)
    dead_letter(server.url, source, target, count, tmp_path)
    letters = look_with_jmsish(server.url, target, count)
    assert {letter.properties["jmsish_error_type"] for letter in letters} == {"MessageFormatError"}
    assert len(take_with_pika(channel, target, count)) == count


@pytest.mark.extended
@on_brokers("rabbitmq:classic")
@pytest.mark.parametrize(
    "headers",
    [
        {"x-price": Decimal("19.90")},
        {"x-prices": [{"net": Decimal(0)}]},
        {"x-amqp-1.0-properties": "a"},
        {"x-amqp-1.0-app-properties": "a"},
        {"x-amqp-1.0-message-annotations": "a"},
    ],
    ids=str,
)
def test_header_that_rabbitmq_cannot_convert_is_dropped_or_blocks_the_queue(server, channel, source, headers):
    """The broker's page names these cases."""
    publish(channel, source, [headers])
    if next(iter(headers)).startswith("x-amqp-1.0-"):
        is_delivered = not rabbitmq_release.DECODES_AMQP_1_0_HEADERS
    else:
        is_delivered = rabbitmq_release.DROPS_UNCONVERTIBLE_HEADERS
    if is_delivered:
        assert take(server.url, source)[0].body == b"0"
        return
    with pytest.raises(jmsish.ConnectionLostError):
        take(server.url, source)
    assert take_with_pika(channel, source, 1) == {b"0": headers}


@pytest.mark.extended
@on_brokers("rabbitmq:stream")
def test_null_header_stops_the_consumers_of_a_stream_on_older_releases(server, channel, source):
    """The broker's page names this case."""
    publish(channel, source, [{"x-header": None}])
    failure = pytest.raises(jmsish.JMSError, match="function_clause")
    with (
        nullcontext() if rabbitmq_release.STREAMS_NULL_HEADERS else failure,
        jmsish.connect(server.url, rabbitmq_stream_offset="first") as connection,
    ):
        assert connection.create_session().create_consumer(source).receive(TIMEOUT).body == b"0"
