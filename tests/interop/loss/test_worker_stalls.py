"""One message does not stop the others on Artemis."""

import itertools
import threading
from collections import Counter
from queue import SimpleQueue

import pytest

import jmsish
import jmsish.app.aio.worker.unit
from jmsish.app.read_ahead import GroupReadAhead
from tests.interop.brokers.artemis import Artemis
from tests.interop.loss.test_worker_causes import Flow, numbers
from tests.interop.support import TIMEOUT, drain_queue, on_brokers
from tests.support.app import take, wait_for

CUSTOMERS = [str(number) for number in range(40)]


class Shop:
    """Eight units, one of which gets stuck on the message "stuck"."""

    def __init__(self, server, app, jms, way, **options):
        self.queue, self.jms, self.worker = server.create_queue(), jms, app.Worker(server.url)
        self.handled, self.is_stuck, self.may_end = [], threading.Event(), threading.Event()

        @self.worker.listener(self.queue, concurrency=8, backoff=0.01, max_backoff=0.05, **options)
        def handle(body: str):
            if body == "stuck" and not self.may_end.is_set():
                self.is_stuck.set()
                if way == "failing":
                    raise jmsish.DependencyDown
                self.may_end.wait(2 * TIMEOUT)
            self.handled.append(body)

    def send(self, body, group=None):
        self.jms.send(self.queue, body, properties={"JMSXGroupID": group} if group else None)

    def get_stuck(self):
        self.send("stuck", CUSTOMERS[0])
        assert self.is_stuck.wait(TIMEOUT)

    def count(self, prefix):
        return sum(body.startswith(prefix) for body in self.handled[:])


@pytest.fixture
def open_shop(server, app):
    shops = []

    def open_shop(way="slow", **options):
        shops.append(shop := Shop(server, app, jms, way, **options))
        shop.worker.start()
        return shop

    with jmsish.JMSTemplate(server.url) as jms:
        yield open_shop
        for shop in shops:
            shop.may_end.set()
            shop.worker.stop()


@on_brokers("artemis")
@pytest.mark.parametrize("is_mixed", [False, True])
@pytest.mark.parametrize(("way", "options"), [("slow", {}), ("failing", {}), ("slow", {"batch_size": "auto"})])
def test_other_groups_go_on_beside_a_stuck_message(open_shop, way, options, is_mixed):
    shop = open_shop(way, **options)
    for customer in CUSTOMERS:
        shop.send("earlier", customer)
        if is_mixed:
            shop.send("earlier")
    wait_for(lambda: shop.count("earlier") == 40 * (1 + is_mixed))
    shop.get_stuck()
    for turn in range(2):
        for customer in CUSTOMERS:
            shop.send(f"later {customer} {turn}", customer)
            for _ in range(3 * is_mixed):
                shop.send("ungrouped")
    # The stuck unit has at most 16 of the groups, or its room would fill up. It may also hold one ungrouped message.
    wait_for(lambda: shop.count("later") >= 48 and shop.count("ungrouped") >= 239 * is_mixed)
    shop.may_end.set()
    wait_for(lambda: shop.count("later") == 80 and shop.count("ungrouped") == 240 * is_mixed)
    later = [body.split()[1:] for body in shop.handled if body.startswith("later")]
    assert all([turn for each, turn in later if each == customer] == ["0", "1"] for customer in CUSTOMERS)


@on_brokers("artemis")
@pytest.mark.parametrize("earlier", [0, 40])
def test_ungrouped_messages_do_not_wait_in_the_room_for_groups(open_shop, earlier):
    shop = open_shop()
    for customer in CUSTOMERS[:earlier]:
        shop.send("earlier", customer)
    wait_for(lambda: shop.count("earlier") == earlier)
    shop.get_stuck()
    with shop.jms.transaction() as transaction:
        for _ in range(100):
            transaction.send(shop.queue, "ungrouped")
    # After a grouped message, a unit prefetches one, as it always has.
    wait_for(lambda: shop.count("ungrouped") >= 100 - bool(earlier))


@on_brokers("artemis")
def test_new_groups_are_not_tied_to_a_stuck_unit(open_shop, monkeypatch):
    """A request for room leaves no credit behind. It can catch a new group until its answer, so sends wait for that."""
    turns, requests = threading.Semaphore(0), SimpleQueue()

    def make_room(self, call=GroupReadAhead.make_room):
        if CUSTOMERS[0] in self._groups and turns.acquire(blocking=False):
            self._checks = 0  # On a quiet queue, only every tenth check would ask.
            call(self)
            requests.put((self._consumer.link, self._consumer.link.credit))

    monkeypatch.setattr(GroupReadAhead, "make_room", make_room)
    shop = open_shop()
    shop.get_stuck()
    for count, customer in enumerate(CUSTOMERS[1:], 1):
        turns.release()
        link, credit = requests.get(timeout=TIMEOUT)
        assert credit == 1
        wait_for(lambda link=link: link.credit == 0)
        shop.send("new", customer)
        wait_for(lambda count=count: shop.count("new") == count)


