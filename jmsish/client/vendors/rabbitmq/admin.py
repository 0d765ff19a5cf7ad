"""The queue operations on RabbitMQ 4.

A delay queue is a queue like any other here. RabbitMQ cannot list queues over AMQP, so its target knows nothing of it.
"""

from __future__ import annotations

from contextlib import suppress
from urllib.parse import quote

from jmsish.client.connection import ClientConnection
from jmsish.client.operations import Procedure
from jmsish.client.queue_admin import QueueAdmin, QueueInfo, in_use_error, missing_error
from jmsish.client.queue_settings import RequestedSettings
from jmsish.client.vendors.rabbitmq.provisioner import declarer_of, queues_of
from jmsish.client.vendors.rabbitmq.queues import (
    QUORUM,
    SINGLE_CONSUMER,
    UNDESCRIBED,
    QueueDescription,
    queue_address,
    queue_name,
)
from jmsish.codec.conditions import RESOURCE_LOCKED
from jmsish.destination import Destination, Queue
from jmsish.errors import InvalidDestinationError, JMSError, JMSSecurityError, UnsupportedFeatureError

_TYPE = "x-queue-type"


class RabbitAdmin(QueueAdmin):
    connection: ClientConnection

    def __init__(self, connection: ClientConnection) -> None:
        super().__init__(connection)
        queues = queues_of(connection)
        assert queues is not None
        self._queues = queues
        self.client = queues.client

    def resolve(self, queue: Destination) -> str:
        """Unlike a send, take a name such as ``/queues/orders`` literally, and not for the address of another queue."""
        address = queue.name if queue.is_temporary else self.connection.prefixes[0] + quote(queue.name, safe="")
        if (name := queue_name(address)) is None:
            text = f"cannot manage {queue}: its address must have the form /queues/NAME, not {address!r}"
            raise InvalidDestinationError(text, scope="link")
        return name

    def describe(self, name: str) -> Procedure[QueueInfo | None]:
        if (queue := (yield from self._queues.describe(name))) is None:
            return None
        return QueueInfo(queue.messages, None, None, None if queue.type == "stream" else queue.consumers)

    def declare(self, name: str, settings: RequestedSettings) -> Procedure[bool]:
        wanted = settings.translate(SINGLE_CONSUMER)
        # The other types have no delivery limit, and refuse its argument.
        arguments = {**QUORUM, **wanted} if wanted.get(_TYPE, "quorum") == "quorum" else wanted
        queue: QueueDescription | None = None
        while queue is None:
            queue = yield from self._queues.find_or_declare(name, arguments, will_read=False, is_strict=bool(wanted))
            if queue is UNDESCRIBED and wanted:  # An alarm hides the settings, so wait for its end.
                queue = yield from self._queues.describe(name)
        if not queue.is_new:
            shown = {SINGLE_CONSUMER: False, **queue.arguments, _TYPE: queue.type}
            settings.check_existing(name, wanted, shown, SINGLE_CONSUMER)
        return queue.is_new

    def purge(self, name: str, *, spares_delayed: bool) -> Procedure[int]:
        if (queue := (yield from self._queues.describe(name))) is None:
            raise missing_error(name)
        # According to its source, RabbitMQ 4.3 also purges the messages that wait for a delayed retry.
        if spares_delayed and queue.arguments.get("x-delayed-retry-type", "disabled") != "disabled":
            text = f"cannot purge the queue {name!r}: RabbitMQ cannot spare its delayed retries"
            raise UnsupportedFeatureError(text, scope="link")
        if (count := (yield from self._queues.purge(name))) is None:
            raise missing_error(name)
        return count

    def delete(self, name: str) -> Procedure[bool]:
        try:
            while (queue := (yield from self._queues.describe(name))) is not None:
                if (yield from self._delete_unused(name, queue)):
                    self._close_cached_producers(name)
                    return True
            return False
        except JMSError as error:
            if error.condition == RESOURCE_LOCKED:
                raise in_use_error(name) from error
            raise
        finally:
            if (declarer := declarer_of(self.connection)) is not None:
                declarer.forget(Queue(queue_address(name)))

    def _delete_unused(self, name: str, queue: QueueDescription) -> Procedure[bool]:
        """Delete a queue without consumers. Return False if another client has deleted or replaced it meanwhile."""
        if queue.type == "stream":
            text = f"cannot delete the stream {name!r}: RabbitMQ does not say whether it has consumers; use rabbitmqctl"
            raise UnsupportedFeatureError(text, scope="link")
        # Only a quorum queue's count needs the proof of a probe, whose departure would delete an auto-delete queue.
        if queue.type == "quorum":
            with suppress(JMSSecurityError):  # The probe needs 'read', which the deletion itself does not.
                return (yield from self._queues.inspect_idle(name, queue, delete=True)) is not None
        return (yield from self._queues.delete_if_unused(name))

    def _close_cached_producers(self, name: str) -> None:
        """Have a template attach anew, and so declare the queue again. The next send would otherwise be released."""
        for session in self.connection.sessions:
            for producer in list(session.producers):
                link = producer.link
                if producer.is_cached and link is not None and queue_name(producer.address) == name:
                    producer.fail(InvalidDestinationError(f"{producer.label}: the queue was deleted", scope="link"))
                    link.detach(closed=True)
