"""The coordinator of an imitated broker: its credit, its capabilities, and how it takes an unknown transaction."""

from __future__ import annotations

from typing import TYPE_CHECKING

from jmsish.broker.links.coordinator import ControlLink
from jmsish.broker.links.transactions import UNKNOWN_ID
from jmsish.codec.transactions import AmqpError

if TYPE_CHECKING:
    from jmsish.broker.emulation.connection import ImitatingConnection
    from jmsish.broker.server.connection import ServerConnection
    from jmsish.engine.native.delivery import Delivery
    from jmsish.engine.native.link import Link


class ImitatingCoordinator(ControlLink):
    """One link to it."""

    __slots__ = ("_way",)

    def __init__(self, connection: ImitatingConnection, link: Link) -> None:
        host: ServerConnection = connection
        super().__init__(host, link)
        imitation = connection.imitation
        self.capabilities, self.credit = imitation.coordinator_capabilities, imitation.coordinator_credit
        self._way = imitation.unknown_transaction

    def reject_unknown(self, delivery: Delivery) -> None:
        if self._way == "closed":
            self._connection.close(AmqpError("amqp:decode-error", "the transaction is not known"))
        elif self._way == "detached":
            self._detach(AmqpError(UNKNOWN_ID, "the transaction is not known"))
        else:
            self._refuse(delivery, AmqpError("amqp:illegal-state", "the transaction is not known"))
