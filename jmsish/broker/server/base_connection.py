"""Behaviour shared by broker and router connections.

Input goes into the engine, whose events are dispatched in frame order through ``handlers``. A *batch* is the list of
events taken from the engine at one time. Closing the connection locally drops the events not yet handled and waits
briefly for the peer's ``close``.
"""

from __future__ import annotations

import logging
import platform
from collections.abc import Callable, Iterable, Mapping
from math import inf
from typing import Any, Final, Protocol

from jmsish.broker.config.remote_hosts import host_of
from jmsish.broker.links.authorization import SESSION_DISALLOWED, record_session_denied
from jmsish.broker.links.interfaces import PolicyContext
from jmsish.broker.links.size_limit import OversizeTracker
from jmsish.broker.security.admission import Admission
from jmsish.broker.security.login import Login, SecurityContext
from jmsish.broker.security.permissions import PERMISSIVE, Permissions
from jmsish.codec.conditions import CONNECTION_FORCED
from jmsish.codec.frames import MIN_MAX_FRAME_SIZE
from jmsish.codec.states import AmqpError
from jmsish.engine.cleanup import DeferredCleanup
from jmsish.engine.connection import Engine
from jmsish.engine.link import ReceiverLink, SenderLink
from jmsish.engine.session import EngineSession
from jmsish.types import Symbol
lazy from jmsish.engine.delivery import Delivery

CLOSE_TIMEOUT: Final = 1.0
"""Seconds to wait for the peer's ``close``. Input is read and dropped meanwhile, because closing a socket with
unread input can discard the last output.
"""
GRACE_SECONDS: Final = 1.0
"""Seconds for which a receiver can still settle deliveries after closing its link. Then the default outcome applies."""

# Memory blocks (as in ``sys.getallocatedblocks``) that a connection and a link need: measured, including the driver's
# share, plus 50 %. Blocks beyond the estimate are taken to be garbage. Too high an estimate therefore hides garbage for
# a while, and too low an estimate triggers needless garbage collections.
_BLOCKS_PER_CONNECTION: Final = 250
_BLOCKS_PER_LINK: Final = 60

_REFUSED_PROPERTY: Final = Symbol("amqp:connection-establishment-failed")

_log = logging.getLogger("jmsish.broker")


def product_properties(version: str) -> dict[Symbol, str]:
    """Return the product information for the ``open`` frame."""
    return {
        Symbol("product"): "jmsish",
        Symbol("version"): version,
        Symbol("platform"): f"Python {platform.python_version()}",
    }


class ConnectionOwner(PolicyContext, SecurityContext, Protocol):
    """The broker or router that a connection belongs to."""

    admission: Admission


class ClosedLink(Protocol):
    """The handler of a closed link whose receiver may still settle deliveries."""

    link: SenderLink

    def abandon_unsettled(self) -> None: ...


