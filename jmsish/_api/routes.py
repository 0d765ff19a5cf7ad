"""When to ask Artemis whether it would deliver a delayed copy or a dead letter, and what follows. No I/O.

``jmsish.client.vendors.artemis.routes`` answers the question. A copy that would be discarded is not sent, so its
message stays. Without evidence either way, the copy is sent, with one warning.
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod

from jmsish.client.connection import ClientConnection
from jmsish.client.operations import Procedure
from jmsish.client.vendors.artemis.routes import UNKNOWN, Verdict, check_route
from jmsish.destination import Destination
from jmsish.errors import InvalidDestinationError
from jmsish.message import Message
from jmsish.message.headers import read_destination

_NOT_PLAIN = ("::", "#", "*")
"""A qualified name includes the address, and a wildcard is the address of the queue that Artemis creates for it."""


class Route(ABC):
    """What is known about the sends to one queue."""

    _asker = "the worker"
    _log = logging.getLogger("jmsish.app")

    def __init__(self, queue: Destination) -> None:
        self._queue = queue
        self._is_plain = not queue.is_topic and not any(mark in queue.name for mark in _NOT_PLAIN)
        self._has_asked = False
        self._verdict = UNKNOWN
        self._should_warn = True

    @abstractmethod
    def must_ask(self, message: Message) -> bool:
        """Return whether ``ask`` and ``record`` must precede ``check``."""

    @abstractmethod
    def ask(self, connection: ClientConnection) -> Procedure[Verdict]: ...

    @abstractmethod
    def check(self, message: Message) -> None:
        """Raise ``InvalidDestinationError`` if a message's copy must not be sent."""

    def record(self, verdict: Verdict) -> None:
        """Keep a verdict. A question that gets no answer does not undo an earlier answer."""
        self._has_asked = True
        if verdict.is_known:
            self._verdict = verdict

    def _refuse(self, reason: str, cure: str) -> InvalidDestinationError:
        verb = "would" if self._verdict.is_known else "may"
        text = f"Artemis {verb} discard a message for {self._queue}, because {reason}: {cure}"
        return InvalidDestinationError(text, scope="link")

    def _warn_once(self, copies: str, cure: str) -> None:
        if self._should_warn:
            self._should_warn = False
            text = (
                "cannot tell whether Artemis delivers the %s for %s, and it discards what it cannot route: %s, set "
                "send-to-dla-on-no-route on the broker, or grant 'manage' so that %s can ask"
            )
            self._log.warning(text, copies, self._queue, cure, self._asker)


class RetryRoute(Route):
    """The way back to the queue from which a listener gets its delayed copies. The worker asks at most once."""

    def __init__(self, queue: Destination, source: Destination) -> None:
        super().__init__(queue)
        self._is_source = queue == source

    def must_ask(self, message: Message) -> bool:
        return not self._has_asked and self._is_in_doubt(message)

    def ask(self, connection: ClientConnection) -> Procedure[Verdict]:
        return check_route(connection, self._queue, may_probe=True)

    def check(self, message: Message) -> None:
        if not self._is_in_doubt(message):
            return
        is_known, reason, alternative = self._verdict
        # A subscription's messages were not sent to its retry queue, so their address is no evidence.
        address = _read_address(message) if self._is_source else None
        if reason is not None:
            raise self._refuse(reason, self._name_cure(alternative))
        if not is_known and address is not None:
            reason = f"the message was sent to {address!r}, which may be that queue's address"
            raise self._refuse(reason, f"grant 'manage' so that the worker can ask, or {self._name_cure(None)}")
        if not is_known:
            self._warn_once("retries", self._name_cure(None))

    def _is_in_doubt(self, message: Message) -> bool:
        """Return False if the queue's name is sure to lead to the queue, as when the message was sent to that name."""
        return self._is_plain and _read_address(message) != self._queue.name

    def _name_cure(self, alternative: Destination | None) -> str:
        if not self._is_source:
            return "use retry='hold', or give the queue the address of its name"
        name = f"ADDRESS::{self._queue.name}" if alternative is None else alternative.name
        return f"use retry='hold' or, unless the queue has a wildcard address, listen to {name!r}"


class DeadLetterRoute(Route):
    """The way to a listener's dead-letter queue. While a message pauses, each try asks whether the way is mended."""

    _parameter = "dead_letter"

    def __init__(self, queue: Destination, is_default: bool) -> None:
        super().__init__(queue)
        # A worker needs no 'manage', so one that leaves the name to us must not be warned.
        self._should_warn = not is_default

    def must_ask(self, message: Message) -> bool:
        return not self._has_asked or self._verdict.discard_reason is not None

    def ask(self, connection: ClientConnection) -> Procedure[Verdict]:
        return check_route(connection, self._queue, may_probe=self._is_plain)

    def check(self, message: Message) -> None:
        is_known, reason, alternative = self._verdict
        if reason is not None and alternative is not None and not alternative.is_topic:
            raise self._refuse(reason, f"pass {self._parameter}={alternative.name!r}")
        if reason is not None:
            raise self._refuse(reason, f"pass an ordinary queue as {self._parameter}")
        if not is_known:
            self._warn_once("dead letters", "make sure that this is an anycast queue on the address that you name")


class ConsumerRoute(DeadLetterRoute):
    """The way to the queue of ``MessageConsumer.dead_letter``."""

    _asker = "the client"
    _log = logging.getLogger("jmsish.client")
    _parameter = "destination"


def _read_address(message: Message) -> str | None:
    """Return the address in a received message's ``to`` field, which a sender outside JMS may omit."""
    if message._source is None:
        return None
    destination = read_destination(message._source, None, message._prefixes)
    return None if destination is None else destination.name.partition("::")[0]
