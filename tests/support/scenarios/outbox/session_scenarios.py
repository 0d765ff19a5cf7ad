"""The kinds of SQLAlchemy session, plain and asyncio. Subclasses supply `project` and `create_schema`."""

import asyncio
import gc
import weakref
from contextlib import AsyncExitStack, closing, suppress
from itertools import product
from types import SimpleNamespace

import pytest
import sqlalchemy
from sqlalchemy import event, text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from sqlalchemy.util import await_only

import jmsish
from jmsish.contrib.sqlalchemy import Outbox
from tests.support.app import TIMEOUT, take, wait_for
from tests.support.scenarios.outbox.bulk_scenarios import read_bodies
from tests.support.scenarios.outbox.inbox_scenarios import create_billing, publish, read_keys, run_until
from tests.support.scenarios.outbox.server_fault_scenarios import OUTAGES, cause_error

INSERT = text("INSERT INTO effects VALUES ('a')")
OUTSIDE = "outside the inbox's transaction"
ENDINGS = {
    "block": (lambda db: db, False),
    "failed block": (lambda db: db, True),
    "close": (closing, False),
    "close during an error": (closing, True),
}
"""The ways to end a session: the context manager that does it, and whether the code inside raises."""


class Base(DeclarativeBase):
    pass


class Effect(Base):
    __tablename__ = "effects"
    name: Mapped[str] = mapped_column(sqlalchemy.String(50), primary_key=True)


class OtherBase(DeclarativeBase):
    pass


class OtherEffect(OtherBase):
    __tablename__ = "effects"
    name: Mapped[str] = mapped_column(sqlalchemy.String(50), primary_key=True)


class CommitsOnlyChanges(Session):
    def commit(self):
        if self.new or self.dirty or self.deleted:
            super().commit()


class OnlyFlushes(Session):
    def commit(self):
        self.flush()


class SwallowsErrors(Session):
    def commit(self):
        with suppress(ValueError):
            super().commit()


def map_early_model():
    """Return a new model that a flush writes before the outbox's rows, because it goes by the module's name."""

    class EarlyBase(DeclarativeBase):
        pass

    class Early(EarlyBase):
        __module__ = "app"
        __table__ = Effect.__table__

    return Early


def handle(project, broker, inbox, work, messages=1, **options):
    """Call `work(context)` for some messages, and return the worker's health."""
    worker = project.worker(broker.url)
    worker.listener("orders", middleware=[inbox], backoff=0, **options)(lambda message, context: work(context))
    publish(broker, "orders", *["a"] * messages)
    return run_until(worker, messages)


