"""The ways in which applications set up SQLAlchemy, on SQLite."""

import asyncio
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from sqlalchemy import NullPool, create_engine, event, text
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

import jmsish
import jmsish.aio
from jmsish.contrib.sqlalchemy import Outbox, metadata, row_writer
from tests.support.app import TIMEOUT, take_bodies, wait_for
from tests.support.docs.pages import ROOT
from tests.support.outbox.projects import SQLAlchemyProject
from tests.support.scenarios.outbox.inbox_scenarios import publish, run_until
from tests.support.scenarios.outbox.relay_scenarios import intercept
from tests.support.scenarios.outbox.setup_scenarios import SetUpScenarios, create_tables_together


@pytest.fixture
def accounts(tmp_path):
    """Another database with an outbox."""
    with closing(SQLAlchemyProject(f"sqlite:///{tmp_path}/accounts.db")) as project:
        yield project


class Base(DeclarativeBase):
    pass


class Effect(Base):
    __tablename__ = "effects"
    name: Mapped[str] = mapped_column(primary_key=True)


def async_engine(project):
    return create_async_engine(project.engine.url.set(drivername="sqlite+aiosqlite"))


class TestSetUps(SetUpScenarios):
    pass


def test_replicas_that_emit_begin_themselves_create_the_tables_together(project, broker):
    """This is SQLAlchemy's recipe for transactional DDL and savepoints on SQLite."""
    metadata.drop_all(project.engine)
    engines = [create_engine(project.engine.url, connect_args={"isolation_level": None}) for _ in range(4)]
    for engine in engines:
        event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    create_tables_together(engines)
    project.send("orders", "a")
    with Outbox(engines[0]).relay(broker.url):
        wait_for(lambda: project.waiting == 0)
    assert take_bodies(broker.url, "orders") == ["a"]


def test_sqlalchemy_extra_covers_asyncio():
    pyproject = (ROOT / "pyproject.toml").read_text(encoding="utf-8")
    assert '\nsqlalchemy = ["sqlalchemy[asyncio]' in pyproject


# The arguments of a session, given the outbox's engine, another engine for its database, and another database.
SESSIONS = {
    "default elsewhere": lambda own, twin, other: {"bind": other, "binds": {Base: own}},
    "no default": lambda own, twin, other: {"binds": {Base: own}},
    "twin among binds": lambda own, twin, other: {"bind": other, "binds": {Base: twin}},
    "twin alone": lambda own, twin, other: {"bind": twin},
    "twin as default": lambda own, twin, other: {"bind": twin, "binds": {metadata.tables["jmsish_inbox"]: other}},
    "table bound": lambda own, twin, other: {
        "bind": other,
        "binds": {Base: twin, metadata.tables["jmsish_outbox"]: twin},
    },
}


@pytest.mark.parametrize("arguments", SESSIONS.values(), ids=SESSIONS)
def test_row_joins_the_sessions_transaction_in_the_outboxs_database(project, accounts, arguments):
    """SQLite has one writer, so a row that used a second connection would fail."""
    twin = create_engine(project.engine.url)
    scoped = scoped_session(sessionmaker(**arguments(project.engine, twin, accounts.engine)))
    for name, end in (("rolled back", scoped.rollback), ("committed", scoped.commit)):
        scoped.add(Effect(name=name))
        scoped.flush()
        project.outbox.send(scoped, "orders", name)
        end()
    twin.dispose()
    assert (project.effects, project.waiting, accounts.waiting) == (["committed"], 1, 0)


@pytest.mark.parametrize("arguments", SESSIONS.values(), ids=SESSIONS)
def test_row_joins_an_asyncio_sessions_transaction_in_the_outboxs_database(project, accounts, arguments):
    engines = [async_engine(each) for each in (project, project, accounts)]
    outbox = Outbox(engines[0])

    async def main():
        scoped = async_scoped_session(async_sessionmaker(**arguments(*engines)), asyncio.current_task)
        for name, end in (("rolled back", scoped.rollback), ("committed", scoped.commit)):
            scoped.add(Effect(name=name))
            outbox.send(scoped, "orders", name)
            await scoped.flush()
            await end()
        for engine in engines:
            await engine.dispose()

    asyncio.run(main())
    assert (project.effects, project.waiting, accounts.waiting) == (["committed"], 1, 0)


