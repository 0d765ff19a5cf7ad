"""The parts of a connection and a connection factory that both APIs share."""

from __future__ import annotations

import ssl
import warnings
from typing import TYPE_CHECKING, Any, Unpack

from jmsish._api.environment import parse_url_or_default, read_default_url
from jmsish._api.listeners import EventListener, ExceptionListener, check_listener
from jmsish._api.metadata import ConnectionMetaData
from jmsish.client.connection import ClientConnection
from jmsish.client.login.handshake import check_client_id
from jmsish.errors import IllegalStateError
from jmsish.options import ConnectionTarget, OptionKeywords, parse_url
from jmsish.options.keywords import Password

if TYPE_CHECKING:  # the threaded API must not import asyncio
    from jmsish.drivers.client.aio import LoopDriver
    from jmsish.drivers.client.threaded import ThreadedDriver


class BaseConnection:
    """The non-blocking part of a connection."""

    _core: ClientConnection
    _driver: ThreadedDriver | LoopDriver

    def _check_listener(self, listener: object) -> None:
        check_listener(listener)

    def _require_handshake(self) -> None:
        raise NotImplementedError

    @property
    def metadata(self) -> ConnectionMetaData:
        """Information about this library and the broker.

        With ``jmsish.aio``, a connection from a factory raises ``IllegalStateError`` here until it has been used.
        """
        self._require_handshake()
        return ConnectionMetaData(self._core)

    @property
    def client_id(self) -> str | None:
        """The client ID, which is also the AMQP container ID, or None if none was set.

        It can be set once, on a connection from a factory, before the connection is used (JMS 3.1, 6.1.2).

        Raises:
            IllegalStateError: The ID is already set, or the connection has been used.
            InvalidClientIDError: The ID is empty. If another connection has the ID, the first use raises this error.
        """
        return self._core.client_id

    @client_id.setter
    def client_id(self, client_id: str) -> None:
        given: object = client_id
        if given is not None and not isinstance(given, str):
            check_client_id(client_id)  # within the step, its TypeError would count as an interrupt
        self._driver.call(self._core.set_client_id, client_id)

    @property
    def engine(self) -> str:
        """The AMQP engine in use: ``"native"`` or ``"proton"``."""
        return self._core.engine.backend.name

    @property
    def exception_listener(self) -> ExceptionListener | None:
        """A function that receives errors that no call raises or that stop a message listener; or None."""
        return self._core.notifier.exception_listener

    @exception_listener.setter
    def exception_listener(self, listener: ExceptionListener | None) -> None:
        self._check_listener(listener)
        if self._core.closed:
            raise IllegalStateError("the connection is closed")
        self._core.notifier.exception_listener = listener

    @property
    def event_listener(self) -> EventListener | None:
        """A function that receives the :mod:`jmsish.events` of a reconnecting connection, or None.

        It runs in the same thread or task as the exception listener. A final failure goes to the exception listener.
        """
        return self._core.notifier.event_listener

    @event_listener.setter
    def event_listener(self, listener: EventListener | None) -> None:
        self._check_listener(listener)
        if self._core.closed:
            raise IllegalStateError("the connection is closed")
        self._core.notifier.event_listener = listener

    @property
    def is_started(self) -> bool:
        """Whether the connection is delivering messages to its consumers."""
        return self._core.started and not self.is_closed

    @property
    def is_closed(self) -> bool:
        """Whether the connection was closed, by the application or by a failure."""
        return self._core.closed or self._core.failure is not None

    def __del__(self) -> None:
        driver = getattr(self, "_driver", None)
        if driver is not None and driver.abandon():
            text = f"connection to {self._core.peer} dropped without close()"
            warnings.warn(text, ResourceWarning, stacklevel=2, source=self)

    def __repr__(self) -> str:
        state = "closed" if self.is_closed else "started" if self._core.started else "stopped"
        return f"<Connection to {self._core.peer} {state}>"


class BaseConnectionFactory:
    """Stores connection arguments. The attribute names are part of the pickle format."""

    def __init__(
        self,
        url: str | None = None,
        *,
        username: str | None = None,
        password: Password | None = None,
        client_id: str | None = None,
        ssl_context: ssl.SSLContext | None = None,
        **options: Unpack[OptionKeywords],
    ) -> None:
        self._given: dict[str, Any] = {"username": username, "password": password, "client_id": client_id, **options}
        self._ssl_context = ssl_context
        parse_url_or_default(url, **self._given)
        # The variable is read once, so that all of a factory's connections go to the same broker.
        self._url = read_default_url() if url is None else url

    def _target(self, username: str | None, password: Password | None) -> ConnectionTarget:
        credentials: dict[str, Any] = {} if username is None else {"username": username, "password": password}
        return parse_url(self._url, **self._given | credentials)
