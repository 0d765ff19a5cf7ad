"""The Django tests, which `run_django_cases` runs under pytest-django."""

import threading
from contextlib import ExitStack, contextmanager, suppress

import pytest
from django.core.management import CommandError, call_command
from django.db import DatabaseError, connection, connections, transaction
from django.db.backends.signals import connection_created
from django.test import override_settings
from shop.models import Invoice, Order

import jmsish
from jmsish.contrib.django import create_worker, outbox, template
from jmsish.contrib.django.models import InboxRecord, OutboxMessage
from jmsish.contrib.django.sql import ConnectionSQL
from jmsish.monitoring import MonitoringServer
from jmsish.testing import Harness
from tests.support.app import take, take_bodies, wait_for
from tests.support.monitoring import scrape
from tests.support.outbox.django_settings import URL
from tests.support.outbox.outages import database_outage
from tests.support.outbox.projects import Project
from tests.support.scenarios.outbox import (
    bulk_scenarios,
    inbox_list_scenarios,
    inbox_scenarios,
    large_table_scenarios,
    relay_scenarios,
    server_scenarios,
    transaction_scenarios,
)
from tests.support.scenarios.outbox.delay_scenarios import DelayScenarios
from tests.support.scenarios.outbox.held_claim_scenarios import HeldClaimScenarios
from tests.support.scenarios.outbox.inbox_scenarios import publish, run_until
from tests.support.scenarios.outbox.server_fault_scenarios import ServerFaultScenarios
from tests.support.scenarios.outbox.tenant_scenarios import TenantScenarios

pytestmark = pytest.mark.django_db(transaction=True)
ON_POSTGRESQL = connection.vendor == "postgresql"


class DjangoProject(Project):
    sql_class = ConnectionSQL

    def __init__(self, settings):
        super().__init__(URL)
        self._settings = settings
        self.inbox = type(outbox)().inbox  # has not warned yet

    @contextmanager
    def transaction(self):
        with transaction.atomic():
            yield outbox.send
        connection.close()

    @contextmanager
    def bulk_transaction(self):
        with self.transaction() as send:
            yield send, outbox.send_many

    def stored_rows(self):
        return list(OutboxMessage.objects.order_by("id"))

    def close(self):
        connection.settings_dict.update(PORT=URL.port or "", USER=URL.username or "")
        connection.settings_dict["OPTIONS"].pop("isolation_level", None)
        super().close()

    def reconnect(self, user=None, isolation_level=None):
        connection.close()
        connection.settings_dict["USER"] = user or URL.username or ""
        if isolation_level is not None:
            connection.settings_dict["OPTIONS"]["isolation_level"] = isolation_level

    def driver(self, context):
        return connection.connection

    def savepoint(self, context):
        return transaction.atomic()

    def commit_savepoint(self, context):
        """A handler cannot commit inside `atomic`."""

    def relay(self, url, database_port=None, **options):
        if database_port is not None:
            connection.settings_dict["PORT"] = database_port  # every thread's connection shares this dict
        self._settings.JMSISH = {"URL": url, "RELAY": {"poll_interval": 0.01}}
        return outbox.relay(**options)

    def worker(self, url):
        self._settings.JMSISH = self._settings.JMSISH | {"URL": url}
        with override_settings(INSTALLED_APPS=["jmsish.contrib.django"]):  # without the example's listeners
            return create_worker()

    def execute(self, context, statement):
        with connection.cursor() as cursor:
            cursor.execute(statement)

    def violate_constraint(self, context):
        for _ in range(2):
            InboxRecord.objects.create(key="taken", expires_at=0)

    def inbox_with_retention(self, seconds):
        self._settings.JMSISH = self._settings.JMSISH | {"INBOX_RETENTION": seconds}
        return self.inbox


@pytest.fixture(scope="module", autouse=True)
def _flush_with_delete():
    """Empty the tables between tests without TRUNCATE, which replaces files and can take seconds on a busy disk.

    MySQL checks foreign keys at once, and in alphabetical order invoices come before their orders.
    """
    connection.ops.sql_flush = lambda style, tables, **_: [f"DELETE FROM {table}" for table in sorted(tables)]


