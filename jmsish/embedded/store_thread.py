"""Run a broker on a store: recover it at start-up, and do its disk I/O on a separate thread."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from time import monotonic
from typing import Final, TypeVar

from jmsish.broker.persistence.journal import Batch
from jmsish.broker.server.broker import Broker
from jmsish.broker.store_records import StoredState, StoreError
from jmsish.drivers.server.driver import BrokerDriver
from jmsish.errors import IllegalStateError, InvalidSelectorError
from jmsish.stores.maintenance import snapshot
from jmsish.stores.sqlite import SqliteStore, damaged, read_bodies

RETRY_SECONDS: Final = 0.1
_LOG_INTERVAL_SECONDS: Final = 60.0

_T = TypeVar("_T")
_log = logging.getLogger("jmsish.broker")


def open_broker(directory: str, create: Callable[[StoredState], Broker]) -> tuple[Broker, StoreDriver]:
    """Lock and load a store, and return the broker that ``create`` builds from it together with its driver."""
    store = SqliteStore(directory)
    try:
        state = store.load()
        broker = create(state)
        try:
            broker.recover(state)
        except (LookupError, TypeError, ValueError, InvalidSelectorError) as error:
            raise damaged(store.directory, f"invalid record: {error!r}") from error
        store.start_writing()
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
        self._statistics.size = store.size
        self._journal = broker.journal
        self._store = store
        self._wakeups: SimpleQueue[None] = SimpleQueue()  # cheaper per send than an Event
        self._closing = threading.Event()
        self._quiet_until = 0.0
        self._failure_logged = False
        self._journal.on_work = partial(self._wakeups.put, None)
        self._store_thread = threading.Thread(target=self._run_store, name=f"jmsish-store-{broker.name}", daemon=True)
        self._store_thread.start()

    def call(self, function: Callable[[], _T]) -> _T:
        """Run a function under the broker lock.

        If it makes an administrative change, such as declaring a queue, wait until that change is on disk.
        """

        def run() -> tuple[_T, bool]:
            version = self._journal.version
            return function(), self._journal.version != version

        result, changed = super().call(run)
        if changed and not self._is_shutting_down:
            self.sync()
        return result

    @property
    def _is_shutting_down(self) -> bool:
        return self.stopped and not self._closing.is_set()

    def sync(self) -> None:
        """Wait until all changes so far are on disk."""
        self._sync_then(lambda: None)

    def _sync_then(self, action: Callable[[], None]) -> None:
        """Wait until all changes so far are on disk, then run ``action`` under the broker lock.

        The action runs before the store thread takes its next batch, even if the write failed.
        """
        synced: Future[str | None] = Future()

        def complete(error: str | None) -> None:
            try:
                action()
            finally:
                synced.set_result(error)

        def register() -> None:
            if self._closing.is_set():
                raise IllegalStateError(f"the broker {self.name!r} is stopped, so the change was not stored")
            self._journal.after_sync(complete)

        super().call(register)
        error = synced.result()
        if error is not None:
            raise StoreError(f"{error}; the change is in effect and will be stored when the disk recovers")

    def read_bodies(self, body_ids: Sequence[int]) -> dict[int, bytes]:
        """Read stored message bodies by id. This uses the calling thread, so it works after the broker has stopped."""
        with snapshot(self._store.directory, "read", verify_log=False) as database:
            return read_bodies(database, body_ids)

    def stop(self, *, send_close: bool = True) -> None:
        """Answer the pending sends and commits, close the connections, write what remains and release the store."""
        if self.stopped:
            return

        def close() -> None:
            if send_close:
                self._broker.close()
                # A send that is stored but never confirmed would be duplicated when its client reconnects.
                self._journal.cancel_operations("the broker is shutting down")

        with suppress(StoreError):
            self._sync_then(close)
        super().stop(send_close=send_close)
        super().call(self._closing.set)
        self._wakeups.put(None)
        self._store_thread.join()

    def disown(self) -> None:
        super().disown()
        self._store.lock.release()

    def _run_store(self) -> None:
        try:
            super().call(lambda: None)  # starts the timers of recovered messages
            while True:
                closing = self._closing.is_set()
                with self._lock:  # not call(), which also dispatches and so would delay every send
                    batch = self._journal.take_batch()
                self.pump()  # process the input of threads that found the lock taken
                if batch is None:
                    if closing:
                        return
                    self._wakeups.get()
                elif not self._execute(batch):
                    if closing:
                        _log.error("the last changes could not be stored; acknowledged messages may be redelivered")
                        return
                    self._closing.wait(RETRY_SECONDS)
        finally:
            self._store.close()

    def _execute(self, batch: Batch) -> bool:
        """Write and read a batch, and report the result to the journal.

        Return False if the store thread should pause before retrying: the read failed, or a write without new messages
        failed. After a failed write with new messages, the journal rejects those and the rest is retried at once.
        """
        failure = bodies = None
        try:
            if batch.changes:
                start = monotonic()
                self._store.write(batch.changes)
                self._statistics.syncs += 1
                self._statistics.sync_seconds += monotonic() - start
                self._statistics.size = self._store.size
        except Exception as error:
            self._statistics.write_failures += 1
            failure = str(error) if isinstance(error, StoreError) else f"cannot write to the broker's store: {error!r}"
            self._log_failure(failure)
        else:
            if batch.changes.has_sends and self._failure_logged:
                self._failure_logged = False
                _log.info("the store %r accepts messages again", str(self._store.directory))
        try:
            bodies = self._store.read(batch.body_ids) if batch.body_ids else {}
        except Exception as error:
            self._log_failure(str(error))
        super().call(partial(self._journal.complete, batch, failure, bodies))
        return bodies is not None and (failure is None or batch.changes.has_sends)

    def _log_failure(self, reason: str) -> None:
        """Log at most one failure a minute, because on a nearly full disk writes fail and succeed in turn."""
        if monotonic() >= self._quiet_until:
            self._quiet_until, self._failure_logged = monotonic() + _LOG_INTERVAL_SECONDS, True
            _log.error("%s (directory %r)", reason, str(self._store.directory))
