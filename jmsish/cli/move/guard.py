"""Keeps `jmsish move` from sending to a topic that nobody reads, for which most brokers accept and discard a message.

The bundled broker and RabbitMQ refuse each such message of a `MandatoryTopic`. Artemis is asked once, before the move.
An exchange that is named like a queue discards too, and only the broker's attach shows that it is one.
"""

from __future__ import annotations

import jmsish
from jmsish.cli.artemis import NoAnswerError, RouteGuard
from jmsish.cli.errors import CommandError
from jmsish.cli.move.client import discards_unroutable, is_exchange
from jmsish.client.links import MandatoryTopic
from jmsish.client.vendors import vendor_of
from jmsish.options import ConnectionTarget

_ADVICE = "to move the messages even if nobody gets them, add --allow-discard"


class TargetGuard(RouteGuard):
    """Also checks that somebody reads the target that the user has given, unless ``allows_discard`` is set."""

    def __init__(self, connection: jmsish.Connection, broker: ConnectionTarget, allows_discard: bool) -> None:
        super().__init__(connection, broker)
        self._connection = connection
        self._allows_discard = allows_discard

    def require_receiver(self, target: jmsish.Destination) -> jmsish.Destination:
        """Return the form of a target for which a broker refuses a message that nobody would get, if it can."""
        return MandatoryTopic(target.name) if target.is_topic and not self._allows_discard else target

    def check_receiver(self, producer: jmsish.MessageProducer) -> None:
        """Raise `CommandError` unless each of a producer's messages will be either stored or refused."""
        target = producer.destination
        assert target is not None
        if self._allows_discard:
            return
        if not target.is_topic:
            if is_exchange(self._connection, producer):
                raise CommandError(
                    f"{target.name!r} is an exchange, which may discard a message that it cannot route: "
                    f"give 'topic://{target.name}' as TO; {_ADVICE}"
                )
            if discards_unroutable(producer):
                raise CommandError(f"{target.name!r} is an exchange that discards what it cannot route; {_ADVICE}")
        elif (risk := self._find_risk(target)) is not None:
            raise CommandError(f"cannot move to {target}: {risk}; {_ADVICE}")

    def _find_risk(self, topic: jmsish.Destination) -> str | None:
        profile = self._connection.metadata.profile
        if not vendor_of(profile).discards_unheard:
            return None
        if profile.name != "artemis":
            return "this broker discards a message that has no subscriber, and cannot be asked whether there is one"
        if "::" in topic.name:  # That names one queue, which `check` examines.
            return None
        try:
            with self.managing() as management:
                selectors = management.list_selectors(topic)
        except (NoAnswerError, jmsish.JMSError) as error:
            return f"Artemis discards a message that has no subscriber, and did not say whether there is one ({error})"
        if not selectors:
            return "it has no subscriber, so Artemis would discard the messages"
        if all(selectors):
            return "each of its subscribers has a selector, and Artemis discards a message that matches none"
        return None
