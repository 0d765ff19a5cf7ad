"""What the inbox promises a listener with `list_size`. Subclasses supply the fixture `project`.

A message's body is also its ID, and the name of its effect.
"""

import uuid
from contextlib import ExitStack, closing, contextmanager, suppress

import pytest
import sqlalchemy

import jmsish
from jmsish.contrib import claim
from jmsish.contrib.inbox import inbox_key
from jmsish.contrib.sqlalchemy import list_guard
from jmsish.contrib.table_access import TableAccess
from jmsish.testing import Harness
from tests.support.app import TIMEOUT, take, wait_for
from tests.support.outbox.projects import AsyncSQLAlchemyProject, InboxRecord, SQLAlchemyProject
from tests.support.scenarios.list_scenarios import report, spell
from tests.support.scenarios.outbox.inbox_scenarios import create_billing, publish, read_keys, run_until
from tests.support.scenarios.outbox.transaction_scenarios import (
    WARNING,
    MySQLTransactionScenarios,
    PostgreSQLTransactionScenarios,
    deadlock,
)

FAR_FUTURE = 9_000_000_000_000


def key_of(name):
    return inbox_key("queue://orders", None, f"ID:{name}")


def send(broker, names, destination="orders"):
    with jmsish.JMSTemplate(broker.url) as jms:
        for name in names:
            jms.send(destination, name, message_id=f"ID:{name}")


def insert_row(project, key, expires_at=FAR_FUTURE):
    project.sql("INSERT INTO jmsish_inbox VALUES (:key, :time)", key=key, time=expires_at)


def create_store(project, url, act=lambda names, context: None, *, source="orders", middleware=None, **options):
    """Return a worker that stores each name and sends an invoice for it, and the list of each of its calls."""
    worker, calls = project.worker(url), []
    options = {"list_size": 8, "backoff": 0.01, "max_attempts": 1} | options

    @worker.listener(source, middleware=middleware or [project.inbox], **options)
    def store(names: list[str], context):
        calls.append(names)
        project.execute(context, "INSERT INTO effects VALUES " + ", ".join(f"('{name}')" for name in names))
        for name in names:
            context.send("invoices", name)
        act(names, context)

    return worker, calls


def store(project, broker, names, *arguments, **options):
    """Handle a backlog, and return the worker's health and the calls."""
    send(broker, names)
    worker, calls = create_store(project, broker.url, *arguments, **options)
    return run_until(worker, len(names)), spell(calls)


def store_in_session(project, broker, act, *middleware):
    """Handle a backlog of four with `act(names, session)`, and return the calls."""
    skip_django(project)
    send(broker, "abcd")
    worker, calls = project.worker(broker.url), []

    @worker.listener("orders", middleware=[project.inbox, *middleware], list_size=8, max_attempts=1)
    def handle(names: list[str], context):
        calls.append(names)
        act(names, context.state["db"])

    assert run_until(worker, 4).processed == 4
    return spell(calls)


def insert(db, name):
    db.execute(sqlalchemy.text("INSERT INTO effects VALUES (:name)"), {"name": name})


def roll_back(db):
    db.rollback()


def roll_back_after_a_duplicate(db):
    try:
        db.execute(sqlalchemy.insert(InboxRecord), [{"key": "twice", "expires_at": 0}] * 2)
    except sqlalchemy.exc.IntegrityError:
        db.rollback()


def leave_a_block_with_an_error(db):
    with suppress(KeyError), db:
        raise KeyError


UNDOINGS = [roll_back, roll_back_after_a_duplicate, leave_a_block_with_an_error]


def create_hidden_insert(project):
    """Return a statement that inserts the effect `:name` and does not look like an INSERT."""
    if project.vendor == "sqlite":
        return "/* one */ /* two */ INSERT/**/INTO effects VALUES (:name)"
    if project.vendor == "mysql":
        project.sql("CREATE PROCEDURE add_effect(value TEXT) INSERT INTO effects VALUES (value)")
        return "CALL add_effect(:name)"
    body = "BEGIN INSERT INTO effects VALUES (value); END"
    project.sql(f"CREATE OR REPLACE FUNCTION add_effect(value TEXT) RETURNS void AS '{body}' LANGUAGE plpgsql")
    return "SELECT add_effect(:name)"