@on_brokers("artemis")
@pytest.mark.parametrize(
    ("options", "reads_ahead"), [({"max_deliveries": 1}, False), ({"max_attempts": 2}, False), ({}, True)], ids=str
)
def test_nothing_is_read_ahead_that_a_crash_would_cost_too_much(open_shop, options, reads_ahead, monkeypatch):
    checks = []
    for unit in {jmsish.app.sync.worker.unit.Unit, jmsish.app.aio.worker.unit.Unit}:
        monkeypatch.setattr(unit, "make_room", lambda self, call=unit.make_room: checks.append(call(self)))
    shop = open_shop(**options)
    shop.get_stuck()
    for _ in range(10):
        shop.send("later", CUSTOMERS[0])
    checks.clear()
    wait_for(lambda: len(checks) >= 8 * 5)
    if reads_ahead:
        wait_for(lambda: shop.jms.queue_info(shop.queue).acquired > 2)
    else:  # the running message, and the usual prefetch of one
        assert shop.jms.queue_info(shop.queue).acquired <= 2


@on_brokers("artemis")
def test_backlog_of_groups_is_spread_over_the_units(server, app):
    queue, worker, together = server.create_queue(), app.Worker(server.url), threading.Barrier(4)
    calls = itertools.count()
    with jmsish.JMSTemplate(server.url) as jms:
        for customer in CUSTOMERS[:8]:
            jms.send(queue, "job", properties={"JMSXGroupID": customer})

    @worker.listener(queue, concurrency=4, max_attempts=1)
    def handle(body: str):
        # After its first grouped message, a unit prefetches one, so a quick unit can take more than its share.
        if next(calls) < 4:
            together.wait(TIMEOUT)

    with worker:
        wait_for(lambda: worker.health.processed == 8)


@on_brokers("artemis")
@pytest.mark.parametrize(
    "options", [{"concurrency": 4}, {}, {"batch_size": 200}, {"concurrency": 4, "batch_size": "auto"}], ids=str
)
def test_refused_commit_costs_only_its_own_message(server, options, caplog):
    """Artemis refuses the commit of a send whose `_AMQ_DUPL_ID` it has seen, and takes the received messages back."""
    flow = Flow(server)

    @flow.worker.listener(flow.source, dead_letter=flow.dead, backoff=0.01, **options)
    def forward(body: str, context):
        flow.calls[body] += 1
        context.send(flow.target, body, properties={"_AMQ_DUPL_ID": body})

    with jmsish.JMSTemplate(server.url) as jms:
        jms.send(flow.target, "10", properties={"_AMQ_DUPL_ID": "10"})
    bodies = flow.feed(numbers(100))
    flow.run(99, 1)
    assert sorted(drain_queue(server.url, flow.target, 100), key=int) == bodies
    [letter] = take(server.url, flow.dead)
    assert letter.body == "10" and "Duplicate message" in letter.properties["jmsish_error"]
    assert max(count for body, count in flow.calls.items() if body != "10") <= 1 + ("batch_size" in options)
    assert "suspect" not in caplog.text and flow.worker.health.failures == 0


@on_brokers("artemis")
def test_refusals_are_counted_if_each_redelivery_overtakes_the_record_of_the_loss(server, monkeypatch):
    monkeypatch.setattr("jmsish.app.listener_state.ListenerState.record_loss", lambda state, now: None)
    flow = Flow(server)

    @flow.worker.listener(flow.source, dead_letter=flow.dead, backoff=0.01)
    def forward(body: str, context):
        context.send(flow.target, body, properties={"_AMQ_DUPL_ID": body})

    with jmsish.JMSTemplate(server.url) as jms:
        jms.send(flow.target, "0", properties={"_AMQ_DUPL_ID": "0"})
    flow.feed(["0"])
    flow.run(0, 1)
    [letter] = take(server.url, flow.dead)
    assert "refused its commit 5 times" in letter.properties["jmsish_error"]


@on_brokers("artemis")
def test_other_units_go_on_while_a_refused_message_is_paused(server):
    flow = Flow(server)

    @flow.worker.listener(flow.source, dead_letter=flow.dead, concurrency=4, backoff=5)
    def forward(body: str, context):
        context.send(flow.target, body, properties={"_AMQ_DUPL_ID": body})

    with jmsish.JMSTemplate(server.url) as jms:
        jms.send(flow.target, "0", properties={"_AMQ_DUPL_ID": "0"})
    flow.feed(["0"])
    with flow.worker:
        wait_for(lambda: flow.worker.health.paused)
        flow.feed(numbers(50)[1:])
        flow.wait(49)
        assert (flow.worker.health.dead_lettered, flow.worker.health.listeners[0].in_flight <= 1) == (0, True)


class ArtemisThatAnswersModified(Artemis):
    def configure(self):
        super().configure()
        config = self.folder / "instance/etc/broker.xml"
        setting = "?amqpUseModifiedForTransientDeliveryErrors=true;tcpSendBufferSize"
        config.write_text(config.read_text().replace("?tcpSendBufferSize", setting))


@pytest.mark.extended
def test_full_queue_that_answers_modified_is_a_pause(tmp_path):
    with ArtemisThatAnswersModified(tmp_path) as server:
        flow = Flow(server, "full", send_timeout=0.5)
        flow.listen(max_attempts=1, backoff=0.01)
        bodies = flow.feed(numbers(20))
        with flow.worker:
            wait_for(lambda: "outcome: modified" in str(flow.worker.health.problem) or flow.worker.health.dead_lettered)
            assert flow.consume_outputs(20) == bodies
        assert (flow.calls, flow.worker.health.failures) == (Counter(bodies), 0)
