"""Keeps checking that each topic consumer's queue on RabbitMQ 4 is still bound to its topic.

RabbitMQ tells nobody when a binding is removed: the consumer just gets nothing, and publishers get no error.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

from jmsish._util.real_time_deadline import RealTimeDeadline
from jmsish.client.consumer import ClientConsumer
from jmsish.client.errors import wrap_error
from jmsish.client.interfaces import ConnectionContext
from jmsish.client.operations import Procedure, StepFuture
from jmsish.client.vendors.rabbitmq.declare import Declarer
from jmsish.client.vendors.rabbitmq.queues import queue_name
from jmsish.client.vendors.rabbitmq.subscriptions import check_topic
from jmsish.errors import JMSError, OperationTimeoutError

CHECK_SECONDS = 20.0
_SCAN_SECONDS = 1.0

_log = logging.getLogger("jmsish.client")


class SubscriptionMonitor:
    """Checks a queue soon after it gets a consumer, which an alarm may have let in unchecked, and then regularly.

    No application call waits for this work, so no driver runs it. The connection calls `advance` instead.
    """

    def __init__(
        self, connection: ConnectionContext, declarer: Declarer, list_consumers: Callable[[], Iterable[ClientConsumer]]
    ) -> None:
        self._connection = connection
        self._declarer = declarer
        self._list_consumers = list_consumers
        self._start()

    def _start(self) -> None:
        self._procedure = self._run()
        self._wait: tuple[Future[Any], float | None] = next(self._procedure)

    def advance(self) -> None:
        """Continue if the awaited response has arrived, or the deadline has passed."""
        connection = self._connection
        while True:
            future, deadline = self._wait
            now = connection.now - connection.clock_offset if type(deadline) is RealTimeDeadline else connection.now
            has_time = deadline is None or now < deadline
            if not future.done() and has_time:
                return
            error = future.exception() if future.done() else OperationTimeoutError("the broker did not respond")
            try:
                self._wait = self._procedure.send(future.result()) if error is None else self._procedure.throw(error)
            except BaseException:  # `KeyboardInterrupt` has ended the procedure, but the connection may go on.
                self._start()
                raise

    def _run(self) -> Procedure[None]:
        connection = self._connection
        due: dict[str, float] = {}
        while True:
            with suppress(OperationTimeoutError):
                yield StepFuture(), connection.now + _SCAN_SECONDS
            readers: dict[str, list[ClientConsumer]] = {}
            for consumer in filter(_is_reading, self._list_consumers()):
                if (name := queue_name(consumer.queue_address)) is not None:
                    readers.setdefault(name, []).append(consumer)
            due = {name: due.get(name, 0.0) for name in readers}
            for name, consumers in readers.items():
                if due[name] > connection.now:
                    continue
                try:
                    yield from self._check(name, consumers)
                except OperationTimeoutError:  # An alarm, for example, after which the check is urgent.
                    continue
                except JMSError as error:
                    _log.debug("cannot check the queue %r: %r", name, error)
                due[name] = connection.now + CHECK_SECONDS

    def _check(self, name: str, consumers: list[ClientConsumer]) -> Procedure[None]:
        """Restore a missing binding. Fail the consumers if that is refused, or if the queue has another topic."""
        subscriptions, first = self._declarer.subscriptions, consumers[0]
        info = yield from self._declarer.queues.describe(name)
        if info is None:  # The broker detaches the consumers of a deleted queue.
            return
        is_unbound = yield from subscriptions.is_unbound(name, first.address)
        try:
            if first.subscription is not None:
                check_topic(name, info, first.subscription, first.address)
            # Once it has no consumer, another client may replace the queue with one for another topic.
            if is_unbound and any(map(_is_reading, consumers)):
                text = "the queue %r has lost its binding to %s, and misses what is published until it is bound again"
                _log.warning(text, name, first.destination)
                yield from subscriptions.bind(name, first.address)
        except OperationTimeoutError:
            raise
        except JMSError as error:
            for consumer in filter(_is_reading, consumers):
                assert consumer.link is not None
                consumer.link.detach(closed=True)
                consumer.fail_and_report(wrap_error(type(error), f"{consumer.label}: {error}", error, "link"))


def _is_reading(consumer: ClientConsumer) -> bool:
    link = consumer.link
    return link is not None and link.attached and consumer.attached.done() and not consumer.closing