def create_writing_view(project):
    """Return a function that inserts an effect by reading a view, with nothing in the query's text to show it."""
    project.sql("DROP VIEW IF EXISTS kept")
    project.sql("DROP TABLE IF EXISTS letters")
    project.sql("CREATE TABLE letters (name VARCHAR(9) PRIMARY KEY)")
    project.sql("INSERT INTO letters VALUES ('a'), ('b'), ('c'), ('d')")
    body = "BEGIN INSERT INTO effects VALUES (value); RETURN 1; END"
    if project.vendor == "mysql":
        with project.open_transaction(user="root") as connection:  # MySQL's binary log asks for a privileged creator
            connection.exec_driver_sql(f"CREATE FUNCTION keep(value TEXT) RETURNS INT DETERMINISTIC {body}")
    else:
        project.sql(f"CREATE OR REPLACE FUNCTION keep(value TEXT) RETURNS INT AS '{body}' LANGUAGE plpgsql")
    project.sql("CREATE VIEW kept AS SELECT name, keep(name) AS done FROM letters")
    return lambda db, name: db.scalar(sqlalchemy.text("SELECT done FROM kept WHERE name = :name"), {"name": name})


def once(act):
    """Return a function that acts only in the first call."""
    pending = [act]
    return lambda names, context: pending and pending.pop()(context)


def commit_on_driver(project):
    return lambda names, context: project.driver(context).commit()


def replay(broker, count):
    """Move the dead letters of an early commit back."""
    letters = take(broker.url, "orders.dead", count)
    assert all(WARNING in letter.properties["jmsish_error"] for letter in letters)
    publish(broker, "orders", *letters)


def takes_lists(middleware):
    middleware.takes_lists = True
    return middleware


def skip_django(project):
    if not isinstance(project, SQLAlchemyProject):
        pytest.skip("Django allows no rollback inside atomic")


def skip_asyncio(project):
    if isinstance(project, AsyncSQLAlchemyProject):
        pytest.skip("this test's handlers would block the project's event loop")


