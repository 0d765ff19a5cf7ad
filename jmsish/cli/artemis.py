"""Asks Artemis about a command's target, because it accepts and discards a send that it cannot route.

`jmsish.client.vendors.artemis.routes` decides whether a target leads to a queue. A queue's filter can still refuse a
single message, and a send to a missing ``ADDRESS::QUEUE`` creates a queue that nobody reads.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any

import jmsish
from jmsish._api.deadline import Deadline
from jmsish.cli.errors import CommandError
from jmsish.cli.management import RESPONSE_SECONDS
from jmsish.client.operations import Procedure
from jmsish.client.queue_admin import QueueAdmin
from jmsish.client.vendors.artemis.admin import ArtemisAdmin
from jmsish.client.vendors.artemis.admin import ArtemisQueue as ArtemisQueue
from jmsish.client.vendors.artemis.routes import UNKNOWN, Verdict, check_route, covers
from jmsish.options import ConnectionTarget
from jmsish.sync.connection import _connect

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

    def list_selectors(self, topic: jmsish.Destination) -> list[str]:
        """Return the selector of each subscription that a send to a topic reaches, or "" for one that has none.

        Attach a producer first, so that the topic's address exists.
        """
        return self._ask(lambda admin: _list_selectors(admin, topic))

    def check_route(self, target: jmsish.Destination, *, may_probe: bool = False) -> Verdict:
        core = self._connection._core
        procedure = check_route(core, target, may_probe=may_probe)
        return self._connection._driver.run(Deadline(core, RESPONSE_SECONDS).bound(procedure))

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

    def _ask[T](self, question: Callable[[ArtemisAdmin], Procedure[T]]) -> T:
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


def _list_selectors(admin: ArtemisAdmin, topic: jmsish.Destination) -> Procedure[list[str]]:
    addresses = yield from admin.request("broker", "getAddressNames")
    own = admin.resolve(topic)
    if own not in addresses:  # An acceptor's multicastPrefix is no part of the address.
        own = topic.name
    # A wildcard's subscription shows among the bindings of an address only after the first send.
    patterns = [each for each in addresses if ("*" in each or "#" in each) and covers(each, own)]
    names: set[str] = set()
    for address in (own, *patterns):
        names.update((yield from admin.list_names(address, "getBindingNames")) or ())
    selectors = []
    for name in names:
        queue = next(iter((yield from admin.list_queues("name", name))), None)
        if queue is None:  # It is a divert, or a queue on another node, neither of which is examined.
            selectors.append("")
        elif queue.is_multicast and queue.takes_messages:
            selectors.append(queue.filter)
    return selectors


class RouteGuard:
    """Checks the targets of a connection to ``broker``. They need no management, so all pass if there is no answer.

    ``argument`` is the name of the target in the command's help.
    """

    def __init__(self, connection: jmsish.Connection, broker: ConnectionTarget, argument: str = "TO") -> None:
        self._failover = connection._core.failover
        self._broker = broker
        self._argument = argument
        self._can_ask = connection.metadata.profile.name == "artemis"

    def check(self, target: jmsish.Destination, management: ArtemisManagement | None = None) -> None:
        """Raise `CommandError` if Artemis would discard the messages. Pass ``management`` if it has answered before."""
        _, reason, alternative = self._ask_apart(target) if management is None else management.check_route(target)
        if reason is not None:
            cure = "another queue" if alternative is None else repr(str(alternative))
            raise CommandError(
                f"Artemis would discard a message for {target}, because {reason}; give {cure} as {self._argument}"
            )

    @contextmanager
    def managing(self) -> Iterator[ArtemisManagement]:
        """Ask on a further connection, because Artemis closes one that exceeds its user's limit on sessions."""
        broker = self._broker if self._failover is None else self._failover.current
        with _connect(replace(broker, client_id=None), None, start=True) as connection:
            yield ArtemisManagement(connection)

    def _ask_apart(self, target: jmsish.Destination) -> Verdict:
        verdict = UNKNOWN
        if self._can_ask and (not target.is_topic or "::" in target.name):
            with suppress(jmsish.JMSError), self.managing() as management:
                verdict = management.check_route(target)
            # Each further question could wait for another timeout.
            self._can_ask = verdict.is_known
        return verdict
