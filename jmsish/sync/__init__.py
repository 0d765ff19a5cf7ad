"""The threaded API, whose calls block. ``jmsish`` re-exports these names."""

from typing import TYPE_CHECKING

from jmsish import _lazy
from jmsish.sync.connection import Connection, ConnectionFactory, connect, create_context
from jmsish.sync.consumer import MessageConsumer, QueueBrowser
from jmsish.sync.context import JMSConsumer, JMSContext, JMSProducer
from jmsish.sync.producer import MessageProducer
from jmsish.sync.session import Session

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

if TYPE_CHECKING:
    from jmsish.sync.template import JMSTemplate, TemplateTransaction
    from jmsish.sync.worker import Worker
else:
    _EXPORTS = {"jmsish.sync.template": ["JMSTemplate", "TemplateTransaction"], "jmsish.sync.worker": ["Worker"]}
    _lazy.install(__name__, _EXPORTS)
