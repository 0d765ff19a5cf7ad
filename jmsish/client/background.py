"""Runs the rest of a call whose caller has left, such as a requeue that was interrupted or has timed out."""

from __future__ import annotations

import logging
from concurrent.futures import Future
from typing import Any

from jmsish.client.interfaces import ConnectionContext
from jmsish.client.operations import Procedure
from jmsish.errors import JMSError, OperationTimeoutError

_log = logging.getLogger("jmsish.client")


class BackgroundProcedure:
    """A procedure that no driver runs. It is a member of `running` until it ends, and the connection advances it.

    While the broker is silent, a response may only be late. The procedure is therefore given up `request_timeout` after
    the broker is next heard from. A broker can also write without reading, so that time does not begin until `response`
    has arrived, if one is given.
    """

    def __init__(
        self,
        connection: ConnectionContext,
        procedure: Procedure[None],
        running: list[BackgroundProcedure],
        response: Future[Any] | None = None,
    ) -> None:
        self._connection = connection
        self._procedure = procedure
        self._running = running
        self._response = response
        self._wait: tuple[Future[Any], float | None] | None = None
        self._give_up_at: float | None = None
        running.append(self)

    def advance(self, has_heard_broker: bool = False) -> None:
        """Take the steps whose waits have ended."""
        if has_heard_broker and self._give_up_at is None:
            is_broker_reading = self._response is None or self._response.done()
            if is_broker_reading:
                self._give_up_at = self._connection.request_deadline()
        try:
            self._take_steps()
            if not self._connection.has_passed(self._give_up_at):
                return
            _log.warning("the broker has not answered a request that an unfinished call left behind")
            self._procedure.close()
        except StopIteration:
            pass
        except JMSError as error:  # The application's next call reports a lasting failure.
            _log.debug("the rest of an unfinished call failed: %r", error)
        self._running.remove(self)

    def _take_steps(self) -> None:
        procedure = self._procedure
        if self._wait is None:
            self._wait = next(procedure)
        while True:
            future, deadline = self._wait
            if not (future.done() or self._connection.has_passed(deadline)):
                return
            error = future.exception() if future.done() else OperationTimeoutError("the broker did not respond")
            self._wait = procedure.send(future.result()) if error is None else procedure.throw(error)
