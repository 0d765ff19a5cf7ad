"""Collects the reads and writes that the broker needs from its store, and caches message bodies.

There are two kinds of write:

* An *operation* is a send or commit. It takes effect only after it is synced, so a failed write can reject it.
* Everything else, such as an acknowledgement or a move to the dead-letter queue, takes effect at once. Its write is
  retried until it succeeds. A move that does not fit is postponed, so that it holds up nothing else (see `moves`).

The driver takes the pending work in *batches*, and only between broker calls, so the changes of one call are atomic on
disk, except that a large batch without operations is written in pieces. One batch is in flight at a time, and
everything that arrives meanwhile shares the next sync.

The store holds *bodies* (encoded messages), *records* (one per message and queue) and *definitions* (descriptions of
queues, exchanges and other durable state). A write is *synced* once it has been flushed to disk.
"""

from __future__ import annotations

import logging
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final

from jmsish.broker.common.memory_budget import INDEX_BYTES, MemoryBudget
from jmsish.broker.persistence.moves import PendingMoves
from jmsish.broker.store_records import BROKER, DELIVERED_MOVES, Changes, DefinitionKey, MessageKey, MessageRecord

_MAX_SHARED_RECORDS: Final = 5000
"""More changed records than this, as after a purge, get a batch of their own, which can be written in pieces."""
MAX_READ_BYTES: Final = 8 << 20
"""Bytes of bodies to read per batch. A single larger body is read alone."""
_CACHE_OVERHEAD: Final = 150
"""Bytes of memory that a cached body needs on top of its own size."""

Completion = Callable[[str | None], None]
"""Called with None on success, or with the reason for a failure."""

_log = logging.getLogger("jmsish.broker")


class Body:
    """The encoded bytes of a stored message, shared by all queues that it was routed to."""

    __slots__ = ("data", "id", "records", "size")

    def __init__(self, body_id: int, size: int, data: bytes | None = None) -> None:
        self.id = body_id
        self.size = size
        self.data = data
        """None if the body is only on disk, and empty if it turned out to be damaged."""
        self.records = 0
        """The number of records that refer to this body."""


@dataclass(slots=True)
class Operation:
    """A send or commit that waits for the store."""

    changes: Changes = field(default_factory=Changes)
    bodies: dict[int, Body] = field(default_factory=dict)
    """The new bodies, keyed by ``id(payload)``, so that a message routed to many queues is stored once."""
    completions: list[Completion] = field(default_factory=list)
    needs_another_sync: bool = False
    """Whether applying the operation recorded further changes, which must also be synced before it is confirmed."""
    amended: bool = False
    """Whether a change of redirect moved the operation's messages to another queue after it was submitted.

    The store may have written the old records by then, so they are written again.
    """


@dataclass(slots=True)
class _Attempt:
    """What a batch is to write beside the changes that have taken effect."""

    operations: list[Operation] = field(default_factory=list)
    waiters: list[tuple[Completion, bool]] = field(default_factory=list)
    with_moves: bool = False
    is_last: bool = False
    """Whether the attempt's one operation has already failed together with other changes."""


@dataclass(slots=True)
class Batch:
    """One round of work for the driver: write ``changes``, then read the bodies in ``body_ids``.

    The other fields are for the journal's own use.
    """

    changes: Changes
    body_ids: list[int]
    applied: Changes
    """The part of ``changes`` that has already taken effect, and must be written again after a failure."""
    attempt: _Attempt
    moves: list[int]
    loads: list[tuple[Body, bytes | None, Callable[[bytes], None]]]


