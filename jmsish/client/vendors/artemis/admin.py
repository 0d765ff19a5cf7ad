"""The queue operations on Artemis, through its management address.

A request names a resource and an operation in its properties, and has the arguments as a JSON array. Several operations
read a name as ``ADDRESS::QUEUE``. So each of ours first finds the queue by its exact name, which never has that form.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import astuple
from typing import Any, NamedTuple

from jmsish.client.connection import ClientConnection
from jmsish.client.errors import wrap_error
from jmsish.client.links import OUTCOMES, SETTLED
from jmsish.client.operations import Procedure
from jmsish.client.queue_admin import QueueAdmin, QueueInfo, in_use_error, missing_error
from jmsish.client.queue_settings import RequestedSettings
from jmsish.client.request_client import RequestClient
from jmsish.client.vendors.artemis.settings import ArtemisSettings
from jmsish.codec.conditions import UNAUTHORIZED_ACCESS
from jmsish.codec.message import AMQP_VALUE, encode_message
from jmsish.codec.termini import Source, Target
from jmsish.engine.link import ReceiverLink, SenderLink
from jmsish.engine.session import EngineSession
from jmsish.errors import InvalidDestinationError, JMSError, JMSSecurityError, UnsupportedFeatureError

_ADDRESS = "activemq.management"
_PAGE_SIZE = 1 << 20
_PERMISSIONS = (
    f"asking Artemis needs the permission 'manage' and 'send' on {_ADDRESS}, "
    "and 'createAddress', 'createNonDurableQueue', 'consume' and 'send' on a temporary queue"
)
_DELIVERY_TIMES = ('"m.x-opt-delivery-time"', "_AMQ_SCHED_DELIVERY")
"""How a filter names the delivery time of an AMQP message, and of a core message."""

# The codes with which Artemis begins its error texts.
_NO_SUCH_QUEUE, _HAS_CONSUMERS, _NO_SUCH_RESOURCE = "AMQ229017", "AMQ229025", "AMQ229067"
_NO_PERMISSION = ("AMQ229032", "AMQ229213")
_NOT_EMULATED = "the artemis emulation does not support"
"""How the emulation, which has no code for it, refuses a setting."""

_log = logging.getLogger("jmsish.client")


class ArtemisQueue(NamedTuple):
    name: str
    address: str
    is_multicast: bool
    is_durable: bool
    filter: str
    takes_messages: bool
    info: QueueInfo
    row: Mapping[str, str]
    """Everything that ``listQueues`` shows."""

    @property
    def is_subscription(self) -> bool:
        """Whether the queue is multicast, unless Artemis has made it for one address's dead or expired messages."""
        is_brokers_own = self.row.get("autoCreated") == "true" and self.filter.startswith("_AMQ_ORIG_ADDRESS = ")
        return self.is_multicast and not is_brokers_own


class _OperationFailed(JMSError):
    """Artemis has responded with an error."""

    def has_code(self, code: str) -> bool:
        return str(self.description).startswith(code)


class _Client(RequestClient):
    """Gets the responses on a temporary queue, which ends with its receiver."""

    def attach(self, session: EngineSession, name: str) -> tuple[SenderLink, ReceiverLink]:
        source, target = Source(address=name, outcomes=OUTCOMES), Target(address=_ADDRESS, capabilities=("queue",))
        sender = session.sender(name, source=source, target=target)
        replies = Source(dynamic=True, expiry_policy="link-detach", capabilities=("temporary-queue",))
        return sender, session.receiver(f"{name}-responses", source=replies, target=Target(), snd_settle_mode=SETTLED)


