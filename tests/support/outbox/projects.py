"""An application's view of the outbox, with one interface for SQLAlchemy and Django."""

import inspect
import os
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from functools import partial, wraps

import sqlalchemy
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, registry, sessionmaker
from sqlalchemy.util import await_only, greenlet_spawn

import jmsish
from jmsish.contrib.sqlalchemy import Outbox, tables
from jmsish.contrib.sqlalchemy.sql import ConnectionSQL
from tests.support.app import blocking_api
from tests.support.docs.pages import PYTEST, ROOT


class Project:
    """A database with the outbox's tables, and a table `effects` that handlers write to."""

    def __init__(self, url):
        self.engine = sqlalchemy.create_engine(url)
        self.vendor = self.engine.url.get_backend_name()
        self._inspector = sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool)
        self.sql("CREATE TABLE effects (name TEXT)")

    def sql(self, statement, **parameters):
        """Run a statement on a connection of its own, and return the first column of the result."""
        with self._inspector.begin() as connection:
            result = connection.execute(sqlalchemy.text(statement), parameters)
            return result.scalars().all() if result.returns_rows else None

    @contextmanager
    def open_transaction(self, *statements, user=None):
        """Run statements in a transaction of its own, which keeps its locks until the block ends."""
        engine = sqlalchemy.create_engine(self.engine.url.set(username=user), poolclass=sqlalchemy.NullPool)
        with engine.connect() as connection:
            for statement in statements:
                connection.exec_driver_sql(statement)
            yield connection

    @property
    def effects(self):
        return self.sql("SELECT name FROM effects ORDER BY name")

    @property
    def waiting(self):
        return self.sql("SELECT count(*) FROM jmsish_outbox WHERE error IS NULL")[0]

    @property
    def errors(self):
        return self.sql("SELECT error FROM jmsish_outbox WHERE error IS NOT NULL ORDER BY id")

    def send(self, destination, *bodies, **options):
        with self.transaction() as send:
            for body in bodies:
                send(destination, body, **options)

    def pretend_relay(self):
        """Record a relay's lease, although none runs, so that the outbox keeps its rows."""
        self.sql("DELETE FROM jmsish_state")
        self.sql("INSERT INTO jmsish_state VALUES (1, 1, 'another relay', 9000000000000)")

    def add_effect(self, context, name):
        self.execute(context, f"INSERT INTO effects VALUES ('{name}')")

    def close(self):
        self.sql("DROP TABLE effects")
        self.engine.dispose()


@registry().mapped
class InboxRecord:
    __table__ = tables.inbox


class SQLAlchemyProject(Project):
    """`app_engine` is the engine of the outbox."""

    sessionmaker = sessionmaker
    sql_class = ConnectionSQL

    def __init__(self, url):
        super().__init__(url)
        Outbox(self.engine).create_tables()
        self._use(self.engine)

    def _use(self, engine):
        self.app_engine, self.outbox = engine, Outbox(engine)
        self.inbox = self.outbox.inbox

    def reconnect(self, user=None, **options):
        """Use new connections from now on, with options such as `isolation_level`."""
        self.engine.dispose()
        self.engine = sqlalchemy.create_engine(self.engine.url.set(username=user), **options)
        self._use(self.engine)

    def occupy_connection(self):
        return self.engine.connect()

    def driver(self, context):
        return context.state["db"].connection().connection

    def savepoint(self, context):
        return context.state["db"].begin_nested()

    def commit_savepoint(self, context):
        """End the handler's own transaction as far as the library allows, even after an error."""
        try:
            context.state["db"].commit()
        except Exception:
            context.state["db"].close()
            raise

    @contextmanager
    def transaction(self):
        with Session(self.engine) as db, db.begin():
            yield partial(self.outbox.send, db)

    @contextmanager
    def bulk_transaction(self):
        with Session(self.engine) as db, db.begin():
            yield partial(self.outbox.send, db), partial(self.outbox.send_many, db)

    def relay(self, url, database_port=None, **options):
        outbox = self.outbox
        if database_port is not None:
            outbox = Outbox(sqlalchemy.create_engine(self.engine.url.set(port=database_port)))
        return outbox.relay(url, **{"poll_interval": 0.01, **options})

    def stored_rows(self):
        with self._inspector.connect() as connection:
            return connection.execute(sqlalchemy.text("SELECT * FROM jmsish_outbox ORDER BY id")).all()

    def worker(self, url):
        return jmsish.Worker(url)

    def execute(self, context, statement):
        context.state["db"].execute(sqlalchemy.text(statement))

    def violate_constraint(self, context):
        db = context.state["db"]
        db.execute(tables.inbox.insert(), {"key": "taken", "expires_at": 0})
        db.add(InboxRecord(key="taken", expires_at=0))
        db.flush()

    def inbox_with_retention(self, seconds):
        return Outbox(self.engine, inbox_retention=seconds).inbox


