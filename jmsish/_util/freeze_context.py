"""Tracks the freezes whose ``with`` blocks enclose the running code, so that a send fails instead of deadlocking.

A message for a frozen exchange waits until the block ends, so a send from inside the block could never finish. A
context variable is used because tasks and ``asyncio.to_thread`` calls started in the block inherit it, and awaiting
their sends would deadlock too.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextvars import ContextVar
from typing import Any, Final, Protocol

from jmsish.destination import Destination, Prefixes, wire_name
from jmsish.errors import FreezeReentryError


class EnteredFreeze(Protocol):
    """A freeze whose ``with`` block has been entered. :class:`jmsish.embedded.freezing.Freeze` implements this."""

    @property
    def is_held(self) -> bool:
        """Whether the freeze is still in effect."""

    def blocks_send(self, peer: str, address: str, capability: str, payload: bytes) -> str | None:
        """Return the name of the frozen exchange at which a message would wait for this freeze's owner, or None.

        ``peer`` is the broker that the message is sent to.
        """

    def blocks_change(self, freezes: Any, names: Iterable[str], caller: object) -> str | None:
        """Return the first of ``names`` that this freeze holds, or None.

        The result is also None if ``caller`` owns this freeze, or if ``freezes`` belongs to another broker.
        """


ENCLOSING: Final[ContextVar[tuple[EnteredFreeze, ...]]] = ContextVar("jmsish_held", default=())
"""The freezes enclosing the running code, outermost first."""
ACTIVE: Final[dict[EnteredFreeze, None]] = {}
"""All entered freezes in the process. While this is empty, sends skip the deadlock check."""


def enter(freeze: EnteredFreeze) -> None:
    """Record that a freeze's block has begun."""
    ACTIVE[freeze] = None
    ENCLOSING.set((*(outer for outer in ENCLOSING.get() if outer.is_held), freeze))


def leave(freeze: EnteredFreeze) -> None:
    """Record that a freeze's block has ended."""
    ACTIVE.pop(freeze, None)
    ENCLOSING.set(tuple(outer for outer in ENCLOSING.get() if outer is not freeze))


def check_send(peer: str, prefixes: Prefixes, destination: Destination, payload: bytes) -> None:
    """Raise FreezeReentryError if a ``vm://`` send would wait for the freeze that encloses it."""
    for freeze in list(ACTIVE):
        if not freeze.is_held:
            ACTIVE.pop(freeze, None)  # it expired, or its owner died without leaving the block
    if not peer.startswith("vm://"):
        return
    for freeze in ENCLOSING.get():
        address = wire_name(destination, prefixes)
        name = freeze.blocks_send(peer, address, destination.capability, payload)
        if name is not None:
            raise FreezeReentryError(
                f"a message for {destination} would wait for the exchange {name!r}, which is frozen here: "
                "publish before or after the block"
            )
