"""The manual's workers and the example shops on an empty RabbitMQ 4, with `jms.declare=true` in their URL."""

import os
import re
import subprocess
import sys
import uuid
from contextlib import contextmanager

import pytest

import jmsish
from tests.interop.brokers.rabbitmq import read_recommended_policy
from tests.interop.loss.declaring_shop import DeclaringShop
from tests.interop.support import TIMEOUT, on_brokers
from tests.support.app import run_until, take, take_bodies, wait_for
from tests.support.docs.pages import CHECK_WEB_GUIDE, PYTEST, ROOT, code_blocks, run_python
from tests.support.monitoring import probes, report
from tests.support.platforms import PythonProcess
from tests.support.supervised_shop import run_with_kills

pytestmark = on_brokers("rabbitmq")

RABBITMQ_PAGE = "docs/brokers/rabbitmq.md"
APPLICATIONS = ROOT / "examples" / "applications"
MANAGE = APPLICATIONS / "django_shop" / "manage.py"
POST_ORDER = """
from django.test import Client
Client(SERVER_NAME="localhost").post("/orders", {"total": 25}, content_type="application/json")
"""

# The pages inspect their embedded broker to see that they are done. This one looks at RabbitMQ instead.
STAND_IN = """
import contextlib, types, jmsish
from tests.support.app import take, wait_for

class RabbitMQ(contextlib.nullcontext):
    url = {url!r}
    start = stop = __enter__ = lambda self: self

    def queue(self, name):
        taken = []

        def wait_for_depth(depth):
            taken.extend(take(self.url, name, depth)) if depth else wait_for(lambda: worker.health.processed == 6)

        return types.SimpleNamespace(wait_for_depth=wait_for_depth, messages=lambda: taken)

    declare_queue = queue

jmsish.EmbeddedBroker = RabbitMQ
"""


@pytest.fixture
def vhost(server):
    """An empty virtual host."""
    name = uuid.uuid4().hex
    server.manage("PUT", f"vhosts/{name}", {})
    yield name
    server.manage("DELETE", f"vhosts/{name}")


@pytest.fixture
def url(server, vhost):
    return f"{server.url}?jms.declare=true&jms.vhost={vhost}"


def find_blocks(page, text):
    blocks = [block for block in code_blocks(page, "python") if text in block]
    assert blocks, f"{page} has no block with {text!r}"
    return "\n".join(blocks)


def test_readme_worker(server, vhost, url, tmp_path):
    (tmp_path / "billing.py").write_text(find_blocks("README.md", "def bill("), "utf-8")
    command = ["-m", "jmsish", "worker", "billing", "--http", "127.0.0.1:0"]
    with running(command, tmp_path, url) as monitoring, jmsish.JMSTemplate(url) as jms:
        jms.send("orders", json={"id": 7})
        assert take(url, "invoices")[0].json() == {"order": 7}
        wait_for(lambda: report(monitoring)["workers"][0]["listeners"][0]["processed"] == 1)
    assert sorted(server.list_queues(vhost)) == ["invoices", "orders", "orders.dead"]


def load_worker(source, url):
    """Return the worker that a page's block defines. The block itself must ask for `declare`."""
    names = {"jmsish": jmsish}
    exec(source.replace('"amqp://localhost"', repr(url.replace("jms.declare=true&", ""))), names)
    return names["worker"]


@pytest.fixture
def dead_letter_policy(server, vhost):
    """The page's `DLQ` and policy, and a queue `orders` with RabbitMQ's default delivery limit."""
    server.manage("PUT", f"policies/{vhost}/dead-letters", read_recommended_policy())
    server.declare_queue("DLQ", vhost=vhost, queue_type="quorum", delivery_limit=-1)
    server.declare_queue("orders", vhost=vhost, queue_type="quorum")


def test_subscription_to_an_own_exchange(server, vhost, url):
    server.manage("PUT", f"exchanges/{vhost}/billing", {"type": "topic"})
    worker, archived = jmsish.Worker(url), []

    @worker.listener(jmsish.Topic("/exchanges/billing/invoice.*"), subscription="archive", durable=True, shared=True)
    def archive(message):
        archived.append((message.annotations["x-routing-key"], message.body))

    with worker:
        pass  # The subscription keeps what is published after this stop.
    with jmsish.JMSTemplate(url) as jms:
        with pytest.raises(jmsish.SendRejectedError):  # only the topic's key is bound
            jms.send("/exchanges/billing/refund.paid", "6")
        jms.send("/exchanges/billing/invoice.paid", "7")
    run_until(worker, processed=1)
    assert archived == [("invoice.paid", "7")]


@pytest.mark.usefixtures("dead_letter_policy")
def test_policy_replaces_the_routing_key_for_a_queues_own_dead_letter_exchange(server, vhost, url):
    """The page therefore tells users to leave such a queue out."""
    with jmsish.JMSTemplate(url) as jms:
        jms.declare_exchange("failures", "fanout")
        jms.declare_queue("failed")
        jms.bind_queue("failed", "failures")
        server.declare_queue("payments", vhost=vhost, dead_letter_exchange="failures", message_ttl=0)
        jms.send("payments", "late")
    assert take(url, "failed")[0].annotations["x-routing-key"] == "DLQ"


@pytest.mark.usefixtures("dead_letter_policy")
def test_rejected_message_goes_to_the_dead_letter_exchange(url):
    with jmsish.connect(url) as connection:
        sender = connection.create_session().create_producer()
        names = {"connection": connection, "sender": sender, "AcknowledgeMode": jmsish.AcknowledgeMode}
        exec(find_blocks("docs/how-to/receiving.md", "JMS_AMQP_ACK_TYPE"), names)
        assert take_bodies(url, "DLQ") == ["sofa"]
        assert connection.create_session().create_consumer("orders").receive_no_wait() is None