class BaseConnection:
    """A server-side connection without I/O: it consumes bytes and produces bytes and deadlines."""

    handlers: Mapping[int, Callable[..., None]]
    """The handler for each type of engine event. The class sets it, and a test's tap may replace it."""
    broker: ConnectionOwner
    is_busy = False
    """Whether the driver should hold back further input, because earlier input is still being processed or stored."""

    def __init__(self, engine: Engine, number: int, identity: str | None, peer: str) -> None:
        self.engine = engine
        self.number = number
        self.identity = identity
        self.peer = peer
        self.is_trusted = False
        """The peer is in this process, so its logins are not throttled."""
        self.container_id = ""
        self.permissions: Permissions = PERMISSIVE
        """Decided when the connection opens and fixed for its lifetime."""
        self.admitted = False
        """The admission policy has accepted and counted the connection."""
        self.links_denied = self.sessions_denied = 0
        self.ended = False
        self._grace_periods: list[tuple[float | None, ClosedLink]] = []
        """Links closed by their receivers, each with the deadline for late dispositions (None until the next tick)."""
        self._oversize = OversizeTracker()
        self._cleanup = DeferredCleanup()
        self._batch: list[tuple[Any, ...]] = []
        """The batch of engine events being processed."""
        self._is_authenticated = False
        self._open_deadline: float | None = None
        self._close_deadline: float | None = None
        """When to stop waiting for the peer's ``close``. Infinite until the next tick sets it."""

    @property
    def login(self) -> Login:
        """A handle for advancing this connection's SASL exchange."""
        return Login(self)

    @property
    def host(self) -> str:
        """The peer's host, without the port."""
        return host_of(self.peer)

    @property
    def closed(self) -> bool:
        """Whether the connection has finished both reading and writing."""
        return self.engine.closed

    @property
    def is_open(self) -> bool:
        """Whether the peer's ``open`` has arrived."""
        return self.engine.remote is not None

    @property
    def unsent(self) -> int:
        """Bytes of output that the driver has not taken yet."""
        return self.engine.out_size

    def schedule_output(self) -> None:
        """Notify the broker that this connection may have output."""
        raise NotImplementedError

    def count_links(self, *, receivers: bool) -> int:
        """Count the links on which the peer receives, or sends if ``receivers`` is false. Exclude coordinator links."""
        raise NotImplementedError

    def estimated_blocks(self) -> int:
        """Estimate how many memory blocks (as in ``sys.getallocatedblocks``) the connection and its links need."""
        return _BLOCKS_PER_CONNECTION + _BLOCKS_PER_LINK * self.engine.remote_link_count

    # --- open handshake

    def open_with_limits(self) -> None:
        """Send ``open`` with the limits in the connection's permissions."""
        engine, permissions = self.engine, self.permissions
        size = permissions.max_frame_size or engine.max_frame_size
        if permissions.max_session_window:
            # The window is counted in frames, so a single frame must not exceed it.
            size = min(size, max(permissions.max_session_window, MIN_MAX_FRAME_SIZE))
        engine.max_frame_size = engine.max_frame_in = size
        broker_limit = engine.channel_max
        if permissions.max_sessions:
            engine.channel_max = permissions.max_sessions - 1
        engine.open()
        # Raise the engine's limit again now that it is announced. A peer that begins too many sessions then loses only
        # the excess ones (see ``accept_session``), not the whole connection.
        engine.channel_max = max(broker_limit, engine.channel_max)

    def refuse_open(self, error: AmqpError) -> None:
        """Send an ``open`` that announces a refusal, followed by a ``close`` with the reason."""
        self.engine.properties = {**(self.engine.properties or {}), _REFUSED_PROPERTY: True}
        self.engine.open()
        self.close(error)

    # --- input and timers

    def receive(self, data: bytes) -> None:
        """Process input from the peer. Messages that it makes deliverable are dispatched in the next broker step."""
        self.engine.receive(data)
        self.process_events()

    def receive_eof(self) -> None:
        """Handle the end of input. Without a preceding ``close`` this counts as a lost connection."""
        self.engine.receive_eof()
        self.process_events()
        self.end()

    def process_events(self) -> None:
        """Handle all pending engine events."""
        self.schedule_output()
        events = self._batch = self.engine.take_events()
        handlers = self.handlers
        while events:
            for event in events:
                if len(event) == 3:  # fast path for incoming messages
                    event_type, first, second = event
                    handlers[event_type](self, first, second)
                else:
                    handlers[event[0]](self, *event[1:])
            events.clear()
            # Handlers can cause more events, such as the failure of a link whose response is too large for the peer.
            events = self._batch = self.engine.take_events()
        self.after_batch()
        if self._cleanup or self.ended:
            self._free_ended()

    def _free_ended(self) -> None:
        """Break the reference cycles of ended endpoints, so that they are freed without the garbage collector."""
        if self.ended:
            self._cleanup.connection_closed(self.engine)
        else:
            self._cleanup.batch_done(self.still_sending())

    def still_sending(self) -> Iterable[Delivery]:
        """Return settled deliveries that may still have frames to send, so that their links are not freed yet."""
        return ()

    def after_batch(self) -> None:
        """Hook that runs after each batch of events."""

    def _has_pending_work(self) -> bool:
        """Return whether a tick must run `after_batch` and the cleanup even though no event has arrived."""
        return True

    def tick(self, now: float) -> float | None:
        """Run the timers that are due and return the next deadline, both in monotonic seconds."""
        engine = self.engine
        deadline = engine.tick(now) if engine.local_open else self._await_open(now)
        if engine.out_size or engine.unflushed or engine.output_closed or engine.has_events or self._has_pending_work():
            self.process_events()
        if self._grace_periods:
            deadline = _earlier(deadline, self._expire_grace_periods(now))
        if self._oversize:
            deadline = _earlier(deadline, self._oversize.tick(self, now))
        if self._close_deadline is not None:
            deadline = _earlier(deadline, self._await_close(now))
        return deadline

    def _await_open(self, now: float) -> float | None:
        """Enforce the handshake timeout and return its deadline.

        Qpid JMS delays ``open`` until the application first uses the connection. An authenticated peer may therefore
        stay beyond the timeout, but from then on it counts toward the connection limits.
        """
        broker = self.broker
        timeout = broker.config.limits.opening_timeout
        if not timeout or self.admitted or self.ended:
            return None
        if self._open_deadline is None:
            self._open_deadline = now + timeout
        if now < self._open_deadline:
            return self._open_deadline
        if self._is_authenticated and broker.admission.admit_provisionally(self):
            return None
        reason = f"the peer did not open the connection within {timeout:g} s (limits.opening_timeout)"
        suffix = broker.log_limiter.admit("handshake", now)
        if suffix is not None:
            detail = "the connection policy does not admit it" if self._is_authenticated else "it has not authenticated"
            _log.warning("closing the connection from %s: %s and %s%s", self.peer, reason, detail, suffix)
        self.engine.fail(CONNECTION_FORCED, reason)
        return None

    def start_grace_period(self, link: ClosedLink) -> None:
        """Give the receiver of a closed link a short time to settle its remaining deliveries."""
        self._grace_periods.append((None, link))

    def _expire_grace_periods(self, now: float) -> float | None:
        periods = [(now + GRACE_SECONDS if due is None else due, link) for due, link in self._grace_periods]
        self._grace_periods = [(due, link) for due, link in periods if due > now]
        for due, link in periods:
            if due <= now:
                link.abandon_unsettled()
        return min((due for due, _ in self._grace_periods if due is not None), default=None)

    # --- closing

    def end(self, reason: str = "the connection was lost") -> None:
        """Release everything the connection holds, after a close or a loss."""
        raise NotImplementedError

    def reject_over_limit(self) -> None:
        """Close the connection before the handshake, because the connection limit is reached."""
        self.ended = True
        self.engine.close()

    def close(self, error: AmqpError | None) -> None:
        """Close the connection from this side."""
        self.end(self.close_reason(error))
        self.engine.close(error)
        self.drop_batch()
        self._close_deadline = inf
        self.schedule_output()

    def close_reason(self, error: AmqpError | None) -> str:
        """Describe a local close for the log."""
        return "the connection was closed by the broker" if error is None else str(error)

    def drop_batch(self) -> None:
        """Discard the engine events not yet handled."""
        self._batch.clear()

    def _await_close(self, now: float) -> float | None:
        """Return the deadline for the peer's ``close``, or stop reading once it has arrived or is overdue."""
        assert self._close_deadline is not None
        if self._close_deadline == inf:
            self._close_deadline = now + CLOSE_TIMEOUT
        if self._close_deadline > now and not self.engine.closed:
            return self._close_deadline
        self._close_deadline = None
        self.engine.stop_reading()
        self._free_ended()
        self.schedule_output()
        return None

    # --- event handlers shared by broker and router

    def accept_session(self, session: EngineSession, sessions: list[EngineSession]) -> None:
        """Accept a new session and add it to ``sessions``, or end it if it exceeds the limit."""
        permissions = self.permissions
        if permissions.max_sessions and len(sessions) >= permissions.max_sessions:
            session.accept_begin()
            session.fail(SESSION_DISALLOWED)
            record_session_denied(self, len(sessions))
            return
        if permissions.max_session_window:
            session.narrow_window(permissions.max_session_window // self.engine.max_frame_size)
        sessions.append(session)
        session.accept_begin()

    def _authenticated(self, identity: str | None, mechanism: str) -> None:
        self._is_authenticated = True
        self.identity = identity

    def _oversize_ended(self, link: ReceiverLink, delivery: Delivery) -> None:
        self._oversize.ended(self, link, delivery)


def _earlier(first: float | None, second: float | None) -> float | None:
    return first if second is None else second if first is None else min(first, second)