class Journal:
    """The broker's queue of store work. All methods are called under the broker lock."""

    def __init__(self, memory: MemoryBudget, describe: Callable[[DefinitionKey], Any]) -> None:
        self.on_work: Callable[[], None] = lambda: None
        """Wakes the driver, which then takes batches until :meth:`take_batch` returns None.

        The journal does not call this again before that has happened.
        """
        self.operation: Operation | None = None
        """The send or commit whose changes are being collected, or None.

        While it is set, queues add the records of new messages to it, and enqueue the messages only after the sync.
        """
        self.version = 0
        """The number of administrative changes, such as declaring a queue.

        A request that increases this number must not be answered before the next sync.
        """
        self.index_size = 0
        """Bytes of memory that the stored messages occupy, without their bodies."""
        self.moves = PendingMoves()
        self.save_moves: Callable[[Any], None] = lambda queue: None
        """Called with a queue before its settings change, since they decide how a restart repeats its moves."""
        self.origin: MessageKey | None = None
        """The record that the next new body replaces; see :meth:`replacing`."""
        self.last_body_id = 0
        self.loading_movers = 0
        """The number of queues that wait for a body in order to move its message to another queue."""
        self._memory = memory
        self._describe = describe
        self._idle = True
        self._applied = Changes()
        self._operations: list[Operation] = []
        self._waiters: list[tuple[Completion, bool]] = []
        self._attempts: deque[_Attempt] = deque()
        """Work that was divided, for example after a failure. It goes before new sends, which could fail again."""
        self._movers: list[Callable[[], None]] = []
        self._loads: deque[tuple[Body, Callable[[bytes], None]]] = deque()
        self._unwritten: dict[int, Body] = {}
        self._cache: OrderedDict[Body, None] = OrderedDict()
        self._cache_bytes = 0

    # --- called by the broker

    def write(self, key: MessageKey, record: MessageRecord | None) -> None:
        """Write or delete a record: as part of ``operation`` if one is set, otherwise without waiting for a sync."""
        if self.operation is not None:
            self.operation.changes.messages[key] = record
        elif key != self.origin:
            if not (self.moves.by_body and self.moves.update(key, record)):
                self._applied.messages[key] = record
            self._wake()

    def add_body(self, payload: bytes) -> Body:
        """Schedule a body for writing. It stays in memory at least until then."""
        operation = self.operation
        body = None if operation is None else operation.bodies.get(id(payload))
        if body is None:
            self.last_body_id += 1
            body = self._unwritten[self.last_body_id] = Body(self.last_body_id, len(payload), payload)
            if operation is None:
                self.moves.add(body.id, payload, self.origin)
                self._wake()
            else:
                operation.bodies[id(payload)], operation.changes.bodies[body.id] = body, payload
        return body

    @contextmanager
    def replacing(self, key: MessageKey | None) -> Iterator[None]:
        """Delete a record together with writing the body that the block adds, or by itself if the block adds none.

        If the block raises before adding a body, the record stays, so that the next start finds the message.
        """
        last_body_id, self.origin = self.last_body_id, key
        try:
            yield
        finally:
            self.origin = None
        if key is not None and self.last_body_id == last_body_id:
            self.write(key, None)

    def note_delivery(self, body: Body) -> bool:
        """Note that a message is about to be delivered. Return whether that requires a sync first."""
        move = self.moves.by_body.get(body.id)
        if move is None:
            return False
        self.moves.delivered.update(key for key, record in move.messages.items() if record is None)
        if self.moves.quota is None:
            return False  # the delivery waits for the move itself, and _write_failed covers a failure
        self.define(BROKER, DELIVERED_MOVES, administrative=False)
        return True

    def when_moves_fit(self, callback: Callable[[], None]) -> None:
        """Call back after the next batch that leaves ``moves`` not full."""
        self._movers.append(callback)

    def release_body(self, body: Body) -> None:
        """Note that a record no longer refers to a body."""
        body.records -= 1
        if not body.records and body in self._cache:
            self._evict(body)

    def define(self, kind: str, name: str, *, administrative: bool = True) -> None:
        """Note that a definition was created, changed or deleted. Its value is looked up by :meth:`take_batch`.

        An ``administrative`` change increases ``version``, so the response to the request waits for the sync.
        """
        self._applied.definitions[kind, name] = None
        self.version += administrative
        self._wake()

    def submit(self, operation: Operation) -> None:
        operation.changes.has_sends = bool(operation.bodies)
        self._operations.append(operation)
        self._wake()

    def after_sync(self, completion: Completion, *, retry: bool = False) -> None:
        """Call ``completion`` once everything recorded so far is synced.

        If the write fails, call it with the reason, or with ``retry`` keep waiting until a later write succeeds.
        """
        self._waiters.append((completion, retry))
        self._wake()

    def load(self, body: Body, callback: Callable[[bytes], None]) -> None:
        """Call back with a body's bytes, which are empty if it is damaged. Callbacks run in request order."""
        self._loads.append((body, callback))
        self._wake()

    def trim_cache(self) -> None:
        """Drop the oldest cached bodies until the broker is within its memory budget."""
        memory = self._memory
        free = memory.limit - memory.queued - memory.held - max(self.index_size, memory.store_overhead)
        # Cap the cache at a quarter of the budget. The allocator seldom returns the memory of evicted bodies, so a
        # cache that once filled the whole budget would double the size of the process when the stored messages' own
        # overhead (``INDEX_BYTES`` each) later fills it too.
        allowed = min(free, memory.limit // 4)
        while self._cache and self._cache_bytes > allowed:
            self._evict(next(iter(self._cache)))

    def _wake(self) -> None:
        if self._idle:
            self.on_work()
            self._idle = False

    def _evict(self, body: Body) -> None:
        del self._cache[body]
        self._cache_bytes -= body.size + _CACHE_OVERHEAD
        body.data = None

    def _add_to_cache(self, body: Body, data: bytes | None) -> None:
        body.data = data if body.records else None
        if body.data and body not in self._cache:
            self._cache[body] = None
            self._cache_bytes += body.size + _CACHE_OVERHEAD

    # --- called by the driver

    @property
    def is_idle(self) -> bool:
        """Whether the driver has completed every batch, and no work has come since."""
        return self._idle

    @property
    def has_waiting_movers(self) -> bool:
        """Whether a message waits for a batch to reach its expiry address or dead-letter queue, unless for space."""
        return bool(self.loading_movers or (self._movers and self.moves.is_full and self.moves.quota is None))

    def retry_moves(self) -> None:
        """Try the postponed moves again, because there may be space by now."""
        if self.moves.quota == 0:
            self.moves.quota = 1
            self._wake()
        elif self._movers:
            self.after_sync(lambda error: None)

    def take_batch(self) -> Batch | None:
        """Return the pending work, or None. :meth:`complete` must be called before the next batch is taken."""
        moves = self.moves
        pending = self._applied or self._operations or self._waiters or self._attempts or self._loads
        self._idle = not (pending or moves.has_work)
        if self._idle:
            return None
        applied, self._applied = self._applied, Changes()
        for body_id in moves.cancel_unneeded(applied):
            self._unwritten.pop(body_id).data = None
        applied.definitions = {key: self._describe(key) for key in applied.definitions}
        attempt = self._next_attempt(applied)
        batch = Batch(Changes(), [], applied, attempt, moves.select() if attempt.with_moves else [], [])
        batch.changes.update(applied)
        batch.changes.divisible = not (attempt.operations or batch.moves)
        for body_id in batch.moves:
            batch.changes.update(moves.by_body[body_id])
        for operation in attempt.operations:
            if moves.by_body:
                moves.prepare(operation.changes, batch.changes)
            batch.changes.update(operation.changes)
        size = 0
        while self._loads and size < MAX_READ_BYTES:
            body, callback = self._loads.popleft()
            batch.loads.append((body, body.data, callback))
            size += body.size + INDEX_BYTES
            if body.data is None:
                batch.body_ids.append(body.id)
        return batch

    def _next_attempt(self, applied: Changes) -> _Attempt:
        if not self._attempts:
            postponing = self.moves.quota is not None
            if len(applied.messages) > _MAX_SHARED_RECORDS:
                self._attempts.append(_Attempt())
            self._attempts.append(_Attempt(self._operations, self._waiters, with_moves=not postponing))
            self._operations, self._waiters = [], []
            if postponing and self.moves.quota:
                self._attempts.append(_Attempt(with_moves=True))
        return self._attempts.popleft()

    def complete(self, batch: Batch, error: str | None, bodies: Mapping[int, bytes] | None) -> bool:
        """Apply the result of a batch, and return whether the driver should take the next one without a pause.

        ``error`` is the reason why the write failed, or None. ``bodies`` is what was read, or None if reading failed.
        """
        if error is None:
            self._written(batch)
        else:
            self._write_failed(batch, error)
        self.trim_cache()  # first, so that the bodies loaded below stay cached however small the budget is
        if bodies is None:
            self._loads.extendleft((body, callback) for body, _, callback in reversed(batch.loads))
            return False
        for body, cached, callback in batch.loads:
            data = bodies.get(body.id, b"") if cached is None else cached
            if body.data is None:
                if body.records and not data:
                    _log.error("skipping stored message %d, which is damaged; run `jmsish store check`", body.id)
                self._add_to_cache(body, data)
            _call(callback, data)
        if self._movers and not self.moves.is_full:
            movers, self._movers = self._movers, []
            for mover in movers:
                _call(mover)
        return error is None or not batch.changes.divisible

    def _written(self, batch: Batch) -> None:
        for body_id, data in batch.changes.bodies.items():
            self._add_to_cache(self._unwritten.pop(body_id), data)
        if self.moves.by_body:
            self.moves.written(batch.changes.bodies, self._applied)
        for operation in batch.attempt.operations:
            if self.moves.by_body:
                for key, record in operation.changes.messages.items():
                    self.moves.update(key, record)
            if operation.amended:
                self._applied.messages.update(operation.changes.messages)
            _finish(operation, None)
        for completion, _ in batch.attempt.waiters:
            _call(completion, None)

    def _write_failed(self, batch: Batch, error: str) -> None:
        """Retry without the part of the batch that is most likely not to fit: first moves, then sends, then commits."""
        was_alone = batch.attempt.is_last or not batch.applied
        batch.applied.update(self._applied)
        self._applied = batch.applied
        operations, waiters, attempts = batch.attempt.operations, batch.attempt.waiters, self._attempts
        if batch.moves:
            self.moves.quota = len(batch.moves) // 2
            if self.moves.delivered:
                self.define(BROKER, DELIVERED_MOVES, administrative=False)
            attempts.appendleft(_Attempt(operations, waiters))
        elif batch.changes.has_sends:
            attempts.appendleft(_Attempt([operation for operation in operations if not operation.bodies], waiters))
            self._fail([operation for operation in operations if operation.bodies], error)
        elif len(operations) == 1 and was_alone:
            attempts.appendleft(_Attempt([], waiters))
            self._fail(operations, error)
        elif operations:
            singles = [_Attempt([operation], is_last=True) for operation in operations]
            attempts.extendleft(reversed([_Attempt(), *singles, _Attempt([], waiters)]))
        else:  # nothing can be written, and nothing may overtake the changes that have taken effect
            failed, self._attempts = [batch.attempt, *attempts], deque()
            waiters = [waiter for attempt in failed for waiter in attempt.waiters]
            self._waiters[:0] = [(completion, retry) for completion, retry in waiters if retry]
            self._fail([operation for attempt in failed for operation in attempt.operations], error)
            for completion, retry in waiters:
                if not retry:
                    _call(completion, error)

    def cancel_operations(self, reason: str) -> None:
        """Fail the sends and commits that are not part of a batch yet."""
        operations, self._operations = self._operations, []
        self._fail(operations, reason)

    def _fail(self, operations: list[Operation], error: str) -> None:
        for operation in operations:
            for body_id in operation.changes.bodies:
                del self._unwritten[body_id]
            _finish(operation, error if operation.changes else None)


def _finish(operation: Operation, error: str | None) -> None:
    for completion in operation.completions:
        _call(completion, error)
    operation.completions.clear()  # the callbacks refer to the operation, which would form a cycle


def _call(callback: Callable[..., None], *arguments: object) -> None:
    """Run a callback so that an error in it cannot strand the rest of the batch."""
    try:
        callback(*arguments)
    except Exception:
        _log.exception("internal error after a store operation")
