"""What a client must do about the counts of RabbitMQ 4.3. All of it holds on 4.2 too.

Subclasses supply the fixtures `url` and `app`.
"""

import threading
import uuid

import pytest

import jmsish
from tests.support.app import TIMEOUT, run_until, wait_for
from tests.support.scenarios.blame_scenarios import Site

CLASSIC = {"x-queue-type": "classic"}


class CountFixtures:
    @pytest.fixture
    def name(self):
        return f"c{uuid.uuid4().hex[:10]}"

    @pytest.fixture
    def jms(self, url):
        with jmsish.JMSTemplate(url, timeout=TIMEOUT) as jms:
            yield jms


class ClassicQueueScenarios(CountFixtures):
    """A classic queue counts failed deliveries from 4.3 on, but it has no limit.

    Subclasses also supply `counts`, which says whether it does, and the function `crash_broker`.
    """

    @pytest.fixture
    def site(self, url, jms, name):
        jms.declare_queue(name, arguments=CLASSIC)
        jms.declare_queue(f"{name}.dead")
        with Site(url, name, None, f"{name}.dead") as site:
            yield site

    @pytest.mark.parametrize("origin", ["sender", "delay queue", "dead-letter exchange"])
    def test_workers_own_lost_connections_do_not_dead_letter_a_message(self, app, jms, site, name, origin):
        worker, is_up = app.Worker(site.relay_url, declare=True), threading.Event()

        @site.listen(worker, max_deliveries=3, retry="requeue" if origin == "delay queue" else "hold")
        def handle(body: str, context):
            if origin == "delay queue" and context.attempt == 1:
                raise KeyError(body)
            if not is_up.is_set():
                raise jmsish.DependencyDown

        if origin == "dead-letter exchange":
            route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": name}
            jms.declare_queue(f"{name}.waiting", arguments={"x-message-ttl": 1, **route})
        jms.send(f"{name}.waiting" if origin == "dead-letter exchange" else name, "order")
        with worker:
            site.cut_during_pause(worker, 3)
            wait_for(lambda: worker.health.paused > 3 or worker.health.dead_lettered)
            is_up.set()
            wait_for(lambda: worker.health.processed or worker.health.dead_lettered)
        assert worker.health.dead_lettered == 0

    def test_message_that_keeps_crashing_its_worker_is_dead_lettered_if_the_queue_counts(self, app, site, counts):
        site.send("order")
        site.fail_deliveries(3)
        worker = app.Worker(site.url)
        site.listen(worker, max_deliveries=3)(lambda message: None)
        run_until(worker, **{"dead_lettered" if counts else "processed": 1})

    @pytest.mark.slow
    def test_crash_of_the_broker_costs_the_backlog_no_attempt(self, app, site, crash_broker):
        site.send("a", "b", "c")
        crash_broker(site.source)
        worker, calls = app.Worker(site.url), []

        @site.listen(worker, max_attempts=2)
        def fail_once(message: jmsish.Message, context):
            calls.append((message.body, context.attempt, message.delivery_count))
            if [body for body, *_ in calls].count(message.body) == 1:
                raise KeyError(message.body)

        with worker:
            wait_for(lambda: worker.health.processed + worker.health.dead_lettered == 3)
        assert calls == [(body, attempt, 2) for body in "abc" for attempt in (1, 2)]