class SessionScenarios:
    def create_translated(self, project, schema):
        """Create all tables in a schema, and return the application's engine with a map to it."""
        options = {"schema_translate_map": {None: schema}}
        Outbox(project.engine.execution_options(**options)).create_tables()
        Base.metadata.create_all(project.engine.execution_options(**options))
        return project.app_engine.execution_options(**options)

    def count(self, project, table):
        with project.engine.connect() as connection:
            return connection.scalar(text(f"SELECT count(*) FROM {table}"))

    def test_sessionmaker_without_the_outboxs_schema_map_joins_the_inbox(self, project, broker, create_schema, caplog):
        schema = create_schema()
        outbox = Outbox(self.create_translated(project, schema), sessionmaker=project.sessionmaker(project.app_engine))

        def work(context):
            context.state["db"].add(Effect(name=f"attempt {context.attempt}"))
            context.send("invoices", "a")
            outbox.send(context.state.get("async_db", context.state["db"]), "invoices", "b")
            context.state["db"].commit()
            assert context.attempt == 3

        handle(project, broker, outbox.inbox, work)
        assert (project.effects, self.count(project, f"{schema}.effects")) == (["attempt 3"], 0)
        assert (project.waiting, self.count(project, f"{schema}.jmsish_outbox")) == (0, 2)
        assert (read_keys(project), self.count(project, f"{schema}.jmsish_inbox")) == ([], 1)
        assert OUTSIDE not in caplog.text

    def test_each_bind_keeps_its_schema_map_in_the_inboxs_transaction(self, project, broker, create_schema):
        schema = create_schema()
        factory = project.sessionmaker(project.app_engine, binds={OtherBase: self.create_translated(project, schema)})

        def work(context):
            def query_the_other_bind(*_):
                db.scalars(sqlalchemy.select(Effect)).all()

            db = context.state["db"]
            db.add_all([Effect(name=f"attempt {context.attempt}"), OtherEffect(name="other")])
            event.listen(OtherEffect, "before_insert", query_the_other_bind, once=True)
            db.commit()
            assert db.get(OtherEffect, "attempt 1") is None
            context.send("invoices", "a")
            assert context.attempt == 2

        health = handle(project, broker, Outbox(project.app_engine, sessionmaker=factory).inbox, work)
        assert (health.failures, project.effects, self.count(project, f"{schema}.effects")) == (1, ["attempt 2"], 1)
        assert project.waiting == 1

    @pytest.mark.parametrize("option", ["autobegin", "close_resets_only"])
    def test_strict_session_can_end_its_own_transaction(self, project, broker, option):
        def work(context):
            with context.state["db"] as db, db.begin():
                db.add(Effect(name="a"))

        inbox = Outbox(project.app_engine, sessionmaker=project.sessionmaker(**{option: False})).inbox
        assert handle(project, broker, inbox, work, max_attempts=1).processed == 1
        assert (project.effects, len(read_keys(project))) == (["a"], 1)

    def create_inbox(self, project, session_class):
        argument = "class_" if project.sessionmaker is sqlalchemy.orm.sessionmaker else "sync_session_class"
        return Outbox(project.app_engine, sessionmaker=project.sessionmaker(**{argument: session_class})).inbox

    @pytest.mark.parametrize("has_relay", [True, False])
    @pytest.mark.parametrize("hook", ["subclass", "transaction end", "connection"])
    def test_each_kind_of_commit_hook_sends_once(self, project, broker, hook, has_relay):
        class Publishing(Session):
            def commit(self):
                super().commit()
                if hook == "subclass":
                    self.info["send"]()
                    super().commit()
                    self.execute(text("SELECT 1"))

        def work(context):
            db = context.state["db"]
            send = db.info["send"] = lambda *_: context.send("receipts", "a")
            if hook == "connection":
                event.listen(db.connection(), "commit", send)
            elif hook == "transaction end":
                event.listen(db, "after_transaction_end", send, once=True)

        if has_relay:
            project.pretend_relay()
        assert handle(project, broker, self.create_inbox(project, Publishing), work).failures == 0
        assert project.waiting == int(has_relay)
        assert broker.declare_queue("receipts").depth == int(not has_relay)

    @pytest.mark.parametrize("list_size", [None, 2])
    @pytest.mark.parametrize("session_class", [CommitsOnlyChanges, OnlyFlushes])
    def test_message_fails_if_the_sessions_commit_does_not_commit(self, project, broker, session_class, list_size):
        worker, inbox = project.worker(broker.url), self.create_inbox(project, session_class)

        @worker.listener("orders", middleware=[inbox], max_attempts=1, list_size=list_size)
        def bill(orders, context):
            context.state["db"].execute(INSERT)
            context.send("invoices", "a")

        publish(broker, "orders", "a", "b")
        assert run_until(worker, 2).dead_lettered == 2
        assert (project.effects, read_keys(project), broker.declare_queue("invoices").depth) == ([], [], 0)
        error = take(broker.url, "orders.dead", 2)[0].properties["jmsish_error"]
        assert f"{session_class.__name__}.commit() returned without committing" in error

    @pytest.mark.parametrize("failing_step", ["flush", "commit"])
    def test_message_is_retried_if_the_sessions_commit_swallows_an_error(self, project, broker, failing_step):
        def fail(*_):
            raise ValueError("this step fails on purpose")

        def work(context):
            db = context.state["db"]
            db.add(Effect(name=f"attempt {context.attempt}"))
            if context.attempt == 1:
                event.listen(*((db, "before_flush") if failing_step == "flush" else (db.connection(), "commit")), fail)

        assert handle(project, broker, self.create_inbox(project, SwallowsErrors), work).failures == 1
        assert (project.effects, len(read_keys(project))) == (["attempt 2"], 1)

    @pytest.mark.parametrize("place", [0, 1], ids=["outside", "inside"])
    def test_close_ignores_the_error_that_middleware_is_retrying(self, project, broker, place):
        failures = [TimeoutError]

        def retry(context, call_next):
            try:
                return call_next()
            except TimeoutError:
                return call_next()

        worker, middleware = project.worker(broker.url), [project.inbox]
        middleware.insert(place, retry)

        @worker.listener("orders", middleware=middleware)
        def bill(message, context):
            if failures:
                raise failures.pop()
            with closing(context.state["db"]) as db:
                db.execute(INSERT)

        publish(broker, "orders", "a")
        run_until(worker, 1)
        assert project.effects == ["a"]

    def test_close_during_the_handlers_own_error_rolls_back(self, project, broker, caplog):
        def work(context):
            with suppress(KeyError), closing(context.state["db"]) as db:
                db.execute(INSERT)
                raise KeyError

        assert handle(project, broker, project.inbox, work).processed == 1
        assert project.effects == []
        assert "closed the inbox's session" not in caplog.text

    @pytest.mark.parametrize(("earlier", "later"), list(product(ENDINGS, repeat=2)))
    def test_each_end_of_the_session_decides_only_about_its_own_changes(self, project, broker, earlier, later):
        def work(context):
            for name, ending in (("earlier", earlier), ("later", later)):
                enclose, fails = ENDINGS[ending]
                with suppress(KeyError), enclose(context.state["db"]) as db:
                    db.execute(text("INSERT INTO effects VALUES (:name)"), {"name": name})
                    if fails:
                        raise KeyError

        assert handle(project, broker, project.inbox, work).failures == 0
        kept = [name for name, ending in (("earlier", earlier), ("later", later)) if not ENDINGS[ending][1]]
        assert project.effects == kept

    @pytest.mark.parametrize(
        ("use", "warnings"),
        [
            (lambda db: db.execute(INSERT), 1),
            (lambda db: db.add(Effect(name="a")), 1),
            (lambda db: db.get(Effect, "a"), 0),
            (lambda db: (db.execute(INSERT), db.commit(), db.get(Effect, "b")), 0),
            (lambda db: (db.execute(INSERT), db.rollback(), db.get(Effect, "b")), 0),
        ],
        ids=["statement", "object", "read", "committed", "rolled back"],
    )
    def test_close_that_keeps_writes_warns_once_for_each_listener(self, project, broker, caplog, use, warnings):
        def work(message, context):
            with context.state["db"] as db:
                use(db)

        worker = project.worker(broker.url)
        for queue in ("orders", "refunds"):
            worker.listener(queue, middleware=[project.inbox])(work)
            publish(broker, queue, "a", "b")
        assert run_until(worker, 4).failures == 0
        assert caplog.text.count("closed the inbox's session without commit() or rollback()") == 2 * warnings

    def test_nothing_commits_by_itself_after_the_end_of_an_explicit_begin(self, project, broker):
        def carry_on(context):
            if not endings:
                endings.append(1)
                with suppress(Exception):
                    self.lose_transaction(project, context)
                project.add_effect(context, "without a record")

        if project.app_engine.driver == "asyncpg":
            pytest.skip("with asyncpg, SQLAlchemy never commits a transaction that an event has begun")
        endings = []
        project.reconnect(isolation_level="AUTOCOMMIT")
        engine = getattr(project.app_engine, "sync_engine", project.app_engine)
        event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
        publish(broker, "orders", "a")
        run_until(create_billing(project, broker, before=carry_on), 1)
        assert project.effects == ["a"]

    def lose_transaction(self, project, context):
        project.execute(context, "ROLLBACK")
        if project.vendor == "mysql":  # imitates a deadlock; the accounting model has real ones
            project.execute(context, "SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213")

    def test_concurrency_above_the_pool_warns_at_the_start(self, project, broker, caplog):
        worker = project.worker(broker.url)
        for concurrency in (15, 16):
            worker.listener(f"q{concurrency}", middleware=[project.inbox], concurrency=concurrency)(
                lambda message: None
            )
        with worker:
            assert caplog.text.count("but the database pool has only 15 connections") == 1
            assert "concurrency=16" in caplog.text

    def test_wait_for_the_pool_is_reported_as_that(self, project, broker):
        project.reconnect(pool_size=1, max_overflow=0, pool_timeout=2 * TIMEOUT)
        limits = "jms.connectTimeout=60000&jms.requestTimeout=60000&jms.closeTimeout=60000"
        worker = project.worker(f"{broker.url}?{limits}")
        worker._settings.timeout = 0.2
        worker.listener("orders", middleware=[project.inbox], max_attempts=1, backoff=0.01)(lambda message: None)
        with worker:
            with project.occupy_connection():
                publish(broker, "orders", "a")
                wait_for(lambda: "no connection in the database pool has been free" in (worker.health.problem or ""))
            wait_for(lambda: worker.health.processed)


