"""What the links of both roles have in common: attach, detach, and the count of their credit.

Both roles store ``limit``, the delivery-count at which credit runs out, and ``credit``. The delivery-count is
derived from them, so a transfer updates a single number and a drain is just ``credit = 0``.

A link stops writing once either side detaches, its session ends or the connection fails. Its methods then update local
state without writing or raising, because the engine's *owner* (the client or broker) may still be handling earlier
events and not yet know.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, cast

from jmsish.codec import NULL
from jmsish.codec.conditions import EngineStateError, PeerLimitError, ProtocolError
from jmsish.codec.performatives import Attach, encode_attach
from jmsish.codec.states import AmqpError
from jmsish.codec.termini import Terminus
from jmsish.engine import endpoint
from jmsish.engine.endpoint import LOCAL_CLOSE, LOCAL_OPEN, REMOTELY_OPEN, Endpoint
from jmsish.engine.events import DETACHED
lazy from jmsish.engine.link import Link
lazy from jmsish.engine.session import EngineSession

MASK = 0xFFFFFFFF
"""Delivery-counts and delivery-ids wrap around after 32 bits."""

_NO_ATTACH = Attach(
    name="",
    handle=-1,
    is_receiver=False,
    snd_settle_mode=2,
    rcv_settle_mode=0,
    source=None,
    target=None,
    unsettled=None,
    incomplete_unsettled=False,
    initial_delivery_count=None,
    max_message_size=0,
    offered_capabilities=(),
    desired_capabilities=(),
    properties=None,
)


class LinkError(ProtocolError):
    """A protocol violation that detaches one link."""

    def __init__(self, condition: str, description: str, link: Link) -> None:
        super().__init__(condition, description)
        self.link = link


class BaseLink(Endpoint, ABC):
    """A one-way route for messages between a source and a target."""

    is_sender: ClassVar[bool]

    __slots__ = (
        "available",
        "context",
        "credit",
        "deferred_detach",
        "desired_capabilities",
        "discarding",
        "drain",
        "echo_requested",
        "error",
        "flow_properties",
        "handle",
        "limit",
        "max_message_size",
        "name",
        "offered_capabilities",
        "properties",
        "rcv_settle_mode",
        "relays_echo",
        "remote",
        "session",
        "snd_settle_mode",
        "source",
        "target",
        "writing_stopped",
    )

    def __init__(self, session: EngineSession, name: str, context: Any = None) -> None:
        super().__init__()
        self.session = session
        self.name = name
        self.context = context
        self.handle = -1
        self.writing_stopped = False
        self.discarding = False
        """Whether the peer's flows and transfers are dropped, because this end has detached."""
        self.error: AmqpError | None = None
        """Why the engine detached the link. If our attach is still to be sent, the detach follows it."""
        self.deferred_detach: tuple[bool, AmqpError | None] | None = None
        """The fields of a detach that is to be written after the peer's attach has arrived."""

        self.credit = 0
        self.limit = 0
        self.drain = False
        self.available: int | None = None
        """The number of messages that the sender could send, as its latest flow stated."""
        self.flow_properties: Mapping[Any, Any] | None = None
        """The properties of the peer's latest flow."""
        self.echo_requested = False
        self.relays_echo = False
        """Whether the owner responds to the peer's echo requests, instead of the engine."""

        # The fields of our attach.
        self.source: Terminus | None = None
        self.target: Terminus | None = None
        self.snd_settle_mode = 2
        self.rcv_settle_mode = 0
        self.max_message_size = 0
        self.properties: Mapping[Any, Any] | None = None
        self.offered_capabilities: Sequence[str] = ()
        self.desired_capabilities: Sequence[str] = ()
        self.remote = _NO_ATTACH
        """The peer's attach. Until that arrives, this has the defaults of the specification."""

    def __repr__(self) -> str:
        role = "sender" if self.is_sender else "receiver"
        return f"<Link {self.name!r} {role} {endpoint.STATE_NAMES[self.state]} credit={self.credit}>"

    @property
    def attached(self) -> bool:
        """Whether this end is attached."""
        return self.local_open

    @property
    def remote_attached(self) -> bool:
        """Whether the peer's end is attached."""
        return self.state in REMOTELY_OPEN

    @property
    def remote_source(self) -> Terminus | None:
        return self.remote.source

    @property
    def remote_target(self) -> Terminus | None:
        return self.remote.target

    @property
    def announced_message_size(self) -> int:
        """The max-message-size for the attach frame."""
        return self.max_message_size

    def attach(
        self,
        *,
        source: Terminus | None = None,
        target: Terminus | None = None,
        offered_capabilities: Sequence[str] = (),
        max_message_size: int | None = None,
        properties: Mapping[Any, Any] | None = None,
    ) -> None:
        """Accept the peer's attach. The termini default to the peer's, and the size limit to the connection's."""
        self.source = self.remote_source if source is None else source
        self.target = self.remote_target if target is None else target
        self.offered_capabilities = offered_capabilities
        if max_message_size is not None:
            self.max_message_size = max_message_size
        self.properties = properties
        self._respond()

    def refuse(self, error: AmqpError | None) -> None:
        """Reject the peer's attach: respond with a null terminus, then detach (Part 2, 2.6.3)."""
        self.source = None if self.is_sender else self.remote_source
        self.target = self.remote_target if self.is_sender else None
        self._respond()
        self.detach(closed=True, error=error)

    def _respond(self) -> None:
        if self.session.output_closed:
            return
        if self.allows(LOCAL_OPEN):
            try:
                self.open_local()
            except PeerLimitError as error:
                self._refuse_over_limit(error)
            if self.error is not None and self.local_open:
                self._close_local(True, self.error)
        elif not self.writing_stopped:
            raise EngineStateError(f"the link {self.name!r} is already attached")

    def _refuse_over_limit(self, limit: PeerLimitError) -> None:
        """Refuse a link whose attach response exceeds the peer's limits, and report it as detached.

        If even a minimal response cannot be sent, end the session.
        """
        error = AmqpError(limit.condition, limit.description)
        self.source = self.target = None
        self.offered_capabilities, self.properties = (), None
        try:
            self.open_local()
        except PeerLimitError:
            self.session.fail(error)
            return
        if self.error is None:
            self._close_local(True, error)
            self.error = error
            self.session.engine.report((DETACHED, self, True, error))

    def open_local(self) -> None:
        """Send the attach frame."""
        self._write_attach(initial_delivery_count=None)

    def _write_attach(self, initial_delivery_count: int | None) -> None:
        session = self.session
        if not session.local_open:
            raise EngineStateError("a link needs a session that has begun and not ended")
        handle = session.allocate_handle()
        body = encode_attach(
            name=self.name,
            handle=handle,
            is_receiver=not self.is_sender,
            snd_settle_mode=self.snd_settle_mode,
            rcv_settle_mode=self.rcv_settle_mode,
            source=NULL if self.source is None else self.source.encoded,
            target=NULL if self.target is None else self.target.encoded,
            unsettled=None if self.remote.unsettled is None else {},
            initial_delivery_count=initial_delivery_count,
            max_message_size=self.announced_message_size,
            offered_capabilities=self.offered_capabilities,
            desired_capabilities=self.desired_capabilities,
            properties=self.properties,
        )
        session.engine.check_size("attach", body)
        self.advance(LOCAL_OPEN)
        self.handle = handle
        link = session.links[handle] = cast("Link", self)
        session.flush_dispositions()
        session.engine.out_size += session.engine.backend.write_attach(link, body)
        self.enable_fast_path()

    def on_attach(self, attach: Attach) -> None:
        self.remote = attach

    @abstractmethod
    def enable_fast_path(self) -> None:
        """Let transfers that fit one frame take the fast path, if the link's state allows that."""

    @abstractmethod
    def disable_fast_path(self) -> None:
        """Send every transfer through the general path."""

    @property
    def _can_transfer(self) -> bool:
        return self.state == endpoint.OPENED and not (self.writing_stopped or self.session.writing_stopped)

    def detach(self, *, closed: bool = True, error: AmqpError | None = None, pipelined: bool = True) -> None:
        """Send the detach frame, unless already detached.

        Without ``pipelined``, the link still closes at once, but the frame is not written before the peer's attach.
        """
        if not pipelined and self.state == endpoint.OPEN_SENT:
            self.deferred_detach = (closed, error)
        if self.allows(LOCAL_CLOSE):
            self._close_local(closed, error)
        elif self._owes_attach and not self.session.output_closed:
            self.refuse(error)

    @property
    def _owes_attach(self) -> bool:
        """Whether the peer has attached the link, and this end has not responded yet."""
        return self.allows(LOCAL_OPEN) and self.state != endpoint.UNMAPPED

    def _close_local(self, closed: bool, error: AmqpError | None) -> None:
        self.advance(LOCAL_CLOSE)
        self.stop_writing()
        self.discarding = True
        self.session.link_closed(self)
        if self.deferred_detach is None:
            self.write_detach(closed, error)

    def write_detach(self, closed: bool, error: AmqpError | None) -> None:
        if not self.session.output_closed:
            engine = self.session.engine
            self.session.flush_dispositions()
            engine.out_size += engine.backend.write_detach(cast("Link", self), closed, engine.truncate_error(error))

    def stop_writing(self) -> None:
        """Stop writing frames other than the detach."""
        self.writing_stopped = True
        self.disable_fast_path()

    def dispose(self) -> None:
        """Break the reference cycles of a detached link."""
        self.context = None

    def fail(self, error: AmqpError) -> None:
        """Detach the link after a protocol error, or because the peer stole it by attaching the same name again."""
        self.discarding = True
        if self.allows(LOCAL_CLOSE):
            self._close_local(True, error)
        else:
            self.error = error
            self.stop_writing()
            self.session.link_closed(self)
        self.session.engine.report((DETACHED, self, True, error))
        self.error = error
