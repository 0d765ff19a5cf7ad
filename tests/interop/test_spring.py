"""The recipes of the guide "Work with Spring JMS", with real Spring on Artemis, over the core protocol and AMQP."""

import subprocess
from contextlib import contextmanager
from dataclasses import dataclass
from decimal import Decimal

import pytest

import jmsish
from tests.interop import fetch
from tests.interop.brokers import Artemis
from tests.interop.support import PEERS, TIMEOUT, drain_queue, wait_until
from tests.support.cli.subscriptions import unique

pytestmark = [pytest.mark.extended, pytest.mark.xdist_group("artemis")]
AMOUNT = Decimal("12345678901234567.89")
either_first = pytest.mark.parametrize("first", ["python", "java"])


@dataclass
class Order:
    id: int
    amount: Decimal


@dataclass
class Spring:
    process: subprocess.Popen
    is_core: bool
    requests: str

    def ask(self, *words):
        print(*words, file=self.process.stdin, flush=True)
        return self.process.stdout.readline().strip()

    def do(self, *words):
        assert self.ask(*words) == "done"


@contextmanager
def run_spring(server, scheme):
    requests = unique("quotes")
    command = [*fetch.JAVA, "-cp", fetch.spring(PEERS / "SpringPeer.java"), "SpringPeer"]
    command += [f"{scheme}://127.0.0.1:{server.port}", requests]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield Spring(process, scheme == "tcp", requests)
        finally:
            process.kill()


@pytest.fixture(scope="module", params=["tcp", "amqp"], ids=["core", "amqp"])
def spring(request, get_server):
    with run_spring(get_server("artemis"), request.param) as spring:
        yield spring


@pytest.fixture
def jms(artemis):
    with jmsish.JMSTemplate(artemis) as jms:
        yield jms


def test_spring_reads_json_only_with_its_type(spring, jms):
    queue = unique("orders")
    jms.send(queue, json=Order(7, AMOUNT), properties={"_type": "Order"})
    assert spring.ask("receive", queue) == f"Order[id=7, amount={AMOUNT}]"
    jms.send(queue, json=Order(7, AMOUNT))
    assert "Could not find type id property" in spring.ask("receive", queue)


def test_each_type_reaches_its_listener(spring, artemis, jms):
    queue = unique("orders")
    worker = jmsish.Worker(artemis)
    handled = {}

    @worker.listener(queue, selector="_type = 'Order'")
    def bill(order: Order):
        handled["order"] = order

    @worker.listener(queue, selector="_type = 'Refund'")
    def refund(refund: dict):
        handled["refund"] = refund

    @worker.listener(queue, selector="_type IS NULL OR _type NOT IN ('Order', 'Refund')")
    def refuse(message: jmsish.Message):
        raise jmsish.DeadLetter("unknown type")

    with worker:
        spring.do("order", queue)
        spring.do("refund", queue)
        jms.send(queue, "untyped")
        wait_until(lambda: (worker.health.processed, worker.health.dead_lettered) == (2, 1), "all three")
    assert handled == {"order": Order(7, AMOUNT), "refund": {"id": 8}}


def test_worker_answers_spring(spring, artemis):
    queue = unique("quotes")
    worker = jmsish.Worker(artemis)

    @worker.listener(queue)
    def quote(order: Order):
        return jmsish.TextMessage.from_json({"id": order.id, "total": order.amount}, properties={"_type": "Invoice"})

    with worker:
        assert spring.ask("request", queue) == f"Invoice[id=7, total={AMOUNT}]"


def test_spring_answers_a_template(spring, jms):
    reply = jms.request(spring.requests, json=Order(7, Decimal(5)), properties={"_type": "Order"}, timeout=TIMEOUT)
    assert (reply.properties["_type"], reply.json()) == ("Invoice", {"id": 7, "total": 5})


def check_sharing(url, spring, first, topic, name, source, **options):
    """Check that both sides divide the events, and that the subscription outlives them."""
    results = unique("results")

    def handle(order: Order, context):
        context.send(results, "python")

    def create_worker():
        worker = jmsish.Worker(url)
        worker.listener(source, concurrency=2, **options)(handle)
        return worker

    if first == "java":
        spring.do("subscribe", topic, name, results)
    with create_worker():
        if first == "python":
            spring.do("subscribe", topic, name, results)
        for _ in range(12):
            spring.do("publish", topic)
        handlers = drain_queue(url, results, 12)
        spring.do("leave", topic)
    handlers += drain_queue(url, results)
    assert (len(handlers), set(handlers)) == (12, {"java", "python"})
    spring.do("publish", topic)
    with create_worker():
        assert drain_queue(url, results, 1) == ["python"]


@either_first
@pytest.mark.parametrize("prefix", ["billing", "mail.orders"])
def test_subscription_is_shared(spring, artemis, first, prefix):
    topic = unique("news")
    name = unique(prefix)
    if spring.is_core:
        escaped = name.replace(".", r"\.")
        check_sharing(artemis, spring, first, topic, name, f"topic://{topic}::{escaped}")
    else:
        options = {"subscription": name, "durable": True, "shared": True}
        check_sharing(artemis, spring, first, topic, name, f"topic://{topic}", **options)


class CoreNamingArtemis(Artemis):
    def configure(self):
        super().configure()
        setting = "<amqp-use-core-subscription-naming>true</amqp-use-core-subscription-naming>"
        config = self.folder / "instance/etc/broker.xml"
        config.write_text(config.read_text().replace("<acceptors>", setting + "<acceptors>"))


@pytest.fixture(scope="module")
def core_naming(tmp_path_factory):
    with CoreNamingArtemis(tmp_path_factory.mktemp("naming")) as server, run_spring(server, "tcp") as spring:
        yield server.url, spring


@either_first
def test_core_subscription_naming_lets_an_ordinary_listener_share(core_naming, first):
    topic = unique("news")
    name = unique("mail.orders")
    check_sharing(*core_naming, first, topic, name, f"topic://{topic}", subscription=name, durable=True, shared=True)
