"""Control links, on which neighbours exchange numbered route updates: first the whole table, then changes.

Neighbours are directly connected routers. An update adds and removes *keys*, each of which names something reachable,
such as an address or a router (see `routing_table`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from jmsish.broker.router.routing_table import ADDRESS, CONNECTOR, HOPS_LIMIT, JOIN, PREFIX, ROUTER, SEPARATOR
from jmsish.codec import DecodeError, decode, encode
from jmsish.codec.conditions import MESSAGE_SIZE_EXCEEDED
from jmsish.codec.states import AmqpError
from jmsish.codec.termini import Source, Target
from jmsish.types import Described, UInt
lazy from jmsish.broker.router.interfaces import RouterLinkHost
lazy from jmsish.engine.delivery import Delivery
lazy from jmsish.engine.link import ReceiverLink
lazy from jmsish.engine.session import EngineSession

CONTROL: Final = "$router"
"""The address of a router's control link."""

_AMQP_VALUE: Final = b"\x00\x53\x77"
UPDATE_KEYS: Final = 250
"""Maximum number of keys per update."""
UPDATE_LIMIT: Final = 1 << 20
"""Maximum size of a received update, in bytes."""
KEY_LIMIT: Final = 2048
"""Maximum size of a key, in bytes."""
KEYS_LIMIT: Final = 1_000_000
"""Maximum number of keys that an interior router may advertise to this router."""
EDGE_KEYS_LIMIT: Final = 10_000
"""Maximum number of keys that an edge router may advertise to this router.

An interior router passes the keys of its edge routers on to its other neighbours. This limit is far below `KEYS_LIMIT`,
so that a single edge router cannot make it exceed `KEYS_LIMIT` there.
"""
KEY_TYPES: Final = (ADDRESS, PREFIX, CONNECTOR, ROUTER, JOIN)


@dataclass(frozen=True, slots=True)
class Update:
    """A route update: reachable keys with their hop counts, and keys that are no longer reachable."""

    number: int
    add: Mapping[str, int]
    remove: Sequence[str]


def encode_update(update: Update) -> bytes:
    """Encode an update as a message with a single amqp-value section."""
    add = {key: UInt(hops) for key, hops in update.add.items()}
    return _AMQP_VALUE + encode({"number": UInt(update.number), "add": add, "remove": list(update.remove)})


def decode_update(payload: bytes) -> Update:
    """Decode an update, raising DecodeError if it is malformed."""
    section, end = decode(payload, 0)
    if end != len(payload) or not isinstance(section, Described) or section.descriptor != 0x77:
        raise DecodeError("expected a single amqp-value section", 0)
    body = section.value
    if not isinstance(body, dict):
        raise DecodeError("expected a map", 0)
    number, add, remove = body.get("number"), body.get("add"), body.get("remove")
    if not isinstance(number, int) or not isinstance(add, dict) or not isinstance(remove, list):
        raise DecodeError("expected an integer 'number', a map 'add' and a list 'remove'", 0)
    for key, hops in add.items():
        if not _is_key(key) or isinstance(hops, bool) or not isinstance(hops, int) or not 0 <= hops < HOPS_LIMIT:
            raise DecodeError(f"invalid key or hop count: {key!r}: {hops!r}", 0)
    for key in remove:
        if not _is_key(key):
            raise DecodeError(f"invalid key: {key!r}", 0)
    # Ignore unknown key types, which a later version of jmsish may send.
    known = {str(key): int(hops) for key, hops in add.items() if key[0] in KEY_TYPES}
    return Update(int(number), known, [str(key) for key in remove if key[0] in KEY_TYPES])


def _is_key(key: object) -> bool:
    return isinstance(key, str) and 1 < len(key) <= KEY_LIMIT and len(key.encode("utf-8", "replace")) <= KEY_LIMIT


def validate_edge_update(update: Update, router: str) -> str | None:
    """Return why an update from an edge router is invalid, or None. An edge may advertise only its own keys."""
    for key, hops in update.add.items():
        kind, rest = key[0], key[1:]
        broker_id = rest.rpartition(SEPARATOR)[2].partition("/")[0]
        if hops:
            return f"edge router advertised {rest!r} at {hops} hops; expected 0"
        if kind == JOIN or (kind == ROUTER and rest != router) or (kind in (PREFIX, CONNECTOR) and broker_id != router):
            return f"edge router advertised {rest!r}, which belongs to another router"
    return None


CREDIT = 100


class ControlSender:
    """Sends route updates to one neighbour, numbered from zero."""

    __slots__ = ("_number", "connection", "link")

    def __init__(self, connection: RouterLinkHost, session: EngineSession) -> None:
        self.connection = connection
        self._number = 0
        router = connection.node.router_id
        self.link = session.sender(f"router:{router}", source=Source(address=CONTROL), target=Target(address=CONTROL))
        self.link.context = self
        connection.schedule_output()

    def send_updates(self) -> None:
        """Send pending changes while there is credit and buffer space."""
        table = self.connection.node.routing_table
        while self.link.credit > 0 and (table.has_changes(self.connection) or not self._number):
            if self.connection.is_full:
                self.connection.after_output(self.send_updates)
                return
            add, remove = table.take_changes(self.connection, UPDATE_KEYS)
            if add or remove or not self._number:
                self.link.send(encode_update(Update(self._number, add, remove)), settled=True)
                self._number += 1
                self.connection.schedule_output()

    def attached(self) -> None:
        """Do nothing: updates are sent when credit arrives."""

    def flowed(self) -> None:
        self.send_updates()

    def detached(self, closed: bool, error: AmqpError | None = None) -> None:
        self.connection.reject("the control link was detached")

    def lost(self) -> None:
        """Do nothing: the connection removes the neighbour's routes."""


class ControlReceiver:
    """Receives route updates from one neighbour."""

    __slots__ = ("_number", "_on_update", "connection", "link", "ended")

    def __init__(self, connection: RouterLinkHost, link: ReceiverLink, on_update: Callable[[Update], None]) -> None:
        self._on_update = on_update
        self.connection = connection
        self.link = link
        self.ended = False
        self._number = 0
        link.attach(max_message_size=UPDATE_LIMIT)  # Independent of the size limit for clients.
        link.flow(CREDIT)

    def delivered(self, delivery: Delivery) -> None:
        """Apply an update. An invalid one closes the connection; the next connection starts with the whole table."""
        try:
            update = decode_update(delivery.payload)
        except (DecodeError, ValueError) as error:
            self.connection.reject(f"cannot decode route update: {error}", "amqp:decode-error")
            return
        if update.number != self._number:
            self.connection.reject(
                f"received route update {update.number}, expected {self._number}", "amqp:invalid-field"
            )
            return
        self._number += 1
        if self.link.credit < CREDIT // 2:
            self.link.flow(CREDIT)
        self._on_update(update)

    def too_large(self) -> None:
        self.connection.reject(f"route update exceeds {UPDATE_LIMIT} bytes", MESSAGE_SIZE_EXCEEDED)

    def detached(self, closed: bool, error: AmqpError | None = None) -> None:
        self.connection.reject("the control link was detached")

    def lost(self) -> None:
        self.ended = True
