"""Whatever a handler does with its SQLAlchemy session, the record, the changes and the sends commit together."""

import asyncio
import sqlite3
import threading
import time
from contextlib import closing, suppress

import pytest
import sqlalchemy
from sqlalchemy import event, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

import jmsish
import jmsish.aio
from jmsish.contrib.sqlalchemy import Outbox
from tests.support.app import TIMEOUT, wait_for
from tests.support.outbox.projects import InboxRecord
from tests.support.scenarios.outbox.inbox_scenarios import create_billing, publish, read_keys, run_until


class Base(DeclarativeBase):
    pass


class Effect(Base):
    __tablename__ = "effects"
    name: Mapped[str] = mapped_column(primary_key=True)


@pytest.fixture
def create_engine(project):
    engines = []
    yield (
        lambda url=project.engine.url, **options: (
            engines.append(sqlalchemy.create_engine(url, **options)) or engines[-1]
        )
    )
    for engine in engines:
        engine.dispose()


def handle_one(broker, inbox, work, middleware=(), **options):
    """Handle one message with `work(db, attempt)` and a send, and return the worker's health."""
    worker = jmsish.Worker(broker.url)

    @worker.listener("orders", middleware=[inbox, *middleware], backoff=0, **options)
    def handle(message, context):
        context.send("invoices", "a")
        work(context.state["db"], context.attempt)

    publish(broker, "orders", "a")
    return run_until(worker, 1)


@pytest.mark.safety
def test_long_reader_pauses_the_message(project, broker, create_engine):
    inbox = Outbox(create_engine(connect_args={"timeout": 0.05})).inbox
    worker = create_billing(project, broker, inbox=inbox, max_attempts=1)
    publish(broker, "orders", "a")
    with worker:
        wait_for(lambda: worker.health.processed)
        with project.open_transaction("BEGIN", "SELECT count(*) FROM effects"):
            publish(broker, "orders", "b")
            wait_for(lambda: worker.health.paused or worker.health.dead_lettered)
        wait_for(lambda: worker.health.processed + worker.health.dead_lettered == 2)
    assert project.effects == ["a", "b"]


def test_plain_handler_under_an_async_inbox_gets_one_warning_and_still_runs(project, broker, caplog):
    async def serve():
        engine = create_async_engine(project.engine.url.set(drivername="sqlite+aiosqlite"))
        worker = jmsish.aio.Worker(broker.url)
        worker.middleware(Outbox(engine).inbox)

        @worker.listener("orders")
        def add(name: str, context):
            context.state["db"].add(Effect(name=name))

        @worker.listener("refunds")
        async def ignore(name: str):
            pass

        async with worker:
            await asyncio.to_thread(wait_for, lambda: worker.health.processed == 2)
        await engine.dispose()

    publish(broker, "orders", "a", "b")
    asyncio.run(serve())
    assert caplog.text.count("define the handler with async def") == 1
    assert project.effects == ["a", "b"]


@pytest.mark.safety
@pytest.mark.parametrize("has_inner_middleware", [False, True])
@pytest.mark.parametrize(("sends", "effect"), [(1, "attempt 2"), (0, "attempt 1")])
def test_cancelled_plain_handler_never_commits_without_its_sends(project, broker, has_inner_middleware, sends, effect):
    has_worked, is_cancelled = threading.Event(), threading.Event()

    async def cancel_once(context, call_next):
        call = asyncio.ensure_future(call_next())
        if context.attempt > 1:
            return await call
        await asyncio.to_thread(has_worked.wait, TIMEOUT)
        call.cancel()
        await asyncio.wait([call])
        is_cancelled.set()
        raise TimeoutError

    async def serve():
        worker = jmsish.aio.Worker(broker.url)
        inner = [lambda context, call_next: call_next()] * has_inner_middleware

        @worker.listener("orders", middleware=[cancel_once, project.inbox, *inner], backoff=0)
        def bill(message, context):
            context.state["db"].add(Effect(name=f"attempt {context.attempt}"))
            if sends:
                context.send("invoices", "a")
            has_worked.set()
            assert is_cancelled.wait(TIMEOUT)

        async with worker:
            await asyncio.to_thread(wait_for, lambda: worker.health.processed + worker.health.skipped)

    publish(broker, "orders", "a")
    asyncio.run(serve())
    assert (project.effects, project.waiting) == ([effect], sends)


