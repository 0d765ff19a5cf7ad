"""Pings and queue operations on the bundled broker and its emulations. `tests/interop` has the real brokers."""

import asyncio
import gc
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import jmsish
from jmsish.broker.emulation.products import EMULATIONS
from jmsish.testing import Harness
from tests.support.app import TIMEOUT, wait_for
from tests.support.broker.policies import config, group
from tests.support.docs.pages import run_python
from tests.support.relay import vacant_port
from tests.support.scenarios.queue_recipe_scenarios import RecipeScenarios
from tests.support.scenarios.queue_scenarios import (
    OPERATIONS,
    REMOVAL,
    SHORT,
    CommandScenarios,
    FailureScenarios,
    OperationScenarios,
    Trap,
)

PRODUCTS = ("jmsish", "artemis", "rabbitmq")
PERMISSIONS = {"declare_queue": "may_create", "purge_queue": "may_purge", "delete_queue": "may_delete"}


def names(broker):
    return [queue.name for queue in broker.queues()]


@pytest.mark.parametrize("product", PRODUCTS)
class TestEmbedded(OperationScenarios, FailureScenarios, CommandScenarios, RecipeScenarios):
    @pytest.fixture
    def broker(self, product):
        groups = {name: group(users=[name], **{name: False}) for name in PERMISSIONS.values()} | {"all": group()}
        with jmsish.EmbeddedBroker(profile=product, config={"vhosts": {"$default": {"groups": groups}}}) as broker:
            yield broker

    @pytest.fixture
    def url(self, broker):
        return broker.listen().url

    @pytest.fixture
    def list_nodes(self, broker):
        return lambda: names(broker)

    @pytest.fixture
    def list_clients(self, broker):
        return lambda: [connection.container_id for connection in broker.connections()]

    @pytest.fixture
    def restrict(self, url, product):
        def restrict(operation):
            permission = PERMISSIONS[operation]
            # On the Artemis emulation, may_create is already needed for the queue that gets the responses.
            named = "createNonDurableQueue" if (product, permission) == ("artemis", "may_create") else permission
            return url.replace("//", f"//{permission}:secret@"), named

        return restrict


@pytest.mark.parametrize("product", PRODUCTS)
def test_user_without_management_can_still_send(app, product):
    with jmsish.EmbeddedBroker(profile=product, config=config(may_manage=False)) as broker:
        broker.declare_queue("orders")
        with app.JMSTemplate(broker.url, timeout=TIMEOUT) as jms:
            for operation in OPERATIONS:
                with pytest.raises(jmsish.JMSSecurityError, match="manage"):
                    getattr(jms, operation)("new" if operation == "declare_queue" else "orders")
            jms.send("orders", "order")
            assert (names(broker), broker.connections()[0].receivers) == (["orders"], 0)


@pytest.mark.parametrize("product", PRODUCTS)
def test_changes_survive_a_restart(product, tmp_path):
    with jmsish.EmbeddedBroker(profile=product, store=tmp_path) as broker, jmsish.JMSTemplate(broker.url) as jms:
        for name in ("kept", "purged", "deleted"):
            jms.declare_queue(name)
            jms.send(name, "order")
        if product != "rabbitmq":
            jms.send("purged", "later", delivery_delay=600)
        jms.purge_queue("purged")
        jms.delete_queue("deleted")
    with jmsish.EmbeddedBroker(profile=product, store=tmp_path) as broker:
        assert {queue.name: queue.depth for queue in broker.queues()} == {"kept": 1, "purged": 0}


@pytest.mark.parametrize(
    ("settings", "options"),
    [
        *(({"profile": name}, {}) for name in EMULATIONS if name not in PRODUCTS),
        ({"config": {"router": {"id": "A", "mode": "interior"}}}, {}),
        ({}, {"profile": "unknown"}),
        ({}, {"profile": "artemis"}),
        ({"profile": "activemq"}, {"profile": "jmsish"}),
    ],
    ids=str,
)
def test_other_brokers_answer_a_ping_and_get_no_link(settings, options):
    with jmsish.EmbeddedBroker(**settings) as broker, jmsish.JMSTemplate(broker.url, **options) as jms:
        jms.ping()
        for operation in OPERATIONS:
            with pytest.raises(jmsish.UnsupportedFeatureError, match="Artemis, RabbitMQ 4 or the bundled broker"):
                getattr(jms, operation)("orders")
        assert jms._resources().connection._connection._core._name_counter == 0


