"""Run a broker on a store: recover it at start-up, and do its disk I/O on a separate thread."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from typing import Final

from jmsish._util.time import monotonic
from jmsish.broker.persistence.journal import Batch
from jmsish.broker.server.broker import Broker
from jmsish.broker.store_records import Changes, StoredState, StoreError
from jmsish.drivers.reentry import SERVING_BROKER, thread_states
from jmsish.drivers.threads import Mailbox
from jmsish.drivers.waiting import await_result, join_thread
from jmsish.embedded.server.driver import BrokerDriver
from jmsish.embedded.store.errors import StoreLost, damaged
from jmsish.embedded.store.maintenance import snapshot
from jmsish.embedded.store.pieces import write_changes
from jmsish.embedded.store.sqlite import SqliteStore, read_bodies
from jmsish.errors import IllegalStateError, InvalidSelectorError

RETRY_SECONDS: Final = 0.1
CHECK_SECONDS: Final = 1.0
"""The interval at which the store's thread checks its files and retries postponed moves."""
_LOG_INTERVAL_SECONDS: Final = 60.0

_log = logging.getLogger("jmsish.broker")


def open_broker(directory: str, create: Callable[[StoredState], Broker]) -> tuple[Broker, StoreDriver]:
    """Lock and load a store, and return the broker that ``create`` builds from it together with its driver.

    Nothing is written until the driver's ``start_store`` is called, or a caller waits for a change to be stored.
    """
    store = SqliteStore(directory)
    try:
        state = store.load()
        broker = create(state)
        try:
            broker.recover(state)
        except (LookupError, TypeError, ValueError, InvalidSelectorError) as error:
            raise damaged(store.directory, f"invalid record: {error!r}") from error
        return broker, StoreDriver(broker, store)
    except BaseException:
        store.close()
        raise


