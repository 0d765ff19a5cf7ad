"""Run the examples that consume with an invalid body, a failure after their send, and a lost connection.

A loop moves a bad message aside and goes on. A script of fixed steps may stop, but leaves the message in its queue.
test_retry_loops.py covers transacted_worker.py.
"""

import asyncio
import shutil
import threading
from contextlib import closing, suppress
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import jmsish
from jmsish.testing import Harness, cut
from tests.support.docs.failures import FAULTS, InjectedError, cause, fail_after_send, load_example, skip_idle_wait
from tests.support.docs.pages import ROOT, run_python
from tests.support.relay import Relay

each_fault = pytest.mark.parametrize("fault", FAULTS)

ENDINGS = (InjectedError, jmsish.ConnectionLostError, jmsish.TransactionRolledBackError, jmsish.TransactionInDoubtError)
"""The errors with which a fault may end a program."""


@pytest.fixture
def broker(monkeypatch):
    skip_idle_wait(monkeypatch)
    with jmsish.EmbeddedBroker() as broker:
        yield broker


@pytest.fixture
def jms(broker):
    with jmsish.JMSTemplate(broker.url) as template:
        yield template


@pytest.fixture
def load(monkeypatch):
    """A function that loads an example, whose queue names then end in "x" instead of a random suffix."""

    def load(name):
        example = load_example(name, monkeypatch)
        example.uuid = SimpleNamespace(uuid4=lambda: SimpleNamespace(hex="x"))
        return example

    return load


def bodies(broker, queue):
    return [message.body for message in broker.queue(queue).messages(acquired=True)]


def fail_after_receive(monkeypatch, fault):
    """Cause the fault once, when a message has been received. Return a list that then holds its body."""
    received = []
    receive = jmsish.MessageConsumer.receive

    def receive_and_fail(consumer, timeout=None):
        message = receive(consumer, timeout)
        if message is not None and not received:
            received.append(message.body)
            cause(fault, consumer)
        return message

    monkeypatch.setattr(jmsish.MessageConsumer, "receive", receive_and_fail)
    return received


# Loops


@each_fault
def test_asyncio_workers(load, broker, jms, monkeypatch, fault):
    example = load("asyncio_workers")
    remaining = [fault]
    send = jmsish.aio.MessageProducer.send

    async def send_and_fail(producer, *args, **kwargs):
        await send(producer, *args, **kwargs)
        if remaining:
            cause(remaining.pop(), producer)

    async def run():
        async with jmsish.aio.connect(broker.url) as connection:
            await example.run_pool(connection, "x", job_count=2)

    monkeypatch.setattr(jmsish.aio.MessageProducer, "send", send_and_fail)
    jms.send("x.jobs", "not a job")
    jms.send("x.jobs", "job 1")
    if fault == "lost connection":
        with pytest.raises(jmsish.ConnectionLostError):
            asyncio.run(run())
    asyncio.run(run())
    assert [body[:5] for body in bodies(broker, "x.results")] == ["job 1"]
    assert bodies(broker, "x.dead") == ["not a job"]
    assert bodies(broker, "x.jobs") == []


@each_fault
def test_jms_context(load, broker, jms, monkeypatch, fault):
    example = load("jms_context")
    for body in ({"not": "a dish"}, "soup"):
        jms.send("kitchen", body, properties={"table": 7})
    remaining = fail_after_send(monkeypatch, "counter", [fault])
    with jmsish.create_context(f"failover:({broker.url})", jmsish.AcknowledgeMode.TRANSACTED) as context:
        for _ in range(2):  # A receive that does not wait returns nothing during the reconnect.
            example.cook(context, jmsish.Queue("kitchen"), jmsish.Queue("counter"))
    assert remaining == []
    assert bodies(broker, "counter") == [{"dish": "soup", "attempt": 2}]
    assert bodies(broker, "kitchen.dead") == [{"not": "a dish"}]
    assert bodies(broker, "kitchen") == []