@pytest.mark.parametrize("profile", EMULATIONS)
def test_ping_does_not_disturb_sends(profile):
    async def ping_and_send(url):
        async with jmsish.aio.JMSTemplate(url, max_sessions=1, timeout=TIMEOUT) as jms:
            await jms.ping()
            await asyncio.gather(jms.ping(), jms.send("orders", "first"), jms.ping())
            await jms.ping()
            await jms.send("orders", "second")

    with jmsish.EmbeddedBroker(profile=profile) as broker:
        orders = broker.declare_queue("orders")
        asyncio.run(ping_and_send(broker.listen().url))
        assert (orders.depth, broker.policy.denials.connections_processed) == (2, 1)


@pytest.mark.parametrize("queue", ["topic://news", jmsish.Topic("news"), None, "half \ud800"], ids=ascii)
def test_only_a_queue_is_accepted(jms, broker, queue):
    with pytest.raises(jmsish.InvalidDestinationError):
        jms.purge_queue(queue)
    assert broker.connections() == []


@pytest.mark.parametrize("broker", [{"policy": {"max_queues": 1}}], indirect=True)
def test_refused_declaration_says_why(jms):
    with pytest.raises(jmsish.InvalidDestinationError, match="reserved"):
        jms.declare_queue("$management")
    jms.declare_queue("first")
    with pytest.raises(jmsish.ResourceAllocationError, match="max_queues"):
        jms.declare_queue("second")


@pytest.mark.parametrize("broker", [config(may_create=False)], indirect=True)
def test_existing_queue_needs_no_permission_to_create(jms, broker):
    queue = broker.declare_queue("orders", max_messages=3)
    jms.declare_queue("orders")
    assert queue.settings.max_messages == 3


@pytest.mark.parametrize("broker", [config(max_sessions=1)], indirect=True)
def test_ping_works_at_the_session_limit(jms):
    jms.ping()
    jms.send("orders", "order")
    jms.ping()


def test_artemis_emulation_knows_the_queue_of_an_address():
    with jmsish.EmbeddedBroker(profile="artemis") as broker, jmsish.JMSTemplate(broker.url) as jms:
        jms.send("orders::inner", "order")
        jms.send(jmsish.Topic("news::audit"), "news")
        assert [jms.queue_info(name).available for name in ("inner", "audit")] == [1, 1]
        with pytest.raises(jmsish.InvalidDestinationError, match="go to the queue 'inner'"):
            jms.declare_queue("orders")
        with pytest.raises(jmsish.InvalidDestinationError, match="subscription"):
            jms.purge_queue("audit")


def test_consumer_that_arrives_during_a_delete_is_spared(broker):
    def attach():
        session.create_consumer("orders")
        trap.is_open.set()

    broker.declare_queue("orders")
    with jmsish.connect(broker.url) as connection, closing(Trap(broker.listen().url, REMOVAL, cuts=False)) as trap:
        session, trap.before_passing = connection.create_session(), attach
        with jmsish.JMSTemplate(trap.url) as jms, pytest.raises(jmsish.IllegalStateError):
            jms.delete_queue("orders")
    assert names(broker) == ["orders"]


def test_purge_that_times_out_has_an_unknown_outcome(app, broker):
    with closing(Trap(broker.listen().url, REMOVAL, cuts=False)) as trap, app.JMSTemplate(trap.url) as jms:
        jms.declare_queue("orders", timeout=TIMEOUT)
        with pytest.raises(jmsish.OperationTimeoutError, match="may have taken effect") as caught:
            jms.purge_queue("orders", timeout=SHORT)
        assert trap.sprung.wait(TIMEOUT)
        trap.is_open.set()
    assert caught.value.outcome_unknown


def test_timeout_can_exceed_the_request_timeout(app, broker):
    broker.declare_queue("orders")
    with (
        closing(Trap(broker.listen().url, REMOVAL, cuts=False)) as trap,
        app.JMSTemplate(trap.url, request_timeout=SHORT) as jms,
    ):
        trap.before_passing = threading.Timer(4 * SHORT, trap.is_open.set).start
        assert jms.purge_queue("orders", timeout=TIMEOUT) == 0


@pytest.mark.parametrize("form", ["{}", "failover:({})"])
def test_timeout_covers_connecting_and_the_attempt_goes_on(app, broker, form):
    with closing(Trap(broker.listen().url, cuts=False)) as trap:
        trap.is_open.clear()
        with app.JMSTemplate(form.format(trap.url), timeout=10 * TIMEOUT) as jms:
            for call in (jms.ping, lambda timeout: jms.purge_queue("orders", timeout=timeout)):
                with pytest.raises(jmsish.OperationTimeoutError, match="could not connect") as caught:
                    call(timeout=0.01)
                assert not caught.value.outcome_unknown
            trap.is_open.set()
            wait_for(broker.connections)
            jms.ping()
            assert len(broker.connections()) == 1