class StoreDriver(BrokerDriver):
    """A broker driver with an extra thread for the store. The broker lock is never held during disk I/O.

    The broker's *journal* collects the changes to write and the message bodies to read. The thread takes this work from
    the journal one *batch* at a time.
    """

    def __init__(self, broker: Broker, store: SqliteStore) -> None:
        super().__init__(broker, name=broker.name, clock=broker.now)
        assert broker.journal is not None and broker.store_statistics is not None
        self._statistics = broker.store_statistics
        self._journal = broker.journal
        self._store = store
        self._wakeups: Mailbox[None] = Mailbox()  # cheaper per send than an Event
        self._closing = threading.Event()
        self._may_write: SimpleQueue[bool] = SimpleQueue()
        """The first item decides whether the store's thread begins to write, or leaves the store as it is."""
        self._opened: Future[bool] = Future()
        """Whether the store was opened for writing."""
        self._syncs: set[Future[str | None]] = set()
        """The callers that wait for the store's thread. Guarded by the broker lock, like ``_thread_ended``."""
        self._thread_ended = False
        self._quiet_until = 0.0
        self._failure_logged = False
        self._last_batch_failed = False
        self._journal.on_work = partial(self._wakeups.put, None)
        self._store_thread = threading.Thread(target=self._run_store, name=f"jmsish-store-{broker.name}", daemon=True)
        self._store_thread.start()

    def call[T](self, function: Callable[[], T]) -> T:
        """Run a function under the broker lock.

        If it makes an administrative change, such as declaring a queue, wait until that change is on disk.
        """

        def run() -> tuple[T, bool]:
            version = self._journal.version
            return function(), self._journal.version != version

        result, changed = super().call(run)
        if changed:
            self.sync()
        return result

    def start_store(self) -> None:
        """Open the store for writing, which also migrates it. Do nothing if that was done or the broker has stopped."""
        self._may_write.put(True)
        if not await_result(self._opened) and self.failure is not None:
            raise StoreError(self.failure)

    def sync(self) -> None:
        """Wait until all changes so far are on disk."""
        if not self._opened.done():
            self.start_store()
        self._sync_then(lambda: None)

    def time_passed(self) -> None:
        """Also wait until expired messages and dead letters have been read and moved, unless the disk fails."""
        super().time_passed()
        if self._disowned or not self._opened.done() or threading.current_thread() is self._store_thread:
            return
        with suppress(StoreError, IllegalStateError):  # the store's thread logs a failure, and a stop ends the moves
            while self.call(lambda: self._journal.has_waiting_movers):
                self.sync()
                super().time_passed()
                if self._last_batch_failed:
                    return

    def _sync_then(self, action: Callable[[], None]) -> None:
        """Wait until all changes so far are on disk, then run ``action`` under the broker lock.

        The action runs before the store thread takes its next batch, even if the write failed.
        """
        synced: Future[str | None] = Future()

        def complete(error: str | None) -> None:
            try:
                action()
            finally:
                self._syncs.discard(synced)
                synced.set_result(error)

        def register() -> None:
            if self._thread_ended and self.failure is not None:
                raise self._failure_error()
            if self._closing.is_set() or not self._opened.result():
                raise IllegalStateError(f"the broker {self.name!r} is stopped, so the change was not stored")
            self._syncs.add(synced)
            self._journal.after_sync(complete)

        super().call(register)
        error = await_result(synced)
        if error is not None:
            raise StoreError(f"{error}; the change is in effect and will be stored when the disk recovers")

    def _failure_error(self) -> StoreError:
        return StoreError(f"the broker {self.name!r} has stopped, so the change may not be stored: {self.failure}")

    def read_bodies(self, body_ids: Sequence[int]) -> dict[int, bytes]:
        """Read stored message bodies by id. This uses the calling thread, so it works after the broker has stopped."""
        if not self._thread_ended or self.failure is not None:
            self._store.files.check_paths()
        with snapshot(self._store.directory, "read", verify_log=False) as database:
            return read_bodies(database, body_ids)

    def stop(self, *, send_close: bool = True) -> None:
        """Answer the pending sends and commits, close the connections, write what remains and release the store."""
        if not self.stopped:
            self._stop(send_close)
        if not self._disowned and threading.current_thread() is not self._store_thread:
            join_thread(self._store_thread)

    def _stop(self, send_close: bool) -> None:
        def close() -> None:
            if send_close:
                self._broker.close()
                # A send that is stored but never confirmed would be duplicated when its client reconnects.
                self._journal.cancel_operations("the broker is shutting down")

        self._may_write.put(False)
        try:
            if threading.current_thread() is not self._store_thread and await_result(self._opened):
                with suppress(StoreError, IllegalStateError):  # the latter if another thread has stopped it meanwhile
                    self._sync_then(close)
            super().stop(send_close=send_close)
        finally:
            with self._lock:
                self._closing.set()
            self._wakeups.put(None)
        self.pump()

    def disown(self) -> None:
        super().disown()
        self._store.lock.close()

    def _run_store(self) -> None:
        thread_states().current.duty = SERVING_BROKER
        try:
            try:
                if self._may_write.get():
                    self._store.start_writing()
                    self._statistics.size = self._store.files.size
                    self._opened.set_result(True)
                    self._serve_store()
            finally:
                self._store.close()
        except BaseException as error:
            # Pending sends and commits get no answer, because they may or may not be stored.
            self._thread_ended = True
            try:
                self.fail(error)
            finally:
                self._fail_syncs()
        finally:
            self._thread_ended = True
            if not self._opened.done():
                self._opened.set_result(False)

    def _fail_syncs(self) -> None:
        with self._lock:
            syncs, self._syncs = self._syncs, set()
        for synced in syncs:
            synced.set_exception(self._failure_error())

    def _serve_store(self) -> None:
        super().call(lambda: None)  # starts the timers of recovered messages
        check_at, was_closing = monotonic() + CHECK_SECONDS, False
        while True:
            closing = self._closing.is_set()
            if check := (monotonic() >= check_at or closing != was_closing):
                check_at, was_closing = monotonic() + CHECK_SECONDS, closing
                self._store.files.check()
            with self._lock:  # not call(), which also dispatches and so would delay every send
                if check:
                    self._journal.retry_moves()
                batch = self._journal.take_batch()
            self.pump()  # process the input of threads that found the lock taken
            if batch is None:
                if closing:
                    return
                if self._wakeups.wait(CHECK_SECONDS):
                    self._wakeups.get()
                continue
            start = monotonic()
            progressed = self._execute(batch)
            del batch  # it may hold large bodies
            if not progressed:
                if closing:
                    _log.error("the last changes could not be stored; acknowledged messages may be redelivered")
                    return
                self._closing.wait(max(RETRY_SECONDS, min(5 * (monotonic() - start), 5.0)))

    def _execute(self, batch: Batch) -> bool:
        """Write and read a batch, report the result to the journal, and return whether to go on without a pause."""
        failure = bodies = None
        try:
            if batch.changes:
                write_changes(self._write, batch.changes)
        except StoreLost:
            raise
        except Exception as error:
            self._statistics.write_failures += 1
            failure = str(error) if isinstance(error, StoreError) else f"cannot write to the broker's store: {error!r}"
            self._log_failure(f"{failure}; postponing moves to other queues" if batch.moves else failure)
        else:
            if batch.changes.has_sends and self._failure_logged:
                self._failure_logged = False
                _log.info("the store %r accepts messages again", str(self._store.directory))
        try:
            bodies = self._store.read(batch.body_ids) if batch.body_ids else {}
        except StoreLost:
            raise
        except Exception as error:
            self._log_failure(str(error) or repr(error))
        self._last_batch_failed = failure is not None or bodies is None
        return super().call(partial(self._journal.complete, batch, failure, bodies))

    def _write(self, changes: Changes) -> None:
        start, version = monotonic(), self._store.version
        self._store.write(changes)
        if self._store.version != version:
            _log.warning(
                "migrated the store %r from format %d to %d, which the release that wrote it cannot open",
                str(self._store.directory), version, self._store.version,
            )  # fmt: skip
        statistics = self._statistics
        statistics.syncs += 1
        statistics.sync_seconds += monotonic() - start
        statistics.size = self._store.files.size

    def _log_failure(self, reason: str) -> None:
        """Log at most one failure a minute, because on a nearly full disk writes fail and succeed in turn."""
        if monotonic() >= self._quiet_until:
            self._quiet_until, self._failure_logged = monotonic() + _LOG_INTERVAL_SECONDS, True
            _log.error("%s (directory %r)", reason, str(self._store.directory))
