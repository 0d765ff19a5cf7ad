"""Asks Artemis whether a message would reach a queue under its fully qualified name, ``ADDRESS::QUEUE``.

Artemis accepts such a send and discards the message if the routing type, the address or the queue's filter does not
fit. If the queue is missing, it creates one that nobody reads. It also discards a send to the plain name of a queue
whose address has another name.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from typing import Any, TypeVar

import jmsish
from jmsish._api.deadline import Deadline
from jmsish.cli.errors import CommandError
from jmsish.cli.management import RESPONSE_SECONDS
from jmsish.client.operations import Procedure
from jmsish.client.queue_admin import QueueAdmin
from jmsish.client.vendors.artemis.admin import ArtemisAdmin
from jmsish.client.vendors.artemis.admin import ArtemisQueue as ArtemisQueue
from jmsish.options import ConnectionTarget
from jmsish.sync.connection import _connect

T = TypeVar("T")

_CHANGED_BY_A_MOVE = re.compile(r"MessageID|UserID|Timestamp|_AMQ_")


class NoAnswerError(CommandError):
    """Artemis cannot be asked, usually because the user lacks the permission."""


class ArtemisManagement:
    """Asks a connection's broker, which needs the permission ``manage``."""

    def __init__(self, connection: jmsish.Connection) -> None:
        self._connection = connection

    def find_queue(self, name: str) -> ArtemisQueue | None:
        return next(iter(self._ask(lambda admin: admin.list_queues("name", name))), None)

    def queues_of(self, address: str) -> list[ArtemisQueue]:
        return self._ask(lambda admin: admin.list_queues("address", address))

    def find_unreachable(self, target: jmsish.Destination) -> ArtemisQueue | None:
        return self._ask(lambda admin: admin.find_unreachable(target))

    def is_bound(self, queue: ArtemisQueue, address: str) -> bool:
        """Return whether an existing address routes to the queue, whose own address may be a wildcard."""
        return address == queue.address or queue.name in self._request(f"address.{address}", "getQueueNames")

    def will_select(self, queue: ArtemisQueue, message: jmsish.Message, source: jmsish.Queue) -> bool:
        """Return whether the queue's filter is sure to match a copy of a message that is being received from source.

        Artemis evaluates the filter itself, because its results differ from those of JMS.
        """
        if not queue.filter:
            return True
        if message.jms_message_id is None or _CHANGED_BY_A_MOVE.search(queue.filter):
            return False
        has_id = "AMQUserID = '{}'".format(message.jms_message_id.replace("'", "''"))
        resource = "queue." + source.name.rpartition("::")[2]
        selected = self._request(resource, "countDeliveringMessages", f"{has_id} AND ({queue.filter})")
        return bool(selected and selected == self._request(resource, "countDeliveringMessages", has_id))

    def _request(self, resource: str, operation: str, *arguments: object) -> Any:
        return self._ask(lambda admin: admin.request(resource, operation, *arguments))

    def _ask(self, question: Callable[[ArtemisAdmin], Procedure[T]]) -> T:
        def ask(admin: QueueAdmin) -> Procedure[T]:
            if not isinstance(admin, ArtemisAdmin):  # a failover has reached another product
                raise jmsish.JMSError("the broker is not Artemis")
            return question(admin)

        core = self._connection._core
        procedure = Deadline(core, RESPONSE_SECONDS).bound(core.administration.run("ask Artemis", ask))
        try:
            return self._connection._driver.run(procedure)
        except jmsish.JMSError as error:
            raise NoAnswerError(str(error)) from error


class PlainNameGuard:
    """Checks the targets of a connection to ``broker``. They need no management, so all pass if there is no answer."""

    def __init__(self, connection: jmsish.Connection, broker: ConnectionTarget) -> None:
        self._failover = connection._core.failover
        self._broker = broker
        self._can_ask = connection.metadata.profile.name == "artemis"

    def check(self, target: jmsish.Destination) -> None:
        """Raise `CommandError` if Artemis would discard the messages for a target to which a producer has attached."""
        if not self._can_ask or target.is_topic or "::" in target.name:
            return
        broker = self._broker if self._failover is None else self._failover.current
        try:
            # Asking takes a session, and Artemis closes a connection that exceeds its user's limit on those.
            with _connect(replace(broker, client_id=None), None, start=True) as connection:
                queue = ArtemisManagement(connection).find_unreachable(target)
        except (NoAnswerError, jmsish.JMSError):
            # Each further question could wait for another timeout.
            self._can_ask = False
            return
        if queue is not None:
            qualified = (jmsish.Topic if queue.is_multicast else jmsish.Queue)(f"{queue.address}::{queue.name}")
            raise CommandError(
                f"Artemis would discard a message for {target}, because that queue has the address {queue.address!r}; "
                f"give {str(qualified)!r} as TO"
            )
