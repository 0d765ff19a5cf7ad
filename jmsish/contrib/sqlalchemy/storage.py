"""The relay's queries, in SQLAlchemy Core."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar

from sqlalchemy import Connection, Engine, Executable, bindparam, case, func, inspect, select
from sqlalchemy.exc import IntegrityError

from jmsish.contrib.sqlalchemy.tables import inbox, metadata, outbox, state
from jmsish.contrib.storage import FORMAT, Backlog, Row, State, is_contiguous

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

_T = TypeVar("_T")

_WAITING = outbox.c.error.is_(None)
_ROWS = (
    select(*(outbox.c[name] for name in Row._fields)).where(_WAITING).order_by(outbox.c.id).limit(bindparam("limit"))
)
_TOTAL_SIZE = select(func.sum(_ROWS.with_only_columns(func.length(outbox.c.message).label("size")).subquery().c.size))
_BACKLOG = select(func.count(), func.count(outbox.c.error), func.min(case((_WAITING, outbox.c.created_at))))

INSERT_STATE = state.insert().values(id=1, format=FORMAT, lease_owner="", lease_until=0)


def select_state(connection: Connection) -> State | None:
    row = connection.execute(select(state.c.format, state.c.lease_until)).first()
    return None if row is None else State(*row)


class EngineStorage:
    """Implements ``jmsish.contrib.storage.Storage`` on the application's engine."""

    def __init__(self, engine: Engine) -> None:
        # Each call is one statement. Without a transaction, a relay whose host dies leaves no lock behind.
        self._engine = engine.execution_options(isolation_level="AUTOCOMMIT")

    def _transact(self, work: Callable[[Connection], _T]) -> _T:
        with self._engine.begin() as connection:
            return work(connection)

    def _read(self, query: Executable, **parameters: int) -> Sequence[Any]:
        return self._transact(lambda connection: connection.execute(query, parameters).all())

    def _write(self, statement: Executable) -> int:
        return self._transact(lambda connection: connection.execute(statement).rowcount)

    def has_tables(self) -> bool:
        return self._transact(lambda connection: all(map(inspect(connection).has_table, metadata.tables)))

    def read_state(self) -> State:
        if (found := self._transact(select_state)) is not None:
            return found
        with suppress(IntegrityError):  # another relay was first
            self._write(INSERT_STATE)
        return State()

    def take_lease(self, owner: str, until: int, others_from: int, others_to: int) -> bool:
        is_free = (state.c.lease_owner == owner) | ~state.c.lease_until.between(others_from, others_to)
        return bool(self._write(state.update().where(is_free).values(lease_owner=owner, lease_until=until)))

    def release_lease(self, owner: str) -> None:
        self._write(state.update().where(state.c.lease_owner == owner).values(lease_owner="", lease_until=0))

    def read_size(self, limit: int) -> int | None:
        size: int | None = self._read(_TOTAL_SIZE, limit=limit)[0][0]
        return size

    def read_rows(self, limit: int) -> Sequence[Row]:
        return list(map(Row._make, self._read(_ROWS, limit=limit)))

    def delete_rows(self, ids: Sequence[int]) -> None:
        column = outbox.c.id
        self._write(outbox.delete().where(column.between(ids[0], ids[-1]) if is_contiguous(ids) else column.in_(ids)))

    def set_aside(self, row_id: int, error: str) -> None:
        self._write(outbox.update().where(outbox.c.id == row_id).values(error=error))

    def read_backlog(self) -> Backlog:
        return Backlog(*self._read(_BACKLOG)[0])

    def expire_inbox(self, now: int, limit: int) -> int:
        has_expired = inbox.c.expires_at < now
        keys = select(inbox.c.key).where(has_expired).order_by(inbox.c.expires_at).limit(limit)
        return self._write(inbox.delete().where(has_expired, inbox.c.key.in_(keys)))

    def disconnect(self) -> None:
        """Do nothing: the pool replaces connections that have failed."""


class AsyncEngineStorage(EngineStorage):
    """Runs the queries on an event loop and a pool of its own, because an asyncio connection belongs to one loop."""

    def __init__(self, engine: AsyncEngine) -> None:
        shared = engine.sync_engine
        options = shared.get_execution_options()
        super().__init__(Engine(shared.pool.recreate(), shared.dialect, shared.url).execution_options(**options))
        self._async_engine = type(engine)(self._engine)
        self._loop: asyncio.AbstractEventLoop | None = None

    def _transact(self, work: Callable[[Connection], _T]) -> _T:
        async def transact() -> _T:
            async with self._async_engine.begin() as connection:
                return await connection.run_sync(work)

        if self._loop is None:
            self._loop = asyncio.SelectorEventLoop()  # psycopg does not support the default loop of Windows
        return self._loop.run_until_complete(transact())

    def disconnect(self) -> None:
        loop, self._loop = self._loop, None
        if loop is not None:
            try:
                loop.run_until_complete(self._async_engine.dispose())
            finally:
                loop.close()
