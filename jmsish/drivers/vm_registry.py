"""Resolves ``vm://NAME`` to an embedded broker running in this process."""

from __future__ import annotations

import threading
import weakref
from typing import Protocol

from jmsish._util.process import in_child
from jmsish.drivers.transports.pipe import PipeEnd
from jmsish.errors import ConnectionLostError, IllegalStateError


class VmBroker(Protocol):
    """What a client needs of a broker in its own process."""

    @property
    def name(self) -> str:
        """The name in the broker's ``vm://`` URL."""

    def connect(self, peer: str, identity: str | None = None) -> PipeEnd:
        """Open a connection, and return the client's end."""


# Weak, so that an unreferenced broker without connections can be collected even if it was never stopped.
_running: weakref.WeakValueDictionary[str, VmBroker] = weakref.WeakValueDictionary()
_lock = threading.Lock()  # no other lock is taken while this one is held


def register(broker: VmBroker) -> None:
    """Register a broker under its name, which must be unique."""
    with _lock:
        if _running.get(broker.name, broker) is not broker:
            raise IllegalStateError(f"a broker named {broker.name!r} is already running in this process")
        _running[broker.name] = broker


def unregister(broker: VmBroker) -> None:
    """Remove a broker, unless its name now belongs to another one."""
    with _lock:
        if _running.get(broker.name) is broker:
            del _running[broker.name]


def running() -> list[str]:
    """Return the sorted names of the running brokers."""
    with _lock:
        return sorted(_running)


def find(name: str) -> VmBroker:
    """Return the named broker, or raise ``ConnectionLostError``."""
    with _lock:
        broker = _running.get(name)
    if broker is None:
        others = running()
        hint = "running here: " + ", ".join(map(repr, others)) if others else "none is running"
        raise ConnectionLostError(
            f"cannot connect to vm://{name}: no broker of that name in this process ({hint}); start it first"
        )
    return broker


def connect_vm(name: str, *, identity: str | None = None) -> PipeEnd:
    """Connect to the named broker. ``identity`` is the user name for policy checks and is not authenticated."""
    return find(name).connect(f"vm://{name}", identity)


def _forget_all() -> None:
    """Reset the registry in a forked child, where the parent's brokers do not run."""
    global _lock
    _lock = threading.Lock()
    _running.clear()


in_child(_forget_all)
