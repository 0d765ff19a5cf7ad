"""The workarounds for qpidd, the Qpid C++ broker, whose durable subscriptions the client must delete and replace.

qpidd keeps a subscription in the queue ``CLIENT_ID_NAME``. It refuses the link without a source by which other brokers
look one up, and it neither replaces a subscription whose definition has changed, nor reveals that definition.
"""

from __future__ import annotations

from contextlib import suppress

from jmsish.client.connection import ClientConnection
from jmsish.client.connection_session import ControlLink
from jmsish.client.consumer import ClientConsumer
from jmsish.client.errors import wrap_error
from jmsish.client.links import convert_attach_errors
from jmsish.client.operations import Interrupted, Procedure
from jmsish.client.vendor import Provisioner, Vendor
from jmsish.codec.termini import UNSETTLED_STATE, Source, Target
from jmsish.errors import IllegalStateError, InvalidDestinationError, JMSError

_ANY_EXCHANGE = "amq.direct"
"""The link's name alone selects the subscription, but its source must be an exchange. This one always exists."""


class QpiddSubscriptions(Provisioner):
    """The durable subscriptions of one connection."""

    def __init__(self, connection: ClientConnection) -> None:
        super().__init__(connection)
        self.subscription_queues = self
        self._session = connection.connection_session
        self._definitions: dict[str, object] = {}

    def prepare_deletion(self, name: str) -> Procedure[Procedure[object]]:
        """Find a subscription, and return the procedure that deletes it."""
        yield from self._check_unused(name)
        source = Source(address=_ANY_EXCHANGE, durable=UNSETTLED_STATE, expiry_policy="never", capabilities=("topic",))
        control = yield from self._attach(name, name, source)
        return control.close()

    def replace_if_changed(self, consumer: ClientConsumer) -> Procedure[None]:
        assert consumer.subscription is not None
        while self.connection.provisioner is self:  # A reconnect may reach another product.
            with suppress(Interrupted):
                yield from self.connection.wait_online()
                self.connection.subscriptions.check(consumer)
                definition = (consumer.destination, consumer.selector, consumer.no_local)
                yield from self._redefine(consumer.subscription.name, definition)
                return

    def _redefine(self, name: str, definition: object) -> Procedure[None]:
        """Delete a subscription that this connection last used with another definition (JMS 3.1, 8.3.3)."""
        if self._definitions.get(name, definition) != definition:
            with suppress(InvalidDestinationError):
                delete = yield from self.prepare_deletion(name)
                yield from delete
        self._definitions[name] = definition

    def _check_unused(self, name: str) -> Procedure[None]:
        """Raise if the queue is missing or has a subscriber. qpidd would delete it even under another connection."""
        connection = self.connection
        source = Source(address=f"{connection.client_id or ''}_{name}", capabilities=("queue",))
        try:
            control = yield from self._attach(name, connection.unique_name("lookup"), source)
        except JMSError as error:
            if error.condition != "amqp:precondition-failed":
                raise
            text = f"cannot unsubscribe from {name!r}: close its consumer on the other connection"
            raise wrap_error(IllegalStateError, text, error, "link") from error
        yield from control.close()

    def _attach(self, name: str, link_name: str, source: Source) -> Procedure[ControlLink]:
        with convert_attach_errors(f"to the subscription {name[:80]!r}"):
            link = self._session.begin().receiver(link_name, source=source, target=Target())
        control = ControlLink(self._session, link, f"durable subscription {name!r}")
        yield from control.wait_attached()
        return control


VENDOR = Vendor(
    provisioner=QpiddSubscriptions,
    temporary_topic_capabilities=("topic",),  # Otherwise it becomes a queue.
    # qpidd ignores the expiry policy. Without a timeout, it deletes a subscription at any detach, and never else.
    subscription_timeout=1,
    durable_subscription_timeout=2**31 - 1,
    confirms_no_local=False,
    confirms_coordinator=False,
    has_full_relay=False,  # Its relay accepts a message for a missing destination.
    ignores_groups=True,
)
