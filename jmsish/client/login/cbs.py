"""Claims-based security (CBS): presents a token for each address before a link is attached to it.

A pair of links to the ``$cbs`` node carries ``put-token`` requests and their responses, matched by message ID. A
token's *audience* is the URL of the address that it grants access to. Tokens are renewed before they expire, so that
the broker has no reason to detach a link. A renewal that fails, or gets no response, is repeated while the token lasts.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import Future
from itertools import count
from typing import Protocol

from jmsish.client.connection_session import ConnectionSession, ControlLink
from jmsish.client.interfaces import ConnectionContext
from jmsish.client.links import OUTCOMES
from jmsish.client.operations import CallbackQueue, Procedure, StepFuture, complete, fail
from jmsish.codec import encode, encode_described
from jmsish.codec.message import ReceivedMessage
from jmsish.codec.message.sections import APPLICATION_PROPERTIES, PROPERTIES
from jmsish.codec.states import ACCEPTED, AmqpError
from jmsish.codec.termini import Source, Target
from jmsish.engine.delivery import Delivery
from jmsish.engine.link import Link, ReceiverLink, SenderLink
from jmsish.errors import ConnectionLostError, JMSError, JMSSecurityError
from jmsish.message.fields import AMQP_VALUE, CORRELATION_ID
from jmsish.profiles.shared_access import token_expiry, token_type

NODE = "$cbs"
LIFETIME = 3600
"""The lifetime, in seconds, of a token that we sign or that states no expiry."""

_RENEWAL_FRACTION = 0.8
_RENEWAL_RETRY_SECONDS = 10.0
_FETCH_POLL_SECONDS = 0.5
_FETCH_RETRY_SECONDS = 10.0
_RESPONSE_CREDIT = 100
_SUCCESS_CODES = (200, 202)
_FETCH_ERRORS = (JMSError, TypeError, ValueError)  # The callback raised, or returned an invalid token.

_log = logging.getLogger("jmsish.client")

TokenFactory = Callable[[str, int], str]
"""Returns a token, given an audience and the requested expiry in seconds since the epoch."""

FetchToken = Callable[[], str | Awaitable[str | None] | None]
"""Gets a new token from the application."""


class CbsHost(ConnectionContext, Protocol):
    """The members of a connection that claims-based security uses."""

    connection_session: ConnectionSession
    clock: Callable[[], float]


class CbsClient:
    """Presents and renews the tokens of one connection."""

    def __init__(self, connection: CbsHost, create_token: TokenFactory | None, fetch: FetchToken | None = None) -> None:
        self._connection = connection
        self.create_token = create_token
        """Supplies the token for each request.

        If the application provides the tokens, this is None until the first is fetched, and is replaced on every
        reconnect and renewal.
        """
        self._fetcher = None if fetch is None else _TokenFetcher(fetch, connection.calls)
        self._renew_at: dict[str, float] = {}
        """The monotonic time of the next renewal, by audience."""
        self._expires_at: dict[str, float] = {}
        """The monotonic time at which the token that the broker has accepted expires, by audience."""
        self._responses: dict[str, Future[None]] = {}
        self._unsent: list[bytes] = []
        self._request_numbers = count(1)
        self._reply_address = ""
        self._links: tuple[_CbsLink[SenderLink], _CbsLink[ReceiverLink]] | None = None  # The sender and the receiver.

    def authorise(self, address: str | None) -> Procedure[None]:
        """Present a token for `address` if necessary. Raise `JMSSecurityError` if the broker rejects it."""
        audience = f"amqp://{self._connection.engine.hostname or ''}/{address or ''}"
        if audience in self._renew_at:
            return
        for link in self._links or self._attach():
            yield from link.wait_attached()
        yield self._put_token(audience), self._connection.request_deadline()

    def restore(self, addresses: Iterable[str | None]) -> Procedure[None]:
        """Present the tokens again after a reconnect."""
        self.drop_links(ConnectionLostError("the connection was lost"))
        self._renew_at.clear()
        self._expires_at.clear()
        for address in addresses:
            yield from self.authorise(address)

    def tick(self, now: float, deadline: float | None) -> float | None:
        """Renew the tokens that are due. Return the earlier of `deadline` and the next renewal."""
        connection = self._connection
        has_ended = connection.closed or connection.failure is not None
        if connection.offline or has_ended:
            return deadline
        deadlines = [] if deadline is None else [deadline]
        due = [audience for audience, renew_at in self._renew_at.items() if renew_at <= now]
        if due and self._fetcher is not None:
            token = self._fetcher.poll(now)
            if token is None:
                return min([*deadlines, now + _FETCH_POLL_SECONDS])
            self.create_token = lambda audience, expiry: token
        for audience in due:
            self._put_token(audience).add_done_callback(_log_failed_renewal)
        return min([*deadlines, *self._renew_at.values()], default=None)

    def _attach(self) -> tuple[_CbsLink[SenderLink], _CbsLink[ReceiverLink]]:
        owner = self._connection.connection_session
        session = owner.begin()
        name = self._reply_address = self._connection.unique_name("cbs")
        sender = session.sender(
            f"{name}:requests", source=Source(address=name, outcomes=OUTCOMES), target=Target(address=NODE)
        )
        receiver = session.receiver(f"{name}:answers", source=Source(address=NODE), target=Target(address=name))
        self._links = _CbsLink(self, owner, sender), _CbsLink(self, owner, receiver)
        receiver.flow(_RESPONSE_CREDIT)
        return self._links

    def _put_token(self, audience: str) -> Future[None]:
        assert self.create_token is not None
        if self._links is None:
            self._attach()
        wall_time = int(self._connection.clock())
        token = self.create_token(audience, wall_time + LIFETIME)
        lifetime = max((token_expiry(token) or wall_time + LIFETIME) - wall_time, 1)
        now = self._connection.now
        renew_at, remaining = now + lifetime * _RENEWAL_FRACTION, self._expires_at.get(audience, now) - now
        can_retry = remaining > 1
        # The retry is scheduled now, because there may be no response. A short-lived token is retried sooner.
        self._renew_at[audience] = now + min(remaining / 2, _RENEWAL_RETRY_SECONDS) if can_retry else renew_at

        def record(response: Future[None]) -> None:
            if response.exception() is None:
                self._renew_at[audience], self._expires_at[audience] = renew_at, now + lifetime
            elif not can_retry:
                self._renew_at.pop(audience, None)  # The next link to this address presents a token again.

        message_id = f"{self._reply_address}:{next(self._request_numbers)}"
        response = self._responses[message_id] = StepFuture()
        response.add_done_callback(record)
        self._unsent.append(_encode_request(message_id, self._reply_address, audience, token))
        self.flush()
        return response

    def flush(self) -> None:
        """Send as many queued requests as the credit allows."""
        if self._links is None:
            return
        while self._unsent and self._links[0].link.credit > 0:
            self._links[0].link.send(self._unsent.pop(0), settled=True)

    def on_response(self, payload: bytes) -> None:
        message = ReceivedMessage(payload)
        response = self._responses.pop(str(message.property(CORRELATION_ID)), None)
        properties = message.application_properties()
        status, description = properties.get("status-code"), properties.get("status-description")
        if status in _SUCCESS_CODES:
            complete(response)
        else:
            text = f"the broker rejected the token: {description or f'status {status}'}"
            fail(response, JMSSecurityError(text, scope="link", description=description))

    def on_link_detached(self, link: _CbsLink) -> None:
        """Close the other link too when the broker detaches one of the pair.

        Accepted tokens stay valid, and the next request attaches a new pair.
        """
        if self._links is None or link not in self._links:
            return
        pair, self._links = self._links, None
        for control in pair:
            if control.link.attached:
                control.link.detach(closed=True)
        self._fail_requests(JMSSecurityError("the broker closed the link to its token node", scope="link"))

    def drop_links(self, error: JMSError) -> None:
        """Forget the links after their session has ended. Accepted tokens stay valid as long as the connection."""
        self._links = None
        self._fail_requests(error)

    def _fail_requests(self, error: JMSError) -> None:
        self._unsent.clear()
        responses, self._responses = self._responses, {}
        for response in responses.values():
            fail(response, error)


class _CbsLink[L: Link = Link](ControlLink[L]):
    """The request link or the response link."""

    def __init__(self, client: CbsClient, session: ConnectionSession, link: L) -> None:
        super().__init__(session, link, "token node")
        self._client = client

    def on_credit(self) -> None:
        self._client.flush()

    def on_delivery(self: _CbsLink[ReceiverLink], delivery: Delivery) -> None:
        self.link.session.disposition(delivery, ACCEPTED, True)
        if self.link.attached and self.link.credit < _RESPONSE_CREDIT // 2:
            self.link.flow(_RESPONSE_CREDIT)
        self._client.on_response(delivery.payload)

    def on_detached(self, error: AmqpError | None) -> None:
        super().on_detached(error)
        self._client.on_link_detached(self)

    def fail(self, error: JMSError) -> None:
        super().fail(error)
        self._client.drop_links(error)


class _TokenFetcher:
    """Runs the application's token callback through the callback queue, and holds the result until it is polled."""

    def __init__(self, fetch: FetchToken, callbacks: CallbackQueue) -> None:
        self._fetch = fetch
        self._callbacks = callbacks
        self._token: str | None = None
        self._in_progress = self._failed = self._warned = False
        self._retry_at = 0.0

    def poll(self, now: float) -> str | None:
        """Return a newly fetched token. Otherwise start a fetch if one is due, and return None."""
        token = self._token
        if token is not None:
            self._token, self._in_progress = None, False
            return token
        if self._failed:
            self._failed = self._in_progress = False
            self._retry_at = now + _FETCH_RETRY_SECONDS
        if not self._in_progress and now >= self._retry_at:
            self._in_progress = True
            self._callbacks.append((self._run, ()))
        return None

    def _run(self) -> Awaitable[None] | None:
        """Call the application's token callback. If it is asynchronous, return an awaitable for the asyncio driver."""
        try:
            result = self._fetch()
        except _FETCH_ERRORS as error:
            self._on_failure(error)
            return None
        if inspect.isawaitable(result):
            return self._await_result(result)
        self._token, self._warned = result, False
        return None

    async def _await_result(self, result: Awaitable[str | None]) -> None:
        try:
            self._token, self._warned = await result, False
        except _FETCH_ERRORS as error:
            self._on_failure(error)

    def _on_failure(self, error: Exception) -> None:
        if not self._warned:
            _log.warning("could not fetch a new token: %s", error)
        self._warned = self._failed = True


def _log_failed_renewal(response: Future[None]) -> None:
    if response.exception() is not None:
        _log.warning("a token was not renewed: %s", response.exception())


def _encode_request(message_id: str, reply_to: str, audience: str, token: str) -> bytes:
    arguments = {"operation": "put-token", "type": token_type(token), "name": audience}
    return (
        encode_described(PROPERTIES, encode([message_id, None, None, None, reply_to]))
        + encode_described(APPLICATION_PROPERTIES, encode(arguments))
        + encode_described(AMQP_VALUE, encode(token))
    )