class AsyncSQLAlchemyProject(SQLAlchemyProject):
    """Has an `AsyncEngine`. A plain handler or middleware runs in a greenlet, and sees the session's inner session."""

    sessionmaker = async_sessionmaker

    def __init__(self, url, driver):
        self._driver, self._stack = driver, ExitStack()
        self._api = self._stack.enter_context(blocking_api("aio"))
        super().__init__(url)
        self.reconnect()

    def reconnect(self, user=None, **options):
        url = self.engine.url.set(drivername=f"{self.vendor}+{self._driver}", username=user)
        engine = create_async_engine(url, **options)
        self._stack.callback(lambda: self.run(engine.dispose()))
        self._use(engine)

    def run(self, coroutine):
        return self._api._resolve(coroutine)

    @contextmanager
    def bulk_transaction(self):
        db = async_sessionmaker(self.app_engine)()
        try:
            yield partial(self.outbox.send, db), partial(self.outbox.send_many, db)
            self.run(db.commit())
        finally:
            self.run(db.close())

    @contextmanager
    def occupy_connection(self):
        connection = self.app_engine.connect()
        self.run(connection.start())
        yield
        self.run(connection.close())

    def worker(self, url):
        worker = self._api.Worker(url)

        def listener(*arguments, middleware, **options):
            middleware = [_to_async_middleware(each) if inspect.isfunction(each) else each for each in middleware]
            register = worker._target.listener(*arguments, middleware=middleware, **options)
            return lambda handler: register(handler if inspect.iscoroutinefunction(handler) else _to_async(handler))

        worker.listener = listener
        return worker

    def close(self):
        self._stack.close()
        super().close()


def _to_async(handler):
    @wraps(handler)
    async def handle(*arguments, **keywords):
        state = keywords.get("context", arguments[-1]).state if len(arguments) + len(keywords) > 1 else {}
        state["async_db"] = db = state.get("db")
        state["db"] = db and db.sync_session
        try:
            return await greenlet_spawn(handler, *arguments, **keywords)
        finally:
            state["db"] = db

    return handle


def _to_async_middleware(middleware):
    async def call(context, call_next):
        return await greenlet_spawn(middleware, context, lambda: await_only(call_next()))

    vars(call).update(vars(middleware))  # such as takes_lists
    return call


def run_django_cases(database_url, *arguments):
    """Run `django_cases.py` under pytest-django, in a process of its own because Django's settings are global."""
    environment = os.environ | {"DATABASE_URL": database_url, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    environment["PYTHONPATH"] = os.pathsep.join([str(ROOT), str(ROOT / "examples/applications/django_shop")])
    command = [sys.executable, *PYTEST, "-p", "pytest_django.plugin", "--ds=tests.support.outbox.django_settings"]
    command += ["--noconftest", "--import-mode=importlib", f"--rootdir={ROOT}"]
    command += ["tests/support/scenarios/outbox/django_cases.py"]
    result = subprocess.run([*command, *arguments], cwd=ROOT, env=environment, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
