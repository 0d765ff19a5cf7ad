"""Assembles a broker that behaves like another product."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from jmsish.broker.config import BrokerConfig
from jmsish.broker.emulation.activemq import ActiveMQConnection, ActiveMQNodes, ActiveMQSettlement
from jmsish.broker.emulation.artemis import ArtemisConnection
from jmsish.broker.emulation.artemis_nodes import ArtemisNodes
from jmsish.broker.emulation.artemis_queue import ArtemisQueue, StoredArtemisQueue
from jmsish.broker.emulation.broker_j import BrokerJConnection, BrokerJSettlement
from jmsish.broker.emulation.connection import EmulatedConnection
from jmsish.broker.emulation.ibmmq import IbmMqConnection
from jmsish.broker.emulation.nodes import EmulatedNodes
from jmsish.broker.emulation.products import Emulation, find_emulation
from jmsish.broker.emulation.qpidd import QpiddConnection, QpiddNodes
from jmsish.broker.emulation.rabbitmq import (
    RabbitMQ3Connection,
    RabbitMQ3Nodes,
    RabbitMQConnection,
    RabbitMQNodes,
)
from jmsish.broker.emulation.rabbitmq_delivery import RabbitMQSettlement
from jmsish.broker.emulation.rabbitmq_queue import RabbitMQQueue, StoredRabbitMQQueue
from jmsish.broker.emulation.servicebus import ServiceBusConnection, ServiceBusNodes, ServiceBusSettlement
from jmsish.broker.emulation.solace import SolaceNodes
from jmsish.broker.queues.settlement import Settlement
from jmsish.broker.server.broker import Broker


class _Parts(NamedTuple):
    """The classes that replace the broker's own for one product."""

    connection: type[EmulatedConnection] = EmulatedConnection
    nodes: type[EmulatedNodes] = EmulatedNodes
    settlement: type[Settlement] = Settlement


_PARTS: Final = {
    "activemq": _Parts(ActiveMQConnection, ActiveMQNodes, ActiveMQSettlement),
    "artemis": _Parts(ArtemisConnection, ArtemisNodes),
    "broker-j": _Parts(BrokerJConnection, settlement=BrokerJSettlement),
    "ibmmq": _Parts(IbmMqConnection),
    "qpidd": _Parts(QpiddConnection, QpiddNodes),
    "rabbitmq": _Parts(RabbitMQConnection, RabbitMQNodes, RabbitMQSettlement),
    "rabbitmq-3": _Parts(RabbitMQ3Connection, RabbitMQ3Nodes),
    "servicebus": _Parts(ServiceBusConnection, ServiceBusNodes, ServiceBusSettlement),
    "solace": _Parts(nodes=SolaceNodes),
}


class EmulatedBroker(Broker):
    """A broker with the connections, address resolution and settlement of another product."""

    def __init__(
        self, name: str, config: Mapping[str, Any] | BrokerConfig | None, emulation: Emulation, **options: Any
    ) -> None:
        self._emulation = emulation
        self._parts = _PARTS.get(emulation.name, _Parts())
        self.connection_class = self._parts.connection
        self.settlement_class = self._parts.settlement
        super().__init__(name, config, **options)

    def _create_nodes(self) -> EmulatedNodes:
        return self._parts.nodes(self.config, self, self._emulation)

    def _open_fields(self) -> dict[str, Any]:
        return self._emulation.open_fields()


class _ArtemisBroker(EmulatedBroker):
    """Also has Artemis's order of delayed messages."""

    queue_class = ArtemisQueue
    stored_queue_class = StoredArtemisQueue


class _RabbitMQBroker(EmulatedBroker):
    """Also has RabbitMQ's queues, which apply their limits after each dispatch."""

    queue_class = RabbitMQQueue
    stored_queue_class = StoredRabbitMQQueue

    def _serve(self, now: float, budget: int) -> int:
        woken = self._dirty
        budget = super()._serve(now, budget)
        for queue in woken:
            # A queue that is paused, or has been woken again, gets another dispatch first.
            if isinstance(queue, RabbitMQQueue) and not (queue.deleted or queue.dirty):
                queue.trim(now, self.settlement)
        return budget


def create_broker(
    name: str, config: Mapping[str, Any] | BrokerConfig | None = None, *, profile: str | None = None, **options: Any
) -> Broker:
    """Create a broker that emulates ``profile``, or a plain one. ``options`` are those of :class:`Broker`."""
    emulation = find_emulation(profile)
    if emulation is None:
        return Broker(name, config, **options)
    broker_class = {"artemis": _ArtemisBroker, "rabbitmq": _RabbitMQBroker}.get(emulation.name, EmulatedBroker)
    return broker_class(name, config, emulation, **options)
