"""A template in and after an outage. The threaded one is generated from the same source."""

import asyncio
import weakref
from contextlib import suppress

import pytest
import trustme

import jmsish
from jmsish import aio
from tests.generated.sweep.faults import DOWN, UP
from tests.support.app import TIMEOUT, take_bodies, wait_for
from tests.support.simulated import Node, count_alive, settle, simulated

pytestmark = pytest.mark.usefixtures("_frozen_heap")

LONG_OUTAGE = 45  # Seconds after which the next regular attempt is further away than a call's timeout.


class Body(str):
    """Unlike a plain string, this can have a weak reference."""


async def send_many(template, count=40):
    return await asyncio.gather(*(template.send("orders", "x") for _ in range(count)), return_exceptions=True)


def test_failed_sends_are_freed(app):
    references = []
    with app.JMSTemplate("vm://absent") as template:
        for _ in range(5):
            body = Body("order")
            references.append(weakref.ref(body))
            with suppress(jmsish.ConnectionLostError):
                template.send("orders", body)
            del body
        wait_for(lambda: count_alive(references) == 0)


@pytest.mark.parametrize("options", [{}, {"send_timeout": 2}, {"initial_reconnect_delay": 1}])
@simulated
async def test_calls_after_a_long_outage_share_one_attempt(options):
    node = Node()
    async with aio.JMSTemplate(node.failover_url, **options) as template:
        await send_many(template)
        async with node.outage():
            await asyncio.sleep(LONG_OUTAGE)
        attempts = node.attempts
        assert attempts < 20  # Without a call, the delays grow as usual.
        assert not any(await send_many(template))
        assert node.attempts == attempts + 1


@pytest.mark.parametrize(
    ("query", "options"), [("?failover.maxReconnectDelay=30000", {}), ("", {"reconnect_delay": 40})]
)
@simulated
async def test_the_users_delays_still_apply(query, options):
    node = Node()
    async with aio.JMSTemplate(node.failover_url + query, **options) as template:
        await template.send("orders", "x")
        async with node.outage():
            await asyncio.sleep(LONG_OUTAGE)
        attempts = node.attempts
        with pytest.raises(jmsish.OperationTimeoutError, match="nothing was sent"):
            await template.send("orders", "x")
        assert node.attempts == attempts


@simulated
async def test_extra_attempts_neither_use_up_the_limit_nor_extend_the_timeout():
    node = Node()
    async with aio.JMSTemplate(f"failover:({node.url},{node.url})", max_reconnect_attempts=15) as template:
        await template.send("orders", "x")
        async with node.outage():
            with pytest.raises(jmsish.OperationTimeoutError, match="nothing was sent"):
                await asyncio.wait_for(template.send("orders", "x"), 11)


@simulated
async def test_calls_outlast_a_silent_node():
    silent = Node()
    silent.is_silent = True
    node = Node()
    async with aio.JMSTemplate(f"failover:({silent.url},{node.url})") as template:
        assert not any(await send_many(template))
        node.cut()
        await asyncio.sleep(0.005)
        assert not any(await send_many(template))
        assert silent.attempts == node.attempts == 2


@simulated
async def test_deleted_queue_of_an_earlier_send_does_not_fail_the_reconnect():
    node = Node({"policy": {"auto_create": False}, "queues": {"orders": {}, "old": {}}})
    async with aio.JMSTemplate(node.failover_url) as template:
        await template.send("old", "x")
        async with node.outage():
            node.broker.core.delete_queue("old")
        assert not any(await send_many(template))


@simulated
async def test_request_fails_although_another_call_got_the_error():
    node = Node()
    async with aio.JMSTemplate(node.url) as template:
        request = asyncio.create_task(template.request("orders", "x", timeout=60))
        await settle()
        node.pause(DOWN)
        calls = asyncio.gather(request, template.send("orders", "x"), return_exceptions=True)
        await settle()
        node.cut()
        assert [type(error) for error in await calls] == [jmsish.ConnectionLostError] * 2


@simulated
async def test_dropped_template_finishes_its_sends_first(caplog):
    node = Node()
    template = aio.JMSTemplate(node.url, force_sync_send=False)
    await template.send("orders", "x")
    node.pause(UP)
    await template.send("orders", "x", delivery_mode=jmsish.DeliveryMode.NON_PERSISTENT)
    del template
    await asyncio.sleep(20)
    node.proxy.connections[0].resume(UP)
    await settle()
    assert node.proxy.is_idle and not caplog.text


def test_dropped_template_closes_quietly(app, broker, caplog):
    template = app.JMSTemplate(broker.url, timeout=TIMEOUT)
    with suppress(jmsish.OperationTimeoutError):
        template.request("orders", "x", timeout=0.001)  # This starts a listener for the replies.
    references = [weakref.ref(getattr(template, "_target", template))]
    del template
    wait_for(lambda: not count_alive(references) and not broker.connections())
    assert take_bodies(broker.url, "orders") == ["x"]
    assert not caplog.text


@pytest.fixture
def tls(broker, tmp_path):
    """Return a TLS listener's URL, and the file of its certificate authority."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(tmp_path / "server.pem")
    return f"amqps://localhost:{broker.listen(certificate=str(tmp_path / 'server.pem')).port}", tmp_path / "ca.pem"


def test_unreadable_tls_file_is_a_configuration_error_only_at_first(app, broker, tls):
    url, ca = tls
    with app.JMSTemplate(url, tls_ca=str(ca), timeout=TIMEOUT) as template:
        moved = ca.rename(ca.with_suffix(".old"))
        with pytest.raises(ValueError, match="ca.pem"):
            template.send("orders", "a")
        moved.rename(ca)
        template.send("orders", "b")
        ca.rename(moved)
        broker.restart()
        with suppress(jmsish.ConnectionLostError):  # This one may still use the old connection.
            template.send("orders", "c")
        with pytest.raises(jmsish.ConnectionLostError, match="ca.pem"):
            template.send("orders", "d")
        moved.rename(ca)
        template.send("orders", "e")
    assert take_bodies(broker.url, "orders") == ["e"]


def test_worker_outlasts_an_unreadable_tls_file(app, broker, jms, tls, caplog):
    url, ca = tls
    worker = app.Worker(url, tls_ca=str(ca))

    @worker.listener("orders")
    def confirm(message):
        return "confirmed"

    with worker:
        moved = ca.rename(ca.with_suffix(".old"))
        broker.restart()
        wait_for(lambda: "ca.pem" in caplog.text)
        moved.rename(ca)
        assert jms.request("orders", "x").body == "confirmed"
