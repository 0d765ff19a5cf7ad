"""The application's consumers, and which of them use the same link.

A `ClientConsumer` owns a link and its buffer. What the application calls a consumer is a `ConsumerHandle`, which draws
from one. Two handles are *equal* if they belong to one session, and have the same source, selector and priority.

A broker ties things to a link that no other link can reach: a message that it has assigned but not sent, a message
group, an exclusive queue, or an unshared subscription. So where the broker needs it, equal handles get only one:

    A handle opens, and an equal one             It                                 With the trait
    is open                                      shares that link                   `shares_links`
    has closed, but its link is still attached   adopts the link, which reopens     `adopts_links`

A link stays attached after its last handle has closed for as long as it has unfinished messages. To the broker, an
adoption is therefore only a pause. A closed handle never opens again.

A session makes one call at a time, so the handles take turns. The one that has last received is the link's *user*, and
its settings apply to the link. Rollbacks, failures and reconnects concern the `ClientConsumer` alone.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Concatenate

from jmsish.client.consumer import ClientConsumer
from jmsish.client.operations import Procedure, close_quietly
from jmsish.client.requeue import drain_and_requeue
from jmsish.engine.delivery import Delivery
from jmsish.errors import IllegalStateError, JMSError


class _ReceiveEndedError(Exception):
    """Ends a receive as a cancellation does, because its handle has closed while the link stays open."""


class ConsumerHandle:
    """One consumer of the application. Create it with `open_consumer`."""

    def __init__(self, consumer: ClientConsumer, prefetch: int) -> None:
        self.consumer = consumer
        self.prefetch = prefetch
        self.batch_prefetch = prefetch
        """What `prefetch` becomes at the first batch: 0, unless the application has chosen a value."""
        self.include_unreadable = False
        self.listener: Callable[..., Any] | None = None
        """The message listener, which only the API calls."""
        self._is_closed = False
        self._is_receiving = False
        """Whether a receive is in progress that began while the link was shared."""
        consumer.handles[self] = None
        if len(consumer.handles) == 1:
            self._take_turn()

    @property
    def closing(self) -> bool:
        """Whether delivery has stopped for a close, which may still be waiting for a listener."""
        return self.consumer.closing or self not in self.consumer.handles

    @property
    def closed(self) -> bool:
        return self._is_closed or self.consumer.closed

    def check(self) -> None:
        """Raise if the handle is closed, or its link has failed."""
        if self._is_closed:
            raise IllegalStateError("the consumer is closed")
        self.consumer.check()

    def _take_turn(self) -> None:
        consumer = self.consumer
        consumer.user = self
        consumer.include_unreadable = self.include_unreadable
        if consumer.prefetch != self.prefetch:
            consumer.credit.set_prefetch(self.prefetch)

    def adopt_batch_prefetch(self) -> bool:
        """Apply `batch_prefetch` to the link that this handle uses, and return whether that is a change."""
        if self.prefetch == self.batch_prefetch:
            return False
        self.prefetch = self.batch_prefetch
        self._take_turn()
        return True

    def set_include_unreadable(self, include: bool) -> None:
        self.include_unreadable = include
        if self.consumer.user is self:
            self.consumer.include_unreadable = include

    # Receiving

    def receive_now(self) -> Delivery | None:
        """Deliver a buffered message now. Return None if that is not possible; the caller must then run `draw`."""
        consumer = self.consumer
        if consumer.user is not self:
            if self.closing or consumer.listening:
                return None
            self._take_turn()
        return consumer.receive_now()

    def draw[**P, T](
        self, receive: Callable[Concatenate[ClientConsumer, P], Procedure[T]], *args: P.args, **kwargs: P.kwargs
    ) -> Procedure[T | None]:
        """Run one of the procedures of `receive` on the link. Return None if the handle closes meanwhile."""
        consumer = self.consumer
        if self not in consumer.handles:
            self.check()
            return None
        if consumer.user is not self:
            self._take_turn()
        steps = receive(consumer, *args, **kwargs)
        if len(consumer.handles) == 1:  # No handle can open during a receive, so a close would close the link too.
            return (yield from steps)
        try:
            self._is_receiving = True
            return (yield from self._run_until_closing(steps))
        except _ReceiveEndedError:
            return None
        finally:
            self._is_receiving = False

    def _run_until_closing[T](self, steps: Procedure[T]) -> Procedure[T]:
        result: Any = None
        error: BaseException | None = None
        while True:
            try:
                wait = steps.send(result) if error is None else steps.throw(error)
            except StopIteration as stop:
                return stop.value  # type: ignore[no-any-return]
            finally:
                error = None
            try:
                result = yield wait
            except GeneratorExit:
                steps.close()
                raise
            except BaseException as raised:
                error = raised
            is_cancelled = error is not None and not isinstance(error, JMSError)
            if self not in self.consumer.handles and not is_cancelled:
                error = _ReceiveEndedError()

    def set_listener(self, listener: Callable[..., Any] | None) -> None:
        self.listener = listener
        if self in self.consumer.handles:
            if listener is not None and self.consumer.user is not self:
                self._take_turn()
            self.consumer.set_listening(bool(_list_listening(self.consumer)))

    # Closing

    def begin_close(self) -> None:
        """Stop delivering messages, and make a blocked receive return None. The last handle stays with its link."""
        consumer, handles = self.consumer, self.consumer.handles
        if self not in handles:
            return
        if len(handles) == 1:
            consumer.begin_close()
            return
        del handles[self]
        listening = _list_listening(consumer)
        if consumer.user is self:
            next(iter(listening or handles))._take_turn()
        if consumer.listening and not listening:
            consumer.set_listening(False)
        if self._is_receiving:
            consumer.reconnect_waiter.wake()
            consumer.wake_receiver()

    def close(self) -> Procedure[None]:
        """Close the handle, and with the last one the link."""
        self.begin_close()
        consumer = self.consumer
        if self in consumer.handles:
            yield from consumer.close()
        elif not self._is_closed:
            self._is_closed = True
            if self._leaves_surplus:
                session = consumer.session
                requeue = drain_and_requeue(session, [consumer], session.connection.close_deadline())
                yield from close_quietly(requeue, lambda: consumer.failure is not None)

    @property
    def _leaves_surplus(self) -> bool:
        """Whether the link has read further ahead for this handle than the others allow, and is not being read."""
        consumer = self.consumer
        is_read = consumer.listening or any(each._is_receiving for each in (self, *consumer.handles))
        if is_read or consumer.closing or consumer.link is None:
            return False
        allowed = max(each.prefetch for each in consumer.handles)
        return self.prefetch > allowed and len(consumer.buffer) + consumer.link.credit > allowed


def open_consumer(requested: ClientConsumer) -> Procedure[ConsumerHandle]:
    """Return a handle that draws from the link of an equal consumer, or else from `requested`, which is then attached.

    The errors are those of `ClientSession.add_consumer`.
    """
    session = requested.session
    yield from session.prepare_consumer(requested)
    consumer = _find_equal(requested)
    if consumer is None:
        yield from session.attach_consumer(requested)
        return ConsumerHandle(requested, requested.prefetch)
    if not consumer.closed:
        return ConsumerHandle(consumer, requested.prefetch)
    # An unshared subscription has been kept free of other consumers by the closed one.
    if requested.subscription is not None and requested.subscription.shared:
        session.connection.subscriptions.check(requested)
    for closed in consumer.handles:
        closed._is_closed = True
    consumer.handles.clear()
    handle = ConsumerHandle(consumer, requested.prefetch)
    yield from session.reopen_consumer(consumer)
    return handle


def pass_turn_to_listener(consumer: ClientConsumer) -> None:
    """Make the handle whose listener has waited longest the user of a shared link."""
    handle = _list_listening(consumer)[0]
    consumer.handles[handle] = consumer.handles.pop(handle)
    handle._take_turn()


def _list_listening(consumer: ClientConsumer) -> list[ConsumerHandle]:
    return [each for each in consumer.handles if each.listener is not None]


def _find_equal(requested: ClientConsumer) -> ClientConsumer | None:
    session, subscription = requested.session, requested.subscription
    vendor = session.connection.vendor
    if not session.is_active:
        return None
    candidates: list[ClientConsumer] = []
    # A second consumer of an unshared subscription is an error, which its attach raises.
    if vendor.shares_links and (subscription is None or subscription.shared):
        candidates += [each for each in session.siblings.by_source.get(requested.source_key, ()) if not each.closing]
    if vendor.adopts_links:
        candidates += [each for each in session.links if isinstance(each, ClientConsumer) and _can_reopen(each)]
    # A holder, such as a worker, accounts for every message of its link.
    return next((each for each in candidates if each.holder is None and _terms(each) == _terms(requested)), None)


def _can_reopen(consumer: ClientConsumer) -> bool:
    link = consumer.link
    if link is None or not (consumer.closed and consumer.handles):
        return False
    # The next receive would acknowledge a body that was not read to its end. The detach that frees the name repeats it.
    body, subscription = consumer.session.streamed_body, consumer.subscription
    has_unread_body = body is not None and body.acknowledge_at_end and body.delivery.link is link
    if has_unread_body and subscription is not None and not subscription.shared:
        return False
    # Without unfinished messages, a close has ended early and goes on in the background. It releases the unread
    # messages, which ActiveMQ Classic puts back in order only at the detach.
    is_close_running = consumer in consumer.session.consumers or not consumer.has_unfinished
    return link.attached and link.remote_attached and not is_close_running


def _terms(consumer: ClientConsumer) -> tuple[object, ...]:
    """Return what decides a consumer's attach. A plain topic's consumer is its own source, and so equals no other."""
    return consumer.source_key, consumer.destination, consumer.selector, consumer.no_local, consumer.priority