class ListScenarios:
    round_trips_of_savepoint = 2

    @contextmanager
    def watch_statements(self, project, statements):
        engine = getattr(project.app_engine, "sync_engine", project.app_engine)
        sqlalchemy.event.listen(engine, "before_cursor_execute", lambda _, __, text, *___: statements.append(text))
        yield

    def test_repeats_are_left_out_of_a_list_and_logged(self, project, broker, caplog):
        caplog.set_level("INFO", "jmsish.app")
        send(broker, "b")
        run_until(create_billing(project, broker), 1)

        def check_messages(names, context):
            assert [message.body for message in context.messages] == names

        health, calls = store(project, broker, "bdacdb", check_messages)
        assert (calls, health.skipped, project.effects, project.waiting) == ("dac", 3, list("abcd"), 4)
        skips = [record for record in caplog.records if "it has been handled" in record.getMessage()]
        assert [(each.levelname, each.jmsish_message_id) for each in skips] == [("INFO", f"ID:{n}") for n in "bdb"]

    def test_first_of_two_messages_with_one_key_is_handled_in_its_place(self, project, broker):
        publish(broker, "orders", "a1", "b1", "a2", "c1", "b2")
        worker, calls = create_store(project, broker.url, middleware=[project.inbox.with_key(lambda m: m.body[0])])
        assert run_until(worker, 5).skipped == 2
        assert sum(calls, []) == ["a1", "b1", "c1"]

    def test_ordinary_listener_honours_the_records_of_a_list(self, project, broker):
        store(project, broker, "abc")
        assert sorted(read_keys(project)) == sorted(map(key_of, "abc"))
        assert project.sql("SELECT max(expires_at) FROM jmsish_inbox")[0] < FAR_FUTURE
        send(broker, "cab")
        assert run_until(create_billing(project, broker), 3).skipped == 3

    def test_list_of_repeats_does_not_call_the_handler(self, project, broker):
        store(project, broker, "ab")
        health, calls = store(project, broker, "aba")
        assert (calls, health.skipped, project.effects) == ("", 3, ["a", "b"])

    def test_failed_list_leaves_nothing_and_logs_each_repeat_once(self, project, broker, caplog):
        caplog.set_level("INFO", "jmsish.app")
        insert_row(project, key_of("a"))

        def fail_on_c(names, context):
            assert "c" not in names

        health, calls = store(project, broker, "abcd", fail_on_c)
        assert (calls, health.skipped, health.dead_lettered) == ("bcd b cd c d", 1, 1)
        assert (project.effects, project.waiting, len(read_keys(project))) == (["b", "d"], 2, 3)
        assert caplog.text.count("it has been handled") == 1

    def test_fail_is_refused_and_stores_nothing(self, project, broker):
        store(project, broker, "abcd", report("c"))
        [letter] = take(broker.url, "orders.dead")
        assert letter.properties["jmsish_error_type"] == "IllegalStateError"
        assert project.effects == [*"abd"]

    def test_requeued_message_is_stored_once(self, project, broker):
        def fail_once_on_b(names, context):
            assert "b" not in names or context.attempt > 1

        _, calls = store(project, broker, "abcd", fail_once_on_b, retry="requeue", max_attempts=2)
        assert calls == "abcd ab a b cd b"
        assert project.effects == [*"abcd"]

    def test_send_to_a_temporary_queue_is_made_once(self, project, broker):
        with jmsish.connect(broker.url) as connection:
            session = connection.create_session()
            queue = session.create_temporary_queue()
            store(project, broker, "abc", lambda names, context: context.send(queue, "stored"))
            consumer = session.create_consumer(queue)
            assert [message.body for message in iter(consumer.receive_no_wait, None)] == ["stored"]

    def test_list_costs_a_fixed_number_of_statements(self, project, broker):
        """These are the claims, the handler's insert, the confirmation and the sends, besides BEGIN and COMMIT."""
        statements = []
        with self.watch_statements(project, statements):
            assert store(project, broker, "abcdefghijklmnop")[1] == "abcdefgh ijklmnop"
        claims = [index for index, each in enumerate(statements) if "jmsish_inbox" in each and "INSERT" in each]
        start = claims[-2 if project.vendor == "postgresql" else -1]
        assert len(statements[start:]) == 4 + self.round_trips_of_savepoint, statements[start:]

    @pytest.mark.extended_on_brokers
    def test_list_of_a_thousand_with_repeats_and_earlier_keys(self, project, broker):
        names = [f"{number:03}" for number in range(1000)]
        inbox = project.inbox.with_key(lambda message: message.body)
        url, source = f"{broker.url}?jms.clientID=c", "topic://orders"
        insert_row(project, inbox_key(source, "s", "007"))
        insert_row(project, inbox_key(source, "s", "008", "c", None))
        options = {"subscription": "s", "durable": True, "list_size": 1000, "list_wait": TIMEOUT}
        worker, calls = create_store(project, url, source=source, middleware=[inbox], **options)
        with worker:
            send(broker, names, source)
            wait_for(lambda: worker.health.processed == 1000)
        assert calls == [project.effects] == [names[:7] + names[9:]]

    def test_record_of_an_earlier_release_is_honoured_in_a_list(self, project, broker, caplog):
        url, source = f"{broker.url}?jms.clientID=c", "topic://orders"
        insert_row(project, earlier := inbox_key(source, "s", "ID:b"))
        options = {"subscription": "s", "durable": True, "list_size": 3, "list_wait": TIMEOUT}
        worker, calls = create_store(project, url, source=source, **options)
        with worker:
            send(broker, "abc", source)
            wait_for(lambda: worker.health.processed == 3)
        assert (spell(calls), worker.health.skipped) == ("ac", 1)
        assert set(read_keys(project)) == {earlier, *(inbox_key(source, "s", f"ID:{name}", "c", None) for name in "ac")}
        assert caplog.text.count("according to a record that names no client ID") == 1

    @pytest.mark.parametrize("size", [1, 2])
    def test_claim_under_an_earlier_key_does_not_prove_a_repeat(self, project, broker, size):
        url, source = f"{broker.url}?jms.clientID=c", "topic://orders"
        insert_row(project, inbox_key(source, "s", "ID:a"), claim._TOKENS.start)
        options = {"subscription": "s", "durable": True, "list_size": size, "list_wait": TIMEOUT}
        worker, _ = create_store(project, url, source=source, **options)
        with worker:
            send(broker, "ab", source)
            wait_for(lambda: worker.health.processed == 2)
        assert project.effects == ["a", "b"]

    @pytest.mark.parametrize("keys", [{"c": None}, {}], ids=["missing", "raises"])
    def test_message_without_a_key_is_dead_lettered_alone(self, project, broker, keys):
        keys = keys | {"a": 1, "b": 2, "d": 1}
        inbox = project.inbox.with_key(lambda message: keys[message.body])
        health, calls = store(project, broker, "abcd", middleware=[inbox])
        assert (calls, health.skipped, take(broker.url, "orders.dead")[0].body) == ("ab", 1, "c")

    def test_early_commit_dead_letters_the_list_until_it_is_replayed(self, project, broker):
        insert_row(project, key_of("r"))
        health, calls = store(project, broker, "arbc", commit_on_driver(project))
        assert (calls, health.dead_lettered, health.skipped, project.waiting) == ("abc", 3, 1, 0)
        replay(broker, 3)
        worker, calls = create_store(project, broker.url)
        run_until(worker, 3)
        assert (spell(calls), project.effects, project.waiting) == ("abc", list("aabbcc"), 3)

    def test_early_commit_in_a_replay_is_not_repeated_by_the_halves(self, project, broker):
        store(project, broker, "abc", commit_on_driver(project))
        replay(broker, 3)
        worker, calls = create_store(project, broker.url, commit_on_driver(project))
        assert (run_until(worker, 3).dead_lettered, spell(calls)) == (3, "abc")

    def test_replay_removes_no_claim_of_another_message_in_its_list(self, project, broker):
        store(project, broker, "ab", commit_on_driver(project))
        publish(broker, "orders", take(broker.url, "orders.dead", 2)[0])
        send(broker, "b")  # its sender repeats it, and nobody has decided to replay it
        worker, calls = create_store(project, broker.url)
        assert (run_until(worker, 2).dead_lettered, spell(calls), project.effects) == (1, "a", list("aab"))

    def test_claims_of_an_early_commit_outlast_the_process(self, project, broker):
        store(project, broker, "abc", commit_on_driver(project))
        take(broker.url, "orders.dead", 3)
        assert all(map(claim.is_claim, project.sql("SELECT expires_at FROM jmsish_inbox")))
        health, calls = store(project, broker, "abcd")  # as a crash before the dead letters would leave them
        assert (calls, health.dead_lettered) == ("d", 3)
        replay(broker, 3)
        run_until(create_billing(project, broker), 3)
        assert project.effects == list("aabbccd")

    @pytest.mark.parametrize("ending", ["returns", "carries on"])
    def test_rollback_on_the_driver_fails_the_list(self, project, broker, ending):
        def roll_back(context):
            project.driver(context).rollback()
            if ending == "carries on":
                with suppress(Exception):
                    project.add_effect(context, "without a record")

        health, calls = store(project, broker, "abcd", once(roll_back))
        assert (calls, health.failures, project.effects, project.waiting) == ("abcd ab cd", 0, list("abcd"), 4)

    @pytest.mark.parametrize("undo", UNDOINGS)
    def test_undoing_one_message_through_the_session_keeps_the_others(self, project, broker, undo):
        def insert_each(names, db):
            for name in names:
                insert(db, name)
                if name == "c":
                    undo(db)

        calls = store_in_session(project, broker, insert_each)
        assert (project.effects, calls) == (list("abd"), "abcd ab cd c d")

    def test_rollback_of_unflushed_changes_halves_the_list(self, project, broker):
        def add_each(names, db):
            db.add_all(InboxRecord(key=name, expires_at=FAR_FUTURE) for name in names)
            if "d" in names:
                db.rollback()

        store_in_session(project, broker, add_each)
        assert [key for key in "abcd" if key in read_keys(project)] == list("abc")

    def test_rollback_of_a_write_that_is_not_evident_halves_the_list(self, project, broker):
        skip_django(project)
        statement = create_hidden_insert(project)

        def insert_each(names, db):
            for name in names:
                db.execute(sqlalchemy.text(statement), {"name": name})
            if "d" in names:
                db.rollback()

        store_in_session(project, broker, insert_each)
        assert project.effects == list("abc")

    @pytest.mark.parametrize("way", ["connection", "bind"])
    def test_rollback_of_a_write_on_the_driver_halves_the_list(self, project, broker, way):
        def insert_each(names, db):
            if way == "bind":  # unlike connection(), it does not begin the session's savepoint
                db.scalar(sqlalchemy.text("SELECT count(*) FROM effects"))
            connection = db.connection() if way == "connection" else db.bind
            with closing(connection.connection.cursor()) as cursor:
                for name in names:
                    cursor.execute(f"INSERT INTO effects VALUES ('{name}')")
            if "d" in names:
                db.rollback()

        store_in_session(project, broker, insert_each)
        assert project.effects == list("abc")

    def test_rollback_that_only_ends_a_read_takes_one_call(self, project, broker):
        def read_and_insert(names, db):
            for name in names:
                db.scalar(sqlalchemy.text("SELECT count(*) FROM effects WHERE name IN ('a', 'b')"))
                db.get(InboxRecord, name)
                db.rollback()
                insert(db, name)
                db.commit()

        calls = store_in_session(project, broker, read_and_insert)
        assert (project.effects, calls) == (list("abcd"), "abcd")

    def test_rollback_after_a_failed_read_keeps_the_other_messages(self, project, broker):
        def insert_each(names, db):
            for name in names:
                with suppress(sqlalchemy.exc.DBAPIError):
                    db.scalar(sqlalchemy.text("SELECT name FROM missing"))
                db.rollback()
                insert(db, name)
                db.commit()

        store_in_session(project, broker, insert_each)
        assert project.effects == list("abcd")

    def test_rollback_without_a_statement_takes_one_call(self, project, broker):
        def insert_each(names, db):
            for name in names:
                db.begin()
                db.rollback()
                insert(db, name)
                db.commit()

        calls = store_in_session(project, broker, insert_each)
        assert (project.effects, calls) == (list("abcd"), "abcd")

    @pytest.mark.parametrize(("rolls_back", "expected"), [(False, "abcd"), (True, "abcd ab a b cd c d")])
    def test_database_that_cannot_count_writes_changes_only_a_list_that_rolls_back(
        self, project, broker, monkeypatch, rolls_back, expected
    ):
        def read_and_insert(names, db):
            db.scalar(sqlalchemy.text("SELECT count(*) FROM effects"))
            if rolls_back:
                db.rollback()
            for name in names:
                insert(db, name)

        monkeypatch.setitem(list_guard._COUNT_WRITES, project.vendor, "SELECT count(*) FROM forbidden")
        calls = store_in_session(project, broker, read_and_insert)
        assert (project.effects, calls) == (list("abcd"), expected)

    def test_rollback_of_a_nested_transaction_takes_one_call(self, project, broker):
        def insert_each(names, db):
            for name in names:
                with suppress(KeyError), db.begin_nested():
                    insert(db, name)
                    if name == "c":
                        raise KeyError

        calls = store_in_session(project, broker, insert_each)
        assert (project.effects, calls) == (list("abd"), "abcd")

    def test_rollback_in_a_call_that_middleware_repeats_does_not_halve_the_list(self, project, broker):
        failures = [KeyError()]

        @takes_lists
        def retry(context, call_next):
            with suppress(KeyError):
                return call_next()
            return call_next()

        def fail_once(names, db):
            for name in names:
                insert(db, name)
            if failures:
                db.rollback()
                raise failures.pop()

        calls = store_in_session(project, broker, fail_once, retry)
        assert (project.effects, calls) == (list("abcd"), "abcd abcd")

    def test_sends_inherit_nothing_from_any_replayed_message(self, project, broker):
        def fail(names, context):
            raise KeyError

        def forward(names, context):
            for message in context.messages:
                context.send("copies", message)
                context.send("copies", "note", properties=dict(message.properties))

        store(project, broker, "bc", fail)
        send(broker, "a")
        publish(broker, "orders", *take(broker.url, "orders.dead", 2))
        worker, calls = create_store(project, broker.url, forward)
        run_until(worker, 3)
        with project.relay(broker.url):
            copies = take(broker.url, "copies", 6)
        assert (spell(calls), [each.body for each in copies[::2]]) == ("abc", list("abc"))
        assert [name for each in copies for name in each.properties if name.startswith("jmsish_")] == []

    def test_outer_middleware_may_call_again_and_only_it_sees_the_repeats(self, project, broker):
        seen = []

        @takes_lists
        def retry(context, call_next):
            seen.append([each.body for each in context.messages])
            with suppress(ZeroDivisionError):
                call_next()
            seen.append([each.body for each in context.messages])  # the failed call has skipped nothing
            call_next()
            return call_next()

        @takes_lists
        def inner(context, call_next):
            seen.append([each.body for each in context.messages])
            return call_next()

        insert_row(project, key_of("a"))
        health, calls = store(project, broker, "ab", once(lambda _: 1 / 0), middleware=[retry, project.inbox, inner])
        assert (spell(seen), calls, health.skipped, project.effects) == ("ab b ab b", "b b", 1, ["b"])
        assert key_of("b") in read_keys(project)

    @pytest.mark.parametrize("names", ["a", "ab"])
    def test_record_that_another_worker_commits_after_a_rollback_is_no_early_commit(
        self, project, broker, monkeypatch, names
    ):
        withdraw = TableAccess.withdraw

        def let_the_other_worker_finish(access):
            insert_row(project, min(map(key_of, names)))
            monkeypatch.setattr(TableAccess, "withdraw", withdraw)
            return withdraw(access)

        monkeypatch.setattr(TableAccess, "withdraw", let_the_other_worker_finish)
        health, _ = store(project, broker, names, once(lambda _: 1 / 0), max_attempts=2)
        assert (health.dead_lettered, health.skipped) == (0, 1)

    def test_replay_keeps_the_record_that_another_replay_has_just_committed(self, project, broker, monkeypatch):
        read_expiry = claim.read_expiry

        def let_the_other_replay_finish(*arguments):
            found = read_expiry(*arguments)
            project.sql(f"UPDATE jmsish_inbox SET expires_at = {FAR_FUTURE}")
            return found

        insert_row(project, key_of("a"), expires_at=2**62)
        assert store(project, broker, "a")[0].dead_lettered == 1
        publish(broker, "orders", *take(broker.url, "orders.dead"))
        monkeypatch.setattr(claim, "read_expiry", let_the_other_replay_finish)
        worker, calls = create_store(project, broker.url)
        assert run_until(worker, 1).skipped == 1
        assert calls == []

    def test_inner_middleware_that_retries_undoes_the_failed_call(self, project, broker):
        @takes_lists
        def retry(context, call_next):
            with suppress(ZeroDivisionError):
                return call_next()
            return call_next()

        assert store(project, broker, "ab", once(lambda _: 1 / 0), middleware=[project.inbox, retry])[1] == "ab ab"
        assert (project.effects, project.waiting) == (["a", "b"], 2)

    @pytest.mark.parametrize(("fault", "runs"), [("before_commit", 2), ("after_commit", 1), ("duplicate", 1)])
    def test_list_takes_effect_once_under_each_fault_of_the_harness(self, project, fault, runs):
        skip_asyncio(project)
        with Harness(fault=fault) as harness:
            worker, calls = create_store(project, harness.url, max_attempts=3)
            for name in "abcd":
                harness.send("orders", name)
            harness.start(worker)
            harness.wait_until_idle()
        assert (calls[0], project.effects, project.waiting) == (list("abcd"), list("abcd"), 4)
        assert "".join(map("".join, calls)) == "abcd" * runs  # one lost commit counts for the whole list


