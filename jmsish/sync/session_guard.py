"""Detects concurrent use of a session by two threads."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from os import getpid
from typing import Any

from jmsish.drivers.reentry import hand_over, must_not_wait
from jmsish.drivers.waiting import acquire_lock
from jmsish.errors import ConcurrencyError

_RECHECK_SECONDS = 0.01


class SessionGuard:
    """A re-entrant lock that raises ConcurrencyError instead of blocking.

    A KeyboardInterrupt can arrive between acquiring the lock and recording the owner. An RLock knows which thread holds
    it, so such an interrupted entry can always be undone, and a later close does not wait for ever.
    """

    __slots__ = ("_depth", "_lock", "_owner", "_pending", "_pid", "is_polling")

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._owner = 0
        self._depth = 0
        self._pending: list[Callable[[], None]] = []
        self._pid = getpid()
        self.is_polling = False
        """Whether the listener thread holds the guard only to check for a message.

        Meanwhile, another thread waits instead of raising. It raises only if a listener is then called.
        """

    def __enter__(self) -> None:
        caller = threading.get_ident()
        if self._owner == caller:
            self._depth += 1
            return
        try:
            if not (self._lock.acquire(False) or self._acquire_after_poll()):
                raise _concurrency_error(caller, self._owner)
            self.is_polling = False
            self._owner = caller
            self._depth = 1
        except BaseException:
            self._undo_entry()
            raise

    def _acquire_after_poll(self) -> bool:
        """Wait for the lock while its holder is only checking for a message, or has yet to be recorded as the owner."""
        while (self.is_polling or not self._owner) and self._pid == getpid():
            if self._lock.acquire(timeout=_RECHECK_SECONDS):
                return True
        return False

    @property
    def is_held(self) -> bool:
        return bool(self._owner)

    @property
    def is_held_by_other(self) -> bool:
        """Whether another thread is using the session."""
        return self._owner not in (0, threading.get_ident()) and self._pid == getpid()

    def check(self, allowed: int | None) -> None:
        """Raise ConcurrencyError if a thread other than the caller and ``allowed`` is using the session."""
        caller, owner = threading.get_ident(), self._owner
        if owner and owner not in (caller, allowed):
            raise _concurrency_error(caller, owner)

    def leave(self, *exc_info: Any) -> None:
        self._depth -= 1
        if not self._depth:
            self._owner = 0
            self._lock.release()
            # Checked after the release, so that either this thread or the one that adds a function can enter.
            if self._pending:
                self._call_pending()

    __exit__ = leave

    def identify_caller(self) -> object:
        return threading.current_thread()

    def call_when_free(self, function: Callable[[], None]) -> None:
        """Call a function under the guard: now if the caller may enter, and otherwise when the other call ends.

        If the caller must not wait, the function runs when the current call ends, or else in a new thread.
        """
        self._pending.append(function)
        if must_not_wait():
            hand_over(self._call_pending_if_free, "jmsish rollback")
        else:
            self._call_pending()

    def _call_pending_if_free(self) -> None:
        # With `polling`, the application's next call waits for this thread, of which it knows nothing.
        if self.wait(0, polling=True):
            try:
                self._call_pending()
            finally:
                self.leave()

    def _call_pending(self) -> None:
        with suppress(ConcurrencyError), self:
            while self._pending:
                self._pending.pop(0)()

    def wait(self, timeout: float | None = None, *, polling: bool = False) -> bool:
        """Enter once the session is free, and return False on timeout. ``polling`` sets ``is_polling``."""
        caller = threading.get_ident()
        if self._pid != getpid():  # after a fork, the owning thread no longer exists
            self.__init__()  # type: ignore[misc]
        if self._owner == caller:
            self._depth += 1
            return True
        try:
            if not (self._lock.acquire(False) or acquire_lock(self._lock, timeout)):
                return False
            self.is_polling = polling  # set first: other threads read it as soon as they see an owner
            self._owner = caller
            self._depth = 1
        except BaseException:
            self._undo_entry()
            raise
        return True

    def _undo_entry(self) -> None:
        """Undo a failed or interrupted entry, which may already have acquired the lock."""
        if self._owner == threading.get_ident():
            self._owner = self._depth = 0
        with suppress(RuntimeError):  # raised unless this thread holds the lock
            self._lock.release()


def _concurrency_error(caller: int, owner: int) -> ConcurrencyError:
    return ConcurrencyError(
        f"thread {name_of(caller)!r} cannot use the session while thread {name_of(owner)!r} is using it: "
        "give each thread its own session, or share a JMSTemplate"
    )


def name_of(ident: int) -> str:
    for thread in threading.enumerate():
        if thread.ident == ident:
            return thread.name
    return str(ident)
