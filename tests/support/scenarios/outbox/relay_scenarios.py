"""What the outbox and the relay promise. Subclasses supply the fixture `project`."""

import threading
import time
from contextlib import ExitStack

import pytest
import sqlalchemy

import jmsish
from jmsish.contrib import decode_row
from jmsish.contrib.relay import housekeeping, loop, sender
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
        monkeypatch.setattr(loop, "_MAX_RETRY_DELAY", 0.05)
        monkeypatch.setattr(housekeeping, "_MIN_COUNT_INTERVAL", 0.02)
        monkeypatch.setattr(housekeeping, "_MAX_COUNT_INTERVAL", 0.1)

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
        monkeypatch.setattr(loop, "_MAX_BATCH_BYTES", 2500)
        bodies, batches = ["a" * 1000, "b" * 1000, "c" * 5000, "d"], []

        def read_rows(read, *arguments):
            rows = read(*arguments)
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
            return original(ids)

        project.send("orders", "a", "b")
        with intercept(project.relay(broker.url), "delete_rows", delete):
            wait_for(lambda: project.waiting == 0)
        assert take_bodies(broker.url, "orders", 2) == ["a", "b"]

    def test_standby_takes_over_and_repeats_with_the_same_id(self, project, broker):
        """The first relay cannot delete what it has sent, until a new row has been stored."""
        resume = threading.Event()

        def delete(original, rows):
            if not resume.is_set():
                raise OSError("the database is down")
            return original(rows)

        project.send("orders", "a")
        with intercept(project.relay(broker.url, lease=0.2), "delete_rows", delete):
            (first,) = take(broker.url, "orders")
            with project.relay(broker.url):
                (second,) = take(broker.url, "orders")
            assert second.jms_message_id == first.jms_message_id
            project.send("orders", "b")
            resume.set()
            assert take_bodies(broker.url, "orders") == ["b"]

    @pytest.mark.parametrize("query", ["delete_rows", "set_aside"])
    @pytest.mark.parametrize(("message_id", "milliseconds"), [("ID:new", 0), ("ID:old", 1)])
    def test_row_that_reuses_an_id_is_left_alone(self, project, broker, query, message_id, milliseconds):
        """As after a restore, another row has the ID by the time that the relay records an outcome."""
        project.send("orders", "new")
        (new_message,) = project.sql("SELECT message FROM jmsish_outbox")
        project.sql("DELETE FROM jmsish_outbox")
        project.send("earlier", "old", message_id="ID:old")
        if query == "set_aside":
            project.sql("UPDATE jmsish_outbox SET message = :junk", junk=b"\x00junk")
        replacements = [
            "UPDATE jmsish_outbox SET destination = 'queue://orders', message = :message, message_id = :id, "
            "created_at = created_at + :later"
        ]

        def replace_the_row_first(original, *arguments):
            if replacements:
                project.sql(replacements.pop(), message=new_message, id=message_id, later=milliseconds)
            return original(*arguments)

        with intercept(project.relay(broker.url), query, replace_the_row_first):
            wait_for(lambda: project.waiting == 0)
        assert broker.declare_queue("orders").depth == 1
        assert project.errors == []

    def test_row_that_cannot_be_deleted_is_reported_and_not_repeated(self, project, broker):
        """A trigger or a row security policy can make a DELETE do nothing."""
        ignored = []

        def delete(original, rows):
            return original(rows) if len(ignored) == 3 else ignored.append(relay.health.problem) or 0

        project.send("orders", "a")
        with intercept(relay := project.relay(broker.url), "delete_rows", delete):
            wait_for(lambda: project.waiting == 0)
        assert "DELETE does not remove it" in ignored[-1]
        assert take_bodies(broker.url, "orders") == ["a"]
        assert relay.health.sent == 1

    def test_commit_wakes_a_relay_in_the_same_process(self, project, broker):
        reads = []
        relay = project.relay(broker.url, poll_interval=10 * TIMEOUT)
        with intercept(relay, "read_size", lambda read, *arguments: (read(*arguments), reads.append(1))[0]):
            wait_for(lambda: len(reads) == 2)  # the check at the start, and the first pass
            project.send("orders", "a", "b")
            assert take_bodies(broker.url, "orders", 2) == ["a", "b"]

    def test_blocked_destination_holds_up_only_its_own_rows_in_group_order(self, project, broker):
        broker.declare_queue("audit", max_messages=1)
        project.send("audit", *NUMBERS[:12])
        project.send("Audit", "a", "b", properties={"JMSXGroupID": "g"})
        with project.relay(broker.url, order="group", batch_size=5) as relay:
            assert take_bodies(broker.url, "Audit", 2) == ["a", "b"]
            wait_for(lambda: "queue://audit" in (relay.health.problem or ""))
            broker.declare_queue("audit", max_messages=100)
            assert sorted(take_bodies(broker.url, "audit", 12), key=int) == NUMBERS[:12]
            wait_for(lambda: relay.health and project.waiting == 0)

    def test_large_and_foreign_text_arrives(self, project, broker):
        project.send("注文 \U0001f600", "é" * 100_000, message_id="ID:\U0001f600")
        with project.relay(broker.url):
            (message,) = take(broker.url, "注文 \U0001f600")
            wait_for(lambda: project.waiting == 0)
        assert (message.body, message.jms_message_id) == ("é" * 100_000, "ID:\U0001f600")

    def test_stored_row_is_read_as_a_message(self, project):
        with project.transaction() as send:
            send("topic://events", json={"id": 7}, message_id="ID:7", type="placed", properties={"JMSXGroupID": "g"})
        (message,) = map(decode_row, project.stored_rows())
        assert (message.json(), message.jms_message_id, message.jms_type) == ({"id": 7}, "ID:7", "placed")
        assert (message.jms_destination, message.properties["JMSXGroupID"]) == (jmsish.Topic("events"), "g")

    def test_backlog_is_a_lower_bound_if_the_full_count_fails(self, project, monkeypatch, caplog):
        def count(original, limit):
            if limit is None:
                raise TimeoutError
            return original(limit)

        monkeypatch.setattr(housekeeping, "_QUICK_COUNT", 3)
        project.send("orders", *NUMBERS[:5])
        with project.relay("vm://no-broker") as relay:
            assert relay.health.backlog == 5
        with intercept(project.relay("vm://no-broker"), "read_backlog", count) as relay:
            assert relay.health.backlog == 3
            assert relay.health.oldest_age is not None
        assert caplog.text.count("too large to count") == 1

    def test_expired_inbox_records_are_deleted_in_batches(self, project, broker, monkeypatch):
        monkeypatch.setattr(housekeeping, "_EXPIRY_BATCH", 2)
        project.sql("INSERT INTO jmsish_inbox VALUES ('a', 1), ('b', 2), ('c', 3), ('d', 9000000000000)")
        with project.relay(broker.url):
            wait_for(lambda: project.sql("SELECT expires_at FROM jmsish_inbox") == [9000000000000])

    def test_one_of_several_relays_sends_and_a_stop_hands_over(self, project, broker):
        with project.relay(broker.url, lease=600) as first, project.relay(broker.url, lease=600) as second:
            project.send("orders", *NUMBERS)
            assert take_bodies(broker.url, "orders", 40) == NUMBERS
            assert (first.health.active, second.health.active, second.health.healthy) == (True, False, True)
            first.stop()
            project.send("orders", "later")
            assert take_bodies(broker.url, "orders") == ["later"]

    def test_standby_that_stops_leaves_the_lease_alone(self, project, broker):
        with project.relay(broker.url, lease=600):
            with project.relay(broker.url):
                pass
            assert project.sql("SELECT lease_until FROM jmsish_state") != [0]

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
            wait_for(lambda: "message ID:damaged to queue://orders" in caplog.text)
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
