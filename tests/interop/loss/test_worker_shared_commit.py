"""batch_size="shared" on real brokers."""

from collections import Counter

import pytest

import jmsish
from tests.interop.support import on_brokers
from tests.support.app import run_until, take, take_bodies
from tests.support.scenarios.blame_scenarios import Site
from tests.support.scenarios.shared_commit_scenarios import (
    SharedCommitScenarios,
    fill_up,
    forward,
    hold_commits,
    numbers,
)


@pytest.fixture
def site(server):
    with Site(server.url, *(server.create_queue() for _ in range(3))) as site:
        kinds = {"reject": "full", "block": "blocked"}
        site.missing = "missing.queue"
        site.create_full_queue = lambda policy: fill_up(server.url, server.create_queue(kinds[policy]))
        yield site


@on_brokers("artemis")
class TestArtemis(SharedCommitScenarios):
    def test_refused_commit_repeats_each_good_handler_once_at_most(self, site, app, monkeypatch, caplog):
        """Artemis refuses the commit of a send whose `_AMQ_DUPL_ID` it has seen, and takes the whole batch back."""
        worker = app.Worker(site.url)
        hold_commits(monkeypatch, lambda tickets: len(tickets) >= 20)
        calls = Counter()

        @site.listen(worker, concurrency=10, batch_size="shared")
        def handle(body: str, context):
            calls[body] += 1
            context.send(site.target, body, properties={"_AMQ_DUPL_ID": body})

        with jmsish.JMSTemplate(site.url) as jms:
            jms.send(site.target, "7", properties={"_AMQ_DUPL_ID": "7"})
            assert take_bodies(site.url, site.target) == ["7"]
            with jms.transaction() as transaction:
                for body in numbers(300):
                    transaction.send(site.source, body, properties={"JMSXGroupID": str(int(body) % 25)})
        run_until(worker, processed=299, dead_lettered=1)
        outputs = [int(body) for body in take_bodies(site.url, site.target, 299)]
        assert sorted(outputs, key=lambda number: number % 25) == sorted({*range(300)} - {7}, key=lambda n: (n % 25, n))
        [letter] = take(site.url, site.dead)
        assert letter.body == "7" and "Duplicate message" in letter.properties["jmsish_error"]
        repeated = [count for body, count in calls.items() if body != "7" and count > 1]
        assert set(repeated) == {2} and len(repeated) < 30
        assert "suspect" not in caplog.text and worker.health.failures == 0


@pytest.mark.extended
@on_brokers("broker-j")
class TestBrokerJ(SharedCommitScenarios):
    # This one needs `queue_info`.
    test_stopping_listener_keeps_only_what_waits_for_a_running_message_of_its_group = None


@on_brokers("classic-defaults", "rabbitmq")
def test_elsewhere_it_means_auto(site, app):
    worker = app.Worker(site.url)
    calls = forward(site, worker)
    site.send(*numbers(50))
    run_until(worker, processed=50)
    assert Counter(take_bodies(site.url, site.target, 50)) == calls == Counter(numbers(50))
    assert all(unit._batch.is_automatic for unit in worker._supervisor.units)
