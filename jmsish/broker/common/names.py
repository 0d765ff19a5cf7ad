"""Reserved names and validation of node names."""

from __future__ import annotations

from typing import Final

from jmsish.types import Symbol

ID_PROPERTY: Final = Symbol("router-id")
"""The connection property with which a router identifies itself."""

MANAGEMENT: Final = "$management"
"""The address of the management node."""
TEMPORARY: Final = "jmsish.temporary."
"""Name prefix of temporary nodes. These are never auto-created, so using a deleted one is an error."""
SUBSCRIPTION: Final = "jmsish.subscription."
"""Name prefix of subscription queues. These are never auto-created either."""


def check_text(name: object, what: str) -> None:
    """Raise ``ValueError`` unless the name is a non-empty string that can be encoded as UTF-8.

    ``what`` describes the named object in the error, for example "a virtual host".
    """
    if not isinstance(name, str) or not name:
        raise ValueError(f"{what} needs a name, not {name!r}")
    if any("\ud800" <= char <= "\udfff" for char in name):
        raise ValueError(f"invalid name {name!r} for {what}: contains an unpaired surrogate")


def check_queue_name(name: object, what: str) -> None:
    """Raise ``ValueError`` if a queue name is invalid or reserved."""
    check_text(name, what)
    assert isinstance(name, str)
    if name == MANAGEMENT:
        raise ValueError(f"{what}: the name {name!r} is reserved for the management node")
    if name.startswith((TEMPORARY, SUBSCRIPTION)):
        raise ValueError(f"{what}: names that begin with {TEMPORARY!r} or {SUBSCRIPTION!r} are reserved; got {name!r}")
