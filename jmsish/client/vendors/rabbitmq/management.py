"""Requests to RabbitMQ 4's management node: HTTP over an AMQP link pair (OASIS Link Pairing 1.0).

A request has its path in ``to`` and its method in ``subject``. The response has its status in ``subject``. RabbitMQ
reports a missing permission by ending the session instead.

During a memory or disk alarm, RabbitMQ closes the incoming window of every session. A request is a transfer, so none
can be made until the alarm ends. Links can still be attached, and consumers still get messages.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, NamedTuple

from jmsish.client.links import SETTLED
from jmsish.client.operations import Procedure, StepFuture
from jmsish.client.request_client import RequestClient
from jmsish.codec import encode, encode_described
from jmsish.codec.conditions import INTERNAL_ERROR
from jmsish.codec.message.sections import PROPERTIES
from jmsish.codec.termini import Source, Target
from jmsish.engine.link import ReceiverLink, SenderLink
from jmsish.engine.session import EngineSession
from jmsish.errors import (
    InvalidDestinationError,
    JMSError,
    OperationTimeoutError,
    ResourceAllocationError,
    UnsupportedFeatureError,
)
from jmsish.message.fields import AMQP_VALUE, SUBJECT
from jmsish.types import Symbol

_ADDRESS = "/management"
_ALARM_POLL_SECONDS = 0.2  # The engine has no event for a session's window.


class ResourceAlarm(JMSError):
    """A request was not sent, because the broker has a memory or disk alarm."""


class Response(NamedTuple):
    status: str
    body: Any


class ManagementClient(RequestClient):
    """Sends HTTP requests, and waits out an alarm."""

    settles_requests = True

    def request(
        self,
        action: str,
        method: str,
        path: str,
        body: object = None,
        tolerated: tuple[str, ...] = (),
        *,
        waits: bool = True,
    ) -> Procedure[Response]:
        """Return the response, if it reports success or has a tolerated status. `action` is for error messages.

        During an alarm, wait for its end for up to `request_timeout`. Without `waits`, raise `ResourceAlarm` instead.
        """
        connection = self._connection
        deadline = connection.request_deadline()
        while True:
            try:
                response = yield from self.run_alone(action, self._exchange_with_retry(method, path, body))
                break
            except ResourceAlarm as alarm:
                if not waits:
                    raise
                text, retry_at = f"cannot {action}: {alarm}", connection.request_deadline(_ALARM_POLL_SECONDS)
                is_retry_too_late = deadline is not None and retry_at is not None and retry_at >= deadline
                if is_retry_too_late:
                    raise OperationTimeoutError(text, scope="link") from alarm
            with suppress(OperationTimeoutError):
                yield StepFuture(), retry_at
        if response.status.startswith("2") or response.status in tolerated:
            return response
        reason, error_class = str(response.body), JMSError
        if response.status == "403":  # A reserved name, or the limit on the number of queues.
            error_class = InvalidDestinationError if "reserved prefix" in reason else ResourceAllocationError
        elif response.status == "501":  # Only the emulation answers this.
            error_class = UnsupportedFeatureError
        raise error_class(f"cannot {action}: {reason}", scope="link", description=reason)

    def _exchange_with_retry(self, method: str, path: str, body: object) -> Procedure[Response]:
        """Repeat a harmless request if the session fails, as it does when a link leaves a queue during its deletion."""
        try:
            return (yield from self._exchange(method, path, body))
        except JMSError as error:
            has_session_failed = error.scope == "session" and error.condition == INTERNAL_ERROR
            if not has_session_failed or method == "DELETE":
                raise
        return (yield from self._exchange(method, path, body))

    def _exchange(self, method: str, path: str, body: object) -> Procedure[Response]:
        def encode_request(request_id: str, receiver: ReceiverLink) -> bytes:
            properties = encode_described(PROPERTIES, encode([request_id, None, path, method, "$me"]))
            return properties + encode_described(AMQP_VALUE, encode(body))

        response = yield from self.exchange(encode_request, removes=method == "DELETE")
        return Response(str(response.property(SUBJECT)), response.body()[1])

    def attach(self, session: EngineSession, name: str) -> tuple[SenderLink, ReceiverLink]:
        settings: dict[str, Any] = {"snd_settle_mode": SETTLED, "properties": {Symbol("paired"): True}}
        sender = session.sender(name, source=Source(address=name), target=Target(address=_ADDRESS), **settings)
        receiver = session.receiver(name, source=Source(address=_ADDRESS), target=Target(address=name), **settings)
        return sender, receiver

    def check_sender(self, sender: SenderLink) -> None:
        if sender.session.remote_left <= 0:
            raise ResourceAlarm("the broker has a memory or disk alarm", scope="link")
