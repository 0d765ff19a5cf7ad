"""The harness's fixtures and the mark `jms_faults`, in a user's test run."""

import re
import shutil

import pytest

from tests.support.docs.pages import PYTEST, ROOT, code_blocks, read, run_python

pytest_plugins = ["pytester"]
GUIDE = "docs/how-to/testing.md"


@pytest.fixture
def run(pytester, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")

    def run(source, *arguments):
        pytester.makepyfile("import pytest, jmsish\n" + source)
        options = ["-p", "jmsish.pytest_plugin", "--strict-markers", "-W", "ignore::pytest.PytestAssertRewriteWarning"]
        return pytester.runpytest_inprocess(*options, "-rs", "--tb=short", *arguments)

    return run


MISTAKES = """
from sqlalchemy import create_engine, text
from jmsish.contrib.sqlalchemy import Outbox

pytestmark = [pytest.mark.jms_faults, pytest.mark.parametrize("version", ["wrong", "right"])]

@pytest.fixture
def engine(tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    Outbox(engine).create_tables()
    yield engine
    engine.dispose()

def place_order(harness, *parts):
    harness.start(*parts)
    harness.send("orders", json={"id": 7})
    harness.wait_until_idle()

def test_charge(jms_harness, version):
    worker, charges = jmsish.Worker(), {}

    @worker.listener("orders")
    def charge(order: dict):
        charges.setdefault(order["id"] if version == "right" else object(), order["id"])

    place_order(jms_harness, worker)
    assert list(charges.values()) == [7]

def test_write(jms_harness, engine, version):
    worker = jmsish.Worker()
    with engine.begin() as db:
        db.execute(text("CREATE TABLE invoices (id INTEGER)"))

    @worker.listener("orders", middleware=[Outbox(engine).inbox] if version == "right" else [])
    def write(order: dict, context):
        with engine.begin() as own:
            context.state.get("db", own).execute(text("INSERT INTO invoices VALUES (:id)"), order)

    place_order(jms_harness, worker)
    with engine.connect() as db:
        assert list(db.scalars(text("SELECT id FROM invoices"))) == [7]

@pytest.mark.jms_faults("before_commit", "after_commit")  # a transaction alone does not recognise a duplicate
def test_send(jms_harness, version):
    worker, template = jmsish.Worker(), jmsish.JMSTemplate()

    @worker.listener("orders")
    def forward(order: dict, context):
        (context if version == "right" else template).send("invoices", json=order)

    place_order(jms_harness, worker, template)
    assert len(jms_harness.sent("invoices")) == 1

def test_send_once(jms_harness, engine, version):
    worker, template, outbox = jmsish.Worker(), jmsish.JMSTemplate(), Outbox(engine)

    @worker.listener("orders", middleware=[outbox.inbox] if version == "right" else [])
    def forward(order: dict, context):
        (context if version == "right" else template).send("invoices", json=order)

    place_order(jms_harness, worker, template, outbox.relay())
    assert len(jms_harness.sent("invoices")) == 1
"""


def test_mark_fails_three_mistakes_and_passes_their_repairs(run, shop):
    result = run(MISTAKES)
    failed = {report.head_line.replace("wrong", "").replace("-", "") for report in result.reprec.getfailures()}
    assert failed == {
        *("test_charge[before_commit]", "test_charge[duplicate]"),
        *("test_write[before_commit]", "test_write[duplicate]"),
        "test_send[before_commit]",
        *("test_send_once[before_commit]", "test_send_once[duplicate]"),
    }
    result.assert_outcomes(passed=23, failed=7)
    result.stdout.fnmatch_lines(
        [
            "*- jmsish timeline -*",
            "Fault before_commit: the connection is lost*.",
            "*0 s  message 1 is sent to queue://orders",
            "*message 1 is delivered from queue://orders",
            "*message 1 is handled by *charge, attempt 1",
            "*FAULT: the connection is lost before the commit of message 1",
            "*message 1 is redelivered from queue://orders",
            "*message 1 is handled by *charge, attempt 1",
            "*the broker applies the commit of message 1",
        ]
    )


def test_tutorial_catches_the_double_charge_and_repairs_it(run, pytester):
    page = "docs/tutorial/testing.md"
    billing, first_test, repair, second_test = code_blocks(page, "python")
    pytester.makepyfile(billing=billing)
    output = run(first_test, "-v").stdout.str()
    shown = "".join(code_blocks(page, "text")).replace("test_billing.py", "").splitlines()
    assert [line for line in shown if line not in output] == []

    pytester.makepyfile(billing="".join([*billing.splitlines(keepends=True)[:-1], repair]))
    run(first_test + second_test).assert_outcomes(passed=5)


def test_named_faults_run_beside_none_and_are_skipped_if_they_never_happen(run):
    source = """
@pytest.mark.jms_faults("after_commit", "duplicate")
def test_send(jms_harness):
    jms_harness.send("orders", "a")

@pytest.mark.jms_faults("duplicate")
def test_failure_is_not_hidden(jms_harness):
    assert False
"""
    result = run(source)
    result.assert_outcomes(passed=2, skipped=1, failed=2)
    result.stdout.fnmatch_lines(["SKIPPED*the fault after_commit never happened: no worker finished a message"])


def test_mark_gives_the_faults_to_own_consumers_or_names_that_option(run):
    source = """
def charge(harness):
    with jmsish.connect(f"failover:({harness.url})") as connection:
        charges = []
        connection.create_session().create_consumer("orders").listener = charges.append
        harness.send("orders", "a")
        harness.wait_until_idle()
    assert len(charges) == 1

@pytest.mark.jms_faults("before_commit", sessions=True)
def test_with(jms_harness):
    charge(jms_harness)

@pytest.mark.jms_faults("before_commit")
def test_without(jms_harness):
    charge(jms_harness)
"""
    result = run(source)
    result.assert_outcomes(passed=2, failed=1, skipped=1, warnings=0)
    result.stdout.fnmatch_lines(["*_ test_with[[]before_commit] _*", "SKIPPED*never happened*sessions=True"])


def test_worker_fixture_keeps_the_options_of_the_url(run):
    source = """
pytestmark = pytest.mark.jms_broker(profile="rabbitmq")

def check(jms_worker, **options):
    worker = jmsish.Worker(**options)
    worker.listener("orders")(lambda message: None)
    with jms_worker(worker):
        return worker.health.healthy

def test_option_of_the_worker(jms_worker):
    assert check(jms_worker, declare=True)

class TestURL:
    @pytest.fixture
    def jms_url(self, jms_url):
        return jms_url + "?jms.declare=true&jms.validatePropertyNames=false"

    def test_options(self, jms_worker):
        assert check(jms_worker)
        assert not jms_worker(jmsish.Worker())._settings.target.options.validate_property_names

    @pytest.mark.jms_connection(declare=False)
    def test_mark_comes_first(self, jms_worker):
        assert not check(jms_worker)
"""
    run(source).assert_outcomes(passed=3)


def test_other_fixtures_share_the_broker_and_the_clock(run):
    source = """
@pytest.fixture
def worker():
    worker = jmsish.Worker()
    worker.listener("orders")(lambda message: None)
    yield worker
    assert worker.health.problem == "not running"

@pytest.mark.jms_connection(client_id="tester")
def test_shared(jms_session, jms_broker, jms_worker, jms_harness, worker):
    assert jms_broker is jms_harness.broker
    jms_harness.send("other", "a")
    jms_harness.advance(86400)
    jms_session.create_producer("orders").send("a", delivery_delay=60)
    with jms_worker(worker):
        jms_harness.advance(59)
        assert worker.health.processed == 0
        jms_harness.advance(1)
        assert worker.health.processed == 1

@pytest.mark.jms_broker(profile="rabbitmq")
@pytest.mark.jms_connection(declare=True)
def test_marks(jms_harness, worker):
    jms_harness.start(worker)
    jms_harness.send("other", "a")
    assert worker.health.healthy and not worker.health.transactional

shared = jmsish.Worker()
shared.listener("orders")(lambda message: None)

def test_worker_without_backoff(jms_harness, jms_worker):
    jms_harness.start(jms_worker(shared))

def test_worker_is_restored():
    assert "JMSISH_URL" in repr(shared)

def test_real_time_without_a_harness(jms_session):
    jms_session.create_producer("orders").send("a", delivery_delay=0.01)
    assert jms_session.create_consumer("orders").receive(timeout=60)
"""
    run(source).assert_outcomes(passed=5)


@pytest.mark.parametrize(
    "source, error",
    [
        ("@pytest.mark.jms_faults('crash')\ndef test(jms_harness): pass", "*takes 'none', *not 'crash'"),
        ("@pytest.mark.jms_faults(at='none')\ndef test(jms_harness): pass", "*takes 'none', *not 'at='"),
        ("@pytest.mark.jms_faults\ndef test(jms_broker): pass", "*has no effect: add jms_harness*"),
        ("@pytest.fixture\ndef jms_broker(): pass\ndef test(jms_harness): pass", "*needs its own jms_broker*"),
    ],
)
def test_mistake_is_explained(run, source, error):
    result = run(source)
    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines([error])


@pytest.mark.parametrize("plugin, mark", [("pytest_asyncio.plugin", "asyncio"), ("anyio.pytest_plugin", "anyio")])
def test_async_fixture(run, plugin, mark):
    pytest.importorskip(plugin)
    source = f"""
@pytest.fixture
def anyio_backend():
    return "asyncio"

@pytest.mark.{mark}
@pytest.mark.jms_faults
async def test_once(jms_aio_harness):
    worker, calls = jmsish.aio.Worker(), []

    @worker.listener("orders")
    async def handle(message):
        calls.append(message.body)

    await jms_aio_harness.start(worker)
    await jms_aio_harness.send("orders", "a")
    await jms_aio_harness.wait_until_idle()
    assert calls == ["a"]
"""
    options = ["-o", "asyncio_default_fixture_loop_scope=function"] if mark == "asyncio" else []
    run(source, "-p", plugin, *options).assert_outcomes(passed=2, failed=2)


@pytest.mark.parametrize("plugin, mark", [("pytest_asyncio.plugin", "asyncio"), ("anyio.pytest_plugin", "anyio")])
def test_async_worker_stops_before_other_fixtures_are_torn_down(run, monkeypatch, plugin, mark):
    pytest.importorskip(plugin)
    monkeypatch.setattr("jmsish.testing.harness._TEARDOWN_SECONDS", 60)  # for a slow machine
    source = f"""
events = []

@pytest.fixture
def anyio_backend():
    return "asyncio"

@pytest.fixture
def bank():
    yield
    events.append("torn down")

@pytest.mark.{mark}
async def test_short_list_waits(jms_aio_harness, bank):
    worker = jmsish.aio.Worker()

    @worker.listener("orders", list_size=10, list_wait=5)
    async def handle(orders: list[str]):
        events.append("handled")

    await jms_aio_harness.start(worker)
    await jms_aio_harness.send("orders", "a")
    await jms_aio_harness.wait_until_idle()
    assert events == []

def test_order_of_events():
    assert events == ["handled", "torn down"]
"""
    options = ["-o", "asyncio_default_fixture_loop_scope=function"] if mark == "asyncio" else []
    run(source, "-p", plugin, *options).assert_outcomes(passed=2)


def test_session_of_an_async_test_meets_no_fault(run):
    pytest.importorskip("pytest_asyncio")
    source = """
@pytest.mark.asyncio
@pytest.mark.jms_faults("before_commit", sessions=True)
async def test_own(jms_aio_harness, jms_aio_template, jms_aio_transacted_session):
    await jms_aio_template.send("orders", "a")
    await (await jms_aio_transacted_session.create_consumer("orders")).receive()
    await jms_aio_transacted_session.commit()
"""
    options = ["-p", "pytest_asyncio.plugin", "-o", "asyncio_default_fixture_loop_scope=function"]
    run(source, *options).assert_outcomes(passed=1, skipped=1)


@pytest.mark.parametrize("of_test, of_fixtures", [("function", "session"), ("session", "function")])
def test_mismatched_loop_scopes_are_named_where_they_matter(run, of_test, of_fixtures):
    pytest.importorskip("pytest_asyncio")
    source = f"""
pytestmark = pytest.mark.asyncio(loop_scope="{of_test}")

async def start(harness, api):
    worker = api.Worker()
    worker.listener("orders")(lambda message: None)
    await harness.start(worker)

@pytest.fixture
async def started(jms_aio_harness):
    await start(jms_aio_harness, jmsish.aio)

async def test_async_worker(jms_aio_harness):
    await start(jms_aio_harness, jmsish.aio)

async def test_worker_of_a_fixture(jms_aio_harness, started):
    await jms_aio_harness.wait_until_idle()

async def test_session(jms_aio_session):
    await (await jms_aio_session.create_producer("orders")).send("a")

async def test_threaded_worker_works_on_any_loop(jms_aio_harness):
    await start(jms_aio_harness, jmsish)
    await jms_aio_harness.send("orders", "a")
    await jms_aio_harness.wait_until_idle()
"""
    options = ["-o", "asyncio_mode=auto", "-o", f"asyncio_default_fixture_loop_scope={of_fixtures}"]
    result = run(source, "-p", "pytest_asyncio.plugin", *options)
    result.assert_outcomes(passed=1, failed=3)
    for report in result.reprec.getfailures():
        assert "the same loop_scope" in report.longreprtext + str(report.sections)


def find_block(page, text):
    blocks = re.findall(r"```python\n(.*?)```", read(page), re.DOTALL)
    [block] = [each for each in blocks if text in each]
    return block


def test_fastapi_recipe(tmp_path):
    for name in "fastapi", "httpx2":
        pytest.importorskip(name)
    (tmp_path / "shop.py").write_text(find_block("docs/how-to/outbox.md", "FastAPI"))
    (tmp_path / "conftest.py").write_text(find_block(GUIDE, "import TestClient"))
    (tmp_path / "test_shop.py").write_text(find_block(GUIDE, "from shop import Order"))
    assert "4 passed" in run_python(*PYTEST, "--rootdir=.", "--confcutdir=.", cwd=tmp_path).stdout


def test_loop_recipe_passes_and_catches_both_kinds_of_repeat(run):
    recipe = "\n".join(find_block(GUIDE, text) for text in ("import threading", "def run_ledger", "def book(jms_"))
    run(recipe).assert_outcomes(passed=7)
    without_key = recipe.replace('setdefault(transfer["id"]', "setdefault(object()")
    run(without_key).assert_outcomes(passed=5, failed=2)
    other_session = recipe.replace("= session.create_producer", "= connection.create_session().create_producer")
    run(other_session).assert_outcomes(passed=6, failed=1)


DJANGO_MISTAKES = """
from unittest.mock import patch
from django.conf import settings
from django.db import connection, transaction
from django.test import SimpleTestCase, TestCase, TransactionTestCase
from jmsish import IllegalStateError
from jmsish.contrib.django import outbox, template
from jmsish.contrib.django.worker import create_empty_worker
from jmsish.testing import Harness
from shop.models import Order

class InMemory(SimpleTestCase):
    def test_relay_needs_a_file(self):
        with Harness() as harness, patch.dict(connection.settings_dict, NAME=":memory:"):
            self.assertRaisesRegex(IllegalStateError, "test.db", harness.start, outbox.relay())

class Mistakes(TestCase):
    def test_relay_needs_commits(self):
        with Harness() as harness, self.assertRaisesRegex(IllegalStateError, "TransactionTestCase"):
            harness.start(outbox.relay())

    def test_template_stays_redirected(self):
        with Harness() as harness:
            harness.start(template)
            with self.settings(JMSISH={**settings.JMSISH}):
                template.send("orders", "a")
            self.assertEqual(len(harness.sent("orders")), 1)

    def test_template_keeps_settings_that_name_the_harness(self):
        with Harness() as harness, self.settings(JMSISH={"URL": harness.url, "OPTIONS": {"queue_prefix": "dev."}}):
            template.send("orders", "a")
            self.assertEqual(len(harness.sent("dev.orders")), 1)

    def test_template_follows_the_newest_harness(self):
        with Harness() as outer:
            template.send("orders", "a")
            with Harness(fault="duplicate") as inner:
                template.send("orders", "b")
                self.assertEqual(inner.broker.queue("orders").depth, 2)
            template.send("orders", "c")
            self.assertEqual([message.body for message in outer.sent("orders")], ["a", "c"])
        self.assertIn(settings.JMSISH["URL"], repr(template._find_template()))

class Inbox(TransactionTestCase):
    def test_commit_of_the_database_is_lost(self):
        worker, calls = create_empty_worker(), []

        @worker.listener("orders", middleware=[outbox.inbox], max_attempts=1, backoff=600)
        def place(message, context):
            Order.objects.create(total=5)
            context.send("placed", "a")
            calls.append(context.attempt)
            transaction.on_commit(lambda: calls.append("committed"))

        with Harness(fault="before_commit") as harness:
            harness.start(worker, outbox.relay())
            harness.send("orders", "a")
            harness.wait_until_idle()
        self.assertEqual((calls, Order.objects.count(), len(harness.sent("placed"))), ([1, 1, "committed"], 1, 1))
"""


def test_django_guide_with_both_test_runners(tmp_path, production, monkeypatch):
    monkeypatch.setenv("JMSISH_URL", production)
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE", raising=False)
    project = shutil.copytree(ROOT / "examples/applications/django_shop", tmp_path / "project")
    (project / "shop/test_mistakes.py").write_text(DJANGO_MISTAKES)
    assert "Ran 7 tests" in run_python("manage.py", "test", cwd=project).stderr

    (project / "test_guide.py").write_text(find_block(GUIDE, "django_db"))
    options = ["-p", "pytest_django.plugin", "--ds=settings", "--rootdir=.", "test_guide.py"]
    assert "4 passed" in run_python(*PYTEST, *options, cwd=project).stdout