@pytest.fixture
def broker(jms_broker, settings):
    settings.JMSISH = {"URL": jms_broker.url}
    return jms_broker


@pytest.fixture
def project(settings):
    project = DjangoProject(settings)
    yield project
    project.close()


@pytest.fixture
def outage():
    connection.close()
    return lambda: database_outage(URL)


INBOX_SCENARIOS = {
    "sqlite": inbox_scenarios.InboxScenarios,
    "postgresql": inbox_scenarios.PostgreSQLInboxScenarios,
    "mysql": inbox_scenarios.MySQLInboxScenarios,
}
RELAY_SCENARIOS = {
    "sqlite": relay_scenarios.RelayScenarios,
    "postgresql": server_scenarios.PostgreSQLRelayScenarios,
    "mysql": server_scenarios.MySQLRelayScenarios,
}
TRANSACTION_SCENARIOS = {
    "sqlite": transaction_scenarios.SQLiteTransactionScenarios,
    "postgresql": transaction_scenarios.PostgreSQLTransactionScenarios,
    "mysql": transaction_scenarios.MySQLTransactionScenarios,
}
LARGE_TABLE_SCENARIOS = {
    "sqlite": large_table_scenarios.SQLiteLargeTableScenarios,
    "postgresql": large_table_scenarios.PostgreSQLLargeTableScenarios,
    "mysql": large_table_scenarios.MySQLLargeTableScenarios,
}
LIST_SCENARIOS = {
    "sqlite": inbox_list_scenarios.ListScenarios,
    "postgresql": inbox_list_scenarios.PostgreSQLListScenarios,
    "mysql": inbox_list_scenarios.MySQLListScenarios,
}


class TestLargeTables(LARGE_TABLE_SCENARIOS[connection.vendor]):
    @pytest.fixture(autouse=True)
    def _without_deleted_rows(self, project):
        """The rows of earlier tests would count as reads."""
        if connection.vendor != "sqlite":
            project.sql("TRUNCATE jmsish_inbox")
            project.sql("TRUNCATE jmsish_outbox")


class TestBulk(bulk_scenarios.BulkScenarios if connection.vendor == "sqlite" else bulk_scenarios.ServerBulkScenarios):
    def test_many_outside_a_block_commit_together(self, project):
        def fail_second_insert(execute, sql, *arguments):
            if sql.startswith("INSERT") and OutboxMessage.objects.exists():
                raise DatabaseError("the disk is full")
            return execute(sql, *arguments)

        with connection.execute_wrapper(fail_second_insert), pytest.raises(DatabaseError):
            outbox.send_many("orders", ["x" * 200_000] * 2)
        assert project.waiting == 0


class TestLists(LIST_SCENARIOS[connection.vendor]):
    round_trips_of_savepoint = 0 if ON_POSTGRESQL else 2

    @contextmanager
    def watch_statements(self, project, statements):
        def record(execute, sql, *arguments):
            statements.append(sql)
            return execute(sql, *arguments)

        def watch(connection, **_):
            connection.execute_wrappers.append(record)

        connection_created.connect(watch)
        yield
        connection_created.disconnect(watch)


class TestTransactions(TRANSACTION_SCENARIOS[connection.vendor]):
    pass


@pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has no search path")
class TestTenants(TenantScenarios):
    pass


class TestHeldClaims(HeldClaimScenarios):
    pass


class TestServerFaults(ServerFaultScenarios):
    pass


class TestDelays(DelayScenarios):
    pass


class TestRelay(RELAY_SCENARIOS[connection.vendor]):
    pass


class TestInbox(INBOX_SCENARIOS[connection.vendor]):
    pass


def test_example_bills_an_order(client, broker):
    assert client.post("/orders", {"total": 5}, content_type="application/json").status_code == 201
    with outbox.relay(), create_worker():
        assert take(broker.url, "invoices")[0].json() == {"order": Order.objects.get().id}
    assert Invoice.objects.get().total == 5


