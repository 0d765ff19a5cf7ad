"""The inbox while another transaction holds a message's claim. Subclasses supply the fixture `project`.

An open transaction of the test stands for that of a lost machine.
"""

import pytest

from jmsish.contrib import claim_limits
from jmsish.contrib.inbox import inbox_key
from tests.support.app import TIMEOUT, run_until, wait_for
from tests.support.scenarios.outbox.inbox_scenarios import publish

LIST = {"list_size": 2, "list_wait": TIMEOUT}
single_and_list = pytest.mark.parametrize("options", [{}, LIST], ids=["single", "list"])


def insert_record(name):
    return f"INSERT INTO jmsish_inbox VALUES ('{inbox_key('queue://orders', None, f'ID:{name}')}', 0)"


def create_worker(project, broker, timeout=TIMEOUT, during=lambda context: None, **options):
    """Return a worker whose `timeout` applies only to the database, and which dead-letters at the first chance."""
    limits = "&".join(f"jms.{name}Timeout={1000 * TIMEOUT}" for name in ("connect", "request", "send", "close"))
    worker = project.worker(f"{broker.url}?{limits}")
    worker._settings.timeout = timeout

    def store(names: list[str], context):
        during(context)
        for name in names:
            project.add_effect(context, name)

    def store_one(name: str, context):
        store([name], context)

    options = {"max_attempts": 1, "max_pause": 0.001, "backoff": 0.01, **options}
    worker.listener("orders", middleware=[project.inbox], **options)(store if "list_size" in options else store_one)
    return worker


def publish_orders(broker, names="ab"):
    for name in names:
        publish(broker, "orders", name, message_id=f"ID:{name}")


def read_reports(caplog):
    return [each for each in caplog.messages if "waits: another transaction holds" in each]


class HeldClaimScenarios:
    @pytest.fixture(autouse=True)
    def _short_wait(self, project, monkeypatch):
        monkeypatch.setattr(claim_limits, "MAX_WAIT_SECONDS", 1 if project.vendor == "mysql" else 0.1)

    @single_and_list
    def test_held_claim_costs_no_message(self, project, broker, caplog, options):
        publish_orders(broker)
        with (
            project.open_transaction(insert_record("a")) as holder,
            create_worker(project, broker, **options) as worker,
        ):
            wait_for(lambda: len(read_reports(caplog)) >= 2 + bool(options))
            assert "another transaction holds" in worker.health.problem
            assert worker.health.alive
            holder.rollback()
            wait_for(lambda: worker.health.processed + worker.health.dead_lettered == 2)
        assert project.effects == ["a", "b"]
        assert worker.health.failures == 0
        cure = {"postgresql": "tcp_keepalives_idle", "mysql": "tcp_keepalive_time", "sqlite": "time_limit"}
        assert cure[project.vendor] in read_reports(caplog)[0]

    @pytest.mark.extended_on_brokers
    @single_and_list
    def test_stop_ends_the_wait_for_a_held_claim(self, project, broker, caplog, options):
        publish_orders(broker)
        with project.open_transaction(insert_record("a")) as holder:
            with create_worker(project, broker, max_pause=0, **options) as worker:
                wait_for(lambda: read_reports(caplog))
                worker.stop(TIMEOUT)
            holder.commit()
        assert "failed on a list" not in caplog.text
        run_until(create_worker(project, broker), processed=2)
        assert project.effects == ["b"]

    @pytest.mark.extended_on_brokers
    @pytest.mark.parametrize(("repeat", "held"), ["ab", "ba"])
    def test_held_claim_beside_a_repeat_costs_no_message(self, project, broker, caplog, repeat, held):
        publish_orders(broker)
        project.sql(insert_record(repeat))
        with project.open_transaction(insert_record(held)) as holder, create_worker(project, broker, **LIST) as worker:
            wait_for(lambda: read_reports(caplog))
            holder.rollback()
            wait_for(lambda: worker.health.processed == 2)
        assert project.effects == [held]

    @single_and_list
    def test_handler_inherits_no_limit_of_the_claim(self, project, broker, options):
        query = {
            "postgresql": "SELECT current_setting('lock_timeout')",
            "mysql": "SELECT @@innodb_lock_wait_timeout",
            "sqlite": "SELECT timeout FROM pragma_busy_timeout",
        }[project.vendor]

        def record_limit(context):
            project.execute(context, f"INSERT INTO effects {query}")

        publish_orders(broker)
        project.sql(insert_record("a"))  # so that the first insert fails
        run_until(create_worker(project, broker, during=record_limit, **options), processed=2)
        assert project.effects == [str(*project.sql(query)), "b"]
