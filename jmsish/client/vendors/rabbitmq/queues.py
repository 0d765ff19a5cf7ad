"""Looks up, declares, binds, purges and deletes queues on RabbitMQ 4."""

from __future__ import annotations

import random
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple
from urllib.parse import quote, unquote, urlencode

from jmsish.client.connection_session import ControlLink
from jmsish.client.errors import wrap_error
from jmsish.client.interfaces import ConnectionContext
from jmsish.client.operations import Procedure, StepFuture
from jmsish.client.vendors.rabbitmq.management import ManagementClient, ResourceAlarm, Response
from jmsish.codec.conditions import INTERNAL_ERROR, NOT_FOUND, RESOURCE_LOCKED
from jmsish.codec.termini import Source, Target
from jmsish.engine.link import Link
from jmsish.errors import (
    InvalidDestinationError,
    JMSError,
    JMSSecurityError,
    OperationTimeoutError,
    UnsupportedFeatureError,
)

QUORUM = {"x-queue-type": "quorum", "x-delivery-limit": -1}
"""The arguments of every queue that outlasts its connection. The default limit would delete messages."""
SINGLE_CONSUMER = "x-single-active-consumer"

_PREFIX = "/queues/"
MAX_NAME_BYTES = 255
_LOOKUP_ATTEMPTS, _IDLE_ATTEMPTS, _START_ATTEMPTS = 3, 15, 30
_PAUSE_SECONDS = 0.02


class QueueUnavailable(JMSError):
    """A queue exists, but its node is down."""


class InvalidQueueName(InvalidDestinationError, UnsupportedFeatureError):
    """No queue or exchange can have this name. Its second base class tells a worker that waiting would not help."""


class QueueDescription(NamedTuple):
    """A queue as the broker describes it. Policies do not show."""

    type: str
    arguments: Mapping[str, Any]
    messages: int
    """Excludes unacknowledged ones. Both counts are 0 if a quorum queue's leader does not answer within 250 ms."""
    consumers: int
    auto_delete: bool = False
    """Whether the queue is deleted with its last consumer."""
    is_new: bool = False
    """Whether the call that returned this description has declared the queue."""


UNDESCRIBED = QueueDescription("", {}, 0, 0)
"""Stands for a queue that exists, but that the broker does not describe now, or not to this user."""


def check_name(name: str, kind: str) -> None:
    """Raise unless a queue or an exchange, as `kind` says, can have this name."""
    is_short_line = len(name.encode()) <= MAX_NAME_BYTES and "\n" not in name and "\r" not in name
    if not is_short_line or name in (".", ".."):
        raise InvalidQueueName(
            f"invalid {kind} name {name[:300]!r}: RabbitMQ allows one line of up to {MAX_NAME_BYTES} bytes, "
            "other than '.' and '..'",
            scope="link",
        )


def queue_address(name: str) -> str:
    return _PREFIX + quote(name, safe="")


def queue_name(address: str | None) -> str | None:
    """Return the name of the queue at an address, or None for any other address."""
    if address is None or not address.startswith(_PREFIX):
        return None
    quoted = address[len(_PREFIX) :]
    if "/" in quoted:
        return None
    return unquote(quoted) or None


