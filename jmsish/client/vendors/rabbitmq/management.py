"""Requests to RabbitMQ 4's management node: HTTP over an AMQP link pair (OASIS Link Pairing 1.0).

A request has its path in ``to`` and its method in ``subject``. The response has its status in ``subject``. RabbitMQ
reports a missing permission by ending the session instead. The links therefore have a session of their own, and carry
one request at a time, so that the error reaches the call that caused it.

During a memory or disk alarm, RabbitMQ closes the incoming window of every session. A request is a transfer, so none
can be made until the alarm ends. Links can still be attached, and consumers still get messages.
"""

from __future__ import annotations

from concurrent.futures import Future
from contextlib import suppress
from typing import Any, NamedTuple, TypeVar

from jmsish.client.connection_session import ConnectionSession, ControlLink
from jmsish.client.errors import copy_error, error_from_peer, wrap_error
from jmsish.client.interfaces import ConnectionContext
from jmsish.client.links import SETTLED
from jmsish.client.operations import Procedure, StepFuture, complete, fail
from jmsish.codec import DecodeError, encode, encode_described
from jmsish.codec.conditions import INTERNAL_ERROR, EngineStateError, PeerLimitError
from jmsish.codec.message import ReceivedMessage
from jmsish.codec.message.sections import PROPERTIES
from jmsish.codec.states import AmqpError
from jmsish.codec.termini import Source, Target
from jmsish.engine.delivery import Delivery
from jmsish.engine.link import Link
from jmsish.errors import InvalidDestinationError, JMSError, OperationTimeoutError, ResourceAllocationError
from jmsish.message.fields import AMQP_VALUE, CORRELATION_ID, SUBJECT
from jmsish.types import Symbol

T = TypeVar("T")

_ADDRESS = "/management"
_RESPONSE_CREDIT = 100
_ALARM_POLL_SECONDS = 0.2  # The engine has no event for a session's window.


class ResourceAlarm(JMSError):
    """A request was not sent, because the broker has a memory or disk alarm."""


class Response(NamedTuple):
    status: str
    body: Any


