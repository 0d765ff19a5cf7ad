"""What the client's state objects may use of their owners, which they therefore need not import."""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable
from typing import Protocol

from jmsish.client.operations import CallbackQueue, Procedure, ReconnectWaiter
from jmsish.client.traits import Traits
from jmsish.destination import Destination, Prefixes
from jmsish.engine.connection import Engine
from jmsish.engine.delivery import Delivery
from jmsish.errors import JMSError
from jmsish.options import ConnectionOptions
from jmsish.profiles import Profile


class Reporter(Protocol):
    """The part of `Notifier` that needs no connection."""

    def report(self, error: JMSError) -> None: ...

    def warn_once(self, text: str, *arguments: object) -> None: ...


class ConnectionContext(Protocol):
    """Connection state and services, without access to sessions. `ClientConnection` documents the members.

    The engine, options, profile, vendor and peer change on reconnect, so components must not cache them.
    """

    engine: Engine
    options: ConnectionOptions
    profile: Profile
    behind_router: bool
    prefixes: Prefixes
    peer: str
    client_id: str | None
    now: float
    clock_offset: float
    offline: bool
    closed: bool
    failure: JMSError | None
    calls: CallbackQueue

    @property
    def notifier(self) -> Reporter: ...

    @property
    def vendor(self) -> Traits: ...

    @property
    def is_direct(self) -> bool: ...

    @property
    def has_failed_to_reconnect(self) -> bool: ...

    def check(self) -> None: ...

    def interpret_refusal(self, delivery: Delivery, outcome: object) -> object: ...

    def unique_name(self, label: str) -> str: ...

    def request_deadline(self, at_most: float | None = None) -> float | None: ...

    def close_deadline(self) -> float | None: ...

    def wall_milliseconds(self) -> int: ...

    def has_passed(self, deadline: float | None) -> bool: ...

    def open(self) -> Procedure[None]: ...

    def wait_online(self, deadline: float | None = None, waiter: ReconnectWaiter | None = None) -> Procedure[None]: ...


class CreditGranter(Protocol):
    """An object that tops up a link's credit; see `ClientConnection.needs_credit`."""

    def replenish(self) -> None: ...


class Credit(CreditGranter, Protocol):
    """The members of `ConsumerCredit` that the schedule of listeners uses."""

    @property
    def is_paused(self) -> bool: ...


class SourceReader(Protocol):
    """The members of `ClientConsumer` that matter when several consumers take turns in a session."""

    destination: Destination
    source_key: Hashable
    buffer: deque[Delivery]
    browsing: bool
    listening: bool
    closing: bool
    failure: JMSError | None

    @property
    def credit(self) -> Credit: ...
