"""What the outbox and the relay promise. Subclasses supply the fixture `project`."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
import sqlalchemy

import jmsish
from jmsish.contrib import relay as relay_module
from jmsish.contrib import sender
from tests.support.app import TIMEOUT, take, take_bodies, wait_for

NUMBERS = [str(number) for number in range(40)]
FORMAT_1 = {
    "jmsish_outbox": "id message_id destination message created_at error",
    "jmsish_inbox": "key expires_at",
    "jmsish_state": "id format lease_owner lease_until",
}


def intercept(relay, name, replacement):
    """Make the relay call `replacement(original, *arguments)` in place of one of its queries."""
    open_storage = relay._open_storage

    def open_intercepted():
        storage = open_storage()
        original = getattr(storage, name)
        setattr(storage, name, lambda *arguments: replacement(original, *arguments))
        return storage

    relay._open_storage = open_intercepted
    return relay


class RelayScenarios:
    @pytest.fixture(autouse=True)
    def _short_waits(self, monkeypatch):
        monkeypatch.setattr(sender, "MISSING_GRACE", 0.05)
        monkeypatch.setattr(relay_module, "_MAX_RETRY_DELAY", 0.05)

    def test_only_committed_rows_are_sent(self, project, broker):
        with pytest.raises(KeyError), project.transaction() as send:
            send("orders", "rolled back")
            raise KeyError
        project.send("orders", "committed")
        with project.relay(broker.url) as relay:
            assert take_bodies(broker.url, "orders") == ["committed"]
            wait_for(lambda: relay.health.sent == 1)
        assert project.waiting == 0
        assert relay.health.problem == "not running"

    def test_rows_keep_their_order_across_batches(self, project, broker):
        project.send("orders", *NUMBERS)
        with project.relay(broker.url, batch_size=7):
            assert take_bodies(broker.url, "orders", 40) == NUMBERS

    def test_batches_of_large_rows_are_smaller(self, project, broker, monkeypatch):
        monkeypatch.setattr(relay_module, "_MAX_BATCH_BYTES", 2500)
        bodies, batches = ["a" * 1000, "b" * 1000, "c" * 5000, "d"], []

        def read_rows(read, limit):
            rows = read(limit)
            batches.append(len(rows))
            return rows

        project.send("orders", *bodies)
        with intercept(project.relay(broker.url), "read_rows", read_rows):
            assert take_bodies(broker.url, "orders", 4) == bodies
        assert batches in ([2, 1, 1], [1, 1, 1, 1])

    def test_backlog_is_reported_while_the_broker_is_down(self, project):
        project.send("orders", "a", "b")
        project.sql("UPDATE jmsish_outbox SET created_at = created_at - 100000")
        with project.relay("vm://late-broker") as relay:
            health = relay.health
            assert (bool(health), health.backlog, health.set_aside) == (False, 2, 0)
            assert health.oldest_age >= 100
            assert health.problem.startswith("cannot send from the outbox")
            with jmsish.EmbeddedBroker(name="late-broker") as broker:
                assert take_bodies(broker.url, "orders", 2) == ["a", "b"]
                wait_for(lambda: relay.health and relay.health.backlog == 0)
                assert relay.health.oldest_age is None

    def test_failed_delete_is_repeated_without_sending_again(self, project, broker):
        failures = [OSError("the database is down")] * 2

        def delete(original, ids):
            if failures:
                raise failures.pop()
            original(ids)

        project.send("orders", "a", "b")
        with intercept(project.relay(broker.url), "delete_rows", delete):
            wait_for(lambda: project.waiting == 0)
        assert take_bodies(broker.url, "orders", 2) == ["a", "b"]

    def test_standby_takes_over_and_repeats_with_the_same_id(self, project, broker):
        """The first relay hangs between its send and its delete, and wakes after a new row has been stored."""
        resume = threading.Event()
        stuck = intercept(
            project.relay(broker.url, lease=0.2),
            "delete_rows",
            lambda delete, ids: resume.wait(TIMEOUT) and delete(ids),
        )
        project.send("orders", "a")
        with stuck:
            (first,) = take(broker.url, "orders")
            with project.relay(broker.url):
                (second,) = take(broker.url, "orders")
            assert second.jms_message_id == first.jms_message_id
            project.send("orders", "b")
            resume.set()
            assert take_bodies(broker.url, "orders") == ["b"]

    def test_one_of_several_relays_sends_and_a_stop_hands_over(self, project, broker):
        with project.relay(broker.url, lease=600) as first, project.relay(broker.url, lease=600) as second:
            project.send("orders", *NUMBERS)
            assert take_bodies(broker.url, "orders", 40) == NUMBERS
            assert (first.health.active, second.health.active, second.health.healthy) == (True, False, True)
            first.stop()
            project.send("orders", "later")
            assert take_bodies(broker.url, "orders") == ["later"]

    def test_lease_from_a_wrong_clock_is_ignored(self, project, broker):
        with project.relay(broker.url):
            pass
        project.sql("UPDATE jmsish_state SET lease_owner = 'x', lease_until = :t", t=int(time.time() + 1e6) * 1000)
        with project.relay(broker.url) as relay:
            assert relay.health.active

    @pytest.mark.parametrize("profile", [None, "rabbitmq"])
    def test_full_queue_delays_rows_and_keeps_their_order(self, project, profile):
        project.send("orders", *NUMBERS[:12])
        with jmsish.EmbeddedBroker(profile=profile) as broker, ExitStack() as stack:
            broker.declare_queue("orders", max_messages=4)
            relay = stack.enter_context(project.relay(broker.url))
            wait_for(lambda: relay.health.problem)
            session = stack.enter_context(jmsish.connect(broker.url)).create_session()
            consumer = session.create_consumer("orders")
            assert [consumer.receive(TIMEOUT).body for _ in range(12)] == NUMBERS[:12]
            wait_for(lambda: project.waiting == 0)
            assert (project.errors, consumer.receive_no_wait()) == ([], None)

    def test_row_that_never_fits_is_set_aside_after_max_pause(self, project, broker):
        broker.declare_queue("orders", max_bytes=2000)
        project.send("orders", "x" * 5000, "small")
        with project.relay(broker.url, max_pause=0.1):
            assert take_bodies(broker.url, "orders") == ["small"]
        assert len(project.errors) == 1

    def test_unsendable_rows_are_set_aside_and_can_be_retried(self, project, caplog):
        with project.transaction() as send:
            send("orders", "first")
            send("missing", "kept")
            send("orders", "x" * 5000)
            send("orders", "damaged", message_id="ID:damaged")
            send("orders", "last")
        project.sql("UPDATE jmsish_outbox SET message = :junk WHERE message_id = 'ID:damaged'", junk=b"\x00junk")
        config = {"policy": {"auto_create": False, "max_message_size": 2000}, "queues": {"orders": {}}}
        with jmsish.EmbeddedBroker(config=config) as broker, project.relay(broker.url) as relay:
            assert take_bodies(broker.url, "orders", 2) == ["first", "last"]
            wait_for(lambda: project.waiting == 0)
            kinds = [error.partition(":")[0] for error in project.errors]
            assert kinds == ["InvalidDestinationError", "SendRejectedError", "DecodeError"]
            wait_for(lambda: relay.health.set_aside == 3 and relay.health.backlog == 0)
            assert "message ID:damaged to queue://orders" in caplog.text
            broker.declare_queue("missing")
            project.sql("UPDATE jmsish_outbox SET error = NULL WHERE destination = 'queue://missing'")
            assert take_bodies(broker.url, "missing") == ["kept"]

    def test_briefly_missing_queue_is_waited_for(self, project, monkeypatch):
        monkeypatch.setattr(sender, "MISSING_GRACE", TIMEOUT)
        project.send("orders", "a", "b")
        with jmsish.EmbeddedBroker(config={"policy": {"auto_create": False}}) as broker:
            with project.relay(broker.url) as relay:
                wait_for(lambda: relay.health.problem)
                broker.declare_queue("orders")
                assert take_bodies(broker.url, "orders", 2) == ["a", "b"]

    def test_tables_have_the_columns_of_format_1(self, project):
        inspector = sqlalchemy.inspect(project.engine)
        columns = {name: " ".join(each["name"] for each in inspector.get_columns(name)) for name in FORMAT_1}
        assert columns == FORMAT_1

    def test_newer_format_is_refused(self, project, broker):
        with project.relay(broker.url):
            pass
        project.sql("UPDATE jmsish_state SET format = 2")
        project.send("orders", "a")
        with pytest.raises(jmsish.IllegalStateError, match="have format 2"):
            project.relay(broker.url).start()
        assert project.waiting == 1


class PostgreSQLRelayScenarios(RelayScenarios):
    """SQLite has one writer at a time, and no connection to lose."""

    def test_row_that_commits_late_is_sent(self, project, broker):
        stored, commit = threading.Event(), threading.Event()

        def slow_transaction():
            with project.transaction() as send:
                send("orders", "late")
                stored.set()
                commit.wait(TIMEOUT)

        def delete_after_the_commit(delete, ids):
            commit.set()
            slow.result(TIMEOUT)
            delete(ids)

        project.send("orders", "before")
        with ThreadPoolExecutor(1) as pool:
            slow = pool.submit(slow_transaction)
            assert stored.wait(TIMEOUT)
            project.send("orders", "after")
            with intercept(project.relay(broker.url), "delete_rows", delete_after_the_commit):
                assert take_bodies(broker.url, "orders", 3) == ["before", "after", "late"]

    def test_relay_waits_out_a_database_outage(self, project, broker, outage):
        with project.relay(broker.url) as relay:
            with outage():
                wait_for(lambda: "database" in (relay.health.problem or ""))
                with project.relay(broker.url) as started_meanwhile:
                    assert not started_meanwhile.health
            project.send("orders", "a")
            assert take_bodies(broker.url, "orders") == ["a"]
            wait_for(lambda: relay.health)
