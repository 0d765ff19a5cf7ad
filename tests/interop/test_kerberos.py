"""SASL GSSAPI against Artemis and an MIT KDC."""

import asyncio
import os
import threading

import pytest

import jmsish
from jmsish import aio
from jmsish.drivers.kerberos import KerberosContext
from tests.interop.brokers.kerberos import KDC, KerberosArtemis
from tests.interop.support import TIMEOUT, drain_queue, failover_url, fill

pytestmark = pytest.mark.xdist_group("kerberos")
KERBEROS = {"sasl_mechanisms": "GSSAPI"}


@pytest.fixture(scope="module")
def kdc(tmp_path_factory):
    with KDC(tmp_path_factory.mktemp("kdc")) as kdc:
        yield kdc


@pytest.fixture(scope="module")
def server(kdc, tmp_path_factory):
    with KerberosArtemis(tmp_path_factory.mktemp("artemis"), kdc) as server:
        yield server


@pytest.fixture(autouse=True)
def _empty_credential_cache(kdc, tmp_path, monkeypatch):
    monkeypatch.setenv("KRB5_CONFIG", str(kdc.config))
    monkeypatch.setenv("KRB5CCNAME", f"FILE:{tmp_path / 'tickets'}")
    monkeypatch.setenv("KRB5_CLIENT_KTNAME", os.devnull)


def kinit(kdc, user):
    kdc.run("kinit", "-k", "-t", str(kdc.keytab(user)), user)


@pytest.mark.parametrize("engine", ["native", "proton"])
def test_ticket_from_kinit(kdc, server, queue, engine):
    kinit(kdc, "alice")
    fill(server.url, queue, ["order"], engine=engine, **KERBEROS)
    assert drain_queue(server.url, queue, 1, **KERBEROS) == ["order"]


def test_client_keytab_and_principal(kdc, server, queue, monkeypatch):
    monkeypatch.setenv("KRB5_CLIENT_KTNAME", str(kdc.keytab("alice")))
    fill(server.url, queue, ["order"], username="alice", **KERBEROS)
    with pytest.raises(jmsish.JMSSecurityError, match="no Kerberos ticket for amqp@localhost.*bob"):
        jmsish.connect(server.url, username="bob", **KERBEROS)


def test_broker_authorises_the_principal(kdc, server, queue):
    kinit(kdc, "bob")
    with jmsish.connect(server.url, **KERBEROS) as connection, pytest.raises(jmsish.JMSError, match="bob@.* perm"):
        connection.create_session().create_producer(queue).send("order")


def test_qpid_jms_options_name_the_service(kdc, server, queue):
    kinit(kdc, "alice")
    options = "amqp.saslMechanisms=GSSAPI&sasl.options.protocol=amqp&sasl.options.serverName=localhost"
    assert drain_queue(f"amqp://127.0.0.1:{server.port}?{options}", queue) == []


def test_asyncio_gets_the_ticket_off_the_event_loop(kdc, server, queue, monkeypatch):
    kinit(kdc, "alice")
    threads, create = [], KerberosContext.__init__

    def record(self, *arguments):
        threads.append(threading.current_thread())
        create(self, *arguments)

    async def round_trip():
        async with aio.connect(failover_url(server), **KERBEROS) as connection:
            session = await connection.create_session()
            await (await session.create_producer(queue)).send("order")
            return (await (await session.create_consumer(queue)).receive(TIMEOUT)).body

    monkeypatch.setattr(KerberosContext, "__init__", record)
    assert asyncio.run(round_trip()) == "order"
    assert threads and threading.current_thread() not in threads


@pytest.mark.extended
def test_reconnect_uses_the_current_ticket(kdc, server, queue):
    kinit(kdc, "alice")
    with jmsish.connect(failover_url(server), **KERBEROS) as connection:
        consumer = connection.create_session().create_consumer(queue)
        kdc.run("kdestroy")
        server.restart()
        kinit(kdc, "alice")
        fill(server.url, queue, ["order"], **KERBEROS)
        assert consumer.receive(TIMEOUT).body == "order"


@pytest.mark.parametrize(
    ("user", "options", "expected"),
    [
        (None, KERBEROS, "no Kerberos ticket for amqp@localhost is available: .*(No Kerberos credentials|cache)"),
        ("alice", {**KERBEROS, "kerberos_service": "unknown"}, "unknown/localhost.* not found in Kerberos database"),
        ("alice", {**KERBEROS, "kerberos_service": "other"}, "SASL GSSAPI failed"),
        ("alice", {}, 'for Kerberos, set sasl_mechanisms="GSSAPI"'),
    ],
    ids=["no-ticket", "unknown-service", "other-service", "not-requested"],
)
def test_error_names_the_cause(kdc, server, user, options, expected):
    if user is not None:
        kinit(kdc, user)
    with pytest.raises(jmsish.JMSError, match=expected):
        jmsish.connect(server.url, **options)