@pytest.mark.safety
def test_plain_handler_that_outlasts_two_cancelled_calls_keeps_its_sends(project, broker):
    has_begun, may_send, has_sent, may_end = (threading.Event() for _ in range(4))

    async def cancel_twice(context, call_next):
        if context.attempt > 1:
            return await call_next()
        for awaited in (has_begun, has_sent):
            call = asyncio.ensure_future(call_next())
            await asyncio.sleep(0)  # the call begins
            if awaited is has_sent:
                may_send.set()
            await asyncio.to_thread(awaited.wait, TIMEOUT)
            call.cancel()
            await asyncio.wait([call])
        may_end.set()
        raise TimeoutError

    async def pass_through(context, call_next):
        return await call_next()

    async def serve():
        worker = jmsish.aio.Worker(broker.url)

        @worker.listener("orders", middleware=[cancel_twice, pass_through, project.inbox], backoff=0)
        def bill(message, context):
            context.state["db"].add(Effect(name=f"attempt {context.attempt}"))
            has_begun.set()
            assert may_send.wait(TIMEOUT)
            context.send("invoices", "a")
            has_sent.set()
            assert may_end.wait(TIMEOUT)

        async with worker:
            await asyncio.to_thread(wait_for, lambda: worker.health.processed + worker.health.skipped)

    publish(broker, "orders", "a")
    asyncio.run(serve())
    assert (project.effects, project.waiting) == (["attempt 2"], 1)


@pytest.mark.safety
def test_call_after_a_cancelled_one_commits_in_the_same_attempt(project, broker):
    has_sent, is_cancelled = threading.Event(), threading.Event()

    async def cancel_and_call_again(context, call_next):
        call = asyncio.ensure_future(call_next())
        await asyncio.to_thread(has_sent.wait, TIMEOUT)
        call.cancel()
        await asyncio.wait([call])
        is_cancelled.set()
        return await call_next()

    async def serve():
        worker = jmsish.aio.Worker(broker.url)

        @worker.listener("orders", middleware=[cancel_and_call_again, project.inbox], max_attempts=1)
        def bill(message, context):
            context.state["db"].add(Effect(name="a"))
            context.send("invoices", "a")
            has_sent.set()
            assert is_cancelled.wait(TIMEOUT)

        async with worker:
            await asyncio.to_thread(wait_for, lambda: worker.health.processed + worker.health.dead_lettered)

    publish(broker, "orders", "a")
    asyncio.run(serve())
    assert (project.effects, project.waiting) == (["a"], 1)


@pytest.mark.safety
def test_retry_by_middleware_does_not_see_the_objects_as_the_failed_call_left_them(project, broker):
    project.sql("INSERT INTO jmsish_inbox VALUES ('stock', 100)")
    loaded = []  # keeps the object in the session

    def call_twice(context, call_next):
        with suppress(KeyError):
            call_next()
        return call_next()

    def sell(db, attempt):
        loaded.append(stock := db.get(InboxRecord, "stock"))
        stock.expires_at -= 1
        db.commit()
        if len(loaded) == 1:
            raise KeyError

    handle_one(broker, project.inbox, sell, middleware=[call_twice])
    assert project.sql("SELECT expires_at FROM jmsish_inbox WHERE key = 'stock'") == [99]


def add_and_fail_once(db, attempt):
    db.add(Effect(name=f"attempt {attempt}"))
    db.commit()
    assert attempt == 2


@pytest.mark.parametrize("options", [{"isolation_level": "AUTOCOMMIT"}, {"connect_args": {"isolation_level": None}}])
def test_autocommit_pauses_the_worker_and_records_nothing(project, broker, create_engine, options):
    worker = jmsish.Worker(broker.url)
    worker.listener("orders", middleware=[Outbox(create_engine(**options)).inbox])(lambda message: None)
    publish(broker, "orders", "a")
    with worker:
        wait_for(lambda: "needs transactions" in str(worker.health.problem))
    assert (worker.health.processed, read_keys(project)) == (0, [])


def test_autocommit_with_an_explicit_begin_is_a_transaction(project, broker, create_engine):
    engine = create_engine(connect_args={"isolation_level": None})
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    handle_one(broker, Outbox(engine).inbox, add_and_fail_once)
    assert (project.effects, project.waiting, len(read_keys(project))) == (["attempt 2"], 1, 1)


@pytest.mark.safety
def test_another_constraint_on_the_inbox_is_no_proof_of_a_repeat(project, broker):
    project.sql(
        "CREATE TRIGGER refuse BEFORE INSERT ON jmsish_inbox WHEN length(NEW.key) = 64 "
        "BEGIN SELECT RAISE(ABORT, 'refused'); END"
    )
    worker = jmsish.Worker(broker.url)
    worker.listener("orders", middleware=[project.inbox])(lambda message: None)
    publish(broker, "orders", "a")
    with worker:
        wait_for(lambda: worker.health.paused or worker.health.processed)
    assert worker.health.processed == 0