class ServerListScenarios(ListScenarios):
    @pytest.mark.parametrize("query", ["SELECT name FROM effects FOR UPDATE", "SELECT name FROM effects GROUP BY name"])
    def test_rollback_of_a_read_that_may_count_as_a_write_stores_the_others_once(self, project, broker, query):
        def check_and_insert(names, db):
            for name in names:
                db.execute(sqlalchemy.text(query)).all()
                if name == "c":
                    db.rollback()
                else:
                    insert(db, name)
                    db.commit()

        store_in_session(project, broker, check_and_insert)
        assert project.effects == list("abd")

    def test_rollback_on_a_lost_connection_costs_no_attempt(self, project, broker):
        rolled_back = []

        def insert_each(names, db):
            if not rolled_back:
                db.scalar(sqlalchemy.text("SELECT count(*) FROM effects"))
                db.bind.invalidate()
                db.rollback()
                rolled_back.append(names)
            for name in names:
                insert(db, name)

        store_in_session(project, broker, insert_each)
        assert (project.effects, rolled_back) == (list("abcd"), [list("abcd")])

    def test_rollback_of_a_write_inside_a_view_halves_the_list(self, project, broker):
        skip_django(project)
        keep = create_writing_view(project)

        def insert_each(names, db):
            for name in names:
                keep(db, name)
            if "d" in names:
                db.rollback()

        store_in_session(project, broker, insert_each)
        assert project.effects == list("abc")

    def set_isolation(self, project, level):
        if isinstance(project, SQLAlchemyProject) or project.vendor == "mysql":
            return project.reconnect(isolation_level=level)
        import psycopg

        return project.reconnect(isolation_level=psycopg.IsolationLevel[level.replace(" ", "_")])

    def test_outage_pauses_a_list(self, project, broker, outage):
        worker, calls = create_store(project, broker.url, list_size=3, list_wait=TIMEOUT)
        with worker:
            with outage():
                send(broker, "abc")
                wait_for(lambda: worker.health.paused)
            wait_for(lambda: worker.health.processed == 3)
        assert (spell(calls), worker.health.failures, project.effects) == ("a bc", 0, list("abc"))

    @pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
    def test_overlapping_lists_wait_for_each_other_without_a_pause(self, project, broker, level):
        """Both lists stop at a key in the middle. In their order of arrival, each would hold what the other needs."""
        skip_asyncio(project)
        ServerListScenarios.set_isolation(self, project, level)
        names = sorted("abcde", key=key_of)
        blocker = f"INSERT INTO jmsish_inbox VALUES ('{key_of(names[2])}', {FAR_FUTURE})"
        with ExitStack() as stack:
            other_broker = stack.enter_context(jmsish.EmbeddedBroker())
            first, first_calls = create_store(project, broker.url)
            second, second_calls = create_store(project, other_broker.url)
            send(broker, names)
            send(other_broker, reversed(names))
            with project.open_transaction(blocker) as rival:
                stack.enter_context(first)
                stack.enter_context(second)
                wait_for(lambda: count_waiting_claims(project) == 2)
                rival.commit()
            wait_for(lambda: first.health.processed + second.health.processed == 10)
        assert (first.health.paused, second.health.paused) == (0, 0)
        assert sorted(spell(first_calls + second_calls)) == project.effects == sorted({*names} - {names[2]})

    @pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
    def test_list_commits_while_an_unrelated_one_is_running(self, project, broker, level):
        skip_asyncio(project)
        ServerListScenarios.set_isolation(self, project, level)
        insert_row(project, key_of("a"))
        insert_row(project, inbox_key("queue://refunds", None, "ID:w"))
        other, _ = create_store(project, broker.url, source="refunds")

        def run_other(context):
            send(broker, "wxyz", "refunds")
            assert run_until(other, 4).paused == 0

        health, calls = store(project, broker, "abcd", once(run_other))
        assert (calls, health.paused, project.effects) == ("bcd", 0, list("bcdxyz"))

    @pytest.mark.parametrize("switch", ["seen", "unseen"])
    def test_handler_of_a_list_may_select_a_tenant(self, project, broker, switch):
        if switch == "unseen" and isinstance(project, AsyncSQLAlchemyProject):
            pytest.skip("the driver's cursor is asynchronous")
        name, is_mysql = f"test_{uuid.uuid4().hex}", project.vendor == "mysql"
        project.sql(f"CREATE SCHEMA {name}")
        project.sql(f"CREATE TABLE {name}.jmsish_inbox (LIKE jmsish_inbox {'' if is_mysql else 'INCLUDING ALL'})")
        statement = f"USE {name}" if is_mysql else f"SET search_path TO {name}"

        def enter_tenant(names, context):
            if switch == "seen":
                project.execute(context, statement)
            else:
                project.driver(context).cursor().execute(statement)

        health, _ = store(project, broker, "abcd", enter_tenant, list_size=2)
        assert (health.failures, project.effects, project.waiting) == (0, list("abcd"), 4)
        assert project.sql(f"SELECT count(*) FROM jmsish_inbox WHERE expires_at < {FAR_FUTURE}") == [4]
        assert project.sql(f"SELECT count(*) FROM {name}.jmsish_inbox") == [0]

    def test_user_who_may_only_insert_records_gets_whole_lists(self, project, broker, caplog):
        def commit_x(names, context):
            if "x" in names:
                project.driver(context).commit()

        with self.connect_without_update_and_delete(project):
            health, calls = store(project, broker, "abcadexyz", commit_x, list_size=3)
        assert (calls, health.skipped, health.dead_lettered) == ("abc de xyz", 1, 3)
        assert caplog.text.count("grant UPDATE and DELETE") == 1


