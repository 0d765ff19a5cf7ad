"""Outbox: stores messages in the application's database transaction."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from types import EllipsisType
from typing import TYPE_CHECKING, Any, Unpack

from sqlalchemy import Connection, Engine, orm
from sqlalchemy.orm import Session, scoped_session
from sqlalchemy.pool import SingletonThreadPool, StaticPool

from jmsish._api.arguments import Body, Duration, to_positive_seconds
from jmsish.app.context import COMPLETED, SendOptions
from jmsish.contrib.inbox import DEFAULT_RETENTION
from jmsish.contrib.relay import Relay, RelayOptions
from jmsish.contrib.rows import create_row, create_rows
from jmsish.contrib.sqlalchemy import schema
from jmsish.contrib.sqlalchemy.inbox import AsyncEngineInbox, EngineInbox
from jmsish.contrib.sqlalchemy.row_writer import RowWriter
from jmsish.contrib.sqlalchemy.storage import AsyncEngineStorage, EngineStorage
from jmsish.destination import Destination

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, async_scoped_session, async_sessionmaker


class Outbox:
    """Sends messages if and only if a database transaction commits.

    Args:
        engine: An ``Engine`` or ``AsyncEngine`` for PostgreSQL, MySQL, MariaDB or SQLite.
        inbox_retention: Seconds for which the inbox recognises a repeat. The default is seven days.
        sessionmaker: Creates the session that the inbox gives a handler, such as one of a custom class or with event
            listeners. With an ``AsyncEngine``, it must be an ``async_sessionmaker``. Wherever the session would use
            ``engine``, even with other execution options, it joins the inbox's transaction. A bind that sets its own
            isolation level stays outside.

    Attributes:
        inbox: Worker middleware that applies each message once; see :class:`~jmsish.contrib.Inbox`. It gives the
            handler a session as ``context.state["db"]``. With an ``AsyncEngine``, handlers must be ``async def``.

    Raises:
        TypeError: ``engine`` is not an engine, or ``sessionmaker`` does not suit it.
    """

    inbox: EngineInbox | AsyncEngineInbox

    def __init__(
        self,
        engine: Engine | AsyncEngine,
        *,
        inbox_retention: Duration = DEFAULT_RETENTION,
        sessionmaker: orm.sessionmaker[Any] | async_sessionmaker[Any] | None = None,
    ) -> None:
        retention = to_positive_seconds(inbox_retention, "inbox_retention")
        if isinstance(engine, Engine):
            _check_sessionmaker(sessionmaker, is_async=False)
            self.inbox = EngineInbox(engine, retention, sessionmaker)
        elif _is_asyncio(engine, "AsyncEngine"):
            _check_sessionmaker(sessionmaker, is_async=True)
            self.inbox = AsyncEngineInbox(engine, retention, sessionmaker)
        else:
            raise TypeError(f"engine must be an Engine or AsyncEngine, not {type(engine).__name__}")
        self._engine = engine
        self._writer = RowWriter(engine if isinstance(engine, Engine) else engine.sync_engine)

    def create_tables(self) -> Any:
        """Create the tables that do not exist yet. With an ``AsyncEngine``, await the result.

        Several processes may call this at once.

        Raises:
            IllegalStateError: The tables exist, and have a newer format.
        """
        if not isinstance(self._engine, Engine):
            return _create_tables_async(self._engine)
        with self._engine.connect() as connection:
            schema.create_tables(connection)
        return None

    def send(
        self,
        db: Session | Connection | AsyncSession | scoped_session[Any] | async_scoped_session[Any],
        destination: Destination | str,
        body: Body = ...,
        *,
        json: object = ...,
        **options: Unpack[SendOptions],
    ) -> Awaitable[None]:
        """Store a message in the current transaction. A relay sends it once that transaction has committed.

        Args:
            db: The ``Session``, ``Connection`` or ``AsyncSession`` that holds the transaction. If a session has
                several ``binds``, the row goes to the one for the outbox's database.
            destination: A destination, a queue name or ``"topic://NAME"``.
            body: A message or a body, as for ``MessageProducer.send``.
            json: A JSON value, dataclass or pydantic model to send instead of ``body``.
            **options: As for ``JMSTemplate.send``. A time to live or a delay counts from this call.

        Returns:
            An awaitable, for symmetry with other asyncio calls. Awaiting it is optional.

        Raises:
            MessageFormatError: The body or a property has an unsupported type.
            TypeError: ``db`` is not a session or connection.
            ValueError: An option is out of range, or the destination is temporary.
        """
        write = self._choose_writer(db, "send")
        write([create_row(destination, body, json, options)])
        return COMPLETED

    def send_many(
        self,
        db: Session | Connection | AsyncSession | scoped_session[Any] | async_scoped_session[Any],
        destination: Destination | str,
        bodies: Iterable[Body] | EllipsisType = ...,
        *,
        json: Iterable[object] | EllipsisType = ...,
        **options: Unpack[SendOptions],
    ) -> Awaitable[None]:
        """Store several messages as ``send`` does, in order and in a few statements.

        If one message is invalid, none is stored. An empty iterable does nothing.

        Args:
            db: The session or connection that holds the transaction, as for ``send``.
            destination: A destination, a queue name or ``"topic://NAME"``.
            bodies: The messages or bodies. All are encoded in memory before the first is stored.
            json: JSON values, dataclasses or pydantic models to send instead of ``bodies``.
            **options: As for ``send``, except ``message_id``. They apply to every message.

        Returns:
            An awaitable, for symmetry with other asyncio calls. Awaiting it is optional.

        Raises:
            MessageFormatError: A body or a property has an unsupported type.
            TypeError: There is a ``message_id``, or one body, such as a string or dict, in place of the iterable.
            ValueError: An option is out of range, or the destination is temporary.
        """
        write = self._choose_writer(db, "send_many")
        if rows := create_rows(destination, bodies, json, options):
            write(rows)
        return COMPLETED

    def _choose_writer(self, db: Any, method: str) -> Callable[[Sequence[dict[str, Any]]], None]:
        """Return the function that puts rows into the transaction of ``db``."""
        if isinstance(db, (Session, Connection, scoped_session)):
            return partial(self._writer.insert, db() if isinstance(db, scoped_session) else db)
        if _is_asyncio(db, "AsyncSession", "async_scoped_session"):
            # Unlike an insert, this needs no await, so a forgotten one cannot lose the message.
            session = db() if callable(db) else db
            return partial(self._writer.add, session.sync_session)
        if _is_asyncio(db, "AsyncConnection"):
            raise TypeError(
                f"with an AsyncConnection, call: await connection.run_sync(outbox.{method}, destination, ...)"
            )
        raise TypeError(f"db must be a Session, Connection or AsyncSession, not {type(db).__name__}")

    def relay(self, url: str | None = None, **options: Unpack[RelayOptions]) -> Relay:
        """Create a relay, which sends the committed rows while it runs.

        Args:
            url: The broker's URL, as for ``connect``. The default is the environment variable ``JMSISH_URL``, which
                must be set by the time that the relay starts.
            **options: The relay's settings, credentials and connection options; see
                :class:`~jmsish.contrib.RelayOptions`.

        Raises:
            ValueError: The URL or an option is invalid, or the database is in memory.
        """
        engine = self._engine
        # With one connection for all threads, the relay would see uncommitted rows, and commit them.
        if isinstance(engine.pool, (SingletonThreadPool, StaticPool)):
            raise ValueError("a relay needs its own database connection: use an SQLite file and the default pool")
        if isinstance(engine, Engine):
            return Relay(partial(EngineStorage, engine), url, **options)
        return Relay(partial(AsyncEngineStorage, engine), url, **options)


def _is_asyncio(value: object, *class_names: str) -> bool:
    """Check a type without importing SQLAlchemy's asyncio extension, which fails if greenlet is missing."""
    module = sys.modules.get("sqlalchemy.ext.asyncio")
    return module is not None and isinstance(value, tuple(getattr(module, name) for name in class_names))


def _check_sessionmaker(factory: object, is_async: bool) -> None:
    if isinstance(factory, orm.sessionmaker):
        # Before async_sessionmaker existed, sessionmaker(class_=AsyncSession) was the usual form.
        module = sys.modules.get("sqlalchemy.ext.asyncio")
        is_suitable = is_async == (module is not None and issubclass(factory.class_, module.AsyncSession))
    else:
        is_suitable = factory is None or (is_async and _is_asyncio(factory, "async_sessionmaker"))
    if not is_suitable:
        expected = "an async_sessionmaker for an AsyncEngine" if is_async else "a sessionmaker of plain sessions"
        raise TypeError(f"sessionmaker must be {expected}, not {type(factory).__name__}")


async def _create_tables_async(engine: AsyncEngine) -> None:
    async with engine.connect() as connection:
        await connection.run_sync(schema.create_tables)