def test_template_follows_the_setting(broker, settings):
    template.send("a", "first")
    with jmsish.EmbeddedBroker() as other:
        settings.JMSISH = {"URL": other.url}
        template.send("a", "second")
        assert (take_bodies(broker.url, "a"), take_bodies(other.url, "a")) == (["first"], ["second"])


def test_client_id_is_only_for_the_worker(broker, settings):
    settings.JMSISH = {"URL": broker.url, "OPTIONS": {"client_id": "shop"}}
    with create_worker(), outbox.relay() as relay:
        template.send("a", "sent")
        assert relay.health
        with pytest.raises(jmsish.InvalidClientIDError):
            jmsish.connect(broker.url, client_id="shop")


def test_worker_closes_its_connections_when_it_stops(project, broker):
    worker, used = project.worker(broker.url), []
    worker.listener("orders")(lambda message: used.append(connection.cursor().db))
    publish(broker, "orders", "a")
    run_until(worker, 1)
    wait_for(lambda: used[0].connection is None)


def test_database_without_autocommit_is_refused(settings, monkeypatch):
    with monkeypatch.context() as patch, pytest.raises(CommandError, match="AUTOCOMMIT"):
        patch.setitem(settings.DATABASES["default"], "AUTOCOMMIT", False)
        settings.JMSISH = {"URL": "vm://a"}
        call_command("check")


def test_system_check_has_no_warnings():
    call_command("check", "--database", "default", "--fail-level", "WARNING")


@pytest.mark.django_db(transaction=True, databases=["default", "other"])
@pytest.mark.parametrize(("databases", "warnings"), [([], 0), (["other"], 1), (["other", "default"], 0)])
def test_send_warns_once_if_only_another_database_has_a_transaction(caplog, databases, warnings):
    own_outbox = type(outbox)()  # has not warned yet
    with ExitStack() as stack:
        for database in databases:
            stack.enter_context(transaction.atomic(database))
        for body in "ab":
            own_outbox.send("orders", body)
    assert caplog.text.count("is inside atomic('other')") == warnings
    assert caplog.text.count(f"outbox.send at {__file__}:") == warnings
    assert OutboxMessage.objects.count() == 2


def test_send_adds_no_commit_hook_without_a_relay():
    with transaction.atomic():
        outbox.send("orders", "a")
        assert connection.run_on_commit == []


@pytest.mark.django_db(transaction=True, databases=["default", "other"])
def test_migrations_match_the_models():
    call_command("makemigrations", "--check", "--dry-run")


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (None, "needs the URL"),
        ({"URL": "vm://a", "RETENTION": 1}, "unknown key 'RETENTION'"),
        ({"URL": "ftp://a"}, r'\["URL"\]'),
        ({"URL": "vm://a", "DATABASE": "typo"}, "not in DATABASES"),
        ({"URL": "vm://a", "DATABASE": {"NAME": "shop"}}, r'\["DATABASE"\] must be a key of DATABASES'),
        ({"URL": "vm://a", "INBOX_RETENTION": 0}, r'\["INBOX_RETENTION"\].*more than 0'),
        ({"URL": "vm://a", "OPTIONS": None}, r'\["OPTIONS"\] must be a dict'),
        ({"URL": "vm://a", "OPTIONS": {"pasword": "x"}}, r'\["OPTIONS"\].*pasword'),
        ({"URL": "vm://a", "RELAY": "fast"}, r'\["RELAY"\] must be a dict'),
        ({"URL": "vm://a", "RELAY": {"lease": -1}}, r'\["RELAY"\].*lease'),
        ({"URL": "vm://a", "RELAY": {"order": "none"}}, r'\["RELAY"\].*order'),
        ({"URL": "vm://a", "MIDDLEWARE": "shop.audit"}, r'\["MIDDLEWARE"\] must be a list'),
        ({"URL": "vm://a", "MIDDLEWARE": ["shop.typo"]}, r'\["MIDDLEWARE"\].*typo'),
        ({"URL": "vm://a", "MIDDLEWARE": ["os.path.basename"]}, r'\["MIDDLEWARE"\].*call_next'),
        ({"URL": "vm://a", "MIDDLEWARE": ["asyncio.sleep"]}, r'\["MIDDLEWARE"\].*is async'),
        ({"URL": "vm://a", "OBSERVERS": ["typo"]}, r'\["OBSERVERS"\].*typo'),
        ({"URL": "vm://a", "OBSERVERS": [5]}, r'\["OBSERVERS"\].*must be a function'),
    ],
)
def test_invalid_setting_fails_the_system_check(settings, value, text):
    settings.JMSISH = value
    with pytest.raises(CommandError, match=text):
        call_command("check")