@pytest.mark.parametrize("has_other_binds", [False, True])
def test_row_joins_the_connection_that_a_session_is_bound_to(project, accounts, has_other_binds):
    with project.engine.connect() as connection:
        connection.execute(text("INSERT INTO effects VALUES ('a')"))
        arguments = {"bind": accounts.engine, "binds": {Base: connection}} if has_other_binds else {"bind": connection}
        with Session(**arguments) as db, db.begin():
            project.outbox.send(db, "orders", "a")
        assert project.waiting == 0
        connection.commit()
    assert (project.waiting, accounts.waiting) == (1, 0)


def route_to(engine):
    """Return a session class that chooses its engine as Flask-SQLAlchemy's does, without `binds`."""

    class RoutingSession(Session):
        def get_bind(self, *arguments, bind=None, **keywords):
            return bind or getattr(engine, "sync_engine", engine)

    return RoutingSession


# The arguments of a session, given the same three engines, and whether its rows deserve a warning.
ROUTES = {
    "routed elsewhere": (lambda own, twin, other: {"class_": route_to(other)}, True),
    "routed to the default": (lambda own, twin, other: {"class_": route_to(other), "bind": other}, True),
    "routed home": (lambda own, twin, other: {"class_": route_to(own)}, False),
    "routed to a twin": (lambda own, twin, other: {"class_": route_to(twin)}, False),
    "bound to another name, as a pooler's": (lambda own, twin, other: {"class_": Session, "bind": other}, False),
}


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("arguments", "warns"), ROUTES.values(), ids=ROUTES)
def test_row_that_a_session_routes_to_another_database_is_warned_of_once(
    project, accounts, caplog, monkeypatch, tmp_path, arguments, warns, is_async
):
    monkeypatch.chdir(tmp_path)
    urls = [project.engine.url, project.engine.url.set(database="shop.db"), accounts.engine.url]
    driver, create = ("sqlite+aiosqlite", create_async_engine) if is_async else ("sqlite", create_engine)
    engines = [create(url.set(drivername=driver, query={"timeout": "31.25"}), poolclass=NullPool) for url in urls]
    outbox, options = Outbox(engines[0]), arguments(*engines)
    session_class = options.pop("class_")

    async def send():
        async with AsyncSession(sync_session_class=session_class, **options) as db, db.begin():
            outbox.send(db, "orders", "a")

    for _ in range(2):
        if is_async:
            asyncio.run(send())
        else:
            with session_class(**options) as db, db.begin():
                outbox.send(db, "orders", "a")
    assert project.waiting + accounts.waiting == 2
    assert ["shop.db" in each and "accounts.db" in each for each in caplog.messages] == [True] * warns
    assert "31.25" not in caplog.text  # the rest of a URL can hold secrets


def test_routing_sessions_connection_takes_the_row_to_the_outboxs_database(project, accounts, caplog):
    with route_to(accounts.engine)() as db, db.begin():
        project.outbox.send(db.connection(bind_arguments={"bind": project.engine}), "orders", "a")
    assert (project.waiting, accounts.waiting, caplog.messages) == (1, 0, [])


SEND_AND_CLEAR_MAPPERS = """
import asyncio, sys
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import clear_mappers
from jmsish.contrib.sqlalchemy import Outbox

async def main():
    engine = create_async_engine(sys.argv[1])
    outbox = Outbox(engine)
    for _ in range(2):
        async with AsyncSession(engine) as db, db.begin():
            outbox.send(db, "orders", "a")
        clear_mappers()
    await engine.dispose()

asyncio.run(main())
"""


def test_asyncio_session_sends_after_the_mappers_were_cleared(project):
    """This needs a process of its own, because other tests have mapped classes."""
    url = project.engine.url.set(drivername="sqlite+aiosqlite").render_as_string()
    subprocess.run([sys.executable, "-c", SEND_AND_CLEAR_MAPPERS, url], check=True, timeout=60)
    assert project.waiting == 2


def test_two_outboxes_share_an_asyncio_session(project, accounts):
    shop_engine, accounts_engine = async_engine(project), async_engine(accounts)
    shop_outbox, accounts_outbox = Outbox(shop_engine), Outbox(accounts_engine)

    async def main():
        async with AsyncSession(accounts_engine, binds={Base: shop_engine}) as db, db.begin():
            for outbox in (shop_outbox, accounts_outbox, shop_outbox):
                outbox.send(db, "orders", "a")
        await asyncio.gather(shop_engine.dispose(), accounts_engine.dispose())

    asyncio.run(main())
    assert (project.waiting, accounts.waiting) == (2, 1)