@each_fault
def test_request_reply_server(load, broker, jms, monkeypatch, fault):
    server = load("request_reply").RateServer(broker.url, "rates")
    jms.send("rates", "nowhere to reply to")
    jms.send("rates", "CHF", reply_to="replies")
    jms.send("rates", b"\xff", reply_to="replies")
    jms.send("rates", "stop")
    fail_after_send(monkeypatch, "replies", [fault])
    if fault == "lost connection":
        with pytest.raises(jmsish.ConnectionLostError):
            server.run()
    server.run()
    assert [reply["known"] for reply in bodies(broker, "replies")] == [True, True, False]
    assert bodies(broker, "rates.dead") == ["nowhere to reply to"]
    assert bodies(broker, "rates") == []


def test_request_reply_client_ignores_a_repeated_reply(load, broker, capsys):
    example = load("request_reply")
    reply = example.RateServer.reply

    def reply_twice(server, session, producer, request):
        reply(server, session, producer, request)
        if request.body == "CHF":
            reply(server, session, producer, request)

    example.RateServer.reply = reply_twice
    example.demonstrate(broker.url)
    assert "4 requests answered" in capsys.readouterr().out


@each_fault
def test_failover(load, broker, jms, monkeypatch, fault):
    example = load("failover")
    jms.send(example.ORDER_QUEUE, {"any": "body"})
    remaining = fail_after_send(monkeypatch, example.BILL_QUEUE.name, [fault])
    for _ in range(2):
        with suppress(InjectedError), jmsish.connect(f"failover:({broker.url})") as connection:
            example.bill_orders(connection)
    assert remaining == []
    assert bodies(broker, example.BILL_QUEUE.name) == ["bill for {'any': 'body'}"]
    assert bodies(broker, example.ORDER_QUEUE.name) == []


@pytest.mark.parametrize("properties", [{}, {"name": ".."}])
def test_stream_file_with_invalid_messages(load, broker, jms, tmp_path, properties):
    jms.send("files", "not a file")
    jms.send("files", b"content", properties=properties)
    assert load("stream_file").receive_file(broker.url, "files", tmp_path).read_bytes() == b"content"
    assert bodies(broker, "files.dead") == ["not a file"]
    assert bodies(broker, "files") == []


@each_fault
def test_stream_file_leaves_no_partial_file(load, broker, jms, tmp_path, monkeypatch, fault):
    example = load("stream_file")
    content = bytes(example.SIZE)
    jms.send("files", content, properties={"name": "film"})
    connection = jmsish.connect(broker.url, stream_threshold=example.STREAM_THRESHOLD)

    def copy_and_fail(body, file):
        file.write(body.read(10))
        if fault == "exception":
            raise InjectedError
        cut(connection)
        shutil.copyfileobj(body, file)

    with monkeypatch.context() as patch, pytest.raises(ENDINGS):
        patch.setattr(jmsish, "connect", Mock(return_value=connection))
        patch.setattr(example, "shutil", SimpleNamespace(copyfileobj=copy_and_fail))
        example.receive_file(broker.url, "files", tmp_path)
    assert list(tmp_path.iterdir()) == []
    assert example.receive_file(broker.url, "files", tmp_path).read_bytes() == content


@each_fault
def test_archive_of_subscriptions(load, broker, jms, monkeypatch, fault):
    example = load("subscriptions")
    news = jmsish.Topic("news")
    archived = []
    example.update_archive(broker.url, "archive", news, archived)
    for body in ("a win", {"any": "body"}):
        jms.send(news, body, properties={"section": "sports"})
    fail_after_receive(monkeypatch, fault)
    with pytest.raises(ENDINGS):
        example.update_archive(broker.url, "archive", news, archived)
    example.update_archive(broker.url, "archive", news, archived)
    assert set(archived) == {"a win", "{'any': 'body'}"}