@pytest.mark.parametrize(("label", "text"), [("typo", "No installed app"), ("jmsish", "no jmsish.Listeners")])
def test_worker_command_refuses_an_application_without_listeners(label, text):
    with pytest.raises(CommandError, match=text):
        call_command("jmsish_worker", label)


@pytest.mark.parametrize("only", ["typo", ["orders", "typo"]])
def test_worker_command_refuses_an_unknown_destination(only):
    with pytest.raises(CommandError, match="no listener is on queue://typo; the worker listens on queue://orders"):
        call_command("jmsish_worker", only=only)


def test_worker_includes_a_subclass_of_listeners_but_no_other_worker(broker, monkeypatch, settings):
    class Audited(jmsish.Listeners):
        pass

    settings.JMSISH = {"URL": broker.url}
    candidates = {"audited": Audited(), "threaded": jmsish.Worker(broker.url), "aio": jmsish.aio.Worker(broker.url)}
    for name, each in candidates.items():
        each.listener(name)(lambda message: None)
        monkeypatch.setattr(f"shop.listeners.{name}", each, raising=False)
    with create_worker("shop") as worker:
        assert {each.destination.name for each in worker.health.listeners} == {"orders", "audited"}


@pytest.mark.django_db(transaction=True, databases="__all__")
def test_earlier_messages_failed_login_does_not_pause_a_bad_message(project, broker, tmp_path):
    worker = project.worker(broker.url)

    @worker.listener("orders", dead_letter_on=(DatabaseError,), max_pause=1)
    def handle(body: str):
        # Both use the database, because on MySQL a thread's first write opens two connections, which looks like a loss.
        Order.objects.create(total=None if body == "bad" else 1)
        # This thread has its own object for the connection.
        other = connections["other"]
        other.settings_dict = {**other.settings_dict, "NAME": str(tmp_path / "missing" / "db")}
        with suppress(DatabaseError):
            other.ensure_connection()

    publish(broker, "orders", "good", "bad")
    health = run_until(worker, 2)
    assert (health.processed, health.dead_lettered, health.paused) == (1, 1, 0)


def test_outbox_follows_validate_property_names(broker, settings):
    properties = {"x-request-id": "1"}
    with pytest.raises(ValueError, match="validate_property_names"):
        outbox.send("orders", "a", properties=properties)
    settings.JMSISH = {"URL": broker.url, "OPTIONS": {"validate_property_names": False}}
    outbox.send("orders", "a", properties=properties)
    outbox.send_many("orders", [b"b"], properties=properties)
    with outbox.relay():
        assert [each.properties["x-request-id"] for each in take(broker.url, "orders", 2)] == ["1", "1"]


def outer_middleware(context, call_next):
    context.state["seen"] = ["outer"]
    return call_next()


def test_setting_adds_middleware_in_order_and_observers(broker, settings):
    observed = []

    def inner_middleware(context, call_next):
        context.state["seen"].append("inner")
        return call_next()

    def observe(context, error):
        observed.append((context.state["seen"], error, Invoice.objects.count()))

    middleware = [f"{__name__}.outer_middleware", inner_middleware]
    settings.JMSISH = {"URL": broker.url, "MIDDLEWARE": middleware, "OBSERVERS": [observe]}
    with jmsish.JMSTemplate(broker.url) as jms:
        jms.send("orders", json={"id": Order.objects.create(total=5).id, "total": 5})
    run_until(create_worker(), 1)
    assert observed == [(["outer", "inner"], None, 1)]


