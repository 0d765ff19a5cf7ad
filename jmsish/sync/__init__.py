"""The threaded API, whose calls block. ``jmsish`` re-exports these names."""

from typing import TYPE_CHECKING

from jmsish import _lazy

__all__ = [
    "Connection",
    "ConnectionFactory",
    "JMSConsumer",
    "JMSContext",
    "JMSProducer",
    "JMSTemplate",
    "MessageConsumer",
    "MessageProducer",
    "QueueBrowser",
    "Session",
    "TemplateTransaction",
    "Worker",
    "connect",
    "create_context",
]

# Even the connection is imported lazily. A thread that unpickles a factory locks that module and then waits for this
# one, so it would deadlock with a thread that imported the connection from here.
if TYPE_CHECKING:
    from jmsish.sync.connection import Connection, ConnectionFactory, connect, create_context
    from jmsish.sync.consumer import MessageConsumer, QueueBrowser
    from jmsish.sync.context import JMSConsumer, JMSContext, JMSProducer
    from jmsish.sync.producer import MessageProducer
    from jmsish.sync.session import Session
    from jmsish.sync.template import JMSTemplate, TemplateTransaction
    from jmsish.sync.worker import Worker
else:
    _EXPORTS = {
        "jmsish.sync.connection": ["Connection", "ConnectionFactory", "connect", "create_context"],
        "jmsish.sync.consumer": ["MessageConsumer", "QueueBrowser"],
        "jmsish.sync.context": ["JMSConsumer", "JMSContext", "JMSProducer"],
        "jmsish.sync.producer": ["MessageProducer"],
        "jmsish.sync.session": ["Session"],
        "jmsish.sync.template": ["JMSTemplate", "TemplateTransaction"],
        "jmsish.sync.worker": ["Worker"],
    }
    _lazy.install(__name__, _EXPORTS)
