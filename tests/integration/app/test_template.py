import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import jmsish
from jmsish.app.settings import ConnectionSettings
from jmsish.options import parse_url
from tests.support.app import TIMEOUT, record_producers, take, take_bodies, wait_for


def test_concurrent_sends_share_one_connection(app, broker):
    with app.JMSTemplate(broker.url, max_sessions=2, timeout=TIMEOUT) as jms, ThreadPoolExecutor(10) as pool:
        assert not broker.connections()
        list(pool.map(lambda number: jms.send("q", json={"n": [number]}), range(50)))
        assert len(broker.connections()) == 1
    assert sorted(message.json()["n"][0] for message in take(broker.url, "q", 50)) == list(range(50))
    with pytest.raises(jmsish.IllegalStateError):
        jms.send("q", "closed")


def test_transaction_is_all_or_nothing(jms, broker):
    with pytest.raises(KeyError), jms.transaction() as transaction:
        transaction.send("q", "undone")
        jms.send("q", "outside")
        raise KeyError
    with jms.transaction() as transaction:
        for number in range(40):  # more than the producer cache holds
            transaction.send(f"q{number or ''}", "committed")
    with pytest.raises(jmsish.IllegalStateError):
        transaction.send("q", "late")
    assert take_bodies(broker.url, "q", 2) == ["outside", "committed"]


def test_exhausted_pool_times_out(app, broker):
    with app.JMSTemplate(broker.url, max_sessions=1, timeout=0.01, connect_timeout=59, request_timeout=59) as jms:
        for _ in range(2):
            with jms.transaction(), pytest.raises(jmsish.OperationTimeoutError, match="max_sessions=1"):
                jms.transaction().__enter__()


def test_rejected_non_persistent_send_raises(jms, broker):
    broker.declare_queue("q", max_messages=1, overflow="reject")
    jms.send("q", "a")
    with pytest.raises(jmsish.JMSError):
        jms.send("q", "b", delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT)
    broker.delete_queue("q")
    jms.send("other", "round trip")
    jms.send("q", "c")
    assert take_bodies(broker.url, "q") == ["c"]


def test_concurrent_requests_share_reply_queue(jms, worker):
    worker.listener("echo", concurrency=3)(lambda message: [message.json(), message.jms_reply_to.name])
    with worker, ThreadPoolExecutor(10) as pool:
        replies = list(pool.map(lambda number: jms.request("echo", json=number).json(), range(30)))
    assert replies == [[number, replies[0][1]] for number in range(30)]


def test_late_reply_is_discarded(jms, worker):
    @worker.listener("echo")
    def reply_by_message_id(message, context):
        context.send(message.jms_reply_to, message.body, correlation_id=message.jms_message_id)

    with pytest.raises(jmsish.OperationTimeoutError):
        jms.request("echo", "late", timeout=0.01)
    with worker:
        assert jms.request("echo", "prompt").body == "prompt"


@pytest.mark.parametrize("url", ["{}", "failover:({})"])
def test_outage_fails_calls_and_then_reconnects(app, broker, worker, url):
    worker.listener("echo")(lambda message: message.body)
    with app.JMSTemplate(url.format(broker.url), timeout=TIMEOUT) as jms, ThreadPoolExecutor(1) as pool:
        broker.stop()
        with pytest.raises(jmsish.ConnectionLostError):
            jms.send("q", "unsent")
        broker.start()
        request = pool.submit(jms.request, "unanswered", "a")
        take(broker.url, "unanswered")
        broker.stop()
        assert isinstance(request.exception(), jmsish.ConnectionLostError) and request.exception().outcome_unknown
        broker.start()
        with worker:
            assert jms.request("echo", "b").body == "b"
    take(broker.url, "q", 0)


def test_request_during_an_outage_gets_its_reply(app, broker, worker):
    worker.listener("echo")(lambda message: message.body)
    template = app.JMSTemplate(f"failover:({broker.url})", timeout=TIMEOUT, initial_reconnect_delay=0.5)
    with template as jms, worker, ThreadPoolExecutor(1) as pool:
        assert jms.request("echo", "a").body == "a"
        pending = pool.submit(jms.request, "unanswered", "a")
        take(broker.url, "unanswered")
        broker.stop()
        assert pending.exception()
        broker.start()
        assert jms.request("echo", "b").body == "b"


def test_unconfirmed_send_raises_and_is_not_repeated(app, broker):
    broker.declare_exchange("gate", type="fanout").bind(broker.declare_queue("q").name)
    frozen, release = threading.Event(), threading.Event()

    def freeze():
        with broker.freeze("gate", max_hold=TIMEOUT):
            frozen.set()
            release.wait(TIMEOUT)

    with app.JMSTemplate(broker.url, send_timeout=0.3) as jms, ThreadPoolExecutor(1) as pool:
        freezing = pool.submit(freeze)
        wait_for(lambda: frozen.is_set() or freezing.done() and freezing.result())
        try:
            with pytest.raises(jmsish.OperationTimeoutError) as raised:
                jms.send("gate/key", "a")
        finally:
            release.set()
        assert raised.value.outcome_unknown
        assert take_bodies(broker.url, "q") == ["a"]


def test_cancellation_and_new_event_loop_leave_template_usable(broker):
    jms = jmsish.aio.JMSTemplate(broker.listen().url, max_sessions=1, timeout=TIMEOUT)

    async def cancel_then_send():
        async with jms:
            for steps in range(25):
                tasks = [asyncio.create_task(jms.request("unanswered", "a")) for _ in range(3)]
                for _ in range(steps):
                    await asyncio.sleep(0)
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks)
                assert all(task.cancelled() for task in tasks)
            await jms.send("q", json=None)

    asyncio.run(cancel_then_send())
    asyncio.run(cancel_then_send())
    assert take_bodies(broker.url, "q", 2) == ["null", "null"]


def test_url_timeout_overrides_default():
    settings = ConnectionSettings("vm://a?jms.send_timeout=3", 10, {})
    options = parse_url(settings.url, **settings.keywords).options
    assert (options.send_timeout, options.request_timeout) == (3, 10)


@pytest.mark.parametrize("arguments", [{}, {"body": "a", "json": 1}, {"body": "a", "on_completion": print}])
def test_invalid_send_arguments(jms, arguments):
    with pytest.raises(TypeError):
        jms.send("q", **arguments)


@pytest.mark.parametrize("arguments", [{"body": "\ud83d"}, {"body": "a", "properties": {"name": "\ud83d"}}])
def test_unpaired_surrogate_is_a_format_error(jms, arguments):
    with pytest.raises(jmsish.MessageFormatError, match="cannot be encoded as UTF-8"):
        jms.send("orders", **arguments)


def test_producers_of_many_destinations_are_kept(jms, monkeypatch):
    attached = record_producers(monkeypatch)
    for number in range(80):
        jms.send(f"q{number % 40}", "a")
    assert len(attached) == 40