# Scripts of fixed steps


def run_script(load, name, url):
    if name == "proton_engine":
        pytest.importorskip("proton", reason="needs the proton extra")
    example = load(name)
    if name == "proton_engine":
        example.run(url)
    elif name == "router_network":
        example.main(url)
    elif name == "settlement":  # Its other consumer is there to show a loss.
        example.receive_and_crash(url, "settlement-x", jmsish.AcknowledgeMode.CLIENT)
    elif name == "blue_green_switch":
        topology = SimpleNamespace(queues={"blue": "blue"})
        example.consume(url, topology, "blue", [], threading.Semaphore(), threading.Event())
    else:
        example.demonstrate(url)


SCRIPT_QUEUES = {
    "blue_green_switch": "blue",
    "client_acknowledge": "recover-x",
    "commit_and_rollback": "prefetch-x",
    "proton_engine": "orders-x",
    "router_network": "work.example",
    "settlement": "settlement-x",
}


@pytest.mark.parametrize("name", SCRIPT_QUEUES)
def test_script_shows_or_keeps_an_invalid_body(load, broker, jms, capsys, name):
    jms.send(SCRIPT_QUEUES[name], b"invalid")
    with suppress(AssertionError, TypeError):
        run_script(load, name, broker.url)
    if name in ("client_acknowledge", "router_network"):  # Printing is all their work.
        assert "b'invalid'" in capsys.readouterr().out
    else:
        assert b"invalid" in bodies(broker, SCRIPT_QUEUES[name])


@each_fault
@pytest.mark.parametrize("name", SCRIPT_QUEUES)
def test_script_keeps_the_message_in_hand(load, broker, jms, monkeypatch, name, fault):
    body = {"shop": 1, "number": 1, "sent": 0} if name == "blue_green_switch" else "m1"
    jms.send(SCRIPT_QUEUES[name], body, message_id="ID:first")
    received = fail_after_receive(monkeypatch, fault)
    with suppress(*ENDINGS):
        run_script(load, name, broker.url)
    assert received == [body]
    assert next(broker.queue(SCRIPT_QUEUES[name]).messages(acquired=True)).jms_message_id == "ID:first"


@each_fault
def test_tracing(load, broker, jms, monkeypatch, fault):
    pytest.importorskip("opentelemetry.sdk")
    jms.send("orders-x", b"any body")
    fail_after_send(monkeypatch, "invoices-x", [fault])
    with pytest.raises(ENDINGS):
        load("tracing").demonstrate(broker.url, Mock())
    assert bodies(broker, "orders-x") == [b"any body", "a lamp"]
    assert bodies(broker, "invoices-x") == []


@pytest.mark.parametrize(("body", "faults"), [(b"invalid", []), *(("a lamp", [fault]) for fault in FAULTS)])
def test_dispatcher(load, broker, jms, monkeypatch, body, faults):
    jms.send("orders", body)
    fail_after_send(monkeypatch, "warehouse", faults)
    with jmsish.connect(broker.url) as connection, pytest.raises((TypeError, *ENDINGS)):
        load("test_with_fixtures").Dispatcher(connection.create_session(transacted=True)).dispatch_one()
    assert bodies(broker, "orders") == [body]
    assert bodies(broker, "warehouse") == []


@pytest.mark.parametrize("fault", ["invalid body", *FAULTS])
def test_proton_biller(load, broker, jms, fault):
    example = load("test_proton_transactions")
    body = {"not": "an item"} if fault == "invalid body" else "a lamp"
    jms.send("orders", body)

    class Stock(set):
        """The example looks here after its send."""

        def __contains__(self, item):
            if fault == "exception":
                raise InjectedError
            if fault == "lost connection":
                relay.close()
            return super().__contains__(item)

    listener = broker.listen()
    with closing(Relay((listener.host, listener.port))) as relay, suppress(TypeError, InjectedError):
        example.bill_one_order(relay.url, Stock({"a lamp"}))
    assert bodies(broker, "orders") == [body]
    assert bodies(broker, "invoices") == []


