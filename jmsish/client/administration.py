"""Pings and management requests: what a connection asks of the broker itself, and what a reconnect does to that."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from typing import Protocol

from jmsish.client.errors import error_from_peer, unknown_outcome, wrap_error
from jmsish.client.exchange_admin import ExchangeAdmin, RequestedBinding, RequestedExchange
from jmsish.client.interfaces import ConnectionContext
from jmsish.client.operations import Interrupted, Procedure, StepFuture, complete, fail
from jmsish.client.queue_admin import QueueAdmin, QueueInfo
from jmsish.client.queue_settings import RequestedSettings
from jmsish.codec.conditions import INTERNAL_ERROR, EngineStateError
from jmsish.codec.states import AmqpError
from jmsish.destination import Destination
from jmsish.engine.session import EngineSession
from jmsish.errors import (
    ConnectionLostError,
    JMSError,
    OperationTimeoutError,
    ResourceAllocationError,
    UnsupportedFeatureError,
)


class OwnDeadline(float):
    """The deadline of a call that has a timeout of its own, which replaces `request_timeout` even if it is longer."""

    __slots__ = ()


class AdministrationHost(ConnectionContext, Protocol):
    """What `Administration` needs of `ClientConnection`, which documents the members."""

    def create_queue_admin(self) -> QueueAdmin | None: ...

    def start_round_trip(self) -> Future[None] | None: ...


class Administration:
    """Runs one connection's pings and, one at a time, its operations on queues and exchanges."""

    def __init__(self, connection: AdministrationHost) -> None:
        self._connection = connection
        self._admin: QueueAdmin | None = None
        self._ping: Future[None] | None = None
        """Completes with the most recent round trip."""

    def end(self, reason: JMSError) -> None:
        """Fail the requests in progress, because the connection is lost or closed."""
        fail(self._ping, reason)
        admin, self._admin, self._ping = self._admin, None, None
        if admin is not None:
            admin.client.end(reason)

    def ping(self) -> Procedure[None]:
        """Wait for a round trip that starts after this call.

        Callers share one, so that neither many of them nor a silent broker uses up the connection's channels.
        """
        connection, earlier = self._connection, self._ping
        while True:
            try:
                yield from connection.open()
                # A round trip from before this call proves nothing, but must end before the next one starts.
                if self._ping is None or (self._ping is earlier and self._ping.done()):
                    self._ping = self._start_round_trip()
                current = self._ping
                yield current, connection.request_deadline()
            except Interrupted:
                continue
            except OperationTimeoutError as error:
                text = f"{connection.peer} did not answer the ping in time"
                raise wrap_error(OperationTimeoutError, text, error, "connection") from error
            connection.check()
            if current is not earlier and not connection.offline:  # A loss also completes a session's round trip.
                return

    def _start_round_trip(self) -> Future[None]:
        """Use a spare session or, if the broker allows no more, one of the application's."""
        connection = self._connection
        is_single = connection.vendor.allows_one_session
        if is_single and (round_trip := connection.start_round_trip()) is not None:
            return round_trip
        try:
            return _SpareSession(connection.engine.begin(), ends_at_once=is_single).ended
        except EngineStateError as error:
            if (round_trip := connection.start_round_trip()) is not None:
                return round_trip
            raise ResourceAllocationError(f"cannot ping: {error}", scope="connection") from error

    def describe(self, queue: Destination) -> Procedure[QueueInfo | None]:
        return self.run(f"look up {queue}", lambda admin: admin.describe(admin.resolve(queue)))

    def declare(self, queue: Destination, settings: RequestedSettings) -> Procedure[bool]:
        return self.run(f"declare {queue}", lambda admin: admin.declare(admin.resolve(queue), settings))

    def purge(self, queue: Destination, *, spares_delayed: bool = False) -> Procedure[int]:
        return self.run(
            f"purge {queue}", lambda admin: admin.purge(admin.resolve(queue), spares_delayed=spares_delayed)
        )

    def delete(self, queue: Destination) -> Procedure[bool]:
        return self.run(f"delete {queue}", lambda admin: admin.delete(admin.resolve(queue)))

    def declare_exchange(self, exchange: RequestedExchange) -> Procedure[None]:
        action = f"declare the exchange {exchange.name!r}"
        return self._run(action, self._find_exchange_admin, lambda admin: admin.declare_exchange(exchange))

    def delete_exchange(self, name: str) -> Procedure[None]:
        return self._run(
            f"delete the exchange {name!r}", self._find_exchange_admin, lambda admin: admin.delete_exchange(name)
        )

    def bind(self, binding: RequestedBinding) -> Procedure[None]:
        action = f"bind {binding.queue} to the exchange {binding.exchange!r}"
        return self._run(action, self._find_exchange_admin, lambda admin: admin.bind(binding))

    def unbind(self, binding: RequestedBinding) -> Procedure[None]:
        action = f"unbind {binding.queue} from the exchange {binding.exchange!r}"
        return self._run(action, self._find_exchange_admin, lambda admin: admin.unbind(binding))

    def run[T](self, action: str, operation: Callable[[QueueAdmin], Procedure[T]]) -> Procedure[T]:
        """Run an operation on a queue. `action` is for error messages."""
        return self._run(action, self._find_queue_admin, operation)

    def _run[Admin: QueueAdmin, T](
        self, action: str, find_admin: Callable[[str], Admin], operation: Callable[[Admin], Procedure[T]]
    ) -> Procedure[T]:
        """Run an operation, and again after a reconnect, unless it has already asked the broker to remove something."""
        while True:
            admin, removals = None, 0
            try:
                yield from self._connection.open()
                admin = find_admin(action)
                removals = admin.client.removals
                return (yield from operation(admin))
            except JMSError as error:
                has_asked_to_remove = admin is not None and admin.client.removals != removals
                if has_asked_to_remove and self._is_unanswered(error):
                    raise _lost_answer_error(action, error) from error
                if isinstance(error, OperationTimeoutError) and error.scope is None:  # The driver's text says little.
                    raise wrap_error(OperationTimeoutError, f"cannot {action}: {error}", error, "link") from error
                if not isinstance(error, Interrupted):
                    raise

    def _find_queue_admin(self, action: str) -> QueueAdmin:
        self._admin = self._admin or self._connection.create_queue_admin()
        if self._admin is None:
            needed = "Artemis, RabbitMQ 4 or the bundled broker"
            raise UnsupportedFeatureError(f"cannot {action}: that needs {needed}, but this is {self._name_peer()}")
        return self._admin

    def _find_exchange_admin(self, action: str) -> ExchangeAdmin:
        self._admin = self._admin or self._connection.create_queue_admin()
        if not isinstance(self._admin, ExchangeAdmin):
            needed = 'RabbitMQ 4, or a bundled broker or harness that was created with profile="rabbitmq"'
            raise UnsupportedFeatureError(f"cannot {action}: that needs {needed}, but this is {self._name_peer()}")
        return self._admin

    def _name_peer(self) -> str:
        connection = self._connection
        if connection.options.profile is not None:
            return f"another broker, or profile={connection.options.profile!r} is wrong"
        return "a router" if connection.behind_router else connection.profile.title

    def _is_unanswered(self, error: JMSError) -> bool:
        is_lost = isinstance(error, (ConnectionLostError, OperationTimeoutError)) or self._connection.closed
        return is_lost or error.condition == INTERNAL_ERROR


def _lost_answer_error(action: str, cause: JMSError) -> JMSError:
    text = f"the request to {action} got no answer, and may have taken effect; it was not repeated: {cause}"
    error_class = ConnectionLostError if isinstance(cause, Interrupted) else type(cause)
    return unknown_outcome(wrap_error(error_class, text, cause, cause.scope))


class _SpareSession:
    """A session that ends as soon as it has begun. Unlike a link, it needs no permission and creates nothing.

    With `ends_at_once`, its end does not wait for the broker's begin, and so precedes the begin of any later session.
    """

    def __init__(self, session: EngineSession, *, ends_at_once: bool) -> None:
        self.begun: Future[None] = StepFuture()
        self.ended: Future[None] = StepFuture()
        self.begun.add_done_callback(lambda _: session.end())  # This needs no caller, who may have timed out.
        session.context = self
        if ends_at_once:
            session.end()

    def on_ended(self, error: AmqpError | None) -> None:
        if error is None:
            complete(self.ended)
        else:
            fail(self.ended, error_from_peer("the broker refused a session", error, "session"))
