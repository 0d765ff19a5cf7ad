"""Emulates as much of RabbitMQ's ``/management`` node as the client's ``declare`` option and a template use."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import parse_qsl, unquote

from jmsish.broker.common.errors import Rejection
from jmsish.broker.emulation.nodes import EmulatedNodes
from jmsish.broker.emulation.rabbitmq_exchanges import RabbitMQExchanges
from jmsish.broker.management.interfaces import ManagedConnection
from jmsish.broker.management.node import ManagementNode
from jmsish.broker.queues.queue import Queue
from jmsish.broker.server.broker import Broker
from jmsish.codec import DecodeError
from jmsish.codec.conditions import UNAUTHORIZED_ACCESS
from jmsish.codec.message import Header, encode_message
from jmsish.codec.message.decoder import ReceivedMessage
from jmsish.engine.link import Link
from jmsish.errors import JMSError
from jmsish.message.fields import AMQP_VALUE, MESSAGE_ID, SUBJECT, TO

_REPLY_ADDRESS: Final = "$me"
_SUBSCRIPTION: Final = "x-jmsish-subscription"
_SINGLE_CONSUMER: Final = "x-single-active-consumer"
_KNOWN_ARGUMENTS: Final = {
    "x-queue-type", "x-delivery-limit", _SINGLE_CONSUMER, "x-expires", "x-message-ttl", "x-overflow",
    "x-dead-letter-exchange", "x-dead-letter-routing-key", "x-dead-letter-strategy", "x-jmsish-topic",
    _SUBSCRIPTION,
}  # fmt: skip


@dataclass(frozen=True)
class Declaration:
    """What a client has asked of a queue. It is not stored."""

    arguments: Mapping[str, Any]
    auto_delete: bool = False
    """Whether the queue is deleted with its last consumer."""


class RabbitMQManagement(ManagementNode):
    """Manages queues, exchanges and the bindings between them. Any other request gets the status 501."""

    def __init__(
        self, broker: Broker, nodes: EmulatedNodes, declarations: dict[Queue, Declaration], exchanges: RabbitMQExchanges
    ) -> None:
        super().__init__(broker)
        self._nodes = nodes
        self._declarations = declarations
        self._exchanges = exchanges

    def add_reply_link(self, connection: ManagedConnection, link: Link, queue: Queue) -> None:
        connection.reply_queues[_REPLY_ADDRESS] = queue

    def execute(self, connection: ManagedConnection, payload: bytes) -> tuple[str | None, bytes]:
        request = ReceivedMessage(payload)
        try:
            request.check()
            method, path, body = request.property(SUBJECT), str(request.property(TO)), request.body()[1]
        except DecodeError:
            return None, b""
        try:
            path, _, query = path.partition("?")
            # This query comes from declare_queue and bind_queue, which must not ignore an argument.
            if query == "strict":
                body = {**body, "strict": True}
            elif query:
                body = dict(parse_qsl(query, keep_blank_values=True))
            status, result = self._perform(connection, method, [unquote(part) for part in path.split("/")], body)
        except Rejection as rejection:
            if rejection.error.condition == UNAUTHORIZED_ACCESS:
                raise  # This ends the link, where RabbitMQ ends the session.
            status, result = "501", rejection.error.description
        except (AttributeError, KeyError, TypeError, ValueError, JMSError) as error:
            status, result = "400", str(error)
        properties = [None, None, None, status, None, request.property(MESSAGE_ID)]
        return _REPLY_ADDRESS, encode_message(header=Header(), properties=properties, body=(AMQP_VALUE, result))

    def _perform(self, connection: ManagedConnection, method: object, path: list[str], body: Any) -> tuple[str, Any]:
        queues = self._nodes.queues
        match method, path:
            case "GET" | "PUT", ["", "queues", name] if name in queues:
                return "200", self._describe(queues[name])
            case "GET", ["", "queues", name]:
                return "404", f"queue {name!r} in vhost '/' not found"
            case "PUT", ["", "queues", name]:
                if not body.get("exclusive") and _SUBSCRIPTION not in body.get("arguments", {}):
                    _require(connection, "configure", name, "may_create")
                return "201", self._describe(self._declare(connection, name, body))
            case "DELETE", ["", "queues", name]:
                if name in queues:
                    if _SUBSCRIPTION not in self._describe(queues[name])["arguments"]:  # To unsubscribe needs none.
                        _require(connection, "configure", name, "may_delete")
                    self._broker.delete_queue(name)
                return "200", {}
            case "DELETE", ["", "queues", name, "messages"]:
                _require(connection, "read", name, "may_purge")
                if name not in queues:
                    return "404", f"no queue {name!r} in vhost '/'"
                return "200", {"message_count": queues[name].purge()}
            case "GET", ["", "bindings"] if "dstq" in body:
                return self._exchanges.list_bindings(body["dstq"], body["src"], body["key"])
            case "POST", ["", "bindings"] if "destination_queue" in body:
                # To subscribe needs no permission.
                if body.get("strict"):
                    _require(connection, "write", body["destination_queue"], "may_bind")
                return self._exchanges.bind(body)
            case "DELETE", ["", "bindings", name, source, key]:
                _require(connection, "write", name, "may_bind")
                return self._exchanges.unbind(name, source, key)
            case "PUT", ["", "exchanges", name]:
                _require(connection, "configure", name, "may_create", kind="exchange")
                return self._exchanges.declare(name, body)
            case "DELETE", ["", "exchanges", name]:
                _require(connection, "configure", name, "may_delete", kind="exchange")
                return self._exchanges.delete(name)
        raise self._nodes.emulation.unsupported(f"the management request {method} {'/'.join(path)}")

    def _declare(self, connection: ManagedConnection, name: str, body: Mapping[str, Any]) -> Queue:
        arguments = dict(body.get("arguments", {}))
        if body.get("strict") and (unsupported := _find_unsupported(arguments)):
            raise self._nodes.emulation.unsupported(f"the queue arguments {unsupported}")
        delay = arguments.get("x-message-ttl", 1)
        if not isinstance(delay, int) or not 0 < delay < 1 << 32:
            raise ValueError(f"invalid x-message-ttl: {delay!r}")
        if arguments.keys() - _KNOWN_ARGUMENTS or arguments.get("x-dead-letter-exchange"):
            raise self._nodes.emulation.unsupported(f"the queue arguments {arguments}")
        settings = {"exclusive_consumer": bool(arguments.get(_SINGLE_CONSUMER)), "expiry_address": ""}
        if target := arguments.get("x-dead-letter-routing-key"):
            settings |= {"expiry_address": target, "dead_letter": target}
        limit = -1 if arguments.get("x-queue-type") == "classic" else arguments.get("x-delivery-limit", 20)
        queue = self._nodes.declare(name, {**settings, "max_delivery_attempts": max(limit + 1, 0)})
        queue.owner = connection if body.get("exclusive") else None
        self._declarations[queue] = Declaration(arguments, bool(body.get("auto_delete")))
        return queue

    def _describe(self, queue: Queue) -> dict[str, Any]:
        declaration = self._declarations.get(queue, Declaration({}))
        arguments = dict(declaration.arguments)
        # The queue's own setting counts, because it survives a restart, and can come from the broker's configuration.
        if queue.settings.exclusive_consumer or _SINGLE_CONSUMER in arguments:
            arguments[_SINGLE_CONSUMER] = queue.settings.exclusive_consumer
        return {
            "name": queue.name,
            "type": declaration.arguments.get("x-queue-type", "quorum"),
            "arguments": arguments,
            "vhost": "/",
            "durable": queue.owner is None,
            "exclusive": queue.owner is not None,
            "auto_delete": declaration.auto_delete,
            "leader": self._broker.name,
            "replicas": [self._broker.name],
            "message_count": queue.available,
            "consumer_count": len(queue.consumers),
        }


def _find_unsupported(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments that the emulation could accept, but not honour."""
    queue_type = arguments.get("x-queue-type", "quorum")
    is_honoured = {
        "x-queue-type": queue_type in ("quorum", "classic"),
        "x-delivery-limit": queue_type != "classic",
        "x-expires": False,
        "x-message-ttl": arguments.get("x-message-ttl") != 0,
        "x-dead-letter-exchange": not arguments.get("x-dead-letter-exchange")
        and "x-dead-letter-routing-key" in arguments,
    }
    return {key: value for key, value in arguments.items() if not is_honoured.get(key, key in _KNOWN_ARGUMENTS)}


def _require(connection: ManagedConnection, access: str, name: str, permission: str, kind: str = "queue") -> None:
    """Raise RabbitMQ's error for a kind of access, unless the user has the bundled broker's permission for it."""
    permissions = connection.permissions
    if not getattr(permissions, permission):
        text = f"{access} access to {kind} {name!r} in vhost '/' refused for user {permissions.user!r}"
        raise Rejection(UNAUTHORIZED_ACCESS, f"{text} (needs {permission})")