def count_waiting_claims(project):
    if project.vendor == "postgresql":
        return len(project.sql("SELECT 1 FROM pg_locks WHERE NOT granted"))
    return len(project.sql("SELECT 1 FROM information_schema.processlist WHERE info LIKE 'INSERT INTO %jmsish_inbox%'"))


class PostgreSQLListScenarios(ServerListScenarios):
    round_trips_of_savepoint = 1
    connect_without_update_and_delete = PostgreSQLTransactionScenarios.connect_without_update_and_delete

    def test_deadlock_pauses_a_list(self, project, broker):
        def lose(context):
            project.execute(context, "DO $$ BEGIN RAISE deadlock_detected; END $$")

        health, calls = store(project, broker, "abc", once(lose))
        assert (calls, health.failures, project.effects) == ("abc a bc", 0, list("abc"))

    def test_swallowed_error_fails_the_list(self, project, broker):
        def swallow(context):
            with suppress(Exception):
                project.execute(context, "SELECT 1 / 0")

        assert (store(project, broker, "abcd", once(swallow))[1], project.effects) == ("abcd ab cd", list("abcd"))

    @pytest.mark.parametrize("statement", ["SET LOCAL ROLE pg_monitor", "SET TRANSACTION READ ONLY"])
    def test_handler_of_a_list_may_give_up_its_privileges(self, project, broker, statement):
        assert store(project, broker, "abc", lambda names, context: project.execute(context, statement))[1] == "abc"
        assert (project.effects, project.waiting) == (list("abc"), 3)