class QueueManager:
    """The operations on queues, for one connection until it is lost."""

    def __init__(self, connection: ConnectionContext) -> None:
        self.client = ManagementClient(connection)
        self._connection = connection

    def find(self, name: str) -> Procedure[QueueDescription | None]:
        """Return a queue, or None if it is missing. This needs no permission, and never waits for an alarm to end.

        The result is `UNDESCRIBED` during an alarm. From 4.2.7 and 4.3.1 on, it is also that if the user has no
        permission on the queue, which a sender does not need.
        """
        try:
            return (yield from self.describe(name, waits=False))
        except ResourceAlarm, JMSSecurityError:
            return UNDESCRIBED if (yield from self._exists(name)) else None

    def describe(self, name: str, *, waits: bool = True, needs: str = "read") -> Procedure[QueueDescription | None]:
        """Return the broker's description of a queue, or None if it is missing.

        A refusal names the permission that the caller `needs`. Any one would do for the look-up, and RabbitMQ itself
        names the last that it has tried.
        """
        try:
            return (yield from self._look_up(name, waits))
        except JMSSecurityError as error:
            text = str(error).replace(": configure access to", f": {needs} access to")
            raise wrap_error(JMSSecurityError, text, error, "link") from None

    def _look_up(self, name: str, waits: bool) -> Procedure[QueueDescription | None]:
        check_name(name, "queue")
        action, path = f"look up the queue {name!r}", queue_address(name)
        for attempt in range(_LOOKUP_ATTEMPTS):  # A queue is also unavailable while it is being deleted.
            yield from self._pause(attempt)
            status, body = yield from self.client.request(action, "GET", path, None, ("400", "404"), waits=waits)
            if status != "400":
                return None if status == "404" else _read_info(body)
        raise QueueUnavailable(f"cannot {action}: {body}", scope="link", description=str(body))

    def _exists(self, name: str) -> Procedure[bool]:
        """Ask by attaching a sender. A consumer would take an auto-delete queue with it when it left."""
        try:
            probe = yield from self._attach_probe(name, is_sender=True)
        except JMSSecurityError:  # RabbitMQ looks for the queue before it checks the permission.
            return True
        if probe is not None:
            probe.link.detach(closed=True)
        return probe is not None

    def find_or_declare(
        self, name: str, arguments: Mapping[str, Any], *, will_read: bool, waits: bool = True, is_strict: bool = False
    ) -> Procedure[QueueDescription]:
        """Return a durable queue, as `find` does. Only a missing one is declared, and so waits for an alarm to end.

        With `is_strict`, the emulation refuses the arguments that it would otherwise accept and ignore.
        """
        info = yield from self.find(name)
        if was_missing := info is None:
            queue, query = {"durable": True, "arguments": arguments}, "?strict" * is_strict  # RabbitMQ ignores a query.
            # If the queue appears during the request, RabbitMQ can answer 400 and claim that its node is down.
            status, body = yield from self._put(name, queue, ("400", "409"), waits, query)
            if status == "201":
                return _read_info(body)._replace(is_new=True)
            info = yield from self.find(name)  # Another client was faster.
            if info is None:
                refusal = None if status.startswith("2") else str(body)
                text = f"cannot declare the queue {name!r}: {refusal or 'another client has deleted it'}"
                raise JMSError(text, scope="link", description=refusal)
        assert info is not None
        # A sender may have no permission to read, so it checks only a queue that it knows to be new.
        if (will_read or was_missing) and info.type == "quorum" and not (info.messages or info.consumers):
            yield from self._wait_until_started(name)
        return info

    def declare_private(self, name: str, arguments: Mapping[str, Any]) -> Procedure[None]:
        """Declare a queue that ends with its consumer or this connection."""
        yield from self._put(name, {"durable": False, "exclusive": True, "auto_delete": True, "arguments": arguments})

    def _put(
        self, name: str, queue: Mapping[str, Any], tolerated: tuple[str, ...] = (), waits: bool = True, query: str = ""
    ) -> Procedure[Response]:
        action = f"declare the queue {name!r}"
        return self.client.request(action, "PUT", queue_address(name) + query, queue, tolerated, waits=waits)

    def bind(
        self, name: str, exchange: str, key: str, arguments: Mapping[str, Any] | None = None, *, is_strict: bool = False
    ) -> Procedure[None]:
        """Add a binding. With `is_strict`, the emulation checks the arguments and the user's permission."""
        binding = {"source": exchange, "destination_queue": name, "binding_key": key, "arguments": arguments or {}}
        path = "/bindings" + "?strict" * is_strict
        action = f"bind the queue {name!r} to {key!r} on the exchange {exchange!r}"
        yield from self.client.request(action, "POST", path, binding)

    def list_bindings(self, name: str, exchange: str, key: str, *, waits: bool = True) -> Procedure[list[Any]]:
        """Return the bindings with a key. From 4.2.9 and 4.3.3, this needs the permissions to create one."""
        query = {"src": exchange, "dstq": name, "key": key}
        # After the percent-encoding, Erlang's uri_string:dissect_query also decodes references such as "&#65;", once.
        escaped = {field: value.replace("&#", "&#38;#") for field, value in query.items()}
        path = "/bindings?" + urlencode(escaped, quote_via=quote)
        response = yield from self.client.request(f"check the binding of the queue {name!r}", "GET", path, waits=waits)
        return list(response.body)

    def unbind(self, name: str, binding: Mapping[str, Any], *, waits: bool = True) -> Procedure[None]:
        """Remove one of `list_bindings`. Its path has a hash of its arguments, which only the broker can compute."""
        yield from self.client.request(f"unbind the queue {name!r}", "DELETE", binding["location"], waits=waits)

    def purge(self, name: str) -> Procedure[int | None]:
        """Remove the messages that no consumer holds. Return their number, or None if the queue is missing."""
        path = f"{queue_address(name)}/messages"
        status, body = yield from self.client.request(f"purge the queue {name!r}", "DELETE", path, None, ("404",))
        return None if status == "404" else int(body["message_count"])

    def delete(self, name: str) -> Procedure[None]:
        yield from self.client.request(f"delete the queue {name!r}", "DELETE", queue_address(name))

    def delete_if_unused(self, name: str) -> Procedure[bool]:
        """Delete a queue that reports no consumer, without the proof of `inspect_idle`. Return False if it is missing.

        Raises:
            JMSError: The queue has a consumer.
        """
        for attempt in range(_IDLE_ATTEMPTS):
            yield from self._pause(attempt)
            if (info := (yield from self.describe(name))) is None:
                return False
            if not info.consumers:
                yield from self.delete(name)
                return True
        raise JMSError(f"the queue {name!r} has a consumer", scope="link", condition=RESOURCE_LOCKED)

    def inspect_idle(self, name: str, seen: QueueDescription, *, delete: bool) -> Procedure[QueueDescription | None]:
        """Count the messages of a queue that has no consumer, and delete it if asked to.

        RabbitMQ has no conditional delete, and reports an unresponsive queue as empty and unused. So this attaches a
        probe: exactly one consumer proves that the queue has answered, and that no other client is reading it, or about
        to delete it.

        Returns:
            The queue with its true count, or None if it has been deleted or replaced since it was `seen`.

        Raises:
            JMSError: The queue has a consumer, or does not answer.
        """
        for attempt in range(_IDLE_ATTEMPTS):  # A consumer still counts for a moment after it has closed.
            yield from self._pause(attempt)
            info = yield from self.describe(name)
            if info is None or info.arguments != seen.arguments:
                return None
            # Behind a single active consumer, the probe would not be counted.
            if info.consumers or (probe := (yield from self._attach_probe(name))) is None:
                continue
            try:
                info = yield from self.describe(name)
                is_attached = probe in self.client.session.links
                # The queue must still be the one that was seen, and its one consumer must be the probe.
                if info is not None and info.arguments == seen.arguments and info.consumers == 1 and is_attached:
                    if delete:
                        yield from self.delete(name)
                    return info
            finally:
                probe.link.detach(closed=True)
        text = f"the queue {name!r} has a consumer, or does not respond"
        raise JMSError(text, scope="link", condition=RESOURCE_LOCKED)

    def _wait_until_started(self, name: str) -> Procedure[None]:
        """Wait for a quorum queue that another client is declaring. It can be found before it takes links or sends."""
        for attempt in range(_START_ATTEMPTS):
            yield from self._pause(attempt)
            try:
                probe = yield from self._attach_probe(name)
            except JMSSecurityError:  # The caller's own link reports this, if it matters.
                return
            if probe is not None:
                probe.link.detach(closed=True)
                return

    def _attach_probe(self, name: str, is_sender: bool = False) -> Procedure[ControlLink | None]:
        """Attach a link that carries no message. Return None if the queue is starting, being deleted or gone."""
        session, address = self.client.session, queue_address(name)

        def attach() -> Procedure[ControlLink]:
            link_name = self._connection.unique_name("probe")
            link: Link
            if is_sender:
                link = session.begin().sender(link_name, source=Source(), target=Target(address=address))
            else:
                link = session.begin().receiver(link_name, source=Source(address=address), target=Target())
            probe = ControlLink(session, link, f"queue {name!r}")
            yield from probe.wait_attached()
            return probe

        try:
            return (yield from self.client.run_alone(f"attach to the queue {name!r}", attach()))
        except JMSError as error:
            if error.scope == "connection" or error.condition not in (INTERNAL_ERROR, NOT_FOUND):
                raise
            return None

    def _pause(self, attempt: int) -> Procedure[None]:
        """Wait longer before each further attempt, and at random, so that two clients do not keep colliding."""
        if attempt:
            with suppress(OperationTimeoutError):
                yield StepFuture(), self._connection.request_deadline(random.uniform(0, attempt * _PAUSE_SECONDS))


def _read_info(body: Any) -> QueueDescription:
    try:
        counts = int(body["message_count"]), int(body["consumer_count"])
        return QueueDescription(str(body["type"]), dict(body["arguments"]), *counts, bool(body.get("auto_delete")))
    except (KeyError, TypeError, ValueError) as error:
        raise JMSError(f"cannot read the broker's description of a queue: {error!r}", scope="link") from error
