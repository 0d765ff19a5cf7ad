"""Incidents that need a backlog or a worker of their own. Each runs on a system's broker, with its API and flow."""

import logging
import math
import threading
import time
from collections import Counter
from contextlib import contextmanager
from itertools import groupby, product
from logging.handlers import BufferingHandler

import pytest

import jmsish
from tests.support.app import TIMEOUT, hold_gil, run_until, take_bodies, wait_for
from tests.support.presettled import send_presettled
from tests.support.scenarios.blame_scenarios import Site
from tests.support.scenarios.rabbitmq_count_scenarios import exhaust, route_to
from tests.support.worker_time import WorkerTime


class Incident(Site):
    """Sends numbered messages through one listener, and accounts for them."""

    def __init__(self, url, queues, api, flow, options, is_real):
        super().__init__(url, *queues)
        self._api, self._flow, self._options, self._is_real = api, flow, options, is_real
        self._bodies, self._calls, self._finished = [], [], set()
        self._calls_alone = Counter()

    def _fill(self, count, group=None):
        self._bodies = [str(number) for number in range(count)]
        self.send(*self._bodies, group=group)

    def _create_worker(self, act, connection=None, **options):
        worker = self._api.Worker(self.relay_url, **self._options | (connection or {}))

        def handle(bodies, context):
            for body in bodies:
                self._calls.append(body)
                self._calls_alone[body] += len(bodies) == 1
                act(body)

        self.listen(worker, **self._flow | options)(self._create_handler(handle, self.url, self.target))
        worker.observer(lambda context, error: self._finished.add(context.message.body))
        return worker

    def _create_handler(self, handle, url, target):
        """Return a handler that calls `handle` with a list of its bodies, and then sends them to the target."""

        def forward(body: str, context):
            context.send(target, body)
            handle([body], context)

        if "list_size" not in self._flow:
            return forward
        jms = self.enter_context(jmsish.JMSTemplate(url))  # without the inbox, a list has no `context.send`

        def forward_list(bodies: list[str], context):
            handle(bodies, context)
            for body in bodies:
                jms.send(target, body)

        return forward_list

    def _account(self, worker, dead=(), until=lambda: False):
        """Run to the end, check where each message is, and return the outputs in order."""
        outputs, letters = [], []
        # Ask the broker, because no observer hears of a commit whose answer was lost.
        with jmsish.connect(self.url) as connection:
            session = connection.create_session()
            consumers = [session.create_consumer(queue) for queue in (self.target, self.dead)]

            def collect():
                for bodies, consumer in zip((outputs, letters), consumers, strict=True):
                    bodies.extend(message.body for message in iter(consumer.receive_no_wait, None))
                # Without transactions, a message's output can arrive although its acknowledgement is lost.
                ended = (set(outputs) - set(dead)) | set(letters)
                return len(ended) == len(self._bodies) or until()

            with worker:
                wait_for(collect)
            collect()
        assert set(letters) == set(dead), f"dead letters {letters} after the calls {Counter(self._calls)}"
        assert {*outputs, *letters} == set(self._bodies), "messages were lost"
        return outputs

    def deployments(self, pauses=10):
        """Ten clean stops keep a group's order. The first `pauses` find the worker paused, and the others at work."""
        allowed, is_working = 0, False

        def act(body):
            if len(self._finished) >= allowed and not is_working:
                raise jmsish.DependencyDown

        self._fill(150, group="customer")
        worker = self._create_worker(act, batch_size=1, concurrency=1 if self._flow["concurrency"] == 1 else 20)
        for stop, progress in enumerate((25, 0, 1, 10, 0, 0, 5, 20, 1, 0)):
            allowed += progress
            is_working = stop >= pauses
            with worker:
                wait_for(lambda: len(self._finished) >= allowed if is_working else worker.health.paused)  # noqa: B023
        is_working = True
        outputs = self._account(worker)
        assert outputs == self._bodies, f"the group was reordered: {' '.join(outputs)}"

    def exhausted_letters(self):
        """Clean stops keep the dead letters that RabbitMQ 4.3 would delete at a return. This declares the source."""
        allowed = 0

        def act(body):
            if len(self._finished) >= allowed:
                raise jmsish.DependencyDown

        work = f"{self.source}.work"
        letters = [f"letter {number}" for number in range(12)]
        with jmsish.JMSTemplate(self.url) as jms:
            jms.declare_queue(self.source, arguments={"x-delivery-limit": 20})
            jms.declare_queue(work, arguments={"x-delivery-limit": 20, **route_to(self.source)})
            for body in letters:
                jms.send(work, body)
        self._fill(30)  # these let the read-ahead grow, so that it reaches the letters
        exhaust(self.url, work, self.source, len(letters), limit=20)
        self._bodies += letters
        worker = self._create_worker(act, max_deliveries=100)
        for progress in (28, 4, 0, 3):
            allowed += progress
            with worker:
                self._bodies.append(f"live {len(self._bodies)}")
                self.send(self._bodies[-1])
                wait_for(lambda: worker.health.paused)
        allowed = math.inf
        outputs = self._account(worker)
        assert len(outputs) == len(self._bodies), f"outputs were duplicated: {outputs}"

    def starvation(self):
        """A handler that stops the heartbeats costs only its own message."""
        idle_timeout = 3 if self._is_real else 1

        def act(body):
            if body == "1":
                hold_gil(0.8 * idle_timeout)
                self.relay.cut()  # as the broker would, after a minute

        self._fill(4)
        worker = self._create_worker(act, {"idle_timeout": idle_timeout}, max_deliveries=3)
        self._account(worker, dead=["1"], until=lambda: self._calls.count("1") > 6)

    def failing_offline(self):
        """A handler that always loses the connection before it raises runs out of attempts."""

        def act(body):
            if body == "1":
                self.cut_and_wait(worker)
                raise KeyError(body)

        self._fill(3, group="customer")
        worker = self._create_worker(act, max_attempts=2)
        self._account(worker, dead=["1"], until=lambda: self._calls.count("1") > 6)
        assert self._calls_alone["1"] == 2, self._calls

    def slow_suspects(self):
        """Suspects whose calls outlast the worker's timeout run one at a time, and the log names each beforehand."""
        alone, problems = threading.Lock(), []

        def act(body):
            if sum("is a suspect" in record.getMessage() for record in records) < len(self._calls):
                problems.append(f"the log has not named {body}")
            if alone.locked():
                problems.append(f"{body} ran beside another suspect")
            with alone:
                clock.jump_to(clock.now() + 3600)
                time.sleep(0.05)  # the time in which another call would start

        self._fill(3)
        self.fail_deliveries(2, count=3)
        worker = self._create_worker(act)
        clock = WorkerTime(worker)
        with _record_log() as records:
            self._account(worker)
        assert not problems, problems

    def presettled(self):
        """Messages that their sender has settled pass through a router, and are finished like any others."""
        bodies, calls = [str(number) for number in range(24)], Counter()
        has_transactions = self._options.get("profile") not in ("solace", "rabbitmq")
        with (
            jmsish.EmbeddedBroker() as broker,
            jmsish.testing.RouterNetwork("INT.A", routes={"work.": ("INT.A", broker.url)}) as network,
            jmsish.connect(network["INT.A"].url) as sender,
        ):
            worker = self._api.Worker(network["INT.A"].url, profile=None if has_transactions else "solace")

            def handle(received, context):
                fails = "5" in received or ("2" in received and context.attempt == 1)
                if len(received) == 1 or not fails:  # a list that fails uses no attempt
                    calls.update(received)
                if fails:
                    raise KeyError(received)

            handler = self._create_handler(handle, broker.url, "work.out")
            worker.listener("readings", backoff=0.001, max_backoff=0.001, dead_letter="work.dead", **self._flow)(
                handler
            )
            with worker:
                producer = sender.create_session().create_producer("readings")
                for body in bodies:
                    send_presettled(producer, body, group="meter" if int(body) % 3 == 0 else None)
                wait_for(lambda: worker.health.processed + worker.health.dead_lettered == len(bodies))
            outputs = take_bodies(broker.url, "work.out", len(bodies) - 1)
            assert sorted([*outputs, *take_bodies(broker.url, "work.dead")], key=int) == bodies
        assert calls == Counter([*bodies, "2", *["5"] * 4])

    def purge(self):
        """A purge beside a busy worker counts exactly what it removes, and spares what the worker holds."""
        may_go_on = threading.Event()
        self._fill(60)
        worker = self._create_worker(lambda body: may_go_on.wait(TIMEOUT))
        with worker, self._api.JMSTemplate(self.url) as jms:
            try:
                wait_for(lambda: self._calls)
                jms.declare_queue(self.source)
                purged = jms.purge_queue(self.source)
                with pytest.raises(jmsish.IllegalStateError):
                    jms.delete_queue(self.source)
            finally:
                may_go_on.set()
            outputs = take_bodies(self.url, self.target, 60 - purged)
            wait_for(lambda: not jms.queue_info(self.source).available)
        assert 0 < purged < 60 and Counter(outputs) == Counter(set(self._calls))

    def refused_commits(self):
        """A source that ends with its consumer keeps its backlog and its order while commits are refused."""
        self._refuse_commits("activemq", "topic://events", concurrency=1)
        self._refuse_commits("artemis", "topic://events", subscription="billing", shared=True)
        self._refuse_commits("broker-j", "amq.topic/events")

    def _refuse_commits(self, profile, source, **options):
        bodies = [str(number) for number in range(12)]
        with jmsish.EmbeddedBroker(profile=profile) as broker, _record_log() as records:
            broker.declare_queue("out", max_messages=5)
            worker = self._api.Worker(broker.url)

            # Each send alone finds room, so only the commit fails.
            @worker.listener(source, backoff=0.05, **self._flow | options)
            def forward_twice(body: str, context):
                if body == "4" and context.attempt == 1:
                    raise KeyError(body)
                context.send("out", body)
                context.send("out", body)

            with worker, jmsish.JMSTemplate(broker.url) as jms:
                for body in bodies:
                    jms.send(source, body, properties={"JMSXGroupID": "customer"})
                    if body == "8":
                        wait_for(lambda: any("rolled the transaction back" in each.getMessage() for each in records))
                        broker.declare_queue("out", max_messages=100)
                outputs = take_bodies(broker.url, "out", 2 * len(bodies))
        assert outputs == sorted(2 * bodies, key=int), f"{source} on {profile} was reordered: {outputs}"

    def refused_sends(self):
        """A message whose send is always refused is dead-lettered alone, and its group's calls stay in order."""
        numbers, refused, calls = range(24), [1, 8, 9], []
        with jmsish.EmbeddedBroker() as broker, jmsish.JMSTemplate(broker.url) as jms:
            broker.declare_queue("out", delayed_delivery=False)
            worker = self._api.Worker(broker.url)

            @worker.listener("in", backoff=0.001, max_attempts=3, **self._flow)
            def forward(body: str, context):
                calls.append(int(body))
                context.send("out", body, delivery_delay=60 * (int(body) in refused))

            def send(numbers):
                for number in numbers:
                    jms.send("in", str(number), properties={"JMSXGroupID": f"customer {number % 2}"})

            send(numbers[:12])  # a backlog, so that a batch holds several messages of each group
            with worker:
                send(numbers[12:])
                broker.queue("in").wait_for_depth(0, timeout=TIMEOUT)
            outputs, letters = ([int(m.body) for m in broker.queue(name).messages()] for name in ("out", "in.dead"))
        assert sorted(letters) == refused and sorted(outputs + letters) == list(numbers), (outputs, letters)
        for group in (0, 1):
            for events in (calls, outputs):
                own = [number for number in events if number % 2 == group]
                assert own == sorted(own), f"a group was reordered: calls {calls}, outputs {outputs}"

    def full_output(self):
        """Clean stops while the target refuses sends keep each group's order. The target must have a length limit."""
        orders = range(150 if self._is_real else 20)  # a real queue can take a whole batch beyond its limit
        steps = ("placed", "cancelled")
        outputs = []
        # Artemis withholds credit for a full queue, so there only the timeout leads to a pause.
        worker = self._api.Worker(self.url, **self._options, send_timeout=0.5)

        # Only some messages have a send, so the others can finish while the target is full.
        @self.listen(worker, **self._flow)
        def handle(body: str, context):
            self._calls.append(body)
            if body.endswith("placed"):
                context.send(self.target, body)

        with jmsish.connect(self.url) as connection:
            session = connection.create_session()
            producer = session.create_producer(self.source)
            for _ in range(40):  # these let an automatic batch grow
                producer.send("other")
            for order, step in product(orders, steps):
                producer.send(f"{order} {step}", properties={"JMSXGroupID": f"order {order}"})
            for _ in range(2):  # a quorum queue keeps the order through two returns
                run_until(worker, paused=1)
            # One more message for each group shows when its earlier ones have come for the last time.
            for order in orders:
                producer.send(f"{order} archived", properties={"JMSXGroupID": f"order {order}"})
            reader = session.create_consumer(self.target)

            def collect():
                outputs.extend(each.body for each in iter(reader.receive_no_wait, None))
                return len(set(outputs)) == len({call for call in self._calls if "archived" in call}) == len(orders)

            with worker:
                wait_for(collect)
                is_transacted = worker.health.transactional
            collect()
        for order in orders:
            calls = [call.split()[1] for call in self._calls if call.startswith(f"{order} ")]
            # A commit can end between two steps. If the next commit fails, only the later step is handled again.
            turns = [step for step, _ in groupby(calls)]
            assert turns[-3:] == [*steps, "archived"], f"order {order} was handled as {calls}"
        assert len(outputs) == len(orders) or not is_transacted, f"outputs were duplicated: {outputs}"

    def session_limit(self):
        """A worker with as many units as the connection has sessions can still reply."""
        with jmsish.EmbeddedBroker(config={"limits": {"max_sessions": 4}}) as broker:
            profile = self._options.get("profile")
            worker = self._api.Worker(broker.url, profile="solace" if profile == "rabbitmq" else profile)
            worker.listener("prices", **self._flow | {"concurrency": 4})(lambda message: "7")
            with worker, jmsish.JMSTemplate(broker.url) as jms:
                assert jms.request("prices", "lamp", timeout=TIMEOUT).body == "7"


@contextmanager
def _record_log():
    logger, handler = logging.getLogger("jmsish.app"), BufferingHandler(10_000)
    level = logger.level
    logger.setLevel(min(logger.getEffectiveLevel(), logging.WARNING))
    logger.addHandler(handler)
    try:
        yield handler.buffer
    finally:
        logger.removeHandler(handler)
        logger.setLevel(level)
