"""Gives the broker's exchanges and bindings RabbitMQ's rules, for the emulated ``/management`` node.

A method for a request returns the status and the body of the response.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final
from urllib.parse import quote

from jmsish.broker.common.header_match import X_MATCH
from jmsish.broker.config.bindings import HEADERS, TYPES
from jmsish.broker.config.settings import ExchangeSettings
from jmsish.broker.emulation.nodes import EmulatedNodes
from jmsish.broker.exchanges.bindings import target_id
from jmsish.broker.exchanges.exchange import Exchange
from jmsish.broker.exchanges.gates import GateClosed

_DURABLE: Final = ExchangeSettings(durable=True)
_RESERVED: Final = "amq."
_REQUEST: Final = "x-jmsish-request"
"""The argument in which a binding of a headers exchange keeps the key and arguments that the client gave."""


class RabbitMQExchanges:
    """Declares and deletes the exchanges and bindings of one broker."""

    def __init__(self, nodes: EmulatedNodes) -> None:
        self._nodes = nodes
        self._missing_alternates: dict[Exchange, str] = {}
        """RabbitMQ lets an exchange name an alternate that does not exist. These names are not stored."""
        self._transient: set[Exchange] = set()
        """The exchanges that a client has declared as not durable."""

    def find(self, name: str) -> Exchange | None:
        """Return an exchange. The broker lacks RabbitMQ's ``amq.headers`` until its first use."""
        exchange = self._nodes.exchanges.get(name)
        if exchange is None and name == "amq.headers":
            return self._nodes.exchanges.create(name, HEADERS, _DURABLE)
        return exchange

    def declare(self, name: str, body: Mapping[str, Any]) -> tuple[str, Any]:
        exchange_type = body.get("type", "direct")
        alternate = body.get("arguments", {}).get("alternate-exchange")
        if body.get("durable", True) is None:
            return "400", "bad exchange property: durable is null"
        durable = bool(body.get("durable", True))
        if exchange_type not in TYPES or body.get("auto_delete") or body.get("internal"):
            raise self._nodes.emulation.unsupported(f"the exchange settings {body}")
        if (existing := self.find(name)) is not None:
            return self._compare(existing, exchange_type, durable, alternate)
        if not name or name.startswith(_RESERVED):
            return _refuse_reserved(name)
        exchange = self._nodes.exchanges.create(name, exchange_type, ExchangeSettings(durable=durable))
        if not durable:
            self._transient.add(exchange)
        if alternate is not None:
            self._missing_alternates[exchange] = str(alternate)
        self._link_alternates()
        return "204", None

    def _compare(self, exchange: Exchange, exchange_type: str, durable: bool, alternate: object) -> tuple[str, Any]:
        current_alternate = self._missing_alternates.get(exchange, exchange.settings.alternate)
        # The bundled broker's own exchanges are not durable without a store, and stand in for both kinds.
        current_durable = exchange.settings.durable or (durable and exchange not in self._transient)
        settings = {
            "type": (exchange_type, exchange.type),
            "durable": (str(durable).lower(), str(current_durable).lower()),
            "alternate-exchange": (alternate, current_alternate),
        }
        for setting, (received, current) in settings.items():
            if received != current:
                subject = f"inequivalent arg {setting!r} for exchange {exchange.name!r} in vhost '/'"
                return "409", f"{subject}: received {received!r} but current is {current!r}"
        return "204", None

    def _link_alternates(self) -> None:
        for exchange, name in list(self._missing_alternates.items()):
            if exchange.deleted:
                del self._missing_alternates[exchange]
            elif self.find(name) not in (None, exchange):
                exchange.apply_settings(replace(exchange.settings, alternate=name))
                del self._missing_alternates[exchange]

    def delete(self, name: str) -> tuple[str, Any]:
        if name.startswith(_RESERVED):
            return _refuse_reserved(name)
        if (exchange := self.find(name)) is not None:
            self._missing_alternates |= dict.fromkeys(exchange.alternate_of, name)
            self._transient.discard(exchange)
            self._nodes.delete_exchange(exchange)
        return "204", None

    def bind(self, body: Mapping[str, Any]) -> tuple[str, Any]:
        source, name, key = body["source"], body["destination_queue"], body["binding_key"]
        arguments = dict(body.get("arguments") or {})
        if (exchange := self.find(source)) is None:
            return "400", f"no exchange {source!r} in vhost '/'"
        if (queue := self._nodes.queues.get(name)) is None:
            return "400", f"no queue {name!r} in vhost '/'"
        criteria = None
        if exchange.type == HEADERS:
            criteria = {**self._read_criteria(arguments), _REQUEST: [key, arguments]}
            # The broker tells a queue's bindings apart only by their keys, which a headers exchange does not route by.
            key = repr((key, sorted(arguments.items())))
        elif arguments and body.get("strict"):
            raise self._nodes.emulation.unsupported(f"binding arguments on a {exchange.type} exchange")
        try:
            exchange.bind(queue, key, arguments=criteria)
        except GateClosed:
            return _refuse_frozen(source)
        return "204", None

    def _read_criteria(self, arguments: Mapping[str, Any]) -> dict[str, Any]:
        mode = arguments.get(X_MATCH, "all")
        if mode in ("all-with-x", "any-with-x"):
            raise self._nodes.emulation.unsupported(f"{X_MATCH}={mode}")
        if mode not in ("all", "any"):
            raise ValueError(f"Invalid x-match field value {mode!r}; expected all, any, all-with-x, or any-with-x")
        headers = {name: value for name, value in arguments.items() if not name.startswith("x-")}
        # The broker would ignore such a header, whereas RabbitMQ compares it.
        if any(name.startswith("X-") for name in headers):
            raise self._nodes.emulation.unsupported("matching a header whose name begins with 'X-'")
        return {**headers, X_MATCH: mode}

    def list_bindings(self, name: str, source: str, key: str) -> tuple[str, Any]:
        """List a queue's bindings with one key. The ``location`` of each is the path of the request that removes it."""
        exchange, queue = self.find(source), self._nodes.queues.get(name)
        if exchange is None or queue is None:
            return "200", []
        found = []
        for active in exchange.table.for_target(target_id(queue)):
            own_key, own_arguments = active.binding.key, active.binding.arguments or {}
            given_key, arguments = own_arguments.get(_REQUEST, (own_key, own_arguments))
            if given_key == exchange.normalise_key(key):
                location = "/bindings/" + "/".join(quote(part, safe="") for part in (name, source, own_key))
                binding = {"source": source, "destination_queue": name, "binding_key": key}
                found.append({**binding, "arguments": arguments, "location": location})
        return "200", found

    def unbind(self, name: str, source: str, own_key: str) -> tuple[str, Any]:
        exchange, queue = self.find(source), self._nodes.queues.get(name)
        if exchange is not None and queue is not None:
            try:
                exchange.unbind(queue, own_key)
            except GateClosed:
                return _refuse_frozen(source)
        return "204", None


def _refuse_reserved(name: str) -> tuple[str, str]:
    return "403", f"exchange {name!r} in vhost '/' starts with reserved prefix {_RESERVED!r}"


def _refuse_frozen(name: str) -> tuple[str, str]:
    return "503", f"the exchange {name!r} is frozen"
