"""The two ends of the control link between neighbours, on which each tells the other what it can reach (R3).

What routers tell each other over their control link: numbered changes, the first of which is everything (R3).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from jmsish.broker.router.routing_table import ADDRESS, BETWEEN, CONNECTOR, HOPS_LIMIT, JOIN, PREFIX, ROUTER
from jmsish.codec import DecodeError, decode, encode
from jmsish.codec.conditions import MESSAGE_SIZE_EXCEEDED
from jmsish.codec.transactions import AmqpError, Source, Target
from jmsish.types import Described, UInt

if TYPE_CHECKING:
    from jmsish.broker.router.connection import RouterConnection
    from jmsish.engine.native.delivery import Delivery
    from jmsish.engine.native.link import Link
    from jmsish.engine.native.session import EngineSession


CONTROL: Final = "$router"
"""The address of a router's control link."""

_AMQP_VALUE: Final = b"\x00\x53\x77"
UPDATE_KEYS: Final = 250
"""So many keys are in one message."""
UPDATE_LIMIT: Final = 1 << 20
"""Octets of a message that a neighbour may send."""
KEY_LIMIT: Final = 2048
"""Octets of a key: an address, or the prefix of a link route with what it leads to."""
KEYS_LIMIT: Final = 1_000_000
EDGE_KEYS_LIMIT: Final = 10_000
"""What one neighbour may tell in all: an interior for many behind it, an edge for its own clients. It is so much less
that no edge can make its interior tell others more than they bear."""
KINDS: Final = (ADDRESS, PREFIX, CONNECTOR, ROUTER, JOIN)


@dataclass(frozen=True, slots=True)
class Update:
    """One message: what can be reached now with the number of hops, and what cannot any more."""

    number: int
    add: Mapping[str, int]
    remove: Sequence[str]


def encode_update(update: Update) -> bytes:
    """The message, a single amqp-value section."""
    add = {key: UInt(hops) for key, hops in update.add.items()}
    return _AMQP_VALUE + encode({"number": UInt(update.number), "add": add, "remove": list(update.remove)})


def decode_update(payload: bytes) -> Update:
    """The update in a message; DecodeError where it is none."""
    section, end = decode(payload, 0)
    if end != len(payload) or not isinstance(section, Described) or section.descriptor != 0x77:
        raise DecodeError("an update is a single amqp-value section", 0)
    body = section.value
    if not isinstance(body, dict):
        raise DecodeError("an update is a map", 0)
    number, add, remove = body.get("number"), body.get("add"), body.get("remove")
    if not isinstance(number, int) or not isinstance(add, dict) or not isinstance(remove, list):
        raise DecodeError("an update has a number, a map of what is new and a list of what is gone", 0)
    for key, hops in add.items():
        if not _is_key(key) or isinstance(hops, bool) or not isinstance(hops, int) or not 0 <= hops < HOPS_LIMIT:
            raise DecodeError(f"{key!r}: {hops!r} is not a key with its hops", 0)
    for key in remove:
        if not _is_key(key):
            raise DecodeError(f"{key!r} is not a key", 0)
    return Update(
        int(number),
        {str(key): int(hops) for key, hops in add.items() if key[0] in KINDS},  # what later ones tell is not for us
        [str(key) for key in remove if key[0] in KINDS],
    )


def _is_key(key: object) -> bool:
    return isinstance(key, str) and 1 < len(key) <= KEY_LIMIT and len(key.encode("utf-8", "replace")) <= KEY_LIMIT


def edge_fault(update: Update, router: str) -> str | None:
    """What an edge may not tell. It is not trusted: nobody is behind it, and it answers for itself alone."""
    for key, hops in update.add.items():
        kind, rest = key[0], key[1:]
        home = rest.rpartition(BETWEEN)[2].partition("/")[0]
        if hops:
            return f"{rest!r} is not {hops} hops behind an edge, for nothing is behind one"
        if kind == JOIN or (kind == ROUTER and rest != router) or (kind in (PREFIX, CONNECTOR) and home != router):
            return f"an edge answers for itself alone, and not for {rest!r}"
    return None


CREDIT = 100


class Teller:
    """Our end: what we tell, numbered from zero, the first time everything."""

    __slots__ = ("_number", "connection", "link")

    def __init__(self, connection: RouterConnection, session: EngineSession) -> None:
        self.connection = connection
        self._number = 0
        router = connection.node.router
        self.link = session.sender(f"router:{router}", source=Source(address=CONTROL), target=Target(address=CONTROL))
        self.link.context = self
        connection.touched()

    def tell(self) -> None:
        """Send what has changed, as far as the neighbour lets us."""
        reach = self.connection.node.reach
        while self.link.credit > 0 and (reach.has_news(self.connection) or not self._number):
            if self.connection.is_full:
                self.connection.stall(self.tell)
                return
            add, remove = reach.take_news(self.connection, UPDATE_KEYS)
            if add or remove or not self._number:
                self.link.send(encode_update(Update(self._number, add, remove)), settled=True)
                self._number += 1
                self.connection.touched()

    def attached(self) -> None:
        """The neighbour has answered."""

    def flowed(self) -> None:
        self.tell()

    def detached(self, closed: bool, error: AmqpError | None = None) -> None:
        self.connection.refuse("the control link was detached")

    def lost(self) -> None:
        """The session is gone, and the connection with it."""


class Listener:
    """The neighbour's end: what it tells."""

    __slots__ = ("_number", "connection", "link", "over")

    def __init__(self, connection: RouterConnection, link: Link) -> None:
        self.connection = connection
        self.link = link
        self.over = False
        self._number = 0
        link.attach(max_message_size=UPDATE_LIMIT)  # however small the messages of clients have to be
        link.flow(CREDIT)

    def delivered(self, delivery: Delivery) -> None:
        """A message of the neighbour; what makes no sense ends the connection, which begins anew with everything."""
        try:
            update = decode_update(delivery.payload)
        except (DecodeError, ValueError) as error:
            self.connection.refuse(f"an update that cannot be read: {error}", "amqp:decode-error")
            return
        if update.number != self._number:
            self.connection.refuse(
                f"the update {update.number} where {self._number} was expected", "amqp:invalid-field"
            )
            return
        self._number += 1
        if self.link.credit < CREDIT // 2:
            self.link.flow(CREDIT)
        self.connection.learn(update)

    def too_large(self) -> None:
        """An update is larger than any that a router makes."""
        self.connection.refuse(f"an update of more than {UPDATE_LIMIT} octets", MESSAGE_SIZE_EXCEEDED)

    def detached(self, closed: bool, error: AmqpError | None = None) -> None:
        self.connection.refuse("the control link was detached")

    def lost(self) -> None:
        self.over = True