def test_closed_session_keeps_its_changes_unless_its_block_failed(project, broker):
    def work(db, attempt):
        with db:
            db.add(Effect(name="kept"))
        with suppress(KeyError), db:
            db.add(Effect(name="discarded"))
            db.flush()
            raise KeyError

    handle_one(broker, project.inbox, work)
    assert (project.effects, project.waiting) == (["kept"], 1)


def test_block_that_succeeds_while_another_error_is_handled_keeps_its_changes(project, broker):
    def work(db, attempt):
        try:
            raise LookupError
        except LookupError:
            with db:
                db.add(Effect(name="declined"))

    handle_one(broker, project.inbox, work)
    assert (project.effects, project.waiting) == (["declined"], 1)


@pytest.mark.safety
def test_commit_on_the_connection_does_not_commit_the_record(project, broker):
    def work(db, attempt):
        db.execute(text(f"INSERT INTO effects VALUES ('attempt {attempt}')"))
        db.connection().commit()
        assert attempt == 2

    handle_one(broker, project.inbox, work)
    assert (project.effects, project.waiting) == (["attempt 2"], 1)


@pytest.mark.filterwarnings("ignore::sqlalchemy.exc.SAWarning")
def test_rollback_on_the_connection_fails_the_attempt(project, broker):
    health = handle_one(broker, project.inbox, lambda db, attempt: db.connection().rollback(), max_attempts=1)
    assert (health.dead_lettered, project.waiting, read_keys(project)) == (1, 0, [])


@pytest.mark.safety
@pytest.mark.parametrize(("writes_first", "effects"), [(False, ["next call"]), (True, ["attempt 2", "middleware"])])
def test_caught_failure_after_the_handlers_own_commit_leaves_nothing(project, broker, writes_first, effects):
    def forgive(context, call_next):
        db = context.state["db"]
        if writes_first:
            db.add(Effect(name="middleware"))
        try:
            return call_next()
        except AssertionError:
            db.add(Effect(name="next call"))

    handle_one(broker, project.inbox, add_and_fail_once, [forgive])
    assert (project.effects, project.waiting) == (effects, int(writes_first))


def test_retry_by_middleware_does_not_keep_what_the_failed_call_has_committed(project, broker):
    failures = [KeyError]

    def retry(context, call_next):
        for _ in range(2):
            context.state["db"].connection()  # as if to log the try
            with suppress(KeyError):
                return call_next()

    def work(db, attempt):
        db.add(Effect(name="a"))
        db.commit()
        if failures:
            raise failures.pop()

    handle_one(broker, project.inbox, work, [retry])
    assert project.effects == ["a"]


def test_handler_can_begin_its_own_transaction_inside_middleware(project, broker):
    def work(db, attempt):
        with db.begin():
            db.add(Effect(name="a"))

    assert handle_one(broker, project.inbox, work, [lambda context, call_next: call_next()]).failures == 0
    assert project.effects == ["a"]


def test_listeners_of_a_sessionmaker_run_once_after_the_real_commit(project, broker):
    class ShopSession(Session):
        pass

    factory, events = sessionmaker(project.engine, class_=ShopSession), []
    event.listen(factory, "before_commit", lambda db: db.info.setdefault("class", isinstance(db, ShopSession)))
    event.listen(factory, "after_commit", lambda db: events.append((db.info["class"], project.effects)))
    handle_one(broker, Outbox(project.engine, sessionmaker=factory).inbox, add_and_fail_once)
    assert events == [(True, ["attempt 2"])]


def test_write_to_another_bind_is_warned_of(project, broker, create_engine, tmp_path, caplog):
    class Elsewhere(DeclarativeBase):
        pass

    class Account(Elsewhere):
        __tablename__ = "accounts"
        id: Mapped[int] = mapped_column(primary_key=True)

    accounts = create_engine(f"sqlite:///{tmp_path}/accounts.db")
    Elsewhere.metadata.create_all(accounts)
    inbox = Outbox(project.engine, sessionmaker=sessionmaker(accounts, binds={Base: project.engine})).inbox
    handle_one(broker, inbox, lambda db, attempt: (db.get(Account, 1), add_and_fail_once(db, attempt)))
    assert project.effects == ["attempt 2"]
    assert "outside the inbox's transaction" not in caplog.text
    handle_one(broker, inbox, lambda db, attempt: db.add(Account(id=1)))
    assert "accounts.db, which is outside the inbox's transaction" in caplog.text


