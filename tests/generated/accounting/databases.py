"""One database with an outbox, an inbox and a table of effects, through SQLAlchemy or Django."""

import asyncio
import sys
import threading
from contextlib import ExitStack, contextmanager, suppress
from functools import partial

import sqlalchemy
from sqlalchemy import event, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker
from sqlalchemy.util.concurrency import await_only, in_greenlet

import jmsish
from jmsish.contrib.sqlalchemy import Outbox

ASYNC_DRIVERS = {"sqlite": "aiosqlite", "postgresql": "asyncpg", "mysql": "asyncmy"}


class Base(DeclarativeBase):
    pass


class Effect(Base):
    __tablename__ = "effects"
    number: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    service: Mapped[str] = mapped_column(sqlalchemy.String(20))
    item: Mapped[str] = mapped_column(sqlalchemy.String(20))


SCRATCH = sqlalchemy.Table("scratch", Base.metadata, sqlalchemy.Column("name", sqlalchemy.String(20), primary_key=True))


def _create_engine(url, create=sqlalchemy.create_engine, *, begin_event=False, **options):
    is_sqlite = url.get_backend_name() == "sqlite"
    if begin_event:  # the driver commits each statement, unless the application has begun a transaction itself
        options["connect_args"] = {"isolation_level": None} if is_sqlite else {"autocommit": True}
    engine = create(url, **options)
    target = getattr(engine, "sync_engine", engine)
    if begin_event:
        event.listen(target, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    if is_sqlite:  # only for speed
        event.listen(target, "connect", lambda dbapi, _: dbapi.cursor().execute("PRAGMA synchronous = OFF"))
    return engine


class Database:
    def __init__(self, url, features):
        self.url, self.features = sqlalchemy.make_url(url), features
        self.vendor = self.url.get_backend_name()
        # PostgreSQL treats this level as READ COMMITTED, and SQLite has it only with a shared cache.
        self._reads_uncommitted = features.isolation == "read-uncommitted" and self.vendor == "mysql"
        self.engine = self._publisher = _create_engine(self.url)
        Base.metadata.create_all(self.engine)
        Outbox(self.engine).create_tables()
        with self.engine.begin() as connection:
            for table in ("effects", "scratch", "jmsish_outbox", "jmsish_inbox", "jmsish_state"):
                connection.execute(text(f"DELETE FROM {table}"))

    def query(self, statement):
        # On SQLite, a read waits for a commit, which waits for the readers that only the event loop can finish.
        if in_greenlet():
            return await_only(asyncio.to_thread(self.query, statement))
        with self.engine.connect() as connection:
            return connection.execute(text(statement)).all()

    def create_worker(self, api, url, **options):
        return api.Worker(url, **options)

    @contextmanager
    def uncommitted_send(self, *arguments, **options):
        """Store a row that is rolled back after the block, except on SQLite, where that would block every writer."""
        with self._publisher.connect() as connection:
            if self.vendor != "sqlite":
                Outbox(self._publisher).send(connection, *arguments, **options)
            yield

    def end_transaction(self, db, number):
        """End the inbox's transaction as handlers do by accident, and carry on. `db` is SQLAlchemy's session."""
        if self.vendor != "mysql":
            getattr(self._get_driver(db), self.features.ending)()
        elif self.features.ending == "commit":
            self._execute(db, "CREATE TABLE IF NOT EXISTS staging (number INT)")
        else:
            self._lose_deadlock(db, number)

    def _lose_deadlock(self, db, number):
        first, second = (f"INSERT INTO scratch VALUES ('{number}-{name}')" for name in ("first", "second"))

        def cross():
            with rival, suppress(sqlalchemy.exc.OperationalError):
                rival.exec_driver_sql(first)

        self._execute(db, first)
        rival = self.engine.connect()
        # InnoDB rolls back the transaction that has changed the fewest rows.
        rival.execute(SCRATCH.insert(), [{"name": f"{number}-{each}"} for each in (*range(50), "second")])
        threading.Thread(target=cross).start()
        with suppress(Exception):
            self._execute(db, second)
        if db is not None and self.features.seed % 2:  # the other handlers only ignore the error
            with suppress(Exception):
                db.rollback()

    def close(self, api):
        self.engine.dispose()


class SQLAlchemyDatabase(Database):
    def __init__(self, url, features):
        super().__init__(url, features)
        is_async, backend = features.api == "coroutines", self.vendor
        begin_event = features.engine == "begin-event" and not (is_async and backend == "postgresql")
        url = self.url.set(drivername=f"{backend}+{ASYNC_DRIVERS[backend]}") if is_async else self.url
        create = create_async_engine if is_async else sqlalchemy.create_engine
        self._cleanup = ExitStack()
        options = self._use_drivers_pool() if features.pool == "driver" else {}
        if self._reads_uncommitted and not begin_event:  # SQLAlchemy would turn the driver's autocommit off
            options["isolation_level"] = "READ UNCOMMITTED"
        self._shop = _create_engine(url, create, begin_event=begin_event, **options)
        if features.pool == "driver":
            self._publisher = self._shop
        options, factory = {}, async_sessionmaker if is_async else sessionmaker
        if features.engine == "binds":
            options["sessionmaker"] = factory(binds={Base: self._shop})
        elif features.engine == "options":
            options["sessionmaker"] = factory(self._shop.execution_options(logging_token="handlers"))
        self.outbox = Outbox(self._shop, **options)
        self.inbox = self.outbox.inbox

    def _use_drivers_pool(self):
        """Return an engine's options for psycopg's pool. The other drivers have none, and connect each time."""
        if self.vendor != "postgresql":
            # PyMySQL would load the system's certificates for each connection.
            arguments = {"ssl_disabled": True} if self.vendor == "mysql" else {}
            return {"poolclass": sqlalchemy.NullPool, "connect_args": arguments}
        import psycopg_pool

        address = self.url.set(drivername="postgresql").render_as_string()
        pool = psycopg_pool.ConnectionPool(address, min_size=2, max_size=40, close_returns=True)
        return {"poolclass": sqlalchemy.NullPool, "creator": self._cleanup.enter_context(pool).getconn}

    def _get_driver(self, db):
        return db.connection().connection

    def _execute(self, db, statement):
        db.execute(text(statement))

    def publish(self, sends, method="send"):
        outbox = Outbox(self.engine)
        with Session(binds={Base: self.engine}) if self.features.engine == "binds" else Session(self.engine) as db:
            for arguments, options in sends:
                getattr(outbox, method)(db, *arguments, **options)
            db.commit()

    def relay(self, url, **options):
        return self.outbox.relay(url, **options)

    def send(self, context, *arguments, **options):
        self.outbox.send(context.state["db"], *arguments, **options)

    def record(self, context, item, number, hook):
        self._record(context.state["db"], item, number, hook)

    async def record_async(self, context, item, number, hook):
        db = context.state["db"]
        if self.features.session == "close":
            async with db:
                db.add(Effect(number=number, service=item.service, item=item.name))
        else:
            await db.run_sync(self._record, item, number, hook)

    def _record(self, db, item, number, hook):
        effect, style = Effect(number=number, service=item.service, item=item.name), self.features.session
        if style in ("commit", "close"):
            with db.begin() if style == "commit" else db:
                db.add(effect)
            return
        db.add(effect)
        db.flush()
        if style == "hooks":
            event.listen(db, "after_commit", lambda _: hook(), once=True)

    def close(self, api):
        super().close(api)
        if self.features.api == "coroutines":
            api._resolve(self._shop.dispose())
        else:
            self._shop.dispose()
        self._cleanup.close()


class DjangoDatabase(Database):
    """Django's settings are global, so a process can use only one database, and should not run other tests."""

    def __init__(self, url, features):
        super().__init__(url, features)
        if "django.conf" not in sys.modules:
            self._set_up_django()
        from django.db import connections

        from jmsish.contrib.django import outbox

        level = {"isolation_level": "read uncommitted"} if self._reads_uncommitted else {}
        connections.settings["default"]["OPTIONS"] = level
        self.outbox, self.inbox = outbox, outbox.inbox

    def _set_up_django(self):
        import django
        from django.conf import settings

        url, backend = self.url, self.vendor
        if backend == "mysql":  # Django's own driver needs a compiler
            import pymysql

            pymysql.install_as_MySQLdb()
        database = {"ENGINE": "django.db.backends." + backend.replace("sqlite", "sqlite3"), "NAME": url.database}
        database |= {"HOST": url.host or "", "PORT": url.port or "", "USER": url.username or "", "CONN_MAX_AGE": 600}
        settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["jmsish.contrib.django"])
        settings.JMSISH = {"URL": "vm://unused"}
        django.setup()

    def _get_driver(self, _):
        from django.db import connection

        return connection.connection

    def _execute(self, _, statement):
        from django.db import connection

        with connection.cursor() as cursor:
            cursor.execute(statement)

    def _with_broker(self, url):
        from django.test import override_settings

        return override_settings(JMSISH={"URL": url})

    def create_worker(self, api, url, **options):
        from jmsish.contrib.django import create_worker

        if api is not jmsish:
            return api.Worker(url, **options)
        with self._with_broker(url):
            return create_worker(**options)

    def publish(self, sends, method="send"):
        from django.db import connection, transaction

        with transaction.atomic():
            for arguments, options in sends:
                getattr(self.outbox, method)(*arguments, **options)
        connection.close()

    def relay(self, url, **options):
        with self._with_broker(url):
            return self.outbox.relay(**options)

    def send(self, context, *arguments, **options):
        self.outbox.send(*arguments, **options)

    def record(self, context, item, number, hook):
        from django.db import connection, transaction

        insert = "INSERT INTO effects (number, service, item) VALUES (%s, %s, %s)"
        with transaction.atomic(savepoint=self.features.session == "commit"), connection.cursor() as cursor:
            cursor.execute(insert, [number, *item])
        if self.features.session == "hooks":
            transaction.on_commit(partial(hook))


DATABASES = {"sqlalchemy": SQLAlchemyDatabase, "django": DjangoDatabase}