def test_swallowed_model_error_does_not_acknowledge_a_rolled_back_message(project, broker):
    worker, taken = project.worker(broker.url), Order.objects.create(total=1)

    @worker.listener("orders", middleware=[outbox.inbox], max_attempts=1)
    def bill(order: str):
        Order.objects.create(total=2)
        with suppress(DatabaseError):
            Order.objects.create(id=taken.id, total=3)

    publish(broker, "orders", "a")
    assert (run_until(worker, 1).dead_lettered, Order.objects.count(), OutboxMessage.objects.count()) == (1, 1, 0)


def test_block_that_a_handler_leaves_open_does_not_acknowledge_an_uncommitted_message(project, broker):
    worker = project.worker(broker.url)

    @worker.listener("orders", middleware=[outbox.inbox], max_attempts=1)
    def bill(order: str, context):
        transaction.atomic().__enter__()
        project.add_effect(context, order)

    publish(broker, "orders", "a")
    assert (run_until(worker, 1).dead_lettered, project.effects) == (1, [])


def test_outer_transaction_stores_the_send_of_a_commit_hook_but_not_its_own(project, broker):
    def enclose(context, call_next):
        with transaction.atomic():
            call_next()
            context.send("audit", "a")

    project.pretend_relay()
    worker = project.worker(broker.url)

    @worker.listener("orders", middleware=[enclose, project.inbox])
    def bill(order: str, context):
        transaction.on_commit(lambda: context.send("receipts", order))

    publish(broker, "orders", "a")
    run_until(worker, 1)
    assert [row.destination for row in project.stored_rows()] == ["queue://receipts"]
    assert take_bodies(broker.url, "audit") == ["a"]


def test_commit_on_the_driver_inside_an_outer_transaction_is_dead_lettered_and_can_be_replayed(project, broker):
    def in_transaction(context, call_next):
        with transaction.atomic():
            return call_next()

    def create(commits):
        worker = project.worker(broker.url)

        @worker.listener("orders", middleware=[in_transaction, project.inbox], backoff=0)
        def load(order: str, context):
            project.add_effect(context, order)
            if commits:
                connection.connection.commit()

        return worker

    publish(broker, "orders", "a")
    assert (run_until(create(commits=True), 1).dead_lettered, project.effects) == (1, ["a"])
    publish(broker, "orders", *take(broker.url, "orders.dead"))
    assert (run_until(create(commits=False), 1).processed, project.effects) == (1, ["a", "a"])


def count_orders_in_handler(message):
    Order.objects.count()


def leave_the_database_alone(message):
    pass


@pytest.mark.parametrize(
    ("max_age", "has_pool", "handler", "is_slow"),
    [
        (0, False, count_orders_in_handler, connection.vendor != "sqlite"),
        (0, False, leave_the_database_alone, False),
        (0, True, count_orders_in_handler, False),
        (600, False, count_orders_in_handler, False),
        (None, False, count_orders_in_handler, False),
    ],
)
def test_connection_for_each_message_is_logged_once(
    project, broker, monkeypatch, caplog, max_age, has_pool, handler, is_slow
):
    if has_pool and not ON_POSTGRESQL:
        pytest.skip("Django has no pool")
    connection.close()
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", max_age)
    if has_pool:
        monkeypatch.setitem(connection.settings_dict["OPTIONS"], "pool", True)
    worker = project.worker(broker.url)
    worker.listener("orders", concurrency=2)(handler)
    publish(broker, "orders", *"abcd")
    try:
        run_until(worker, 4)
    finally:
        if has_pool:
            connection.close_pool()
    assert caplog.text.count("set CONN_MAX_AGE in DATABASES['default']") == is_slow


def test_connection_for_each_message_is_not_logged_in_the_harness(project, monkeypatch, caplog):
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", 0)
    with Harness() as harness:
        worker = project.worker(harness.url)
        worker.listener("orders")(count_orders_in_handler)
        with worker:
            harness.send("orders", "a")
            harness.wait_until_idle()
    assert (worker.health.processed, "CONN_MAX_AGE" in caplog.text) == (1, False)