def run_async(project, broker, handler, until, timeout=30.0, **options):
    """Run one message through the inbox of an AsyncEngine until `until(health)`, and return that health."""

    async def main():
        engine = create_async_engine(
            project.engine.url.set(drivername="sqlite+aiosqlite"), connect_args={"timeout": 0.5}
        )
        event.listen(engine.sync_engine, "connect", lambda dbapi, _: dbapi.create_function("sleep", 1, time.sleep))
        limits = dict.fromkeys(("connect_timeout", "request_timeout", "close_timeout"), 60)
        worker = jmsish.aio.Worker(broker.url, timeout=timeout, **limits)
        worker.listener("orders", middleware=[Outbox(engine).inbox], max_attempts=2, backoff=0, **options)(handler)
        async with worker:
            await asyncio.to_thread(wait_for, lambda: until(worker.health))
            health = worker.health
        await engine.dispose()
        return health

    publish(broker, "orders", "a")
    return asyncio.run(main())


def test_handlers_own_query_timeout_is_an_attempt(project, broker):
    attempts = []

    async def handle(message, context):
        attempts.append(context.attempt)
        await asyncio.wait_for(context.state["db"].execute(text("SELECT sleep(0.1)")), 0.01)

    run_async(project, broker, handle, lambda health: health.dead_lettered)
    assert attempts == [1, 2]


def test_silent_database_costs_no_attempt_under_a_time_limit(project, broker):
    async def handle(message):
        pass

    with closing(sqlite3.connect(project.engine.url.database)) as other:
        other.execute("BEGIN EXCLUSIVE")
        health = run_async(project, broker, handle, lambda h: h.paused or h.failures, timeout=0.2, time_limit=0.05)
    assert (health.failures, health.alive) == (0, True)


def test_time_limit_still_cancels_the_handler(project, broker):
    async def handle(message, context):
        context.state["db"].add(Effect(name="a"))
        await context.state["db"].flush()
        await asyncio.Event().wait()

    health = run_async(project, broker, handle, lambda health: health.dead_lettered, time_limit=0.05)
    assert (health.listeners[0].errors, project.effects) == ({"TimeoutError": 2}, [])


@pytest.mark.safety
def test_closed_async_session_keeps_its_changes_unless_its_block_failed(project, broker):
    async def handle(message, context):
        async with context.state["db"] as db:
            db.add(Effect(name="kept"))
        with suppress(KeyError):
            async with db:
                db.add(Effect(name="discarded"))
                await db.flush()
                raise KeyError

    run_async(project, broker, handle, lambda health: health.processed)
    assert project.effects == ["kept"]


def test_pool_without_the_private_overflow_limit_stops_no_worker(project, broker, monkeypatch):
    # NullPool has no such attribute, and so stands in for a QueuePool that has renamed it.
    monkeypatch.setattr("jmsish.contrib.sqlalchemy.inbox.QueuePool", sqlalchemy.NullPool)
    project.reconnect(poolclass=sqlalchemy.NullPool)
    worker = project.worker(broker.url)

    @worker.listener("orders", middleware=[project.inbox])
    def handle(order: str, context: jmsish.ListenerContext):
        project.add_effect(context, order)

    publish(broker, "orders", "a")
    run_until(worker, processed=1)
    assert project.effects == ["a"]


@pytest.mark.parametrize("way", ["handler", "inbox", "dead letter"])
def test_forwarded_text_in_another_character_set_declares_no_class(project, broker, way):
    """Qpid JMS would read a declared TextMessage as UTF-8."""
    with jmsish.connect(broker.url, jms_annotations=False) as connection:
        producer = connection.create_session().create_producer("orders")
        producer.send("Grüße".encode("latin-1"), content_type="text/plain; charset=ISO-8859-1")
    worker = jmsish.Worker(broker.url)

    @worker.listener("orders", middleware=[project.inbox] * (way == "inbox"), dead_letter="out")
    def forward(message, context):
        if way == "dead letter":
            raise jmsish.DeadLetter("no")
        context.send("out", message)

    with worker, project.outbox.relay(broker.url), jmsish.connect(broker.url) as connection:
        message = connection.create_session().create_consumer("out").receive(TIMEOUT)
    assert message.body == "Grüße"
    assert "x-opt-jms-msg-type" not in message.annotations


@pytest.mark.parametrize(("profile", "reply_kind"), [("rabbitmq", "topic"), (None, "queue")])
def test_only_a_reply_to_an_exchange_is_stored_as_needing_no_receiver(project, profile, reply_kind):
    with jmsish.EmbeddedBroker(profile=profile) as broker:
        broker.declare_queue("orders")
        worker = project.worker(broker.url)

        @worker.listener("orders", middleware=[project.inbox])
        def bill(order: str, context):
            context.send("/exchanges/shop/invoices", order)
            return "billed"

        publish(broker, "orders", "a", reply_to="/exchanges/shop/answers")
        run_until(worker, 1)
    destinations = [row.destination for row in project.stored_rows()]
    assert destinations == ["queue:///exchanges/shop/invoices", f"{reply_kind}:///exchanges/shop/answers"]