# Workers

CHECK_WORKER = """
import jmsish
from jmsish.testing import Harness

failures = [RuntimeError("after the send")] * 2
send = jmsish.ListenerContext.send

def send_and_fail(*args, **kwargs):
    send(*args, **kwargs)
    if failures:
        raise failures.pop()

jmsish.ListenerContext.send = send_and_fail
with Harness(fault="before_commit") as harness:
    harness.start(*services)
    harness.send(source, "not an order")
    harness.send(source, json={"id": 1, "lines": [], "total": 5, "cents": 5})
    harness.advance(1800, raise_errors=False)
    assert failures == []
    assert [letter.body for letter in harness.sent(f"{source}.dead")] == ["not an order"]
    assert len(harness.sent(target)) == 1
    assert harness.broker.queue(source).depth == 0
"""
DJANGO_SERVICES = """
import django
from django.core.management import call_command
django.setup()
call_command("migrate")
from jmsish.contrib.django import create_worker, outbox
from shop.models import Order
Order.objects.create(total=5)
services = [create_worker(), outbox.relay()]
"""


@pytest.mark.parametrize(
    ("folder", "services", "source", "target"),
    [
        ("applications", "from billing import worker; services = [worker]", "orders", "invoices"),
        ("applications", "from sqlalchemy_shop import worker, relay; services = [worker, relay]", "orders", "invoices"),
        ("applications/django_shop", DJANGO_SERVICES, "orders", "invoices"),
        (".", "from test_with_harness import worker; services = [worker]", "trades", "topic://settled"),
    ],
    ids=["billing", "sqlalchemy", "django", "harness"],
)
def test_worker(tmp_path, monkeypatch, folder, services, source, target):
    monkeypatch.setenv("JMSISH_URL", "vm://replaced-by-the-harness")
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    monkeypatch.delenv("DATABASE_URL", raising=False)
    path = f"import sys; sys.path.append({str(ROOT / 'examples' / folder)!r})"
    lines = [path, services, f"source = {source!r}", f"target = {target!r}", CHECK_WORKER]
    run_python("-c", "\n".join(lines), cwd=tmp_path)


def test_events(load, tmp_path, request):
    sqlalchemy = pytest.importorskip("sqlalchemy")
    example = load("events")
    engine = sqlalchemy.create_engine(f"sqlite:///{tmp_path}/shop.db")
    request.addfinalizer(engine.dispose)
    example.tables.create_all(engine)
    outbox = example.Outbox(engine)
    outbox.create_tables()
    failing = {"INSERT INTO invoices", "INSERT INTO history"}

    @sqlalchemy.event.listens_for(engine, "after_cursor_execute")
    def fail_after_first_write(connection, cursor, statement, *_):
        command = statement.partition(" (")[0]
        if command in failing:
            failing.remove(command)
            raise InjectedError

    with Harness(profile="rabbitmq", fault="before_commit") as harness:
        url = harness.broker.url
        with jmsish.JMSTemplate(url) as jms:
            jms.declare_exchange(example.EXCHANGE, "topic")
        harness.start(example.create_billing(url, outbox), example.create_archive(url, outbox))
        harness.send(example.ORDER_EVENTS, "not an event", type="order.placed")
        harness.send(example.ORDER_EVENTS, json={"order_id": 1}, type="order.placed")
        harness.advance(60, raise_errors=False)
        for subscription in ("example-invoices", "example-archive"):
            assert set(bodies(harness.broker, f"{subscription}.dead")) == {"not an event"}
    assert failing == set()
    with engine.connect() as db:
        assert db.execute(example.invoices.select()).all() == [(1, "open")]
        assert [row.order_id for row in db.execute(example.history.select())] == [1]
