# Generated from jmsish/app/aio/template.py by python -m tests.support.generate_sync. Do not edit.
"""JMSTemplate: a sender that a whole application can share."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Self, Unpack

from jmsish._api.arguments import Body, Duration, check_integer, to_destination, to_positive_seconds
from jmsish._api.deadline import bounded
from jmsish._util.blocks import contextmanager
from jmsish._util.time import monotonic
from jmsish.app.context import DeliveryOptions, SendOptions, check_send_options, snapshot_message
from jmsish.app.default_url import create_settings, describe_url, require_url
from jmsish.app.settings import ConnectionSettings, ConnectKeywords
from jmsish.app.sync.concurrency import Scope, Semaphore, current_scope, has_ended
from jmsish.app.sync.pool import CachingSession, ManagedConnection, SessionPool
from jmsish.app.sync.replies import ReplyQueue
from jmsish.client.administration import Administration, OwnDeadline
from jmsish.client.exchange_admin import RequestedBinding, RequestedExchange, check_exchange_name
from jmsish.client.operations import Procedure
from jmsish.client.queue_admin import QueueInfo
from jmsish.client.queue_settings import RequestedSettings
from jmsish.destination import Destination, Queue
from jmsish.drivers.reentry import must_not_wait
from jmsish.errors import IllegalStateError, InvalidDestinationError, OperationTimeoutError, RemoteError
from jmsish.message import Message
from jmsish.message.fields import REMOTE_ERROR
from jmsish.options.validators import SURROGATE


class _Resources:
    """The connection and sessions of a template in one process or event loop."""

    def __init__(self, settings: ConnectionSettings, max_sessions: int) -> None:
        self.connection = ManagedConnection(settings, on_demand=True)
        # Separate pools, so that a plain send inside a transaction block cannot deadlock.
        self.sessions = SessionPool(self.connection, max_sessions)
        self.transacted_sessions = SessionPool(self.connection, max_sessions, transacted=True)
        self.replies = ReplyQueue(self.connection)
        # Queue operations take turns, because a deletion's own link can look like a consumer to another operation.
        self.queue_turn = Semaphore(1)
        # The connection's threads or timers keep all of the above alive, but only the template refers to this object.
        weakref.finalize(self, self.connection.release).atexit = False


class JMSTemplate:
    """Sends messages and requests, and manages queues, from any number of threads or tasks. Create one per application.

    The template connects on first use and reconnects after a failure. A forked process, or another event loop, gets
    its own connection. A send is never repeated automatically. As a context manager, the template closes when the
    block ends, and can be entered again. A template that is garbage collected closes once its sends have finished.

    Args:
        url: The broker's URL, as for ``connect``. The default is the environment variable ``JMSISH_URL``. If that is
            not set by the first use, that use raises ``ValueError``.
        max_sessions: The maximum number of concurrent sends and, separately, of concurrent transactions.
        timeout: Seconds allowed for each step: getting a free session, connecting, sending, committing and closing.
            A specific option, such as ``send_timeout``, takes precedence.
        **options: Credentials and connection options, as for ``connect``. ``force_sync_send`` is on by default,
            and ``stream_threshold`` is ignored.

    Raises:
        ValueError: The URL or an option is invalid.
    """

    def __init__(
        self,
        url: str | None = None,
        *,
        max_sessions: int = 16,
        timeout: Duration = 10.0,
        **options: Unpack[ConnectKeywords],
    ) -> None:
        options.setdefault("force_sync_send", True)
        options["stream_threshold"] = None  # A streamed reply would be discarded before its caller could read it.
        self._settings = create_settings(url, to_positive_seconds(timeout, "timeout"), options)
        self._max_sessions = check_integer(max_sessions, "max_sessions", 1, 0xFFFF)
        self._by_scope: dict[Scope, _Resources] = {}
        self._closed = False

    def send(
        self, destination: Destination | str, body: Body = ..., *, json: object = ..., **options: Unpack[SendOptions]
    ) -> None:
        """Send a message and wait until the broker has accepted it.

        Args:
            destination: A destination, a queue name or ``"topic://NAME"``.
            body: A message or a body, as for ``MessageProducer.send``.
            json: A JSON value, dataclass or pydantic model to send instead of ``body``.
            **options: Headers and properties; see :class:`~jmsish.app.SendOptions`.

        Raises:
            ConnectionLostError: The broker is unreachable. If ``outcome_unknown`` is set, it may have the message.
            OperationTimeoutError: A step timed out. If ``outcome_unknown`` is set, the broker may have the message.
            UnroutableError: On RabbitMQ, no queue is bound for the message.
            JMSError: The broker refused the destination or the message, or the template is closed.
        """
        if options:
            check_send_options(options)
        target, pool = to_destination(destination), self._resources().sessions
        pooled = pool.acquire()
        try:
            producer = pooled.producer(target)
            producer.send(body, json=json, **options)
        finally:
            pool.release(pooled)

    def request(
        self,
        destination: Destination | str,
        body: Body = ...,
        *,
        json: object = ...,
        timeout: Duration | None = None,
        **options: Unpack[DeliveryOptions],
    ) -> Message:
        """Send a request and wait for the reply. A reply that arrives after the timeout is discarded.

        The responder must reply to ``jms_reply_to``, using the request's correlation ID or message ID as the
        correlation ID. A ``Worker`` does this with its handler's return value.

        Args:
            destination: A destination, a queue name or ``"topic://NAME"``.
            body: A message or a body, as for ``MessageProducer.send``.
            json: A JSON value, dataclass or pydantic model to send instead of ``body``.
            timeout: Seconds from this call until the reply is due. None uses the template's timeout, which also
                limits connecting and sending.
            **options: Headers and properties. Set ``time_to_live`` to let an unanswered request expire.

        Returns:
            The first reply.

        Raises:
            OperationTimeoutError: No reply arrived in time. The request may still be processed.
            ConnectionLostError: The connection failed before the reply arrived.
            RemoteError: The handler failed, and its listener has ``reply_errors=True``.
            JMSError: The request could not be sent; see ``send``.
        """
        check_send_options(options, DeliveryOptions.__optional_keys__)
        seconds = self._to_seconds(timeout)
        deadline = monotonic() + seconds
        message = snapshot_message(body, json)
        with self._resources().replies.expect(message) as request:
            self.send(destination, message, **options)
            reply = request.wait(max(deadline - monotonic(), 0))
        if reply is None:
            raise OperationTimeoutError(
                f"no reply from {destination} within {seconds:g} s; the request may still be processed",
                outcome_unknown=True,
            )
        if isinstance(error_type := reply.properties.get(REMOTE_ERROR), str):
            raise RemoteError(reply.body if isinstance(reply.body, str) else "", type=error_type)
        return reply

    @contextmanager
    def transaction(self, *, pipeline: bool = False) -> Iterator[TemplateTransaction]:
        """Return a context manager that commits its sends when the block ends, or rolls back if the block raises.

        Args:
            pipeline: Whether sends return without waiting for the broker, which saves a round trip for each. A
                message that the broker refuses then fails the commit, instead of its ``send``.

        Yields:
            The transaction. Only its own ``send`` is transacted, not the template's.

        Raises:
            UnsupportedFeatureError: The broker has no transactions.
            TransactionRolledBackError: The commit failed, and nothing was sent.
            TransactionInDoubtError: The response to the commit was lost. Either all messages were sent, or none.
        """
        pool = self._resources().transacted_sessions
        pooled = pool.acquire()
        transaction = TemplateTransaction(pooled, pipeline)
        closes_later = False
        try:
            pooled.trim()
            with pooled.session.transaction():
                try:
                    yield transaction
                finally:
                    transaction._ended = True
        except BaseException:
            closes_later = must_not_wait()  # then the next caller could not tell that the session is closing
            pooled.close()  # an interrupted commit or rollback must not leak into the next transaction
            raise
        finally:
            pool.release(None if closes_later else pooled)

    def ping(self, *, timeout: Duration | None = None) -> None:
        """Make a round trip to the broker, connecting if necessary. This works on every broker, and creates nothing.

        Args:
            timeout: Seconds for the whole call, including connecting. None uses the template's timeout.

        Raises:
            OperationTimeoutError: The broker did not answer in time.
            JMSError: The broker is unreachable or refuses the connection, or the template is closed.
        """
        seconds = self._to_seconds(timeout)
        deadline = OwnDeadline(monotonic() + seconds)
        connection = self._resources().connection.get_within(seconds)
        core = connection._core
        connection._driver.run(bounded(core, deadline, core.administration.ping()))

    def queue_info(self, queue: Queue | str, *, timeout: Duration | None = None) -> QueueInfo | None:
        """Count a queue's messages and consumers, without creating the queue.

        Args:
            queue: A ``Queue``, or its exact name. On Artemis, also ``ADDRESS::QUEUE``, or an address whose queues have
                other names.
            timeout: Seconds for the whole call, including connecting. None uses the template's timeout.

        Returns:
            The counts, or None if the queue does not exist.

        Raises:
            UnsupportedFeatureError: The broker is not Artemis, RabbitMQ 4 or the bundled one.
            JMSSecurityError: The user lacks a permission, which the error names.
            OperationTimeoutError: The broker did not answer in time.
            ConnectionLostError: The broker is unreachable.
        """
        return self._manage(Administration.describe, _to_queue(queue), timeout)

    def declare_queue(
        self,
        queue: Queue | str,
        *,
        exclusive_consumer: bool = False,
        arguments: Mapping[str, str | int | float | bool] | None = None,
        timeout: Duration | None = None,
    ) -> None:
        """Create a durable queue, or leave an existing one unchanged.

        On RabbitMQ, a new queue has the settings of ``declare=True``, as far as they suit its type.

        Args:
            queue: A ``Queue``, or its exact name.
            exclusive_consumer: Whether one consumer must get every message, while the others stand by. That keeps the
                order across processes. RabbitMQ calls it a single active consumer, and Artemis an exclusive queue.
            arguments: Settings under the broker's own names, such as ``x-max-length`` on RabbitMQ,
                ``max-consumers`` on Artemis, or ``max_messages`` on the bundled broker.
            timeout: Seconds for the whole call, including connecting. None uses the template's timeout.

        Raises:
            InvalidDestinationError: The broker cannot have a queue of this name.
            IllegalStateError: The queue exists, and the broker shows that it lacks a requested setting.
            UnsupportedFeatureError: The broker cannot honour one of the ``arguments``.
            ValueError: An argument names a queue to declare, is invalid, or contradicts ``exclusive_consumer``.
            JMSError: The request failed; see ``queue_info``.
        """
        settings = RequestedSettings.from_keywords(exclusive_consumer, arguments)
        self._manage(partial(Administration.declare, settings=settings), _to_queue(queue), timeout)

    def purge_queue(self, queue: Queue | str, *, timeout: Duration | None = None) -> int:
        """Remove the messages of a queue that no consumer holds, including the delayed ones.

        Args:
            queue: A ``Queue``, or its exact name.
            timeout: Seconds for the whole call, including connecting. None uses the template's timeout.

        Returns:
            The number of messages removed.

        Raises:
            InvalidDestinationError: The queue does not exist.
            JMSError: The request failed; see ``queue_info``. If the error has ``outcome_unknown`` set, the broker's
                answer was lost. The messages may then be gone, and the request is not repeated.
        """
        return self._manage(Administration.purge, _to_queue(queue), timeout)

    def delete_queue(self, queue: Queue | str, *, timeout: Duration | None = None) -> None:
        """Delete a queue and its messages. A missing queue is no error.

        Args:
            queue: A ``Queue``, or its exact name.
            timeout: Seconds for the whole call, including connecting. None uses the template's timeout.

        Raises:
            IllegalStateError: The queue has a consumer.
            JMSError: The request failed; see ``queue_info``. If the error has ``outcome_unknown`` set, the broker's
                answer was lost. The queue may then be gone, and the request is not repeated.
        """
        self._manage(Administration.delete, _to_queue(queue), timeout)

    def declare_exchange(
        self,
        name: str,
        type: str,
        *,
        durable: bool = True,
        arguments: Mapping[str, str | int | float | bool] | None = None,
        timeout: Duration | None = None,
    ) -> None:
        """Create an exchange on RabbitMQ, or leave an existing one unchanged.

        Args:
            name: The exchange's exact name.
            type: ``"direct"``, ``"topic"``, ``"fanout"`` or ``"headers"``.
            durable: Whether the exchange must survive a restart of the broker. Every program that declares it must
                agree, and pika's default is False.
            arguments: Under ``"alternate-exchange"``, the exchange that gets the messages that match no binding.
            timeout: Seconds for the whole call, including connecting. None uses the template's timeout.

        Raises:
            InvalidDestinationError: The broker cannot have an exchange of this name.
            IllegalStateError: The exchange exists with another type or other settings.
            UnsupportedFeatureError: The broker is not RabbitMQ 4 or its emulation, or would ignore an argument.
            ValueError: The type or an argument is invalid.
            JMSError: The request failed; see ``queue_info``.
        """
        exchange = RequestedExchange.from_parameters(name, type, durable, arguments)
        self._manage(Administration.declare_exchange, exchange, timeout)

    def bind_queue(
        self,
        queue: Queue | str,
        exchange: str,
        key: str = "",
        *,
        arguments: Mapping[str, str | int | float | bool] | None = None,
        timeout: Duration | None = None,
    ) -> None:
        """Add a binding from an exchange to a queue on RabbitMQ, beside its others. Repeating it is harmless.

        Args:
            queue: A ``Queue``, or its exact name.
            exchange: The exchange's exact name.
            key: The routing key to match, of at most 255 bytes. On a topic exchange, it can have ``*`` and ``#``.
            arguments: For a headers exchange, the properties to match, and ``x-match``: ``"all"`` or ``"any"``.
            timeout: Seconds for the whole call, including connecting. None uses the template's timeout.

        Raises:
            InvalidDestinationError: The queue or the exchange does not exist.
            UnsupportedFeatureError: The broker is not RabbitMQ 4 or its emulation.
            ValueError: The key or an argument is invalid.
            JMSError: The request failed; see ``queue_info``.
        """
        binding = RequestedBinding.from_parameters(_to_queue(queue), exchange, key, arguments)
        self._manage(Administration.bind, binding, timeout)

    def unbind_queue(
        self,
        queue: Queue | str,
        exchange: str,
        key: str = "",
        *,
        arguments: Mapping[str, str | int | float | bool] | None = None,
        timeout: Duration | None = None,
    ) -> None:
        """Remove the binding with exactly this key and these arguments on RabbitMQ. A missing binding is no error.

        Args:
            queue: A ``Queue``, or its exact name. It keeps its messages.
            exchange: The exchange's exact name.
            key: The key with which the queue was bound.
            arguments: The arguments with which the queue was bound.
            timeout: Seconds for the whole call, including connecting. None uses the template's timeout.

        Raises:
            UnsupportedFeatureError: The broker is not RabbitMQ 4 or its emulation.
            JMSError: The request failed; see ``queue_info``. If the error has ``outcome_unknown`` set, the broker's
                answer was lost. The binding may then be gone, and the request is not repeated.
        """
        binding = RequestedBinding.from_parameters(_to_queue(queue), exchange, key, arguments)
        self._manage(Administration.unbind, binding, timeout)

    def delete_exchange(self, name: str, *, timeout: Duration | None = None) -> None:
        """Delete an exchange and its bindings on RabbitMQ, but no queue. A missing exchange is no error.

        Args:
            name: The exchange's exact name.
            timeout: Seconds for the whole call, including connecting. None uses the template's timeout.

        Raises:
            InvalidDestinationError: The name is invalid, or is reserved for the broker's own exchanges.
            UnsupportedFeatureError: The broker is not RabbitMQ 4 or its emulation.
            JMSError: The request failed; see ``queue_info``. If the error has ``outcome_unknown`` set, the broker's
                answer was lost. The exchange may then be gone, and the request is not repeated.
        """
        self._manage(Administration.delete_exchange, check_exchange_name(name), timeout)

    def _manage[Subject, T](
        self, operation: Callable[[Administration, Subject], Procedure[T]], subject: Subject, timeout: Duration | None
    ) -> T:
        seconds = self._to_seconds(timeout)
        deadline, resources = OwnDeadline(monotonic() + seconds), self._resources()
        resources.connection.get_within(seconds)  # first, so that concurrent callers share a failed attempt
        if not resources.queue_turn.acquire(max(deadline - monotonic(), 0)):
            raise OperationTimeoutError(f"earlier queue operations did not end within {seconds:g} s; nothing was sent")
        try:
            connection = resources.connection.get_within(max(deadline - monotonic(), 0))
            procedure = bounded(connection._core, deadline, operation(connection._core.administration, subject))
            return connection._driver.run(procedure)
        finally:
            resources.queue_turn.release()

    def _to_seconds(self, timeout: Duration | None) -> float:
        return self._settings.timeout if timeout is None else to_positive_seconds(timeout, "timeout")

    def close(self) -> None:
        """Close the connection, and fail the requests that are waiting. Closing again has no effect."""
        self._closed = True
        resources = self._by_scope.pop(current_scope(), None)
        if resources is not None:
            try:
                resources.connection.close()
            finally:
                resources.replies.fail_pending(IllegalStateError("the template was closed"))

    def _resources(self) -> _Resources:
        if self._closed:
            raise IllegalStateError("the template is closed")
        scope = current_scope()
        resources = self._by_scope.get(scope)
        if resources is None:
            # No lock here: a forked child could inherit it in the locked state.
            for other in list(self._by_scope):
                if has_ended(other):
                    self._by_scope.pop(other, None)
            self._settings = require_url(self._settings)
            resources = self._by_scope.setdefault(scope, _Resources(self._settings, self._max_sessions))
        return resources

    def __enter__(self) -> Self:
        self._settings = require_url(self._settings)
        self._closed = False
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<JMSTemplate for {describe_url(self._settings)}>"


def _to_queue(name: object) -> Queue:
    queue = to_destination(name)
    if not isinstance(queue, Queue):
        raise InvalidDestinationError(f"{queue} is not a queue")
    if SURROGATE.search(queue.name):
        raise InvalidDestinationError(f"invalid queue name {queue.name!r}: it contains an unpaired surrogate")
    return queue


class TemplateTransaction:
    """The sends of one ``JMSTemplate.transaction`` block. Use it from one thread or task at a time."""

    def __init__(self, pooled: CachingSession, pipeline: bool = False) -> None:
        self._pooled = pooled
        self._pipeline = pipeline
        self._ended = False

    def send(
        self, destination: Destination | str, body: Body = ..., *, json: object = ..., **options: Unpack[SendOptions]
    ) -> None:
        """Add a message to the transaction.

        Args:
            destination: A destination, a queue name or ``"topic://NAME"``.
            body: A message or a body, as for ``MessageProducer.send``.
            json: A JSON value, dataclass or pydantic model to send instead of ``body``.
            **options: Headers and properties; see :class:`~jmsish.app.SendOptions`.

        Raises:
            IllegalStateError: The block has ended.
            JMSError: The message could not be sent.
        """
        if self._ended:
            raise IllegalStateError(
                "the transaction has ended: send inside its block, "
                "and end the block's tasks with it, as asyncio.TaskGroup does"
            )
        check_send_options(options)
        producer = self._pooled.producer(to_destination(destination))
        core = producer._core
        blocking_modes = core.blocking_modes
        try:
            if self._pipeline:  # the commit waits for every outcome
                core.blocking_modes = ()
            producer.send(body, json=json, **options)
        finally:
            core.blocking_modes = blocking_modes
