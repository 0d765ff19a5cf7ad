"""Emulates as much of Artemis's address ``activemq.management`` as the client's queue operations and commands use."""

from __future__ import annotations

import json
from typing import Any, Final

from jmsish.broker.common.errors import Rejection
from jmsish.broker.emulation.artemis_nodes import ArtemisNodes
from jmsish.broker.management.interfaces import ManagedConnection
from jmsish.broker.management.node import ManagementNode
from jmsish.broker.queues.queue import Queue
from jmsish.broker.server.broker import Broker
from jmsish.codec import DecodeError
from jmsish.codec.message import AMQP_VALUE, CORRELATION_ID, MESSAGE_ID, REPLY_TO, Header, encode_message
from jmsish.codec.message.decoder import ReceivedMessage
from jmsish.errors import JMSError

_FIXED_COLUMNS: Final = {
    "filter": "", "enabled": "true", "purgeOnNoConsumers": "false", "maxConsumers": "-1", "autoDelete": "false",
    "lastValue": "false", "lastValueKey": "", "ringSize": "-1", "groupBuckets": "-1", "groupFirstKey": "",
    "groupRebalance": "false", "groupRebalancePauseDispatch": "false", "consumersBeforeDispatch": "0",
    "delayBeforeDispatch": "-1", "user": "",
}  # fmt: skip
"""The settings that are not emulated, with Artemis's defaults."""


class ArtemisManagement(ManagementNode):
    """Lists, creates, purges and deletes queues. Any other request fails. Error codes are the real broker's."""

    def __init__(self, broker: Broker, nodes: ArtemisNodes) -> None:
        super().__init__(broker)
        self._nodes = nodes

    def execute(self, connection: ManagedConnection, payload: bytes) -> tuple[str | None, bytes]:
        request = ReceivedMessage(payload)
        try:
            request.check()
            fields, properties, body = request.properties(), request.application_properties(), request.body()[1]
        except DecodeError:
            return None, b""
        resource, operation = str(properties.get("_AMQ_ResourceName")), properties.get("_AMQ_OperationName")
        try:
            result, has_succeeded = self._perform(connection, resource, operation, json.loads(body or "[]")), True
        except (KeyError, RecursionError, TypeError, ValueError, JMSError, Rejection) as error:
            result, has_succeeded = str(error), False
        reply_to = fields[REPLY_TO] if isinstance(fields[REPLY_TO], str) else None
        return reply_to, encode_message(
            header=Header(),
            properties=[None, None, reply_to, None, None, fields[CORRELATION_ID] or fields[MESSAGE_ID]],
            application_properties={"_AMQ_OperationSucceeded": has_succeeded},
            body=(AMQP_VALUE, None if result is None else json.dumps([result])),
        )

    def _perform(self, connection: ManagedConnection, resource: str, operation: object, arguments: object) -> Any:
        kind, _, name = resource.partition(".")
        match kind, operation, arguments:
            case "broker", "listQueues", [str(condition), 1, int(page_size)]:
                return self._list_queues(json.loads(condition), page_size)
            case "broker", "listAddresses", [str(condition), 1, int()]:
                return self._list_addresses(json.loads(condition))
            case "broker", "createQueue", [str(settings), True]:
                _require(connection, "may_create")
                self._create(json.loads(settings))
                return settings
            case "broker", "destroyQueue", [str(name), False]:
                _require(connection, "may_delete")
                if self._find(name, f"AMQ229017: Queue {name} does not exist").consumers:
                    raise JMSError(f"AMQ229025: Cannot delete queue {name} - it has consumers")
                self._broker.delete_queue(name)
                return None
            case "queue", "removeAllMessages", []:
                _require(connection, "may_purge")
                queue = self._find(name, f"AMQ229067: Cannot find resource with name {resource}")
                return queue.purge_delayed() + queue.purge()
            case "address", "getQueueNames", []:
                return [queue.name for queue in self._nodes.queues.values() if self._nodes.has_queue(name, queue)]
        raise self._nodes.emulation.unsupported(f"the management request {operation} {arguments} on {resource!r}")

    def _find(self, name: str, error_text: str) -> Queue:
        if name not in self._nodes.queues:
            raise JMSError(error_text)
        return self._nodes.queues[name]

    def _list_queues(self, condition: object, page_size: int) -> str:
        nodes = self._nodes
        match condition:
            case {"field": "name", "operation": "EQUALS", "value": str(name)}:
                queues = [nodes.queues[name]] if name in nodes.queues else []
            case {"field": "address", "operation": "EQUALS", "value": str(address)}:
                queues = [queue for queue in nodes.queues.values() if nodes.address_of(queue) == address]
            case {"field": "", "operation": "", "value": ""}:
                queues = list(nodes.queues.values())
            case _:
                raise nodes.emulation.unsupported(f"listing queues by {condition}")
        return json.dumps({"data": [self._describe(queue) for queue in queues[:page_size]], "count": len(queues)})

    def _list_addresses(self, condition: object) -> str:
        match condition:
            case {"field": "name", "operation": "EQUALS", "value": str(address)}:
                types = self._nodes.routing_types(address)
                rows = [{"name": address, "routingTypes": json.dumps(types, separators=(",", ":"))}] if types else []
                return json.dumps({"data": rows, "count": len(rows)})
        raise self._nodes.emulation.unsupported(f"listing addresses by {condition}")

    def _describe(self, queue: Queue) -> dict[str, str]:
        address = self._nodes.address_of(queue)
        return {
            "name": queue.name,
            "address": address,
            "routingType": "ANYCAST" if self._nodes.is_anycast(address, queue) else "MULTICAST",
            "durable": "false" if queue.owner is not None else "true",
            "exclusive": "true" if queue.settings.exclusive_consumer else "false",
            **_FIXED_COLUMNS,
            "messageCount": str(queue.available + queue.acquired + queue.delayed),
            "deliveringCount": str(queue.acquired),
            "scheduledCount": str(queue.delayed),
            "consumerCount": str(len(queue.consumers)),
        }

    def _create(self, settings: object) -> None:
        match settings:
            case {"name": str(name), "address": address, "routing-type": "ANYCAST", **others} if (
                address == name and "::" not in name
            ):
                is_exclusive = str(others.pop("exclusive", False)).lower() == "true"
                # No queue here gets the messages of another address, so this filter would change nothing.
                exact = ("filter-string", "AMQAddress = '{}'".format(name.replace("'", "''")))
                known = (exact, ("durable", True), ("auto-create-address", True))
                if unknown := {key: value for key, value in others.items() if (key, value) not in known}:
                    raise self._nodes.emulation.unsupported(f"the queue settings {unknown}")
                if name not in self._nodes.queues:
                    self._broker.declare_queue(name, exclusive_consumer=is_exclusive)
                return
        raise self._nodes.emulation.unsupported(f"the queue settings {settings}")


def _require(connection: ManagedConnection, permission: str) -> None:
    permissions = connection.permissions
    if not getattr(permissions, permission):
        raise JMSError(f"AMQ229032: User: {permissions.user} does not have permission='{permission}'")
