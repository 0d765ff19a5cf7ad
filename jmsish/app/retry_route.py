"""Whether Artemis would deliver a delayed copy that is sent to the listener's own queue. No I/O.

Artemis lets a client consume from a queue by its name, but takes that name for an address in a send. If the queue's
address has another name, Artemis accepts the send and discards the message. Only its management shows that: an attach
to ``NAME::NAME`` could create a queue that takes a share of the address's messages.
"""

from __future__ import annotations

from jmsish.client.connection import ClientConnection
from jmsish.client.operations import Procedure
from jmsish.client.queue_admin import QueueAdmin
from jmsish.client.vendors.artemis.admin import ArtemisAdmin, ArtemisQueue
from jmsish.destination import Destination
from jmsish.errors import InvalidDestinationError, UnsupportedFeatureError
from jmsish.message import Message
from jmsish.message.headers import read_destination

_NOT_PLAIN = ("::", "#", "*")
"""A qualified name includes the address, and a wildcard is the address of the queue that Artemis creates for it."""


class RetryRoute:
    """What is known about the way back to one queue."""

    def __init__(self, queue: Destination) -> None:
        self.has_asked = False
        """Whether the worker has tried ``ask``. It tries only once, because the question can time out."""
        self._queue = queue
        self._is_plain = not queue.is_topic and not any(mark in queue.name for mark in _NOT_PLAIN)
        self._has_answer = False
        self._address: str | None = None
        """The queue's address, if Artemis has answered that the queue's name does not lead there."""

    def is_in_doubt(self, message: Message) -> bool:
        """Return False if the queue's name is sure to lead to the queue, as when the message was sent to that name."""
        return self._is_plain and _read_address(message) != self._queue.name

    def ask(self, connection: ClientConnection) -> Procedure[None]:
        """Look the queue up, which needs the permission ``manage``."""

        def find(admin: QueueAdmin) -> Procedure[ArtemisQueue | None]:
            if not isinstance(admin, ArtemisAdmin):  # another product has taken the broker's place
                raise UnsupportedFeatureError("the broker is not Artemis")
            return admin.find_unreachable(self._queue)

        found = yield from connection.administration.run(f"look up {self._queue}", find)
        self._address = None if found is None else found.address
        self._has_answer = True

    def check(self, message: Message) -> None:
        """Raise ``InvalidDestinationError`` if the copy of a message that is in doubt must not be sent."""
        # Without an answer, the message is the only evidence. One that names no address is requeued.
        address = self._address if self._has_answer else _read_address(message)
        if address is not None:
            qualified = f"{address}::{self._queue.name}"
            raise InvalidDestinationError(
                f"Artemis may discard a copy for {self._queue}, because that queue gets its messages from the address "
                f"{address!r}: use retry='hold' or, unless the queue has a wildcard address, listen to {qualified!r}",
                scope="link",
            )


def _read_address(message: Message) -> str | None:
    """Return the address in a received message's ``to`` field, which a sender outside JMS may omit."""
    assert message._source is not None
    destination = read_destination(message._source, None, message._prefixes)
    return None if destination is None else destination.name.partition("::")[0]
