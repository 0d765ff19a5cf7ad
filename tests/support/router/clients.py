"""Clients that use a RouterNetwork through the public API."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from threading import Condition
from typing import Any

import jmsish
from jmsish.broker.router.routing_table import ADDRESS
from jmsish.testing import RouterNetwork

TIMEOUT = 30.0
EXCEEDED = "amqp:link:message-size-exceeded"


class Client:
    """A connection and session on one router. Records errors passed to the exception listener."""

    def __init__(self, url: str, **options: Any) -> None:
        self.connection = jmsish.connect(url, **options)
        self.session = self.connection.create_session()
        self.errors: list[Any] = []
        self._condition = Condition()
        self.connection.exception_listener = self._on_error
        self.connection.start()

    def _on_error(self, error: Any) -> None:
        with self._condition:
            self.errors.append(error)
            self._condition.notify_all()

    def wait_for_forced_close(self) -> Any:
        """Wait for the router to force the connection closed, and return the error."""
        with self._condition:
            assert self._condition.wait_for(self._forced, TIMEOUT), f"the connection is still open: {self.errors}"
            return self._forced()[0]

    def _forced(self) -> list[Any]:
        return [each for each in self.errors if each.condition == "amqp:connection:forced"]

    def destination(self, address: str) -> Any:
        return self.session.create_queue(address)

    def consumer(self, address: str) -> Any:
        return self.session.create_consumer(self.destination(address))

    def producer(self, address: str | None) -> Producer:
        return Producer(self, None if address is None else self.destination(address))

    def close(self) -> None:
        self.connection.close()


class Producer:
    """Sends asynchronously and records outcomes, skipping the client-side size check."""

    def __init__(self, client: Client, destination: Any) -> None:
        self.raw = client.session.create_producer(destination)
        self.limit = self.raw.max_message_size
        if destination is not None:
            self.raw._core.link.remote = replace(self.raw._core.link.remote, max_message_size=0)
        self.outcomes: list[Any] = []
        self.sent = 0
        self._condition = Condition()

    def _completed(self, message: Any, error: Any) -> None:
        with self._condition:
            self.outcomes.append(error)
            self._condition.notify_all()

    def send(self, *bodies: str, **options: Any) -> None:
        """Send each body, recording a synchronous error as its outcome."""
        for body in bodies:
            try:
                self.raw.send(body, on_completion=self._completed, **options)
            except jmsish.JMSError as error:
                assert not isinstance(error, jmsish.OperationTimeoutError)
                self._completed(None, error)
            self.sent += 1

    def wait_for_outcomes(self, count: int | None = None) -> list[Any]:
        """Wait for `count` outcomes (default: all). Each is an error, or None if accepted."""
        expected = self.sent if count is None else count
        with self._condition:
            enough = self._condition.wait_for(lambda: len(self.outcomes) >= expected, TIMEOUT)
            assert enough, f"got {len(self.outcomes)} of {expected} outcomes"
            return list(self.outcomes)


def too_large(outcomes: list[Any]) -> list[Any]:
    """Return the outcomes that are size rejections."""
    return [each for each in outcomes if getattr(each, "condition", None) == EXCEEDED]


def received(consumer: Any, count: int) -> list[str]:
    """Receive exactly `count` messages and return their bodies."""
    bodies = []
    for _ in range(count):
        message = consumer.receive(TIMEOUT)
        assert message is not None, f"got {len(bodies)} of {count}"
        bodies.append(message.body)
    assert consumer.receive_no_wait() is None
    return bodies


def wait_for_all_routes(network: RouterNetwork, address: str) -> None:
    """Wait until every router has a route to the address through each of its neighbours."""
    for router in network:
        count, table = len(router.router.neighbours), router.router._node.routing_table

        def has_all_routes(_: Any, table: Any = table, count: int = count) -> bool:
            return len(list(table.routes(ADDRESS + address))) == count

        router.router._wait_until(has_all_routes, f"receivers of {address!r} behind all its neighbours", TIMEOUT)


@contextmanager
def clients(network: RouterNetwork, *names: str) -> Iterator[list[Client]]:
    """Connect one client to each named router."""
    created: list[Client] = []
    try:
        for name in names:
            created.append(Client(network[name].url))
        yield created
    finally:
        for client in created:
            client.close()


def denied(net: RouterNetwork) -> dict[str, int]:
    return {router.id: router.router._node.denials.max_message_size_denied for router in net}


def assert_forced(client: Client) -> None:
    """Assert that the router closed the connection because of the message size."""
    assert "Message size exceeded" in str(client.wait_for_forced_close())
