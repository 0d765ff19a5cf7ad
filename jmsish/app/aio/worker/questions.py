"""Puts the questions of ``jmsish._api.routes`` to Artemis, for all listeners of a worker.

Each question takes a further connection. The questions go one at a time, because a user's limit on sessions may leave
room for only one, and a question that is refused protects no message.

A renamed management address never answers, and at first looks like a slow broker. A question therefore gets the whole
``request_timeout``, unless it has just waited in line behind one that has timed out.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any

from jmsish._api.routes import Route
from jmsish._util.time import monotonic
from jmsish.aio.connection import Connection
from jmsish.app.aio.concurrency import Event, Lock
from jmsish.app.aio.worker.client import Client, run_with_wait, wait_until_done
from jmsish.app.aio.worker.receiver import Abandoned
from jmsish.client.vendors.artemis.routes import UNKNOWN, Verdict
from jmsish.errors import JMSError, OperationTimeoutError
from jmsish.message import Message

_BRIEF_SECONDS = 2.0  # the timeout of a question that has waited behind an unanswered one
_STOP_SECONDS = 1.0  # a stop ends any wait that has lasted this long


class RouteQuestions:
    """The line in which the units wait to ask."""

    def __init__(self, stopping: Event) -> None:
        self._stopping = stopping
        self._lock = Lock()
        self._timed_out_at = -math.inf

    async def ask(self, client: Client, route: Route, message: Message, check: Callable[[], None]) -> None:
        """Ask about a route, unless another unit does so first, and record the verdict.

        Args:
            client: The worker's connection.
            route: The route.
            message: The message whose copy would take the route.
            check: Raises if the broker was lost meanwhile. The message's next delivery must then ask again.

        Raises:
            Abandoned: The worker stops, and the answer is slow to come.
        """
        queued_at = monotonic()
        while not await self._lock.acquire(_STOP_SECONDS):
            self._check_stop()
        try:
            if route.must_ask(message):
                verdict = await self._find_verdict(client, route, is_brief=self._timed_out_at > queued_at)
                check()
                route.record(verdict)
        finally:
            self._lock.release()

    async def _find_verdict(self, client: Client, route: Route, is_brief: bool) -> Verdict:
        timeout = client.options.request_timeout or math.inf
        if is_brief:
            timeout = min(timeout, _BRIEF_SECONDS)
        verdict = UNKNOWN
        with suppress(JMSError):
            async with await client.connect_apart() as connection:
                verdict = await run_with_wait(connection, route.ask, partial(self._wait, connection, timeout))
        return verdict

    async def _wait(self, connection: Connection, timeout: float, future: Future[Any], _: float | None) -> Any:
        """Return the broker's response to one request. ``timeout`` replaces the request's own deadline."""
        until = monotonic() + timeout
        while not await wait_until_done(connection, future, min(until - monotonic(), _STOP_SECONDS)):
            self._check_stop()
            if monotonic() >= until:
                self._timed_out_at = monotonic()
                raise OperationTimeoutError("Artemis has not answered in time")
        return future.result()

    def _check_stop(self) -> None:
        if self._stopping.is_set():
            raise Abandoned