class ServerSessionScenarios(SessionScenarios):
    """SQLite would not allow a second writer."""

    def test_bind_with_its_own_isolation_level_stays_outside_and_is_warned_of(self, project, broker, caplog):
        def work(context):
            context.state["db"].execute(INSERT)
            assert context.attempt == 2

        factory = project.sessionmaker(project.app_engine.execution_options(isolation_level="AUTOCOMMIT"))
        handle(project, broker, Outbox(project.app_engine, sessionmaker=factory).inbox, work)
        assert (project.effects, caplog.text.count(OUTSIDE)) == (["a", "a"], 1)

    def test_only_a_write_by_the_handler_on_another_session_is_warned_of(self, project, broker, caplog):
        def write(statement=INSERT):
            with Session(getattr(project.app_engine, "sync_engine", project.engine)) as other, other.begin():
                other.execute(statement)

        def read_and_write_later(context):
            write(text("SELECT 1 FROM effects FOR UPDATE"))
            event.listen(context.state["db"], "after_commit", lambda _: write())

        handle(project, broker, project.inbox, read_and_write_later)
        assert OUTSIDE not in caplog.text
        handle(project, broker, project.inbox, lambda context: write(), messages=2)
        assert caplog.text.count(f"on another connection, which is {OUTSIDE}") == 1


