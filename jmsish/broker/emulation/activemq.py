"""ActiveMQ Classic: address prefixes, virtual topics, the ``>`` wildcard, and commits that ignore refused sends."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final

from jmsish.broker.common.errors import Rejection
from jmsish.broker.config.bindings import TOPIC
from jmsish.broker.config.settings import QueueSettings
from jmsish.broker.emulation.connection import EmulatedConnection
from jmsish.broker.emulation.nodes import EmulatedNodes
from jmsish.broker.emulation.parser import data_sections
from jmsish.broker.exchanges.gates import GateClosed
from jmsish.broker.links.incoming import IncomingLink
from jmsish.broker.nodes.registry import QUEUE, Topic
from jmsish.broker.queues.queue import Queue
from jmsish.broker.security.permissions import PERMISSIVE, Permissions
from jmsish.codec.conditions import UNAUTHORIZED_ACCESS
from jmsish.codec.states import TransactionalState
from jmsish.engine.native.delivery import Delivery

_PREFIXES: Final = {"queue://": QUEUE, "topic://": TOPIC, "temp-queue://": QUEUE, "temp-topic://": TOPIC}
_VIRTUAL_TOPIC_QUEUE: Final = re.compile(r"Consumer\.[^.]+\.(VirtualTopic\..+)")


class ActiveMQNodes(EmulatedNodes):
    """Binds each queue named ``Consumer.GROUP.VirtualTopic.NAME`` to the topic ``VirtualTopic.NAME``."""

    def resolve(self, address: str, kind: str | None = None, permissions: Permissions = PERMISSIVE) -> Queue | Topic:
        prefix = next((prefix for prefix in _PREFIXES if address.startswith(prefix)), "")
        name, kind = address.removeprefix(prefix), _PREFIXES.get(prefix, kind)
        self._check_supported(name, kind)
        if kind == TOPIC:
            key = _binding_key(name)
            # The permission check saw ">" as an ordinary word.
            if key != name and not permissions.sources(prefix + key):
                raise Rejection(UNAUTHORIZED_ACCESS, f"receiving from every topic of {name!r} is not permitted")
            return super().resolve(key, kind, permissions)
        node = super().resolve(name, kind, permissions)
        if isinstance(node, Queue):
            self._bind_to_virtual_topic(node)
        return node

    def _check_supported(self, name: str, kind: str | None) -> None:
        words = set(name.split("."))
        is_virtual = _VIRTUAL_TOPIC_QUEUE.fullmatch(name) is not None
        if "," in name:
            feature = "composite destinations"
        elif "?" in name:
            feature = "destination options"
        elif name.startswith("ActiveMQ.Advisory."):
            feature = "advisory topics"
        elif (kind == TOPIC or is_virtual) and "#" in words:
            feature = "'#' in topic names, because ActiveMQ's wildcard is '>'"
        elif kind != TOPIC and not is_virtual and words & {"*", ">"}:
            feature = "wildcard queues"
        else:
            return
        raise self.emulation.unsupported(f"{feature} ({name!r})")

    def _create(self, name: str, settings: QueueSettings, owner: object = None) -> Queue:
        queue = super()._create(name, settings, owner)
        with suppress(GateClosed, Rejection):  # The first link to the queue tries again and gets the error.
            self._bind_to_virtual_topic(queue)
        return queue

    def _bind_to_virtual_topic(self, queue: Queue) -> None:
        if match := _VIRTUAL_TOPIC_QUEUE.fullmatch(queue.name):
            exchange, key = self.exchanges.topic, _binding_key(match[1])
            if not self._is_bound(queue, exchange, key):
                self._check_bindable(exchange, key)
                self._bind(queue, exchange, key)


def _binding_key(topic: str) -> str:
    """Translate a final ``>``, which matches zero or more words."""
    head, dot, last = topic.rpartition(".")
    return f"{head}{dot}#" if last == ">" else topic


class ActiveMQConnection(EmulatedConnection):
    """A connection on which a refused pre-settled send does not fail its transaction, contrary to AMQP 4.4.4.1."""

    def _post(self, handler: IncomingLink, delivery: Delivery) -> None:
        if len(data_sections(delivery.payload)) > 1:
            raise self.emulation.unsupported("bodies with several data sections, of which ActiveMQ keeps only one")
        state = delivery.remote_state
        transaction = self.transactions.get(state.txn_id) if isinstance(state, TransactionalState) else None
        could_commit = transaction is not None and transaction.failure is None
        handler.posted(delivery)
        if transaction is not None and could_commit and delivery.remote_settled:
            transaction.failure = None
