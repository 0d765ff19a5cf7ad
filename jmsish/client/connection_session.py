"""The internal AMQP session for connection-wide work: temporary destinations, unsubscribing and tokens."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from typing import Final

from jmsish.client.errors import error_from_peer
from jmsish.client.interfaces import ConnectionContext
from jmsish.client.operations import Procedure, StepFuture, complete, fail
from jmsish.codec.states import AmqpError
from jmsish.engine.link import Link
from jmsish.engine.session import EngineSession
from jmsish.errors import IllegalStateError, InvalidDestinationError, JMSError


class ConnectionSession:
    """An internal AMQP session that is begun on first use. If the broker ends it, the next use begins another."""

    def __init__(self, connection: ConnectionContext, on_failed: Callable[[], None]) -> None:
        self.connection = connection
        self.begun: Future[None] = StepFuture()
        self.links: set[ControlLink] = set()
        self._on_failed = on_failed
        self._engine_session: EngineSession | None = None

    def begin(self) -> EngineSession:
        """Return the AMQP session. Links can be attached without waiting for the broker's begin frame."""
        if self._engine_session is None:
            self._engine_session = self.connection.engine.begin()
            self._engine_session.context = self
        return self._engine_session

    def on_ended(self, error: AmqpError | None) -> None:
        self._engine_session = None
        context = "the broker ended the session for temporary destinations and subscriptions"
        self.fail(error_from_peer(context, error, "session"))

    def on_interrupted(self, error: JMSError) -> None:
        """Drop the links before a reconnect. Temporary destinations stay registered so that they can be restored."""
        self._engine_session = None
        self._fail_links(error)

    def on_connection_closed(self) -> None:
        """Fail pending attaches. Pending detaches succeed, because closing the connection closed their links."""
        for link in self.links:
            complete(link.detached)
        self._fail_links(IllegalStateError("the connection is closed"))

    def fail(self, error: JMSError) -> None:
        self._fail_links(error)
        self._on_failed()

    def _fail_links(self, error: JMSError) -> None:
        links, self.links = self.links, set()
        for link in links:
            link.fail(error)


class ControlLink[L: Link = Link]:
    """A link that creates or finds a node by attaching, and deletes the node by closing.

    `label` names the node in errors. `on_created` runs as soon as the broker's attach frame is processed.
    """

    def __init__(
        self,
        session: ConnectionSession,
        link: L,
        label: str,
        on_created: Callable[[ControlLink], object] | None = None,
    ) -> None:
        self._session = session
        self._label = label
        self._on_created = on_created
        self.link: Final = link
        self.attached: Future[None] = StepFuture()
        self.detached: Future[None] = StepFuture()
        link.context = self
        session.links.add(self)

    def on_attached(self) -> None:
        terminus = self.link.remote_target if self.link.is_sender else self.link.remote_source
        if terminus is None:
            return  # A detach with the reason follows (Part 2, 2.6.3).
        if self._on_created is not None:
            self._on_created(self)
        complete(self.attached)

    def on_credit(self) -> None:
        """Ignore credit, because the link sends no messages."""

    def on_detached(self, error: AmqpError | None) -> None:
        """Handle the broker's detach. An error in response to our close means that the node was not deleted."""
        if self.link.attached:
            self.link.detach(closed=True)
        self._session.links.discard(self)
        if error is None:
            fail(self.attached, InvalidDestinationError(f"{self._label}: the broker detached the link", scope="link"))
            complete(self.detached)
        else:
            failure = error_from_peer(self._label, error, "link")
            fail(self.attached, failure)
            fail(self.detached, failure)

    def wait_attached(self) -> Procedure[None]:
        """Wait for the broker to attach the link, and raise its error if it refuses."""
        try:
            yield self.attached, self._session.connection.request_deadline()
        except BaseException:
            if self.link.attached:
                # A sending link creates a temporary node, which closing deletes. A receiving link only looks up a
                # subscription, which must survive, so it is detached without closing.
                self.link.detach(closed=self.link.is_sender)
            raise

    def close(self) -> Procedure[None]:
        """Close the link, which deletes the node. Raise the broker's error if it refuses."""
        self.link.detach(closed=True)
        yield self.detached, self._session.connection.close_deadline()

    def fail(self, error: JMSError) -> None:
        fail(self.attached, error)
        fail(self.detached, error)
