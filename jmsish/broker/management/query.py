"""Runs QUERY operations in batches, since listing 10,000 queues would block the broker for about 0.1 s.

Queries run one at a time, in arrival order. The set of entities is fixed when a query starts, and each row shows the
state at the time it is written. The broker stops reading from a connection that has a pending query, which limits how
many queries can pile up.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from concurrent.futures import Future
from itertools import islice
from typing import Any, Final, Protocol

from jmsish.broker.management.request import OK, Response
from jmsish.codec.encoder import Encoded, encode, encode_list
lazy from jmsish.broker.common.scheduler import JobScheduler
lazy from jmsish.broker.management.interfaces import ManagedConnection
lazy from jmsish.broker.management.request import EntityType

ROW_COST: Final = 10
"""How much of a broker step's job budget one result row uses. Processing one message uses 1."""


class Query:
    """Builds the result table of one query incrementally."""

    def __init__(
        self, entity_types: Sequence[EntityType[Any]], node: object, columns: Sequence[str], first: int, last: int
    ) -> None:
        self.done: Future[Response] = Future()
        self._entity_types = entity_types
        self._node = node
        self._columns = columns
        self._range = (first, last)
        self._page: deque[tuple[EntityType[Any], Any]] | None = None
        self._rows: list[bytes] = []

    def run(self) -> Response:
        """Run the query to completion."""
        while not self.done.done():
            self.run_batch(ROW_COST)
        return self.done.result()

    def run_batch(self, budget: int) -> int:
        """Write about ``budget / ROW_COST`` rows and return the budget used. Complete ``done`` after the last row."""
        before = len(self._rows)
        try:
            if not self._write(budget // ROW_COST + 1):
                rows = Encoded(encode_list(self._rows))
                self.done.set_result(Response(OK, "OK", {"attributeNames": list(self._columns), "results": rows}))
        except Exception as error:
            self.done.set_exception(error)
        return (len(self._rows) - before) * ROW_COST + 1

    def _write(self, count: int) -> int:
        """Write up to ``count`` rows and return the number remaining."""
        if self._page is None:
            # Select the page (the request's offset and count) first, so that no attributes are read for other entities.
            entities = (
                (entity_type, entity)
                for entity_type in self._entity_types
                for entity in entity_type.entities(self._node)
            )
            self._page = deque(islice(entities, *self._range))
        page, columns = self._page, self._columns
        for _ in range(min(count, len(page))):
            entity_type, entity = page.popleft()
            attributes = entity_type.describe(entity)
            self._rows.append(encode([attributes.get(name) for name in columns]))
        return len(page)


class LongRequest(Protocol):
    """A request that is answered in batches."""

    done: Future[Response]

    def run_batch(self, budget: int) -> int:
        """Return the budget used. To wait, return 0 and call `QueryRunner.resume` later."""


class QueryRunner:
    """A scheduler job that runs queries, or other long requests, in order."""

    __slots__ = ("_pending", "_scheduler")

    def __init__(self, scheduler: JobScheduler) -> None:
        self._scheduler = scheduler
        self._pending: deque[tuple[LongRequest, ManagedConnection | None]] = deque()

    def add(self, query: LongRequest, connection: ManagedConnection | None) -> None:
        """Queue a query, starting it immediately if no other is pending."""
        self._pending.append((query, connection))
        if connection is not None:
            connection.begin_waiting()
        if len(self._pending) == 1:
            self._scheduler.start(self)

    def resume(self) -> None:
        """Continue after a request has waited."""
        self._scheduler.add(self)

    def run_batch(self, budget: int) -> int:
        if not self._pending:
            return 0
        query, connection = self._pending[0]
        is_connected = connection is None or not connection.ended
        cost = query.run_batch(budget) if is_connected else 1
        if not is_connected or query.done.done():
            self._pending.popleft()
            if connection is not None:
                connection.end_waiting()
        return cost