def test_two_event_loops_make_their_first_send_together(project, accounts, monkeypatch):
    is_mapping, has_bound = threading.Event(), threading.Event()
    map_row_class = row_writer.map_row_class

    def map_late(table):
        if not is_mapping.is_set():
            is_mapping.set()
            assert has_bound.wait(TIMEOUT)
        return map_row_class(table)

    class OvertakenSession(Session):
        def bind_mapper(self, mapper, bind):
            super().bind_mapper(mapper, bind)
            has_bound.set()
            late.result()

    async def send(session_class):
        shop_engine, accounts_engine = async_engine(project), async_engine(accounts)
        session = AsyncSession(accounts_engine, binds={Base: shop_engine}, sync_session_class=session_class)
        async with session as db, db.begin():
            for body in "ab":
                project.outbox.send(db, "orders", body)
            assert len(set(map(type, db.new))) == 1  # a flush keeps the order only within a class
        await asyncio.gather(shop_engine.dispose(), accounts_engine.dispose())

    monkeypatch.setattr(row_writer, "map_row_class", map_late)
    with ThreadPoolExecutor(1) as pool:
        late = pool.submit(asyncio.run, send(Session))
        assert is_mapping.wait(TIMEOUT)
        asyncio.run(send(OvertakenSession))
    assert (project.waiting, accounts.waiting) == (4, 0)


@pytest.fixture
def sleeping_relay(project, broker):
    """Start a relay that will not poll again."""
    reads, relay = [], project.relay(broker.url, poll_interval=10 * TIMEOUT)
    with intercept(relay, "read_size", lambda read, *arguments: (read(*arguments), reads.append(1))[0]):
        wait_for(lambda: len(reads) == 2)  # the check at the start, and the first pass
        yield


def test_each_commit_of_a_lasting_connection_wakes_the_relay(project, broker, sleeping_relay):
    with project.engine.connect() as connection:
        for body in "ab":
            project.outbox.send(connection, "orders", body)
            connection.commit()
            assert take_bodies(broker.url, "orders") == [body]


def test_relay_is_woken_only_when_a_slow_commit_has_ended(project, broker, sleeping_relay):
    with project.engine.begin() as connection:
        project.outbox.send(connection, "orders", "a")
        event.listen(connection, "commit", lambda _: time.sleep(0.05))
    assert take_bodies(broker.url, "orders") == ["a"]


def test_commit_of_an_asyncio_session_wakes_the_relay(project, broker, sleeping_relay):
    async def main():
        engine = async_engine(project)
        async with AsyncSession(engine) as db, db.begin():
            Outbox(engine).send(db, "orders", "a")
        await engine.dispose()

    asyncio.run(main())
    assert take_bodies(broker.url, "orders") == ["a"]


def test_sessionmaker_creates_the_handlers_session(project, broker):
    inbox = Outbox(project.engine, sessionmaker=sessionmaker(info={"own": True})).inbox
    worker, seen = jmsish.Worker(broker.url), []
    worker.listener("orders", middleware=[inbox])(lambda message, context: seen.append(context.state["db"].info))
    publish(broker, "orders", "a")
    run_until(worker, 1)
    assert seen == [{"own": True}]


@pytest.mark.parametrize("create", [async_sessionmaker, sessionmaker])
def test_sessionmaker_creates_an_asyncio_handlers_session(project, broker, create):
    engine = async_engine(project)
    inbox = Outbox(engine, sessionmaker=create(class_=AsyncSession, info={"own": True})).inbox

    async def main():
        worker, seen = jmsish.aio.Worker(broker.url), asyncio.Queue()

        @worker.listener("orders", middleware=[inbox])
        async def handle(message, context):
            seen.put_nowait(context.state["db"].info)

        async with worker:
            info = await asyncio.wait_for(seen.get(), TIMEOUT)
        await engine.dispose()
        return info

    publish(broker, "orders", "a")
    assert asyncio.run(main()) == {"own": True}


@pytest.mark.parametrize(
    ("engine", "factory"),
    [
        (create_engine("sqlite://"), async_sessionmaker()),
        (create_engine("sqlite://"), sessionmaker(class_=AsyncSession)),
        (create_engine("sqlite://"), Session()),
        (create_async_engine("sqlite+aiosqlite://"), sessionmaker()),
    ],
)
def test_sessionmaker_must_suit_the_engine(engine, factory):
    with pytest.raises(TypeError, match="sessionmaker must be"):
        Outbox(engine, sessionmaker=factory)