def test_timeout_covers_the_password_function(app, broker):
    release = threading.Event()

    def read_password():
        release.wait(10 * TIMEOUT)
        return "secret"

    with app.JMSTemplate(broker.url, timeout=10 * TIMEOUT, username="shop", password=read_password) as jms:
        with pytest.raises(jmsish.OperationTimeoutError):
            jms.ping(timeout=0.01)
        release.set()
        jms.ping()


def test_ping_fails_during_an_outage_and_works_after_it(app, broker):
    with closing(Trap(broker.listen().url)) as trap, app.JMSTemplate(f"failover:({trap.url})") as jms:
        jms.ping()
        with vacant_port() as port:
            target, trap.target = trap.target, ("127.0.0.1", port)
            trap.cut()
            with pytest.raises(jmsish.OperationTimeoutError):
                jms.ping(timeout=SHORT)
        trap.target = target
        jms.ping(timeout=TIMEOUT)


def test_ping_raises_the_reason_of_a_failed_connect(app):
    with vacant_port() as port, app.JMSTemplate(f"amqp://127.0.0.1:{port}") as jms:
        with pytest.raises(jmsish.ConnectionLostError, match=str(port)):
            jms.ping()


def test_close_ends_a_waiting_call(app, broker):
    with closing(Trap(broker.listen().url, REMOVAL, cuts=False)) as trap, ThreadPoolExecutor() as pool:
        with app.JMSTemplate(trap.url, timeout=10 * TIMEOUT, close_timeout=SHORT) as jms:
            purge = pool.submit(jms.purge_queue, "orders")
            assert trap.sprung.wait(TIMEOUT)
        assert purge.exception(TIMEOUT).outcome_unknown
        with pytest.raises(jmsish.IllegalStateError):
            jms.ping()


@pytest.mark.parametrize("stage", [b"AMQP", b"sole-connection"], ids=["header", "open"])
def test_close_ends_the_task_that_is_connecting(broker, stage):
    async def ping_and_close(trap):
        async with jmsish.aio.JMSTemplate(trap.url, timeout=10 * TIMEOUT) as jms:
            with pytest.raises(jmsish.OperationTimeoutError):
                await jms.ping(timeout=0.01)
            assert await asyncio.to_thread(trap.sprung.wait, TIMEOUT)
        assert asyncio.all_tasks() == {asyncio.current_task()}

    with closing(Trap(broker.listen().url, re.compile(stage), cuts=False)) as trap:
        asyncio.run(ping_and_close(trap))


@pytest.mark.parametrize("form", ["{}", "failover:({})"])
def test_program_ends_quietly_while_its_template_is_still_connecting(form):
    program = """if True:
        import contextlib, socket, sys, jmsish
        silent = socket.create_server(("127.0.0.1", 0))
        url = sys.argv[1].format(f"amqp://127.0.0.1:{silent.getsockname()[1]}")
        with jmsish.JMSTemplate(url, timeout=600) as jms, contextlib.suppress(jmsish.OperationTimeoutError):
            jms.ping(timeout=0.01)
        peer, _ = silent.accept()
        peer.recv(1)
    """
    assert run_python("-c", program, form).stderr == ""


def test_dropped_template_closes_the_connection_that_it_was_making(broker):
    with closing(Trap(broker.listen().url, cuts=False)) as trap:
        trap.is_open.clear()
        jms = jmsish.JMSTemplate(trap.url, timeout=TIMEOUT)
        with pytest.raises(jmsish.OperationTimeoutError):
            jms.ping(timeout=0.01)
        attempt = jms._resources().connection._background
        del jms
        gc.collect()
        trap.is_open.set()
        wait_for(lambda: attempt.result is not None and attempt.result.is_closed)


@pytest.mark.parametrize("product", PRODUCTS)
@pytest.mark.parametrize("fault", ["none", "duplicate"])
def test_template_follows_the_harness(product, fault):
    jms = jmsish.JMSTemplate("amqp://production.invalid")
    with Harness(profile=product, fault=fault) as harness:
        harness.start(jms)
        jms.ping()
        jms.declare_queue("orders")
        harness.send("orders", "order")
        harness.advance(3600)
        count = 2 if fault == "duplicate" else 1
        assert (jms.queue_info("orders").available, jms.purge_queue("orders")) == (count, count)
        jms.delete_queue("orders")
        harness.wait_until_idle()
        assert "orders" not in names(harness.broker)
