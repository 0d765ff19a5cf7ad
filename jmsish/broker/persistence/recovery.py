"""Rebuild a broker from its store at start-up, on top of what the configuration declares.

The store wins, except for the settings and bindings that were edited in the configuration since the last start. If the
configuration always won, a restart would undo run-time changes: a configured binding that was replaced would come back
next to its replacement.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import attrgetter
from typing import Any

from jmsish.broker.common.header_match import Criteria
from jmsish.broker.common.names import TEMPORARY
from jmsish.broker.config.settings import ExchangeSettings, QueueSettings
from jmsish.broker.exchanges.exchange import Exchange
from jmsish.broker.nodes.filters import SubscriptionBinding
from jmsish.broker.nodes.subscriptions import SubscriptionSpec
from jmsish.broker.persistence.catalog import Catalog
from jmsish.broker.persistence.journal import Body
from jmsish.broker.persistence.queue import StoredQueue
from jmsish.broker.persistence.saved_moves import rejection_reason
from jmsish.broker.queues.queue import Queue
from jmsish.broker.queues.redirects import Redirects
from jmsish.broker.queues.settlement import Settlement
from jmsish.broker.store_records import (
    BINDING,
    BINDING_LIST,
    BROKER,
    CONFIGURED_BINDINGS,
    CONFIGURED_SETTINGS,
    DELIVERED,
    DELIVERED_MOVES,
    EXCHANGE,
    EXCHANGE_TYPE,
    GARBAGE,
    OVERFLOW,
    QUEUE,
    MessageRecord,
    StoredState,
    StoreError,
)
from jmsish.codec.decoder import decode
from jmsish.codec.termini import Source, to_terminus

_log = logging.getLogger("jmsish.broker")


class Recovery:
    """Loads one stored state into a new broker."""

    def __init__(self, state: StoredState, catalog: Catalog, redirects: Redirects, settlement: Settlement) -> None:
        self._definitions, self._messages = state
        self._catalog = catalog
        self._journal = catalog.journal
        self._nodes = catalog.nodes
        self._redirects = redirects
        self._settlement = settlement
        self._bodies: dict[int, Body] = {}
        self._applied_bindings = self._definitions.get((BROKER, CONFIGURED_BINDINGS), [])
        self._applied_settings = self._definitions.get((BROKER, CONFIGURED_SETTINGS), {})
        self._replaced: set[str] = set()
        """The configured exchanges that were replaced at run time by one of another type."""

    def run(self) -> None:
        catalog = self._catalog
        if not (catalog.configured_settings or catalog.configured_bindings):
            # A start without the configuration is not an edit of it.
            catalog.configured_bindings, catalog.configured_settings = self._applied_bindings, self._applied_settings
        self._nodes.exchanges.auto_deletes = False
        self._restore_exchanges()
        for name, value in self._of_kind(QUEUE).items():
            self._restore_queue(name, value)
        self._restore_bindings()
        self._nodes.exchanges.auto_deletes = True
        self._restore_messages()
        for name in self._nodes.config.non_durable_queues:
            queue = self._nodes.queues[name]
            if not self._is_edited(QUEUE, name):
                continue
            if queue.depth or queue.peer is not None:
                _log.warning("the queue %r stays durable, because it has stored messages or a redirect", name)
                del catalog.configured_settings[f"{QUEUE}:{name}"]  # so that the next start tries again
            else:
                catalog.set_durable(queue, False)
        # Rewrite every definition from the broker's present state. This deletes those of nodes that were not restored,
        # those of format 1, and each queue's delivery mark (the position up to which it may have delivered messages).
        for kind, name in self._definitions:
            self._journal.define(kind, name)

    def _is_edited(self, kind: str, name: str) -> bool:
        """Return whether the configuration has settings for a node that differ from those at the last start."""
        configured = self._catalog.configured_settings.get(f"{kind}:{name}")
        return configured is not None and configured != self._applied_settings.get(f"{kind}:{name}")

    def _of_kind(self, wanted: str) -> dict[str, Any]:
        return {name: value for (kind, name), value in self._definitions.items() if kind == wanted}

    def _exchange(self, name: str, exchange_type: str) -> Exchange:
        exchanges = self._nodes.exchanges
        exchange = exchanges.get(name) or exchanges.create(name, exchange_type)
        if exchange.type == exchange_type:
            return exchange
        conflict = f"the exchange {name!r} is stored as {exchange_type!r} but configured as {exchange.type!r}"
        if self._is_type_edited(name, exchange.type):
            raise StoreError(f"{conflict}: start with the old type and delete the exchange first")
        _log.warning("%s; its configured settings and bindings apply again once you delete it and restart", conflict)
        self._replaced.add(name)
        exchanges.remove(exchange)
        return exchanges.create(name, exchange_type)

    def _is_type_edited(self, name: str, configured: str) -> bool:
        """Return whether an exchange's configured type is known to be new. Releases up to 0.2.0 did not record it."""
        applied = self._applied_settings
        if (BROKER, CONFIGURED_SETTINGS) in self._definitions and f"{EXCHANGE}:{name}" not in applied:
            return True
        return bool(applied.get(f"{EXCHANGE_TYPE}:{name}", configured) != configured)

    def _restore_exchanges(self) -> None:
        exchanges, stored = self._nodes.exchanges, self._of_kind(EXCHANGE)
        for name, value in stored.items():
            self._exchange(name, value["type"]).sequence = value["sequence"]
        for name, value in stored.items():  # now that all alternates exist
            if name in self._replaced or not self._is_edited(EXCHANGE, name):
                settings = dict(value["settings"])
                if settings.get("alternate") and exchanges.get(settings["alternate"]) is None:
                    settings["alternate"] = None
                exchanges.require(name).apply_settings(
                    ExchangeSettings.from_mapping(settings, f"the exchange {name!r}")
                )

    def _restore_queue(self, name: str, value: dict[str, Any]) -> None:
        if value["id"] < 1:
            raise ValueError(f"the queue {name!r} has the id {value['id']}")
        if self._is_edited(QUEUE, name):
            return
        stored = value.get("subscription")
        if name in self._nodes.queues:
            queue = self._nodes.queues[name]
        elif stored is None:
            queue = self._nodes.create_reserved(name)
        elif stored["exchange"].startswith(TEMPORARY):
            return
        else:
            bindings = []
            for key, encoded in stored["bindings"]:
                arguments = _from_hex(encoded)
                criteria = None if arguments is None else Criteria.parse(arguments)
                bindings.append(SubscriptionBinding(key, criteria, arguments))
            exchange = self._exchange_of_subscription(stored)
            spec = SubscriptionSpec(exchange, tuple(bindings), stored["selector"], stored["no_local"])
            source = to_terminus(_from_hex(stored["source"]))
            assert isinstance(source, Source)
            subscriptions = self._nodes.subscriptions
            queue = subscriptions.restore(name, stored["name"], stored["client_id"], spec, source, stored["shared"])
        queue.change(QueueSettings.from_mapping(value["settings"], f"the queue {name!r}"))
        assert isinstance(queue, StoredQueue)
        queue.restore_extensions(value)

    def _exchange_of_subscription(self, stored: dict[str, Any]) -> Exchange:
        name, exchange_type = stored["exchange"], stored["exchange_type"]
        stored_type = self._definitions.get((EXCHANGE, name), {}).get("type", exchange_type)
        existing = self._nodes.exchanges.get(name)
        if existing is not None and (name in self._replaced or name not in self._nodes.config.exchanges):
            stored_type = existing.type  # it may be a non-durable one, which another subscription has brought back
        if not stored.get("exchange_deleted") and stored_type == exchange_type:
            return self._exchange(name, exchange_type)
        exchange = Exchange(name, exchange_type, ExchangeSettings(), self._nodes.exchanges)
        exchange.deleted = True
        return exchange

    def _restore_bindings(self) -> None:
        before, now = set(map(tuple, self._applied_bindings)), set(map(tuple, self._catalog.configured_bindings))
        replaced = {f"{EXCHANGE}:{name}" for name in self._replaced}  # format 1 still lists their configured bindings
        before = {binding for binding in before if replaced.isdisjoint((f"{EXCHANGE}:{binding[0]}", binding[1]))}
        edited = {binding[:3] for binding in before ^ now}
        changes = {exchange.name: exchange.changes() for exchange in self._nodes.exchanges}
        for exchange_name, target, key, _ in before & now:
            kind, _, name = target.partition(":")
            node = self._node(target)
            if (
                node is not None
                and (EXCHANGE, exchange_name) in self._definitions
                and (kind, name) in self._definitions
            ):
                changes[exchange_name].unbind(node, key)  # bound again below, unless it was removed at run time
        for exchange_name, target, key, arguments, is_filtered in self._stored_bindings():
            node = self._node(target)
            if node is None or (exchange_name, target, key) in edited:
                continue
            subscription = self._nodes.subscriptions.of(node) if isinstance(node, Queue) else None
            accepts = None
            if subscription is not None and subscription.spec.exchange is self._nodes.exchanges.get(exchange_name):
                if is_filtered is None:  # format 1 does not say
                    normalise = subscription.spec.exchange.normalise_key
                    is_filtered = any(normalise(binding.key) == key for binding in subscription.spec.bindings)
                accepts = subscription.filter if is_filtered else None
            elif is_filtered:
                continue  # its subscription moved to another exchange during a freeze that the stop cut short
            elif (EXCHANGE, exchange_name) not in self._definitions:
                continue
            changes[exchange_name].bind(node, key, accepts, _from_hex(arguments), replace=True, displace=False)
        for change_set in changes.values():
            change_set.commit()

    def _stored_bindings(self) -> Iterator[tuple[str, str, str, str | None, bool | None]]:
        """Yield the exchange, target, key and arguments of each binding, and whether a subscription filters it."""
        for name, bindings in self._of_kind(BINDING_LIST).items():
            exchange_name, target = json.loads(name)
            for key, arguments in bindings:
                yield exchange_name, target, key, arguments, None
        for name, value in self._of_kind(BINDING).items():
            exchange_name, target, key = json.loads(name)
            yield exchange_name, target, key, value["arguments"], value["filtered"]

    def _node(self, target: str) -> Queue | Exchange | None:
        kind, _, name = target.partition(":")
        return self._nodes.queues.get(name) if kind == QUEUE else self._nodes.exchanges.get(name)

    def _restore_messages(self) -> None:
        queues = {
            queue.id: queue for queue in self._nodes.queues.values() if isinstance(queue, StoredQueue) and queue.id
        }
        for queue_id, records in groupby(self._without_saved_moves(), attrgetter("queue")):
            if queue_id in queues:
                self._restore_records(queues.pop(queue_id), records)
                continue
            for record in records:  # the queue was deleted while these were being written
                self._body(record)
                self._journal.write(record[:3], None)
        for queue in queues.values():
            self._restore_records(queue, ())
        garbage = [body_id for body_ids in self._of_kind(GARBAGE).values() for body_id in body_ids]
        for body_id in garbage:
            self._journal.write((body_id, 0, 0), None)  # there is no such record, but this deletes an unused body
        self._journal.last_body_id = max(max(self._bodies, default=0), max(garbage, default=0))
        for body_id, queue_id, position in self._definitions.get((BROKER, DELIVERED_MOVES), ()):
            if body_id in self._bodies:
                self._journal.moves.delivered.add((body_id, queue_id, position))

    def _without_saved_moves(self) -> Iterator[MessageRecord]:
        """Yield the records, except the origins of saved moves. Those moves are repeated instead."""
        saved_moves = self._catalog.saved_moves
        for record in self._messages:
            if saved_moves.is_origin(record):
                saved_moves.repeat(record, self._body(record))
            else:
                yield record

    def _restore_records(self, queue: StoredQueue, records: Iterable[MessageRecord]) -> None:
        mark = self._definitions.get((DELIVERED, queue.name), 0)
        redirect = self._definitions.get((QUEUE, queue.name), {}).get("redirect")
        drops_head = queue.drops_head
        for record in records:
            if redirect and queue.peer is None and record.position > redirect["position"]:
                self._redirects.divert(queue, self._nodes.queues[redirect["peer"]])
            queue.drops_head = False  # loading never discards, even if the limit has been lowered
            rejected = queue.restore(record, self._body(record), maybe_delivered=record.position <= mark)
            if rejected is not None:
                reason = rejection_reason(record, queue.settings.max_delivery_attempts)
                self._settlement.mark_dead(queue, rejected, reason, record.error)
        queue.drops_head = drops_head
        queue.finish_overflow(self._definitions.get((OVERFLOW, queue.name)))
        if redirect and queue.peer is None:
            self._redirects.divert(queue, self._nodes.queues[redirect["peer"]])

    def _body(self, record: MessageRecord) -> Body:
        body = self._bodies.get(record.body)
        if body is None:
            body = self._bodies[record.body] = Body(record.body, record.size)
        return body


def _from_hex(encoded: str | None) -> Any:
    return None if encoded is None else decode(bytes.fromhex(encoded))[0]
