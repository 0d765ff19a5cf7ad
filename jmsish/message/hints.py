"""Errors for what users of other messaging libraries try first on a message."""

from __future__ import annotations

from typing import Any

NO_ARGUMENTS = (
    "Message() takes no arguments, and has no body: use TextMessage(text) or BytesMessage(data), "
    "or pass the body and the headers to send()"
)

UNPREFIXED_NAMES = ("correlation_id", "reply_to")

_ACKNOWLEDGE = ": did you mean 'acknowledge'?"
_REDELIVER = (
    ": to have a message redelivered, receive it in a transacted session and call session.rollback(), "
    "or in INDIVIDUAL mode and call session.recover()"
)
_HINTS = {"ack": _ACKNOWLEDGE, "accept": _ACKNOWLEDGE, "reject": _REDELIVER, "nack": _REDELIVER}


def explain_missing_attribute(cls: type, name: str) -> AttributeError:
    hint = f": did you mean 'jms_{name}'?" if hasattr(cls, f"jms_{name}") else _HINTS.get(name, "")
    return AttributeError(f"{cls.__name__!r} object has no attribute {name!r}{hint}")


class UnprefixedHeader:
    """Explains an assignment to a header's name without ``jms_``. A ``__setattr__`` would slow every message down.

    An application's subclass may use the name for an attribute of its own, or inherit it from a mixin. Both behave as
    if this descriptor were absent.
    """

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, message: object, cls: type) -> Any:
        if self._name in getattr(message, "__dict__", ()):
            return vars(message)[self._name]
        raise explain_missing_attribute(cls, self._name)

    def __set__(self, message: object, value: object) -> None:
        if not hasattr(message, "__dict__"):
            raise explain_missing_attribute(type(message), self._name)
        vars(message)[self._name] = value

    def __delete__(self, message: object) -> None:
        self.__get__(message, type(message))
        del vars(message)[self._name]


def uncover_mixin_attributes(cls: type) -> None:
    """Give a subclass the attributes of its later bases that an ``UnprefixedHeader`` would hide."""
    for name in UNPREFIXED_NAMES:
        found = [vars(base)[name] for base in cls.__mro__ if name in vars(base)]
        if len(found) > 1 and isinstance(found[0], UnprefixedHeader):
            setattr(cls, name, found[1])