@pytest.mark.usefixtures("dead_letter_policy")
@pytest.mark.parametrize("has_limit", [True, False])
def test_listener_on_dlq_needs_its_high_limit(url, has_limit, capsys):
    with jmsish.connect(url) as connection:
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
        session.create_producer("orders").send("sofa")
        consumer = session.create_consumer("orders")
        for _ in range(21):
            assert consumer.receive(timeout=TIMEOUT).body == "sofa"
            session.recover()
    source = find_blocks(RABBITMQ_PAGE, "def report(")
    if has_limit:
        run_until(load_worker(source, url), processed=1)
    else:
        run_until(load_worker(source.replace(", max_deliveries=100", ""), url), dead_lettered=1)
    assert capsys.readouterr().out == ("RabbitMQ gave up on sofa\n" if has_limit else "")


@pytest.mark.extended
@pytest.mark.parametrize("page", ["celery", "ordering", "outbox"])
def test_guide_that_runs_a_worker(url, tmp_path, page):
    source = find_blocks(f"docs/how-to/{page}.md", "")
    source = re.sub(r", delivery_delay=[\d.]+", "", source)  # RabbitMQ refuses it
    run_python("-c", STAND_IN.format(url=url) + source, cwd=tmp_path)


@pytest.mark.extended
def test_guide_that_tests_a_worker(url):
    source = STAND_IN.format(url=url) + find_blocks("docs/how-to/web-applications.md", "get_price") + CHECK_WEB_GUIDE
    run_python("-c", f"{source}\nwith jmsish.JMSTemplate(RabbitMQ.url) as jms:\n    test_get_price(RabbitMQ.url, jms)")


@pytest.mark.extended
def test_portable_test_of_the_testing_guide(url, tmp_path, monkeypatch):
    monkeypatch.setenv("TEST_BROKER_URL", url)
    (tmp_path / "test_page.py").write_text(find_blocks("docs/how-to/testing.md", ""), "utf-8")
    assert "1 passed" in run_python(*PYTEST, "--rootdir=.", "-k", "any_broker", cwd=tmp_path).stdout


@pytest.mark.extended
@pytest.mark.parametrize(
    ("page", "variable", "destination", "options"),
    [
        ("worker", "worker", "orders", {"json": {"id": 7, "lines": ["lamp"]}}),
        ("worker", "create_worker", "events", {"json": {}, "type": "order.placed"}),
        ("worker", "shipping", "parcels", {"json": {}}),
        ("retries", "worker", "payments", {"json": {"amount": 1}}),
        ("events", "mail", "topic://order-events", {"json": {}}),
    ],
)
def test_guide_that_defines_a_worker(url, tmp_path, page, variable, destination, options):
    blocks = find_blocks(f"docs/how-to/{page}.md", "mail = " if page == "events" else "Worker(")
    source = "import jmsish\n" + blocks.replace('"amqp://localhost"', repr(url))
    (tmp_path / "guide.py").write_text(source, "utf-8")
    command = ["-m", "jmsish", "worker", f"guide:{variable}", "--http", "127.0.0.1:0"]
    with running(command, tmp_path, url) as monitoring, jmsish.JMSTemplate(url) as jms:
        wait_for(lambda: probes(monitoring) == (200, 200))
        jms.send(destination, **options)
        wait_for(lambda: sum(each["processed"] for each in report(monitoring)["workers"][0]["listeners"]) == 1)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("preparations", "service"),
    [
        ([["-m", "sqlalchemy_shop", "25"]], ["-m", "jmsish", "worker", "sqlalchemy_shop", "sqlalchemy_shop:relay"]),
        ([[MANAGE, "migrate"], [MANAGE, "shell", "-c", POST_ORDER]], [MANAGE, "jmsish_worker", "--relay"]),
    ],
    ids=["sqlalchemy", "django"],
)
def test_example_shop(url, tmp_path, preparations, service):
    for arguments in preparations:
        subprocess.run([sys.executable, *arguments], check=True, cwd=tmp_path, env=environment(url))
    with running([*service, "--http", "127.0.0.1:0"], tmp_path, url) as monitoring:
        wait_for(lambda: [relay["sent"] for relay in report(monitoring)["relays"]] == [2])
        assert take(url.replace("declare=true", "declare=false"), "invoices")[0].json() == {"order": 1}


def environment(url):
    return os.environ | {"PYTHONPATH": os.pathsep.join([str(ROOT), str(APPLICATIONS)]), "JMSISH_URL": url}


@contextmanager
def running(arguments, folder, url):
    """Run a service, and yield the URL of its monitoring server."""
    process = PythonProcess(arguments, stderr=subprocess.PIPE, text=True, cwd=folder, env=environment(url))
    try:
        yield next(line for line in process.stderr if "monitoring on" in line).split()[-1]
    finally:
        process.terminate()
        process.communicate(timeout=TIMEOUT)
    assert process.returncode == 0


@pytest.mark.extended
@pytest.mark.timeout(1000)
def test_two_workers_and_their_waiting_retries_survive_restarts(server, vhost):
    with DeclaringShop(f"{server.url}?jms.vhost={vhost}", "shop") as shop:
        shop.interrupt(server.restart)
        shop.interrupt(lambda: (server.kill(), server.start()))
        shop.check()


@pytest.mark.extended
def test_inbox_and_outbox_survive_killed_processes(url, tmp_path):
    run_with_kills(tmp_path, url, kills=6)
