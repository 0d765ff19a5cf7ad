"""Errors for the names and calls that users of other messaging libraries try first."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, cast

from jmsish.client.connection import ClientConnection

ONE_POSITIONAL_ARGUMENT = (
    "send() takes only the message by position: pass the destination to create_producer(), "
    "or call send(message, destination=queue) on a producer that has none"
)

_SESSION_CLASSES = {"Consumer": "MessageConsumer", "Producer": "MessageProducer", "Browser": "QueueBrowser"}


def explain_missing_name(module: str, name: str) -> AttributeError:
    """Return the error for a name that ``jmsish`` or ``jmsish.aio`` does not have."""
    text = f"module {module!r} has no attribute {name!r}"
    if name not in _SESSION_CLASSES:
        return AttributeError(text)
    hint = f"session.create_{name.lower()}() returns a {_SESSION_CLASSES[name]}"
    # Without `name`, Python would attach the module to the error, and suggest JMSConsumer or JMSProducer from it.
    return AttributeError(f"{text}: {hint}", name=name)


def refuse_direct_connection[Initializer: Callable[..., None]](initializer: Initializer) -> Initializer:
    """Make ``Connection(url)`` name ``connect``, instead of failing on the internal parameters of ``__init__``."""

    @wraps(initializer)
    def initialize(self: object, core: object = None, *args: Any, **kwargs: Any) -> None:
        if not isinstance(core, ClientConnection):
            raise TypeError(
                "a Connection cannot be created directly: call jmsish.connect(url), or await jmsish.aio.connect(url)"
            )
        initializer(self, core, *args, **kwargs)

    return cast(Initializer, initialize)
