"""Declares listeners and middleware, on a worker or apart from one."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Literal

from jmsish._api.arguments import Duration, check_selector, to_destination, to_positive_seconds, to_seconds
from jmsish._api.dead_letters import default_dead_letter_queue
from jmsish.app.handlers import Handler
from jmsish.app.middleware import Middleware, check_middleware
from jmsish.app.policy import DEFAULT_MAX_DELIVERIES, RetryPolicy
from jmsish.app.routing import Flow, ListenerSettings, Source
from jmsish.destination import Destination

_Errors = type[Exception] | Iterable[type[Exception]]


class Listeners:
    """A set of listeners that needs no broker URL. Declare one in any module, and pass it to ``Worker.include``."""

    def __init__(self) -> None:
        self._listeners: list[tuple[ListenerSettings, Handler]] = []
        self._middleware: list[Middleware] = []

    def listener[Function: Callable[..., Any]](
        self,
        destination: Destination | str,
        *,
        concurrency: int = 1,
        max_attempts: int = 5,
        backoff: Duration = 1.0,
        max_backoff: Duration = 60.0,
        dead_letter: Destination | str | None = None,
        max_deliveries: int = DEFAULT_MAX_DELIVERIES,
        batch_size: int | Literal["auto", "shared"] = 1,
        prefetch: int | None = None,
        selector: str | None = None,
        subscription: str | None = None,
        durable: bool = False,
        shared: bool = False,
        type: str | None = None,
        retry: Literal["hold", "requeue"] = "hold",
        dead_letter_on: _Errors = (),
        pause_on: _Errors = (),
        max_pause: Duration | None = 3600.0,
        time_limit: Duration | None = None,
        reply_errors: bool = False,
        middleware: Iterable[Middleware] = (),
        list_size: int | None = None,
        list_wait: Duration = 0.0,
    ) -> Callable[[Function], Function]:
        """Return a decorator that registers a handler and leaves the function unchanged.

        The annotation of the handler's first parameter selects what it receives: a ``Message`` (also without an
        annotation), ``str``, ``bytes``, or JSON decoded as a ``dict``, dataclass or pydantic model. An optional second
        parameter receives a ``ListenerContext``.

        If the handler returns, the message is committed, and a result other than None is sent to its reply-to. If the
        handler raises, its sends are discarded and it is called again. A body that cannot be decoded is dead-lettered
        without retries.

        Args:
            destination: A destination, a queue name or ``"topic://NAME"``.
            concurrency: The number of messages handled at the same time. Above 1, their order is kept only within a
                message group. An unshared durable subscription allows that only where the units share one consumer:
                on a broker without transactions, such as RabbitMQ, or with a shared commit.
            max_attempts: The number of failed attempts after which a message is dead-lettered.
            backoff: Seconds before the first retry. The delay doubles with each further retry.
            max_backoff: Seconds at which the delay stops growing.
            dead_letter: The destination for failed messages. The default is the queue ``NAME.dead``, named after the
                subscription or destination. If this destination refuses a message, the worker keeps the message and
                tries again, so the handler may run more than ``max_attempts`` times.
            max_deliveries: The number of crashes after which a message is dead-lettered without being handled. A crash
                is an uncommitted delivery, unless this process lost its connection without missing its heartbeats. The
                default rises to 30 where the broker's count may have other causes. The number also limits the calls
                that outlast a broker's consumer timeout. Keep it below the broker's own delivery limit. If you set it,
                lost connections count too on a RabbitMQ quorum queue, which would delete the message.
            batch_size: The maximum number of messages per commit, or ``"auto"`` to adapt it to the backlog. The handler
                still receives one at a time, and the worker never waits for a batch to fill. A crash repeats a batch.
                With ``"shared"``, all units of concurrency commit together, and none waits for its commit. That is
                faster with a high concurrency, but a crash repeats up to three messages for each unit. Where the broker
                or a concurrency of 1 rules that out, it means ``"auto"``. On Broker-J, several units always commit
                together, to keep the order of groups.
            prefetch: The number of messages reserved for each unit of concurrency; by default, the batch size.
                With 0, no message waits behind a slow one, but each costs an extra round trip.
            selector: A JMS message selector.
            subscription: The name of a durable or shared topic subscription.
            durable: Whether the subscription collects messages while no worker is connected.
            shared: Whether several consumers can divide the subscription's messages between them.
            type: The JMSType to handle. The listeners of a destination then share a consumer, which keeps the order.
                Other types go to the listener without a type, or else are dead-lettered. A type has no wildcards.
            retry: ``"hold"`` keeps a failed message, and those behind it, until its next attempt. ``"requeue"`` sends
                a delayed copy and moves on, which gives up the order.
            dead_letter_on: Exception classes for which a message is dead-lettered without retries.
            pause_on: Exception classes that mean a dependency is down. The message waits, and no attempt is counted.
            max_pause: Seconds after which a paused message is dead-lettered. None has no limit.
            time_limit: Seconds allowed for each attempt. A coroutine is then cancelled. A thread cannot be, so its
                stack is logged and ``health.alive`` is false until it ends.
            reply_errors: Whether dead-lettering a request makes its sender's ``request`` raise ``RemoteError``.
            middleware: Middleware for this listener only, outermost first; see ``middleware``.
            list_size: If set, the handler takes a list of up to this many bodies, at most 1,000, and the annotation
                of its first parameter is a list of the types above. Under the inbox, a list is one database
                transaction. If the handler raises, it is called for each half, and only a single message uses an
                attempt; see also ``ListenerContext.fail``. This excludes ``concurrency``, ``batch_size``, ``type``,
                ``reply_errors``, ``max_deliveries=1`` and a smaller ``prefetch``.
            list_wait: Seconds for which a list may wait to fill, counted from its first message.

        Returns:
            The decorator. It can also be called directly, as in ``worker.listener("orders")(service.handle)``.

        Raises:
            ValueError: An argument is out of range, or conflicts with another.
            TypeError: The handler's signature or annotation is not supported.
            ImportError: The handler's annotation requires pydantic, which is not installed.
            InvalidSelectorError: The selector is invalid.
            IllegalStateError: The worker is running.
        """
        if callable(destination):
            raise TypeError("listener() requires a destination, as in @worker.listener('orders')")
        if retry not in ("hold", "requeue"):
            raise ValueError(f"retry must be 'hold' or 'requeue', not {retry!r}")
        if type is not None and not isinstance(type, str):
            raise TypeError(f"type must be a string, such as 'order.placed', not {type!r}")
        if callable(middleware):
            raise TypeError("middleware must be a list of functions, as in middleware=[audit]")
        source = to_destination(destination)
        has_default_dead_letter = dead_letter is None
        if dead_letter is None:
            dead_letter = default_dead_letter_queue(source, subscription)
        settings = ListenerSettings(
            source=Source(source, check_selector(selector), subscription or None, bool(durable), bool(shared)),
            flow=Flow(concurrency, batch_size, prefetch, list_size, to_seconds(list_wait, "list_wait")),
            policy=RetryPolicy(
                max_attempts,
                max_deliveries,
                to_seconds(backoff, "backoff"),
                to_seconds(max_backoff, "max_backoff"),
                None if max_pause is None else to_seconds(max_pause, "max_pause"),
                retry == "requeue",
                _to_error_classes(dead_letter_on, "dead_letter_on"),
                _to_error_classes(pause_on, "pause_on"),
            ),
            dead_letter=to_destination(dead_letter),
            type=type,
            time_limit=None if time_limit is None else to_positive_seconds(time_limit, "time_limit"),
            reply_errors=bool(reply_errors),
            middleware=tuple(map(check_middleware, middleware)),
            has_default_dead_letter=has_default_dead_letter,
        )
        self._check_source(settings.source)

        def register(function: Function) -> Function:
            self._add(self._listeners, (settings, Handler(function, takes_list=list_size is not None)))
            return function

        return register

    def middleware[MiddlewareT: Middleware](self, function: MiddlewareT) -> MiddlewareT:
        """Register a function that runs around decoding and the handler, for each attempt of every listener here.

        It is called as ``function(context, call_next)`` in the handler's thread. ``call_next()`` runs the rest and
        returns the handler's result. What the function returns or raises counts as the handler's. Middleware that is
        registered first runs outermost. For async handlers, use ``async def`` and await ``call_next()``.

        Middleware that shapes a reply belongs inside the inbox. The inbox stores a reply to a named queue itself and
        returns None, so a result of middleware around it would be a second reply.

        For a listener with ``list_size``, the function runs once for each list, and reads ``context.messages``. It must
        declare that it is made for this by having an attribute ``takes_lists`` that is true.

        Args:
            function: The middleware.

        Returns:
            The function, so that this method works as a decorator.

        Raises:
            TypeError: The function has another signature, or is plain while a handler is async.
            ValueError: A listener has a ``list_size``, and the function lacks ``takes_lists``.
            IllegalStateError: The worker is running.
        """
        self._add(self._middleware, check_middleware(function))
        return function

    def _check_source(self, source: Source) -> None:
        """Raise if the connection cannot read the source. Only a worker knows its connection."""

    def _add(self, items: list[Any], item: object) -> None:
        items.append(item)

    def _all_listeners(self) -> Iterator[tuple[ListenerSettings, Handler]]:
        for settings, handler in self._listeners:
            yield settings.inside(self._middleware), handler


def _to_error_classes(value: _Errors, name: str) -> tuple[type[Exception], ...]:
    classes = tuple(value) if isinstance(value, Iterable) else (value,)
    if not all(isinstance(each, type) and issubclass(each, Exception) for each in classes):
        raise TypeError(f"{name} must be a tuple of exception classes, not {value!r}")
    return classes
