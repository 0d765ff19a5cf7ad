"""Tells code that interrupts a thread whether it may wait for a connection.

The garbage collector runs finalizers in any thread and at any line, and so ends the ``with`` statements of a dropped
generator. The thread may then hold a driver's lock, or be the one that must read, write or answer for the broker. So
each thread records its *duty*, and a close or rollback that finds one leaves its work to another thread.

The duty covers a whole call into a driver. A record of each lock's owner would miss the moment after the lock is
acquired, the reader and the writer.

A signal handler looks like a finalizer, but can go on to commit. So its rollback waits, unless the duty concerns the
same connection.
"""

from __future__ import annotations

import functools
import importlib
import threading
from collections.abc import Callable
from typing import Concatenate, Final, Protocol

from jmsish._util.process import in_child

HOLDING_LOCK: Final = "holding a lock"
"""The thread holds a broker's lock, or another that any connection may need."""
SERVING_BROKER: Final = "serving a broker"
"""The thread belongs to an embedded broker, and does not hold its lock."""


class ThreadState:
    """One thread's duty. Frequent calls set and restore it inline, as ``in_driver`` does, which costs no call."""

    duty: object = None
    """The threaded client driver that the thread is in, one of the two constants, or None."""


class ThreadStates(Protocol):
    """A thread-local object. One lookup of the state is faster than three of a thread-local duty."""

    current: ThreadState


_states: dict[type, ThreadStates] = {}

starting: set[threading.Thread] = set()
"""The threads that have yet to reach their target. Their starters are waiting for that, perhaps under a lock."""


def thread_states() -> ThreadStates:
    """Return the states for the present ``threading.local``, which gevent and eventlet can replace at any time."""
    if threading.local not in _states:

        class States(threading.local):
            current = ThreadState()  # for a finalizer that interrupts the next method

            def __init__(self) -> None:
                self.current = ThreadState()

        _states.setdefault(threading.local, States())
    return _states[threading.local]


def must_not_wait(driver: object = None) -> bool:
    """Return whether the caller has interrupted work that this driver's connection, or else any, may depend on."""
    duty = thread_states().current.duty
    if duty is not None and (driver is None or duty in (driver, HOLDING_LOCK, SERVING_BROKER)):
        return True
    return bool(starting) and any(thread.ident == threading.get_ident() for thread in list(starting))


def hand_over(function: Callable[[], object], name: str) -> None:
    """Run a function in a new thread, for a caller that must not wait."""
    package = threading.local.__module__.partition(".")[0]
    if package in ("gevent", "eventlet"):
        # Starting a thread would switch greenlets, which can crash the interpreter in the middle of a collection.
        importlib.import_module(package).spawn(function)
    else:
        # Not a daemon, so the work also completes if a signal handler goes on to exit the program.
        threading.Thread(target=function, name=name, daemon=False).start()


def in_driver[Driver, **P, T](method: Callable[Concatenate[Driver, P], T]) -> Callable[Concatenate[Driver, P], T]:
    """Make the driver the calling thread's duty during each call of its method."""

    @functools.wraps(method)
    def wrapper(driver: Driver, /, *args: P.args, **kwargs: P.kwargs) -> T:
        thread = thread_states().current
        outer_duty = thread.duty
        try:
            thread.duty = driver
            return method(driver, *args, **kwargs)
        finally:
            thread.duty = outer_duty  # not in a helper, because a signal can interrupt the entry to any function

    return wrapper


in_child(starting.clear)
