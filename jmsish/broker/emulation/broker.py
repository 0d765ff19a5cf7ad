"""A broker that behaves like another product."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from jmsish.broker.config import BrokerConfig
from jmsish.broker.emulation.connection import ImitatingConnection
from jmsish.broker.emulation.nodes import ImitatingRouter, LosingSettlement
from jmsish.broker.emulation.profiles import LOST, Imitation, imitation_of
from jmsish.broker.server.broker import Broker


class EmulatedBroker(Broker):
    """Replaces the connections, address resolution and settlement of the broker with emulating ones."""

    connection_class = ImitatingConnection

    def __init__(
        self, name: str, config: Mapping[str, Any] | BrokerConfig | None, imitation: Imitation, **options: Any
    ) -> None:
        self.imitation = imitation
        super().__init__(name, config, **options)
        if imitation.in_transaction == LOST:
            self.settlement = LosingSettlement()

    def _create_nodes(self) -> ImitatingRouter:
        return ImitatingRouter(self.config, self, self.imitation)

    def _open_fields(self) -> dict[str, Any]:
        return self.imitation.opening()


def create_broker(
    name: str, config: Mapping[str, Any] | BrokerConfig | None = None, *, profile: str | None = None, **options: Any
) -> Broker:
    """Create a broker that emulates ``profile``, or a plain one. ``options`` are those of :class:`Broker`."""
    imitation = imitation_of(profile)
    return Broker(name, config, **options) if imitation is None else EmulatedBroker(name, config, imitation, **options)