async def _close(connection, db, send):
    await send()
    await db.close()


async def _stay_open(connection, db, send):
    await send()


async def _do_not_await(connection, db, send):
    send()


async def _expunge(connection, db, send):
    send()
    db.expunge_all()
    await db.commit()


async def _roll_back(connection, db, send):
    send()
    await db.rollback()


async def _roll_back_connection(connection, db, send):
    send()
    await connection.rollback()
    await connection.execute(text("SELECT 1"))


class AsyncSessionScenarios:
    """`send` cannot insert at once. Its row must have the fate of a statement that ran just before it."""

    @pytest.mark.parametrize("mode", ["conditional_savepoint", "create_savepoint"])
    @pytest.mark.parametrize("end", [_close, _stay_open, _do_not_await, _expunge, _roll_back, _roll_back_connection])
    @pytest.mark.filterwarnings("ignore:.*transaction already deassociated")
    @pytest.mark.parametrize(("method", "content"), [("send", "a"), ("send_many", ["a", "b", "c"])])
    def test_send_on_a_session_that_is_bound_to_a_connection(self, project, mode, end, method, content):
        async def main():
            async with project.app_engine.connect() as connection:
                await connection.execute(text("DELETE FROM effects"))  # on SQLite, only a write begins a transaction
                async with AsyncSession(connection, join_transaction_mode=mode) as db:
                    await db.execute(INSERT)
                    await end(connection, db, lambda: getattr(project.outbox, method)(db, "orders", content))
                    await connection.commit()

        project.run(main())
        is_rolled_back = end in (_roll_back, _roll_back_connection) or (end, mode) == (_close, "create_savepoint")
        assert (len(project.effects), project.waiting) == ((0, 0) if is_rolled_back else (1, len(content)))

    @pytest.mark.parametrize("flushes_after", ["", "c"])
    def test_sends_survive_each_expunge_all(self, project, flushes_after):
        async def main():
            async with AsyncSession(project.app_engine) as db, db.begin():
                for body in "abcde":
                    await project.outbox.send(db, "orders", body)
                    db.expunge_all()
                    if body == flushes_after:
                        await db.flush()

        project.run(main())
        assert read_bodies(project) == [*"abcde"]

    @pytest.mark.parametrize("is_other_task", [False, True])
    def test_sends_while_a_flush_begins(self, project, is_other_task):
        def send(db):
            project.outbox.send(db, "orders", "c")
            project.outbox.send_many(db, "orders", ["d", "e"])

        async def main():
            async with AsyncSession(project.app_engine) as db, db.begin():
                project.outbox.send_many(db, "orders", ["a", "b"])
                if is_other_task:
                    asyncio.get_running_loop().call_soon(send, db)
                else:
                    event.listen(db.sync_session, "before_flush", lambda *_: send(db), once=True)

        project.run(main())
        assert read_bodies(project) == [*"abcde"]

    @pytest.mark.parametrize("moment", ["before_flush", "after_insert", "after_flush"])
    @pytest.mark.parametrize("through", ["connection", "session", "async session"])
    def test_send_from_a_flush_listener_keeps_its_place(self, project, moment, through):
        model = map_early_model()

        async def main():
            def send(*_):
                session = db.sync_session
                target = {"connection": session.connection(), "session": session, "async session": db}[through]
                project.outbox.send(target, "orders", "c")
                project.outbox.send_many(target, "orders", ["d", "e"])

            async with AsyncSession(project.app_engine) as db, db.begin():
                event.listen(model if moment == "after_insert" else db.sync_session, moment, send, once=True)
                async with db.begin_nested():
                    project.outbox.send(db, "orders", "a")
                    project.outbox.send(db, "orders", "b")
                    db.add(model(name="a"))
                project.outbox.send(db, "orders", "f")

        project.run(main())
        assert read_bodies(project) == [*"abcdef"]

    @pytest.mark.parametrize("moment", ["after_flush", "pending_to_persistent", "expunge"])
    def test_sends_keep_their_order_when_new_objects_leave_the_session(self, project, moment):
        async def main():
            def send(*_):
                for body in "ab":
                    project.outbox.send(db, "orders", body)

            async with AsyncSession(project.app_engine) as db, db.begin():
                db.add_all(effects := [Effect(name=name) for name in "wxyz"])
                if moment == "expunge":
                    send()
                    for effect in effects:
                        db.expunge(effect)
                else:
                    event.listen(db.sync_session, moment, send, once=True)
                    await db.flush()
                project.outbox.send(db, "orders", "c")

        project.run(main())
        assert read_bodies(project) == [*"abc"]

    @pytest.mark.parametrize("through", ["connection", "session", "session without autoflush"])
    def test_send_through_run_sync_keeps_its_place(self, project, through):
        async def main():
            async with AsyncSession(project.app_engine, autoflush=through == "session") as db, db.begin():
                target = await db.connection() if through == "connection" else db
                project.outbox.send(db, "orders", "a")
                await target.run_sync(project.outbox.send, "orders", "b")
                project.outbox.send(db, "orders", "c")

        project.run(main())
        assert read_bodies(project) == [*"abc"]

    @pytest.mark.parametrize("moment", ["before_flush", "after_insert"])
    def test_listeners_savepoint_undoes_only_its_own_send(self, project, moment):
        model = map_early_model()

        async def main():
            def send(*_):
                connection = db.sync_session.connection()
                with connection.begin_nested() as savepoint:
                    project.outbox.send(connection, "orders", "undone")
                    savepoint.rollback()

            async with AsyncSession(project.app_engine) as db, db.begin():
                event.listen(model if moment == "after_insert" else db.sync_session, moment, send, once=True)
                project.outbox.send(db, "orders", "kept")
                db.add(model(name="a"))

        project.run(main())
        assert read_bodies(project) == ["kept"]

    def test_sends_without_a_listener_are_left_to_the_flush(self, project):
        tables = []

        @event.listens_for(project.app_engine.sync_engine, "before_execute")
        def record(connection, statement, *_):
            tables.append(statement.table.name)

        async def main():
            async with AsyncSession(project.app_engine) as db, db.begin():
                for body in "abc":
                    project.outbox.send(db, "orders", body)
                db.add(map_early_model()(name="a"))

        project.run(main())
        # Without RETURNING, the ORM inserts each row alone.
        count = 1 if project.engine.dialect.insert_returning else 3
        assert tables == ["effects", *["jmsish_outbox"] * count]

    @pytest.mark.parametrize("case", ["alone", "beside another error", "given up"])
    def test_full_database_in_a_task_group_pauses(self, project, broker, case):
        faults = OUTAGES[project.vendor][:1]

        async def fill(db):
            try:
                await db.run_sync(
                    lambda inner: cause_error(project, SimpleNamespace(state={"db": inner}), *faults.pop())
                )
            except Exception as error:
                if case == "given up":
                    raise jmsish.DeadLetter("too large") from error
                raise

        async def fail_when_cancelled():
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            raise KeyError

        async def work(message, context):
            if faults:
                async with asyncio.TaskGroup() as group:
                    if case == "beside another error":
                        group.create_task(fail_when_cancelled())
                    group.create_task(fill(context.state["db"]))

        worker = project.worker(broker.url)
        worker.listener("orders", middleware=[project.inbox], max_attempts=1, backoff=0)(work)
        publish(broker, "orders", "a")
        health = run_until(worker, 1)
        assert (health.paused, health.dead_lettered) == ((0, 1) if case == "given up" else (1, 0))

    @pytest.mark.parametrize("sends_first", [False, True])
    @pytest.mark.parametrize(("end", "count"), [("commit", 1), ("rollback", 0)])
    @pytest.mark.filterwarnings("ignore:.*transaction already deassociated")
    def test_send_follows_the_end_of_the_sessions_own_connection(self, project, sends_first, end, count):
        async def main():
            async with AsyncSession(project.app_engine) as db:
                if sends_first:
                    project.outbox.send(db, "orders", "a")
                connection = await db.connection()
                await connection.execute(INSERT)
                if not sends_first:
                    project.outbox.send(db, "orders", "a")
                await getattr(connection, end)()

        project.run(main())
        assert (len(project.effects), project.waiting) == (count, count)

    @pytest.mark.parametrize("has_connection", [False, True])
    @pytest.mark.parametrize("fails", [False, True])
    def test_send_in_a_savepoint_of_the_session(self, project, has_connection, fails):
        async def main():
            async with AsyncSession(project.app_engine) as db, db.begin():
                if has_connection:
                    await db.execute(text("DELETE FROM effects"))
                with suppress(KeyError):
                    async with db.begin_nested():
                        project.outbox.send(db, "orders", "before a statement")
                        await (await db.connection()).execute(INSERT)
                        project.outbox.send(db, "orders", "after it")
                        if fails:
                            raise KeyError
                project.outbox.send(db, "orders", "outside")

        project.run(main())
        assert project.waiting == (1 if fails else 3)

    @pytest.mark.parametrize("is_bound", [False, True])
    @pytest.mark.parametrize("fails", [False, True])
    def test_send_in_a_savepoint_of_the_connection(self, project, fails, is_bound):
        async def main():
            async with AsyncExitStack() as stack:
                bind = await stack.enter_async_context(project.app_engine.begin()) if is_bound else project.app_engine
                db = await stack.enter_async_context(AsyncSession(bind))
                if not is_bound:
                    await stack.enter_async_context(db.begin())
                connection = await db.connection()
                await db.execute(text("DELETE FROM effects"))
                project.outbox.send(db, "orders", "before")
                with suppress(KeyError):
                    async with connection.begin_nested():
                        project.outbox.send(db, "orders", "inside")
                        if fails:
                            raise KeyError

        project.run(main())
        assert project.waiting == 2 - fails

    @pytest.mark.parametrize("is_bound", [False, True])
    @pytest.mark.parametrize(("fails", "expected"), [(False, "abcd"), (True, "ad")])
    def test_sends_in_nested_savepoints_of_the_connection_keep_their_order(self, project, is_bound, fails, expected):
        async def work(db):
            await db.execute(text("DELETE FROM effects"))
            connection = await db.connection()
            project.outbox.send(db, "orders", "a")
            with suppress(KeyError):
                async with connection.begin_nested():
                    project.outbox.send(db, "orders", "b")
                    async with connection.begin_nested():
                        project.outbox.send(db, "orders", "c")
                    if fails:
                        raise KeyError
            project.outbox.send(db, "orders", "d")

        async def main():
            if is_bound:
                async with project.app_engine.begin() as connection, AsyncSession(connection) as db:
                    await work(db)
            else:
                async with AsyncSession(project.app_engine) as db, db.begin():
                    await work(db)

        project.run(main())
        assert read_bodies(project) == [*expected]

    def test_send_from_a_listener_of_the_transactions_begin(self, project):
        async def main():
            async with AsyncSession(project.app_engine) as db, db.begin():
                event.listen(db.sync_session, "after_begin", lambda *_: project.outbox.send(db, "orders", "a"))
                await db.execute(INSERT)

        project.run(main())
        assert read_bodies(project) == ["a"]

    def test_flushed_row_is_not_kept_in_memory(self, project):
        async def main():
            async with AsyncSession(project.app_engine) as db, db.begin():
                await db.execute(INSERT)
                project.outbox.send(db, "orders", "a")
                (row,) = map(weakref.ref, db.new)
                await db.flush()
                gc.collect()
                assert row() is None

        project.run(main())

    @pytest.mark.filterwarnings("ignore:.*transaction already deassociated")
    def test_rollback_of_a_connection_with_autocommit_keeps_the_send(self, project):
        async def main():
            async with AsyncSession(project.app_engine.execution_options(isolation_level="AUTOCOMMIT")) as db:
                await db.execute(INSERT)
                project.outbox.send(db, "orders", "a")
                await (await db.connection()).rollback()

        project.run(main())
        assert (len(project.effects), project.waiting) == (1, 1)

    @pytest.mark.parametrize(("level", "count"), [("SERIALIZABLE", 0), ("AUTOCOMMIT", 1)])
    def test_send_on_a_session_that_closes_without_a_commit(self, project, level, count):
        async def main():
            async with AsyncSession(project.app_engine.execution_options(isolation_level=level)) as db:
                await db.execute(INSERT)
                await project.outbox.send(db, "orders", "a")

        project.run(main())
        assert (len(project.effects), project.waiting) == (count, count)

    def test_send_of_a_failed_attempt_is_not_inserted(self, project, broker, caplog):
        engine, inserts = project.app_engine, []

        @event.listens_for(engine.sync_engine, "before_cursor_execute")
        def record(connection, cursor, statement, *_):
            if statement.startswith("INSERT INTO jmsish_outbox"):
                inserts.append(statement)

        def work(context):
            outbox.send(context.state["async_db"], "invoices", "a")
            assert context.attempt == 2

        # After the attempt, this session has a connection of its own, which would wait for the inbox's locks.
        outbox = Outbox(engine, sessionmaker=project.sessionmaker(engine.execution_options(logging_token="handlers")))
        assert handle(project, broker, outbox.inbox, work).failures == 1
        assert (len(inserts), project.waiting, "cannot store" in caplog.text) == (1, 1, False)

    def test_close_of_an_async_session_during_the_handlers_own_error_rolls_back(self, project, broker):
        async def work(message, context):
            db = context.state["db"]
            db.add(Effect(name="kept"))
            await db.close()
            try:
                await db.execute(INSERT)
                raise KeyError
            except KeyError:
                await db.close()

        worker = project.worker(broker.url)
        worker.listener("orders", middleware=[project.inbox])(work)
        publish(broker, "orders", "a")
        run_until(worker, 1)
        assert project.effects == ["kept"]

    def test_time_limit_after_a_commit_on_the_driver_dead_letters_at_once(self, project, broker):
        async def work(message, context):
            await context.state["db"].execute(INSERT)
            await context.state["db"].run_sync(lambda db: db.connection().connection.commit())
            context.deadline = 0
            await asyncio.Event().wait()

        worker = project.worker(broker.url)
        worker.listener("orders", middleware=[project.inbox], time_limit=1)(work)
        publish(broker, "orders", "a")
        health = run_until(worker, 1)
        assert (health.dead_lettered, health.failures, project.effects, read_keys(project)) == (1, 1, ["a"], [])

    def test_worker_makes_the_send_of_a_hook_if_the_database_falls_silent(self, project, broker, caplog):
        def fall_silent(*_):
            await_only(asyncio.Event().wait())

        async def work(message, context):
            def send_late(_):
                context.send("receipts", "a")
                context._listener = context._listener._replace(timeout=0.01)
                event.listen(connection, "before_execute", fall_silent)

            connection = (await context.state["db"].connection()).sync_connection
            event.listen(context.state["db"].sync_session, "after_commit", send_late)

        project.pretend_relay()
        worker = project.worker(broker.url)
        worker.listener("orders", middleware=[project.inbox])(work)
        publish(broker, "orders", "a")
        assert run_until(worker, 1).failures == 0
        assert (project.waiting, broker.declare_queue("receipts").depth) == (0, 1)
        assert "cannot store a hook's sends" in caplog.text

    def test_time_limit_applies_again_to_middleware_that_outlasts_a_failed_call(self, project, broker):
        async def catch_and_hang(context, call_next):
            with suppress(KeyError):
                await call_next()
            context.deadline = 0
            await asyncio.Event().wait()

        async def work(message):
            raise KeyError

        worker = project.worker(broker.url)
        worker._target.listener("orders", middleware=[catch_and_hang, project.inbox], time_limit=0.1, max_attempts=1)(
            work
        )
        publish(broker, "orders", "a")
        assert run_until(worker, 1).dead_lettered == 1
