"""Disables inherited brokers and connections in a forked child.

The child shares the parent's sockets, and may inherit locks and half-updated state from threads that it does not
have. It must neither write to those sockets nor wait for those locks.
"""

from __future__ import annotations

import logging
from typing import Protocol
from weakref import WeakSet

from jmsish._util.process import in_child


class ForkAware(Protocol):
    """An object to disable after a fork. Its ``disown`` method does that, and must not acquire an inherited lock."""

    def disown(self) -> None: ...


brokers: WeakSet[ForkAware] = WeakSet()
"""The broker-side objects to disable after a fork: brokers, their drivers and their I/O loops."""

clients: WeakSet[ForkAware] = WeakSet()
"""Client drivers. They are disabled last, because closing a ``vm://`` pipe would run a broker that is still enabled."""


def _disown_all() -> None:
    probe = logging.Logger("probe")  # logging.disable has no public getter
    before = max((level for level in range(logging.CRITICAL + 1) if not probe.isEnabledFor(level)), default=0)
    # Log nothing meanwhile: records about lost connections would be misleading, and a parent thread may have left
    # stderr locked.
    logging.disable(logging.CRITICAL)
    try:
        for owner in (*brokers, *clients):
            owner.disown()
    finally:
        logging.disable(before)


in_child(_disown_all)