class ArtemisAdmin(QueueAdmin):
    def __init__(self, connection: ClientConnection) -> None:
        super().__init__(connection)
        self.client = _Client(connection)
        self._wall_milliseconds = connection.wall_milliseconds
        self._anycast_prefixes: list[str] | None = None
        """The prefixes that this connection's acceptor removes from an address, or None before the first look-up."""
        self.reply_address: str | None = None
        """The address of the temporary queue that got the latest response."""

    def describe(self, name: str) -> Procedure[QueueInfo | None]:
        name = yield from self._choose_for_count(name)
        queues = yield from self.list_queues("name", name)
        if not queues and "::" in name:
            address, _, inner = name.partition("::")
            queues = [queue for queue in (yield from self.list_queues("name", inner)) if queue.address == address]
        elif not queues:  # The anycast queues of an address share its messages, so their counts add up.
            queues = [queue for queue in (yield from self.list_queues("address", name)) if not queue.is_multicast]
        counts = [astuple(queue.info) for queue in queues]
        return QueueInfo(*map(sum, zip(*counts, strict=True))) if counts else None

    def declare(self, name: str, settings: RequestedSettings) -> Procedure[bool]:
        if settings.exclusive_consumer or settings.arguments:  # They are of no use on a queue that no send reaches.
            name = yield from self.remove_prefix(name)
        else:
            yield from self._warn_of_prefix(name, "declaring")
        own = ArtemisSettings(name, settings)
        queue = yield from self._find_plain(name, "declare")
        if is_new := queue is None:
            yield from self._create(name, own)
            if own.wanted:  # Another client may have been faster, as any producer or consumer creates a missing queue.
                queue = yield from self._find_plain(name, "declare")
        if queue is not None:
            own.check_existing(queue.row)
        return is_new

    def _create(self, name: str, settings: ArtemisSettings) -> Procedure[None]:
        if "::" in name:
            raise _invalid_error("declare", name, "Artemis would read that as ADDRESS::QUEUE")
        others = yield from self.list_queues("address", name)
        for other in others:
            if not other.is_multicast and other.name != name:  # The two would share the messages.
                raise _invalid_error("declare", name, f"messages for that address go to the queue {other.name!r}")
        if (yield from self._is_topic(name, has_subscriptions=any(other.is_multicast for other in others))):
            _log.warning(
                "declaring the queue %r, although a topic has that name: from their next attach, Artemis gives no more "
                "of the topic's messages to subscribers that do not ask for a topic; give the queue another name",
                name,
            )
        configuration = json.dumps(settings.to_configuration())
        try:
            yield from self.request("broker", "createQueue", configuration, True)  # True: it may exist by now.
        except _OperationFailed as error:
            if error.has_code(_NOT_EMULATED):
                raise wrap_error(UnsupportedFeatureError, str(error), error, "link") from error
            raise

    def _is_topic(self, address: str, *, has_subscriptions: bool) -> Procedure[bool]:
        """Return whether an address is multicast only. If the user may not list addresses, judge by its queues."""
        try:
            rows = yield from self._list("listAddresses", "name", address)
        except _OperationFailed, JMSSecurityError:
            return has_subscriptions
        # Artemis 2.40 writes the list without quotation marks.
        return any(row.get("routingTypes") in ('["MULTICAST"]', "[MULTICAST]") for row in rows)

    def purge(self, name: str, *, spares_delayed: bool) -> Procedure[int]:
        yield from self._warn_of_prefix(name, "purging")
        if (queue := (yield from self._find_plain(name, "purge"))) is None:
            raise missing_error(name)
        operation: tuple[str, ...] = ("removeAllMessages",)
        if spares_delayed:
            if queue.info.delayed:  # No filter recognises those that wait for a redelivery.
                text = f"Artemis cannot spare its {queue.info.delayed} delayed message(s)"
                raise UnsupportedFeatureError(f"cannot purge the queue {name!r}: {text}", scope="link")
            now = self._wall_milliseconds()  # The filter spares those that have been sent since the count.
            operation = "removeMessages", " AND ".join(f"({key} IS NULL OR {key} <= {now})" for key in _DELIVERY_TIMES)
        try:
            return int((yield from self.request(f"queue.{name}", *operation, removes=True)))
        except _OperationFailed as error:
            if error.has_code(_NO_SUCH_RESOURCE):
                raise missing_error(name) from error
            raise

    def delete(self, name: str) -> Procedure[bool]:
        yield from self._warn_of_prefix(name, "deleting")
        if (queue := (yield from self._find_plain(name, "delete"))) is None:
            return False
        try:
            yield from self.request("broker", "destroyQueue", name, False, removes=True)  # False: not its consumers.
        except _OperationFailed as error:
            if error.has_code(_HAS_CONSUMERS):
                raise in_use_error(name) from error
            if error.has_code(_NO_SUCH_QUEUE):
                return False
            raise
        if queue.address == name:
            yield from self._delete_address(name)
        return True

    def _delete_address(self, address: str) -> Procedure[None]:
        """Delete an address that was created with its queue, unless it is also a topic or has another queue.

        `destroyQueue` has an argument for this, but Artemis 2.56.0 often keeps the address of a queue with messages.
        """
        with suppress(_OperationFailed, JMSSecurityError):
            description = yield from self.request("broker", "getAddressInfo", address)
            if str(description).endswith("routingTypes={ANYCAST}, autoCreated=true]"):
                yield from self.request("broker", "deleteAddress", address)

    def _find_plain(self, name: str, verb: str) -> Procedure[ArtemisQueue | None]:
        """Return a queue, but refuse a subscription, whose name ``CLIENT_ID.NAME`` can be meant for a queue."""
        for queue in (yield from self.list_queues("name", name)):
            if queue.is_subscription:
                raise _invalid_error(verb, name, f"that is a subscription to the topic {queue.address!r}")
            return queue
        return None

    def list_names(self, address: str, operation: str) -> Procedure[list[str] | None]:
        """Return an address's ``getQueueNames`` or ``getBindingNames``, or None if the address is missing."""
        try:
            return list((yield from self.request(f"address.{address}", operation)))
        except _OperationFailed as error:
            if error.has_code(_NO_SUCH_RESOURCE):
                return None
            raise

    def _warn_of_prefix(self, name: str, action: str) -> Procedure[None]:
        """Warn if sends reach another queue. Acting on that instead would let a clean-up delete real messages."""
        if (short := (yield from self.remove_prefix(name))) != name:
            text = "%s the queue %r, although this connection's sends reach %r; to act on that queue, omit queue_prefix"
            _log.warning(text, action, name, short)

    def _choose_for_count(self, name: str) -> Procedure[str]:
        """Return the name that sends reach, unless a queue exists only with the prefix, for another acceptor."""
        short = yield from self.remove_prefix(name)
        if short == name or (yield from self.list_queues("address", short)):
            return short
        return name if (yield from self.list_queues("name", name)) else short

    def remove_prefix(self, name: str) -> Procedure[str]:
        """Return the queue that a send reaches, if the acceptor's ``anycastPrefix`` takes the ``queue_prefix`` off."""
        if not self.connection.prefixes[0]:
            return name
        if self._anycast_prefixes is None:
            try:
                self._anycast_prefixes = yield from self._read_anycast_prefixes()
            except _OperationFailed, JMSSecurityError, KeyError, TypeError, ValueError:
                return name
        for prefix in self._anycast_prefixes:
            if name.startswith(prefix) and (short := name.removeprefix(prefix)):
                return short
        return name

    def _read_anycast_prefixes(self) -> Procedure[list[str]]:
        """Return the prefixes of this connection's acceptor, or none if it is not certain which acceptor that is."""
        acceptors = json.loads((yield from self.request("broker", "getAcceptorsAsJSON")))
        options = [{**acceptor["params"], **acceptor.get("extraProps", {})} for acceptor in acceptors]
        if not any("anycastPrefix" in each for each in options):
            return []
        # The broker's own view of the port counts, because a proxy or a container can map it.
        rows = yield from self._list("listConnections", "clientID", self.connection.engine.container_id)
        ports = {row["localAddress"].rpartition(":")[2] for row in rows}
        found = {each.get("anycastPrefix", "") for each in options if each.get("port") in ports}
        return [prefix for prefix in found.pop().split(",") if prefix] if len(found) == 1 else []

    def list_queues(self, field: str, value: str) -> Procedure[list[ArtemisQueue]]:
        """Return the queues whose ``name`` or ``address`` equals the value, or all if both arguments are empty."""
        rows = yield from self._list("listQueues", field, value)
        try:
            return [_read_queue(row) for row in rows]
        except (KeyError, TypeError, ValueError) as error:
            raise JMSError(f"cannot read the broker's description of a queue: {error!r}", scope="link") from error

    def _list(self, operation: str, field: str, value: str) -> Procedure[list[dict[str, str]]]:
        """Return the rows of one of the broker's tables in which a field equals the value."""
        arguments = json.dumps({"field": field, "operation": field and "EQUALS", "value": value}), 1, _PAGE_SIZE
        try:
            table = yield from self.request("broker", operation, *arguments)
        except _OperationFailed:  # It fails if another client deletes a queue meanwhile.
            table = yield from self.request("broker", operation, *arguments)
        try:
            return [row for row in json.loads(table)["data"] if not field or row[field] == value]
        except (KeyError, TypeError, ValueError) as error:
            raise JMSError(f"cannot read the broker's answer to {operation}: {error!r}", scope="link") from error

    def request(self, resource: str, operation: str, *arguments: object, removes: bool = False) -> Procedure[Any]:
        """Return the result of a management operation."""
        action = f"call {operation} on {resource!r}"

        def encode(request_id: str, receiver: ReceiverLink) -> bytes:
            assert isinstance(receiver.remote_source, Source)
            self.reply_address = receiver.remote_source.address
            return encode_message(
                properties=[request_id, None, _ADDRESS, None, self.reply_address, request_id],
                application_properties={"_AMQ_ResourceName": resource, "_AMQ_OperationName": operation},
                body=(AMQP_VALUE, json.dumps(arguments)),
            )

        def exchange() -> Procedure[tuple[object, Any]]:
            response = yield from self.client.exchange(encode, removes=removes)
            text = response.body()[1]
            return response.application_properties().get("_AMQ_OperationSucceeded"), text and json.loads(text)[0]

        try:
            has_succeeded, result = yield from self.client.run_alone(action, exchange())
        except JMSError as error:
            if _is_denial(error):
                raise wrap_error(JMSSecurityError, f"{_PERMISSIONS} ({error})", error, "link") from error
            raise
        if has_succeeded:
            return result
        error_class = JMSSecurityError if str(result).startswith(_NO_PERMISSION) else _OperationFailed
        raise error_class(f"cannot {action}: {result}", scope="link", description=str(result))


def _is_denial(error: JMSError) -> bool:
    """Return whether a link or a request was refused for want of a permission, even as an internal error."""
    signs = (*_NO_PERMISSION, '"tx" is null')  # Without 'manage', Artemis trips over the absent transaction.
    is_denial = error.condition == UNAUTHORIZED_ACCESS or any(sign in str(error.description) for sign in signs)
    return is_denial and error.scope != "connection"


def _invalid_error(verb: str, name: str, reason: str) -> InvalidDestinationError:
    return InvalidDestinationError(f"cannot {verb} the queue {name!r}: {reason}", scope="link")


def _read_queue(row: dict[str, str]) -> ArtemisQueue:
    total, acquired, delayed, consumers = (
        int(row[key]) for key in ("messageCount", "deliveringCount", "scheduledCount", "consumerCount")
    )
    return ArtemisQueue(
        row["name"],
        row["address"],
        row["routingType"] == "MULTICAST",
        row["durable"] == "true",
        row["filter"],
        row["enabled"] == "true" and (row["purgeOnNoConsumers"] == "false" or consumers > 0),
        # Artemis reads the counts one after the other, while messages move.
        QueueInfo(max(total - acquired - delayed, 0), acquired, delayed, consumers),
        row,
    )