if ON_POSTGRESQL:

    def test_tenant_that_outer_middleware_selects_keeps_its_own_records(project, broker):
        schema = '"50% :off ""Ltd"""'

        def select_tenant(context, call_next):
            project.execute(context, f"SET search_path TO {schema}")
            return call_next()

        project.execute(
            None, f"CREATE SCHEMA {schema} CREATE TABLE jmsish_inbox (LIKE public.jmsish_inbox INCLUDING ALL)"
        )
        project.execute(None, f"CREATE TABLE {schema}.jmsish_state (LIKE jmsish_state)")
        worker = project.worker(broker.url)
        worker.listener("orders", middleware=[select_tenant, project.inbox])(lambda message: None)
        publish(broker, "orders", "a", "a", message_id="ID:1")
        assert (run_until(worker, 2).skipped, InboxRecord.objects.count()) == (1, 0)

    @pytest.fixture
    def count_orders():
        """Return a function that scrapes a gauge with a query."""
        from prometheus_client import REGISTRY, Gauge

        gauge = Gauge("orders", "Orders.")
        gauge.set_function(Order.objects.count)
        with MonitoringServer("127.0.0.1:0") as server:
            yield lambda: scrape(server.url)["orders",]
        REGISTRY.unregister(gauge)

    def test_database_gauge_leaves_the_pool_to_the_application(count_orders, monkeypatch):
        connection.close()
        monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", 0)
        monkeypatch.setitem(connection.settings_dict["OPTIONS"], "pool", {"min_size": 1, "max_size": 1})
        try:
            assert [count_orders() for _ in range(5)] == [0] * 5
            assert Order.objects.count() == 0
        finally:
            connection.close()
            connection.close_pool()

    def test_database_gauge_survives_an_outage(count_orders, outage, monkeypatch):
        monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", 0)
        assert count_orders() == 0
        with outage():
            pass
        assert count_orders() == 0

    def test_relay_leaves_the_pool_to_the_application(project, broker, monkeypatch):
        connection.close()
        monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", 0)
        monkeypatch.setitem(connection.settings_dict["OPTIONS"], "pool", {"min_size": 1, "max_size": 1})
        try:
            outbox.send("orders", "a")  # keeps the pool's only connection
            with project.relay(broker.url):
                assert take_bodies(broker.url, "orders") == ["a"]
        finally:
            connection.close()
            connection.close_pool()

    def test_pool_that_is_too_small_is_warned_of_and_reported(project, broker, monkeypatch, caplog):
        connection.close()
        monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", 0)
        monkeypatch.setitem(connection.settings_dict["OPTIONS"], "pool", {"min_size": 1, "max_size": 1})
        worker = project.worker(
            f"{broker.url}?jms.connectTimeout=60000&jms.requestTimeout=60000&jms.closeTimeout=60000"
        )
        worker._settings.timeout = 0.2
        worker.listener("orders", middleware=[project.inbox], concurrency=2)(lambda message: None)
        try:
            connection.ensure_connection()  # keeps the pool's only connection
            with worker:
                assert "has concurrency=2, but the database pool has only 1" in caplog.text
                publish(broker, "orders", "a")
                wait_for(lambda: "no connection in the database pool has been free" in (worker.health.problem or ""))
                connection.close()
                wait_for(lambda: worker.health.processed)
        finally:
            connection.close()
            connection.close_pool()

    def test_handlers_without_the_inbox_survive_an_outage(project, broker, outage):
        worker, has_connected = project.worker(broker.url), threading.Event()

        @worker.listener("orders", max_attempts=1, backoff=0.01)
        def store(total: str):
            Order.objects.create(total=total)
            has_connected.set()

        with worker:
            publish(broker, "orders", "0")
            wait_for(has_connected.is_set)
            with outage():
                publish(broker, "orders", *map(str, range(1, 21)))
                wait_for(lambda: worker.health.problem)
            wait_for(lambda: worker.health.processed == 21)
        assert (worker.health.dead_lettered, Order.objects.count()) == (0, 21)
