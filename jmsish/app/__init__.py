"""The parts of ``Worker`` and ``JMSTemplate`` that do no I/O: settings, handlers, retries and dead letters.

The two classes themselves are in ``jmsish.sync`` and ``jmsish.aio``.
"""

from typing import TYPE_CHECKING

from jmsish import _lazy

__all__ = [
    "DeliveryOptions",
    "DependencyDown",
    "ListenerContext",
    "ListenerHealth",
    "Listeners",
    "OutgoingMessage",
    "SendOptions",
    "WorkerHealth",
]

if TYPE_CHECKING:
    from jmsish.app.context import DeliveryOptions, ListenerContext, OutgoingMessage, SendOptions
    from jmsish.app.health import ListenerHealth, WorkerHealth
    from jmsish.app.listeners import Listeners
    from jmsish.app.policy import DependencyDown
else:
    _EXPORTS = {
        "jmsish.app.context": ["DeliveryOptions", "ListenerContext", "OutgoingMessage", "SendOptions"],
        "jmsish.app.health": ["ListenerHealth", "WorkerHealth"],
        "jmsish.app.listeners": ["Listeners"],
        "jmsish.app.policy": ["DependencyDown"],
    }
    _lazy.install(__name__, _EXPORTS)