class MySQLListScenarios(ServerListScenarios):
    connect_without_update_and_delete = MySQLTransactionScenarios.connect_without_update_and_delete

    def test_deadlock_pauses_a_list(self, project, broker):
        def transfer(names, context):
            if "a" in names:
                project.execute(context, "UPDATE stock SET sold = sold + 1 WHERE id = 1")
                provoke()
                project.execute(context, "UPDATE stock SET sold = sold + 1 WHERE id = 2")

        with deadlock(project) as provoke:
            health, calls = store(project, broker, "abc", transfer)
        assert (calls, health.failures, project.effects) == ("abc a bc", 0, list("abc"))

    def test_implicit_commit_dead_letters_the_list(self, project, broker):
        def create_table(names, context):
            project.execute(context, "CREATE TABLE IF NOT EXISTS staging (n INT)")

        health, calls = store(project, broker, "abc", create_table)
        assert (calls, health.dead_lettered, project.effects) == ("abc", 3, list("abc"))

    def test_uncommitted_record_is_not_taken_for_a_repeat_at_read_uncommitted(self, project, broker):
        self.set_isolation(project, "READ UNCOMMITTED")
        recorded, uncommitted = sorted("ab", key=key_of)
        insert_row(project, key_of(recorded))
        send(broker, "ab")
        worker, calls = create_store(project, broker.url)
        reading = "SELECT 1 FROM information_schema.processlist WHERE info LIKE 'SELECT `key`%'"
        blocker = f"INSERT INTO jmsish_inbox VALUES ('{key_of(uncommitted)}', {FAR_FUTURE})"
        with project.open_transaction(blocker) as rival, worker:
            wait_for(lambda: worker.health.processed or project.sql(reading))
            rival.rollback()
            wait_for(lambda: worker.health.processed == 2)
        assert spell(calls) == uncommitted
