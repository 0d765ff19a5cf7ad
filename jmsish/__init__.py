"""JMS for Python, over AMQP 1.0.

::

    import jmsish

    with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url) as connection:
        session = connection.create_session(transacted=True)
        orders = session.create_queue("orders")
        session.create_producer(orders).send("first")
        session.commit()
        print(session.create_consumer(orders).receive(timeout=5).body)
        session.commit()

`jmsish.aio` has the same names for asyncio.
"""

from __future__ import annotations

import os as _os
from typing import TYPE_CHECKING

# pytest and the `jmsish` command import this package whether or not they need it. These modules are the only ones that
# never wait: they register the hooks for exit, fork and old pickles, and take the clocks before a test replaces them.
from jmsish import _lazy, _pickling, _preload, _process, _time  # noqa: F401
from jmsish._logging import install_log_escaping as _install_log_escaping
from jmsish._version import VERSION as __version__

__all__ = [
    "AcknowledgeMode",
    "Binding",
    "Byte",
    "BytesMessage",
    "Char",
    "ConcurrencyError",
    "Connection",
    "ConnectionFactory",
    "ConnectionLostError",
    "ConnectionMetaData",
    "DeadLetter",
    "DeliveryMode",
    "DependencyDown",
    "Destination",
    "Double",
    "EmbeddedBroker",
    "Float",
    "FreezeExpiredError",
    "FreezeReentryError",
    "FreezeTimeoutError",
    "IllegalStateError",
    "Int",
    "InvalidClientIDError",
    "InvalidDestinationError",
    "InvalidSelectorError",
    "JMSConsumer",
    "JMSContext",
    "JMSError",
    "JMSProducer",
    "JMSSecurityError",
    "JMSTemplate",
    "ListenerContext",
    "Listeners",
    "Long",
    "MapMessage",
    "Message",
    "MessageConsumer",
    "MessageEOFError",
    "MessageFormatError",
    "MessageNotReadableError",
    "MessageNotWriteableError",
    "MessageProducer",
    "NumberFormatError",
    "ObjectMessage",
    "OperationTimeoutError",
    "Queue",
    "QueueBrowser",
    "RemoteError",
    "ResourceAllocationError",
    "Selector",
    "SendRejectedError",
    "Session",
    "Short",
    "StreamMessage",
    "TemplateTransaction",
    "TemporaryQueue",
    "TemporaryTopic",
    "TextMessage",
    "Topic",
    "TransactionInDoubtError",
    "TransactionInProgressError",
    "TransactionRolledBackError",
    "UnsupportedFeatureError",
    "Worker",
    "WorkerHealth",
    "__version__",
    "connect",
    "create_context",
    "error_for",
]

if TYPE_CHECKING:
    from jmsish import aio as aio
    from jmsish import testing as testing
    from jmsish._api.metadata import ConnectionMetaData
    from jmsish.app import DependencyDown, ListenerContext, Listeners, WorkerHealth
    from jmsish.destination import Destination, Queue, TemporaryQueue, TemporaryTopic, Topic
    from jmsish.embedded import Binding, EmbeddedBroker
    from jmsish.errors import (
        ConcurrencyError,
        ConnectionLostError,
        DeadLetter,
        FreezeExpiredError,
        FreezeReentryError,
        FreezeTimeoutError,
        IllegalStateError,
        InvalidClientIDError,
        InvalidDestinationError,
        InvalidSelectorError,
        JMSError,
        JMSSecurityError,
        MessageEOFError,
        MessageFormatError,
        MessageNotReadableError,
        MessageNotWriteableError,
        NumberFormatError,
        OperationTimeoutError,
        RemoteError,
        ResourceAllocationError,
        SendRejectedError,
        TransactionInDoubtError,
        TransactionInProgressError,
        TransactionRolledBackError,
        UnsupportedFeatureError,
        error_for,
    )
    from jmsish.message import BytesMessage, MapMessage, Message, ObjectMessage, StreamMessage, TextMessage
    from jmsish.modes import AcknowledgeMode, DeliveryMode
    from jmsish.selector import Selector
    from jmsish.sync import (
        Connection,
        ConnectionFactory,
        JMSConsumer,
        JMSContext,
        JMSProducer,
        JMSTemplate,
        MessageConsumer,
        MessageProducer,
        QueueBrowser,
        Session,
        TemplateTransaction,
        Worker,
        connect,
        create_context,
    )
    from jmsish.types import Byte, Char, Double, Float, Int, Long, Short
else:
    _EXPORTS = {
        "jmsish._api.metadata": ["ConnectionMetaData"],
        "jmsish.app": ["DependencyDown", "ListenerContext", "Listeners", "WorkerHealth"],
        "jmsish.destination": ["Destination", "Queue", "TemporaryQueue", "TemporaryTopic", "Topic"],
        "jmsish.embedded": ["Binding", "EmbeddedBroker"],
        "jmsish.errors": [
            "ConcurrencyError", "ConnectionLostError", "DeadLetter", "FreezeExpiredError", "FreezeReentryError",
            "FreezeTimeoutError", "IllegalStateError", "InvalidClientIDError", "InvalidDestinationError",
            "InvalidSelectorError", "JMSError", "JMSSecurityError", "MessageEOFError", "MessageFormatError",
            "MessageNotReadableError", "MessageNotWriteableError", "NumberFormatError", "OperationTimeoutError",
            "RemoteError", "ResourceAllocationError", "SendRejectedError", "TransactionInDoubtError",
            "TransactionInProgressError", "TransactionRolledBackError", "UnsupportedFeatureError", "error_for",
        ],
        "jmsish.message": ["BytesMessage", "MapMessage", "Message", "ObjectMessage", "StreamMessage", "TextMessage"],
        "jmsish.modes": ["AcknowledgeMode", "DeliveryMode"],
        "jmsish.selector": ["Selector"],
        "jmsish.sync": [
            "Connection", "ConnectionFactory", "JMSConsumer", "JMSContext", "JMSProducer", "JMSTemplate",
            "MessageConsumer", "MessageProducer", "QueueBrowser", "Session", "TemplateTransaction", "Worker", "connect",
            "create_context",
        ],
        "jmsish.types": ["Byte", "Char", "Double", "Float", "Int", "Long", "Short"],
    }  # fmt: skip
    _HIDDEN = ["cli", "conformance", "contrib", "monitoring", "otel", "proton", "pytest_plugin", "stores"]
    _lazy.install(__name__, _EXPORTS, _HIDDEN)
    # Python leaves a zip file's path relative, and the program may change its directory before the rest is loaded.
    __path__[:] = map(_os.path.abspath, __path__)

_install_log_escaping()
# A trace needs its logger now, so that the application's logging configuration overrides it.
if _os.environ.get("JMSISH_TRACE") or not _preload.is_importing_submodule():
    _preload.preload()