class ManagementClient:
    """Sends requests until its connection is lost or closed. A reconnect needs a new one."""

    def __init__(self, connection: ConnectionContext) -> None:
        self.session = ConnectionSession(connection, lambda: None)
        self._connection = connection
        self._links: tuple[_PairedLink, _PairedLink] | None = None  # The sender and the receiver.
        self._turn: Future[None] | None = None
        """Completes when the request in progress has ended."""
        self._request_number = 0
        self._end_reason: JMSError | None = None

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
                if deadline is not None and retry_at is not None and retry_at >= deadline:
                    raise OperationTimeoutError(text, scope="link") from alarm
            with suppress(OperationTimeoutError):
                yield StepFuture(), retry_at
        if response.status.startswith("2") or response.status in tolerated:
            return response
        reason, error_class = str(response.body), JMSError
        if response.status == "403":  # A reserved name, or the limit on the number of queues.
            error_class = InvalidDestinationError if "reserved prefix" in reason else ResourceAllocationError
        raise error_class(f"cannot {action}: {reason}", scope="link", description=reason)

    def run_alone(self, action: str, procedure: Procedure[T]) -> Procedure[T]:
        """Run a procedure that may end the session, while no other one uses it."""
        while self._turn is not None:
            yield self._turn, self._connection.request_deadline()
        turn = self._turn = StepFuture()
        try:
            self.check()
            return (yield from procedure)
        except JMSError as error:
            if error.scope != "session":
                raise
            raise wrap_error(type(error), f"cannot {action}: {error.description}", error, "link") from error
        except EngineStateError as error:
            error_class = ResourceAllocationError if isinstance(error, PeerLimitError) else JMSError
            raise error_class(f"cannot {action}: {error}", scope="link") from error
        finally:
            self._turn = None
            complete(turn)

    def _exchange_with_retry(self, method: str, path: str, body: object) -> Procedure[Response]:
        """Repeat a harmless request if the session fails, as it does when a link leaves a queue during its deletion."""
        try:
            return (yield from self._exchange(method, path, body))
        except JMSError as error:
            if error.scope != "session" or error.condition != INTERNAL_ERROR or method == "DELETE":
                raise
        return (yield from self._exchange(method, path, body))

    def _exchange(self, method: str, path: str, body: object) -> Procedure[Response]:
        while True:
            self.check()
            if self._links is None or not all(each.is_usable for each in self._links):
                self._links = self._attach()
            sender, receiver = self._links
            if sender.attached.done() and sender.link.session.remote_left <= 0:
                raise ResourceAlarm("the broker has a memory or disk alarm", scope="link")
            if sender.link.credit > 0 and receiver.attached.done():
                break
            yield from (sender if sender.link.credit <= 0 else receiver).wait()
        if receiver.link.credit < _RESPONSE_CREDIT // 2:  # RabbitMQ ends the session if it cannot respond.
            receiver.link.flow(_RESPONSE_CREDIT)
        self._request_number += 1
        request_id = str(self._request_number)
        properties = encode_described(PROPERTIES, encode([request_id, None, path, method, "$me"]))
        sender.link.send(properties + encode_described(AMQP_VALUE, encode(body)), settled=True)
        while receiver.response_id != request_id:  # The response to an abandoned request can come first.
            yield from receiver.wait()
        return receiver.response

    def _attach(self) -> tuple[_PairedLink, _PairedLink]:
        for control in self._links or ():
            if control.is_usable:
                control.link.detach(closed=True)
        session, name = self.session.begin(), self._connection.unique_name("management")
        settings: dict[str, Any] = {"snd_settle_mode": SETTLED, "properties": {Symbol("paired"): True}}
        sender = session.sender(name, source=Source(address=name), target=Target(address=_ADDRESS), **settings)
        receiver = session.receiver(name, source=Source(address=_ADDRESS), target=Target(address=name), **settings)
        return _PairedLink(self.session, sender), _PairedLink(self.session, receiver)

    def check(self) -> None:
        """Raise if the connection has ended."""
        if self._end_reason is not None:
            raise copy_error(self._end_reason)

    def end(self, reason: JMSError) -> None:
        """Fail the request in progress, and all later ones."""
        self._end_reason = reason
        self.session.on_interrupted(reason)


class _PairedLink(ControlLink):
    """The request link or the response link."""

    def __init__(self, session: ConnectionSession, link: Link) -> None:
        super().__init__(session, link, "management node")
        self.response_id: object = None
        self.response = Response("", None)
        self._changed: Future[None] | None = None
        self._failure: JMSError | None = None

    @property
    def is_usable(self) -> bool:
        return self._failure is None

    def wait(self) -> Procedure[None]:
        """Wait for the link's attach, credit or next response. Raise if the link has ended."""
        if self._failure is not None:
            raise copy_error(self._failure)
        self._changed = StepFuture()
        yield self._changed, self._session.connection.request_deadline()

    def on_attached(self) -> None:
        super().on_attached()
        complete(self._changed)

    def on_credit(self) -> None:
        complete(self._changed)

    def on_delivery(self, delivery: Delivery) -> None:
        try:
            message = ReceivedMessage(delivery.payload)
            self.response = Response(str(message.property(SUBJECT)), message.body()[1])
            self.response_id = message.property(CORRELATION_ID)
        except DecodeError as error:
            fail(self._changed, JMSError(f"cannot read the management node's response: {error}", scope="link"))
        complete(self._changed)

    def on_detached(self, error: AmqpError | None) -> None:
        super().on_detached(error)
        self.fail(error_from_peer("the broker closed the link to its management node", error, "link"))

    def fail(self, error: JMSError) -> None:
        super().fail(error)
        self._failure = error
        fail(self._changed, error)
