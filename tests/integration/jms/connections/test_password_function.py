"""A password that is fetched for each connection attempt, and Kerberos where no ticket is available."""

import asyncio
import sys
import threading

import pytest

import jmsish
from jmsish import aio
from jmsish.options import parse_url
from jmsish.testing import cut
from tests.support.jms.api import tcp_only
from tests.support.jms.blocking import unwrap
from tests.support.jms.steps import expect, send

SECRET = "hunter2"
USERS = {"users": {"alice": {"password": SECRET}}}


@pytest.fixture
def url():
    with jmsish.EmbeddedBroker(config=USERS) as broker:
        yield broker.listen().url


@tcp_only
@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256"])
async def test_each_connect_calls_the_function(api, url, mechanism):
    passwords = iter([SECRET, "stale"])
    options = {"username": "alice", "password": lambda: next(passwords), "sasl_mechanisms": mechanism}
    await send(await api.connect(url, **options), "orders", "m1")
    with pytest.raises(jmsish.JMSSecurityError, match="refused"):
        await api.connect(url, **options)


@tcp_only
async def test_reconnect_outlasts_a_failing_function_and_a_stale_password(api, url):
    results = iter([SECRET, LookupError(), "stale", SECRET])

    def password():
        if isinstance(result := next(results), Exception):
            raise result
        return result

    connection = await api.connect(f"failover:({url})", username="alice", password=password)
    consumer = await (await connection.create_session()).create_consumer(jmsish.Queue("orders"))
    cut(unwrap(connection))
    await send(await api.connect(url, username="alice", password=SECRET), "orders", "m1")
    await expect(consumer, "m1")
    assert next(results, None) is None


@tcp_only
async def test_password_refused_at_startup_is_not_retried(api, url):
    with pytest.raises(jmsish.JMSSecurityError):
        await api.connect(f"failover:({url})", username="alice", password=lambda: "wrong")


def fail():
    raise LookupError(SECRET)


@tcp_only
@pytest.mark.parametrize(
    ("password", "error", "text"),
    [
        (fail, jmsish.JMSSecurityError, "the password function raised LookupError"),
        (SECRET.encode, TypeError, "must return a str, not bytes"),
        (lambda: None, TypeError, "must return a str, not NoneType"),
        (lambda: f"{SECRET}\0", ValueError, "control character"),
    ],
)
async def test_errors_do_not_reveal_the_password(api, url, password, error, text):
    with pytest.raises(error, match=text) as caught:
        await api.connect(url, username="alice", password=password)
    assert SECRET not in repr(caught.value)


def test_repr_omits_the_function():
    assert "format" not in repr(parse_url("failover:(amqp://h)", password=SECRET.format))


async def fetch():
    await asyncio.sleep(0)
    return SECRET


def test_threaded_api_refuses_an_async_function(url):
    with pytest.raises(TypeError, match="the password function is async"):
        jmsish.connect(url, username="alice", password=fetch)


def fetch_off_the_loop():
    with pytest.raises(RuntimeError, match="no running event loop"):
        asyncio.get_running_loop()
    return SECRET


@pytest.mark.parametrize("password", [fetch, lambda: fetch(), fetch_off_the_loop])
def test_asyncio_worker_and_template(url, password):
    async def request():
        worker = aio.Worker(url, username="alice", password=password)

        @worker.listener("requests")
        async def shout(text: str):
            return text.upper()

        async with worker, aio.JMSTemplate(url, username="alice", password=password) as template:
            return await template.request("requests", "hello")

    assert asyncio.run(request()).body == "HELLO"


def test_asyncio_limits_the_wait_for_a_blocked_function(url):
    released = threading.Event()

    async def connect():
        try:
            await aio.connect(url, username="alice", password=released.wait, connect_timeout=0.01)
        finally:
            released.set()

    with pytest.raises(jmsish.JMSSecurityError, match="the password function did not return"):
        asyncio.run(connect())


@pytest.mark.parametrize("form", ["{}", "failover:({})"])
def test_kerberos_names_its_missing_package(url, form, monkeypatch):
    monkeypatch.setitem(sys.modules, "gssapi.raw", None)
    with pytest.raises(ImportError, match="Kerberos needs gssapi"):
        jmsish.connect(form.format(url), sasl_mechanisms="GSSAPI")


def test_other_listed_mechanism_stands_in_for_kerberos(url, monkeypatch, caplog):
    monkeypatch.setitem(sys.modules, "gssapi.raw", None)
    jmsish.connect(url, username="alice", password=SECRET, sasl_mechanisms="GSSAPI,PLAIN").close()
    assert "without Kerberos" in caplog.text
