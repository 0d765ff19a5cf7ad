"""The parts of ``Worker`` and ``JMSTemplate`` that do no I/O: settings, handlers, retries and dead letters.

The two classes themselves are in ``jmsish.sync`` and ``jmsish.aio``.
"""

from jmsish.app.context import DeliveryOptions, ListenerContext, OutgoingMessage, SendOptions
from jmsish.app.health import WorkerHealth

__all__ = ["DeliveryOptions", "ListenerContext", "OutgoingMessage", "SendOptions", "WorkerHealth"]
