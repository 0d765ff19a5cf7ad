"""What a session does with the frames of its peer, other than the transfers that the engine's loop reads by itself.

Each function takes one frame whose descriptor has been read: ``data`` from ``pos`` to ``end`` is the list of fields
and, for a transfer, the payload. What is wrong is raised as a fault, which ends as much as it must: a
:class:`LinkFault` the link, a :class:`SessionFault` the session (W14), a plain fault or a DecodeError the connection.

The incoming window of a session that is to be narrower than its connection's.

A session: its two windows, its ledger of unsettled deliveries, and its links.

Theory of operation.  The windows of Part 2, 2.5.6 are kept as countdowns beside the id at which they end, like the
credit of a link: ``incoming_left`` of the frames the peer may send up to ``incoming_end``, ``remote_left`` of those
that we may send up to ``remote_end``. So a transfer changes one number, and the next-incoming-id and next-outgoing-id
are differences.

The incoming window opens anew when half of it is used, in the flow that leaves with the next output: until output has
been taken the peer cannot have seen it, so until then a frame beyond the old window is a violation.

Deliveries stay in ``incoming`` and ``outgoing`` until one of the ends has settled them, whatever becomes of their link
(W16); what is left when the session ends stays there for the owner to decide.

Dispositions with the same role, state and settled for consecutive ids gather in a range, which is written before any
other frame of the session and at the latest when output is taken.

Which deliveries a disposition names (Part 2, 2.7.6), at a cost that its octets cannot choose.

A range is two numbers, and may name all that a session has, or a hundred thousand that it has not. What is settled is
gone afterwards, so to look at it is paid for by its delivery. What was looked at and is there as before is counted: so
much of it is free for each frame, so much for each delivery, and beyond that the session ends.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from struct import Struct
from struct import error as StructError
from typing import TYPE_CHECKING, Any

from jmsish.codec import DecodeError
from jmsish.codec.conditions import (
    FRAME_SIZE_TOO_SMALL,
    FRAMING_ERROR,
    HANDLE_IN_USE,
    INVALID_FIELD,
    NOT_ALLOWED,
    NOT_IMPLEMENTED,
    RESOURCE_LIMIT_EXCEEDED,
    STOLEN,
    TRANSFER_LIMIT_EXCEEDED,
    UNATTACHED_HANDLE,
    WINDOW_VIOLATION,
    EngineStateError,
    Fault,
    LinkFault,
    PeerLimitError,
    SessionFault,
)
from jmsish.codec.frames import read_fields, serial_difference
from jmsish.codec.performatives import (
    ATTACH,
    DETACH,
    DISPOSITION,
    FLOW,
    TRANSFER,
    Attach,
    decode_list,
    encode_begin,
    encode_disposition,
    encode_end,
    encode_flow,
    read_attach,
    read_detach,
)
from jmsish.codec.states import AmqpError, DeliveryState, TransactionalState, decode_state
from jmsish.codec.termini import Terminus
from jmsish.engine.events import ABORTED, ARRIVED, ATTACHED, DELIVERED, DETACHED, ENDED, FLOWED, MISSED, PARTIAL
from jmsish.engine.native.delivery import UNSENT, Delivery
from jmsish.engine.native.dispositions import Rest, report_disposed
from jmsish.engine.native.endpoint import ENDED as ENDED_STATE
from jmsish.engine.native.endpoint import LOCAL_CLOSE, LOCAL_OPEN, REMOTE_CLOSE, REMOTE_OPEN, Endpoint
from jmsish.engine.native.link import Link, drop
from jmsish.engine.native.transfers import Outgoing, Share, keep, pump, resume_held, whole
from jmsish.engine.native.unfinished import weigh_unfinished

if TYPE_CHECKING:
    from jmsish.engine.native.connection import Engine
    from jmsish.engine.native.delivery import Delivery
    from jmsish.engine.native.transfers import Share

__all__ = ["EngineSession", "HANDLE_MAX", "INCOMING_WINDOW", "TAKERS", "deliveries_in"]


_MASK = 0xFFFFFFFF

FREE = 1000
"""Deliveries that each disposition may look at for nothing, in some fifty microseconds."""
EACH = 4
"""How often a delivery may be named in vain, on average, beyond that."""


def deliveries_in(
    session: EngineSession, ledger: dict[int, Delivery], first: int, last: int, settled: bool
) -> list[Delivery]:
    """Those of the ledger from ``first`` to ``last``; SessionFault for a range that is none, or one too many."""
    span = (last - first) & _MASK
    if span >= 0x80000000 and last < first:
        raise SessionFault(INVALID_FIELD, f"a disposition from {first} to {last}, which is backwards")
    if not ledger:
        return []
    is_ours = ledger is session.outgoing
    if is_ours and (span >= len(ledger) or serial_difference(first, next(iter(ledger))) <= 0):
        found, looks = _in_order(ledger, first, span)
    elif span < len(ledger):
        found, looks = _one_by_one(ledger, first, span)
    else:
        # The peer chose these numbers, in whatever order.
        found = [delivery for number, delivery in ledger.items() if (number - first) & _MASK <= span]
        looks = len(ledger)
    vain = looks - len(found) if settled else looks
    if vain > FREE:
        session.looked_in_vain += vain - FREE
        sent = (session.next_delivery_id - session.initial_outgoing_id) & _MASK
        if session.looked_in_vain > EACH * (sent + len(session.incoming)):
            text = f"dispositions have named {session.looked_in_vain} deliveries too many without settling them"
            raise SessionFault(RESOURCE_LIMIT_EXCEEDED, text)
    return found


def _one_by_one(ledger: dict[int, Delivery], first: int, span: int) -> tuple[list[Delivery], int]:
    end = first + span + 1
    numbers = range(first, end) if end <= _MASK else [number & _MASK for number in range(first, end)]
    return [delivery for delivery in map(ledger.get, numbers) if delivery is not None], span + 1


def _in_order(ledger: dict[int, Delivery], first: int, span: int) -> tuple[list[Delivery], int]:
    """The peer names more than there is, or all from the first on, as those do that settle up to here each time: look
    at what there is, which stands in the order of its numbers."""
    newest = next(reversed(ledger))
    if (newest - first) & _MASK > span and serial_difference(newest, first) < 0:
        return [], 1  # all of it was before
    if (next(iter(ledger)) - first) & _MASK <= (newest - first) & _MASK <= span:
        return list(ledger.values()), len(ledger)
    found: list[Delivery] = []
    looks = 0
    for number, delivery in ledger.items():
        looks += 1
        if (number - first) & _MASK <= span:
            found.append(delivery)
        elif found or serial_difference(number, first) > 0:
            break
    return found, looks


INCOMING_WINDOW = 2048
"""How many transfer frames the peer may send before it hears of a new window."""

OUTGOING_WINDOW = 0x7FFFFFFF
"""We send as soon as the peer lets us, so this says nothing; peers want to see a number."""

HANDLE_MAX = 0xFFFF
"""The largest handle that we take from the peer."""

# The disposition that we write nearly always; its state follows.
_pack_disposition = Struct(">IBBH4sBBBBIBIB").pack
_DISPOSITION_ROOM = 40

_NO_RANGE = -2  # No delivery has this id, not even one that is unsent.
_NO_STATE = AmqpError("amqp:internal-error")  # Stands for `None` where None means that no range is open.


class EngineSession(Endpoint):
    """A session of a connection; made by :meth:`Engine.begin`, or by the peer's begin."""

    __slots__ = (
        "awaiting",
        "backlog",
        "batch_first",
        "batch_is_receiver",
        "batch_next",
        "batch_settled",
        "batch_state",
        "channel",
        "context",
        "discarding",
        "engine",
        "fault",
        "first_incoming_id",
        "has_received",
        "held_back",
        "incoming",
        "incoming_end",
        "incoming_left",
        "incoming_window",
        "initial_outgoing_id",
        "links",
        "looked_in_vain",
        "low_mark",
        "mute",
        "next_delivery_id",
        "outgoing",
        "remote_channel",
        "remote_end",
        "remote_handle_max",
        "remote_left",
        "remote_links",
        "share",
        "unread",
        "wanted",
    )

    def __init__(self, engine: Engine, context: Any = None, next_outgoing_id: int = 0) -> None:
        super().__init__()
        self.engine = engine
        self.context = context
        self.channel = -1
        self.remote_channel = -1
        self.incoming: dict[int, Delivery] = {}
        self.outgoing: dict[int, Delivery] = {}
        # The id of the first delivery, from which the ids of later ones count: peers begin where they like.
        self.first_incoming_id = 0
        self.has_received = False
        self.links: dict[int, Link] = {}
        self.remote_links: dict[int, Link] = {}
        self.awaiting: dict[tuple[str, bool], list[Link]] = {}
        self.mute = False
        self.discarding = False
        self.fault: AmqpError | None = None
        self.incoming_window = engine.incoming_window
        self.incoming_left = self.incoming_window
        self.incoming_end = self.incoming_window
        self.low_mark = self.incoming_window // 2
        # Of deliveries read while they arrive (`streaming`): octets not read, who waits, whether no window is granted.
        self.unread = self.wanted = 0
        self.held_back = False
        self.share = Share() if engine.shares_windows else None
        self.remote_left = 0
        self.remote_end = self.initial_outgoing_id = next_outgoing_id
        self.remote_handle_max = _MASK
        self.next_delivery_id = next_outgoing_id
        self.looked_in_vain = 0  # By dispositions, at deliveries that are there as before (`ranges`).
        self.backlog: deque[Outgoing] = deque()
        # The open range of dispositions; no state at all means that there is none.
        self.batch_state: DeliveryState | AmqpError | None = None
        self.batch_first = 0
        self.batch_next = _NO_RANGE
        self.batch_settled = True
        self.batch_is_receiver = True

    def __repr__(self) -> str:
        return f"<EngineSession channel={self.channel} remote={self.remote_channel} state={self.state}>"

    @property
    def silent(self) -> bool:
        """Nothing further is written for the session: it has ended here, or the connection has closed."""
        return self.mute or self.engine.mute

    @property
    def next_incoming_id(self) -> int:
        """The id of the next transfer frame that the peer sends."""
        return (self.incoming_end - self.incoming_left) & _MASK

    @property
    def next_outgoing_id(self) -> int:
        """The id of the next transfer frame that we send."""
        return (self.remote_end - self.remote_left) & _MASK

    def set_remote_window(self, following: int, window: int) -> None:
        """Part 2, 2.5.6: the peer takes ``window`` frames from the id ``following`` on."""
        sent = self.next_outgoing_id
        self.remote_left = serial_difference(following, sent) + window
        self.remote_end = (sent + self.remote_left) & _MASK
        if self.share is not None:
            self.share.heard(following, window)

    def blocks(self, link: Link) -> bool:
        """Whether what is sent on a link now would wait behind something else than what was passed over (`sharing`)."""
        share, waiting = self.share, len(self.backlog)
        return waiting > 0 and (share is None or waiting > len(share.passed) or link in share.passed)

    # -- begin and end -------------------------------------------------------------------------------------------------

    def accept_begin(self) -> None:
        """Answer the peer's begin."""
        if self.mute or self.engine.mute:
            return
        try:
            self.open_local(self.remote_channel)
        except PeerLimitError as error:
            # It began more sessions than its own channel-max lets us answer, and there is no session to say so on.
            self.mute_all()
            self.engine.fail(error.condition, error.description)

    def open_local(self, answering: int | None = None) -> None:
        """Write our begin."""
        engine = self.engine
        if not engine.local_open:
            raise EngineStateError("a session needs an open connection")
        if not self.allows(LOCAL_OPEN):
            raise EngineStateError("the session has begun already")
        self.channel = engine.free_channel()
        self.advance(LOCAL_OPEN)
        engine.sessions[self.channel] = self
        body = encode_begin(answering, self.next_outgoing_id, self.incoming_left, OUTGOING_WINDOW, HANDLE_MAX)
        engine.write(self.channel, body)
        if self.low_mark < 0:
            engine.unflushed.append(self)
        if self.fault is not None:
            self._close_local(self.fault)

    def end(self, error: AmqpError | None = None) -> None:
        """End our side, once."""
        if self.allows(LOCAL_CLOSE) and not self.engine.mute:
            self._close_local(error)
        self.mute_all()

    def _close_local(self, error: AmqpError | None) -> None:
        self.write(encode_end(self.engine.fit(error)))
        self.mute_all()
        self.advance(LOCAL_CLOSE)
        self.engine.session_closed(self)

    def fail(self, error: AmqpError) -> None:
        """The engine ends the session for what the peer did; what still comes is dropped until the peer's end."""
        self.discarding = True
        if self.allows(LOCAL_CLOSE):
            self._close_local(error)
        else:
            self.mute_links()
        self.fault = error
        self.engine.report((ENDED, self, error))

    def mute_all(self) -> None:
        """Nothing further is written for the session or any link of it."""
        self.mute = True
        self.batch_state = None
        self.batch_next = _NO_RANGE
        self.mute_links()

    def mute_links(self) -> None:
        """Close the short ways of all links."""
        for link in (*self.links.values(), *self.remote_links.values()):
            link.silence()

    def silence_remote(self) -> None:
        """The peer's end has ended: of the links, nothing comes any more."""
        for link in self.remote_links.values():
            link.disarm()
            if link.current is not None:
                self.forget(link.current)
                link.current = None

    # -- links ---------------------------------------------------------------------------------------------------------

    def sender(
        self,
        name: str,
        *,
        source: Terminus | None,
        target: Terminus | None,
        snd_settle_mode: int = 2,
        rcv_settle_mode: int = 0,
        properties: Mapping[Any, Any] | None = None,
        offered_capabilities: Sequence[str] = (),
        desired_capabilities: Sequence[str] = (),
        max_message_size: int = 0,
        initial_delivery_count: int = 0,
        context: Any = None,
    ) -> Link:
        """Attach a link on which we send."""
        link = Link(self, name, True, context)
        link.source, link.target = source, target
        link.snd_settle_mode, link.rcv_settle_mode = snd_settle_mode, rcv_settle_mode
        link.properties, link.max_message_size = properties, max_message_size
        link.offered_capabilities, link.desired_capabilities = offered_capabilities, desired_capabilities
        return self._attach(link, initial_delivery_count)

    def receiver(
        self,
        name: str,
        *,
        source: Terminus | None,
        target: Terminus | None,
        snd_settle_mode: int = 2,
        rcv_settle_mode: int = 0,
        properties: Mapping[Any, Any] | None = None,
        offered_capabilities: Sequence[str] = (),
        desired_capabilities: Sequence[str] = (),
        max_message_size: int = 0,
        context: Any = None,
    ) -> Link:
        """Attach a link on which we receive."""
        link = Link(self, name, False, context)
        link.source, link.target = source, target
        link.snd_settle_mode, link.rcv_settle_mode = snd_settle_mode, rcv_settle_mode
        link.properties, link.max_message_size = properties, max_message_size
        link.offered_capabilities, link.desired_capabilities = offered_capabilities, desired_capabilities
        return self._attach(link, 0)

    def _attach(self, link: Link, initial_delivery_count: int) -> Link:
        if self.mute or self.engine.mute:
            raise EngineStateError(self.engine.why_mute("the session has ended"))
        key = (link.name, link.is_sender)
        other = self.engine.link_names.get(key)
        if other is not None and other.local_open:
            raise EngineStateError(f"a link {link.name!r} in the same direction is attached already")
        link.open_local(initial_delivery_count)
        self.engine.link_names[key] = link
        self.awaiting.setdefault(key, []).append(link)
        return link

    def take_awaiting(self, name: str, is_sender: bool) -> Link | None:
        """The oldest of our links of that name and direction whose attach the peer has not answered."""
        waiting = self.awaiting.get((name, is_sender))
        if not waiting:
            return None
        link = waiting.pop(0)
        if not waiting:
            del self.awaiting[name, is_sender]
        return link

    def free_handle(self) -> int:
        """The lowest handle not in use."""
        handle = len(self.links)
        if handle in self.links:
            handle = next(number for number in range(handle) if number not in self.links)
        if handle > self.remote_handle_max:
            raise PeerLimitError(
                RESOURCE_LIMIT_EXCEEDED, f"the peer allows {self.remote_handle_max + 1} links in a session"
            )
        return handle

    def link_closed(self, link: Link) -> None:
        """One end of the link is detached: its name is free, and its handle when both are."""
        names = self.engine.link_names
        key = (link.name, link.is_sender)
        if names.get(key) is link:
            del names[key]
        if link.state == ENDED_STATE and self.links.get(link.handle) is link:
            del self.links[link.handle]

    # -- writing -------------------------------------------------------------------------------------------------------

    def write(self, body: bytes) -> None:
        """Write a frame behind the dispositions given so far."""
        if self.batch_state is not None:
            self.flush_dispositions()
        self.engine.write(self.channel, body)

    def write_flow(self, *, echo: bool | None = None) -> None:
        """Write the state of the session."""
        if self.local_open and not self.mute:
            self.write(encode_flow(*self._windows(), echo=echo))

    def write_link_flow(
        self, link: Link, *, echo: bool | None = None, properties: Mapping[Any, Any] | None = None
    ) -> None:
        """Write the state of a link, and of the session with it."""
        if link.mute or self.mute or not link.local_open:
            return
        count: int | None = link.delivery_count
        credit, available = link.credit, None
        if link.is_sender:
            # What waits for the window has not been sent, as far as the peer is concerned.
            credit, available = max(credit + link.queued, 0), link.available
        elif not (link.remote_open or link.remote_closed):
            count = None  # Part 2, 2.7.4: only the sender's attach says where the count begins.
        state = (link.handle, count, credit, available, link.drain)
        body = encode_flow(*self._windows(), state, echo=echo, properties=properties)
        if properties:
            self.engine.check_size("flow", body)
        self.write(body)

    def _windows(self) -> tuple[int | None, int, int, int]:
        """The four session fields of a flow; to write them opens the incoming window wide."""
        known = self.remote_open or self.remote_closed
        following = self.next_incoming_id
        share, window = self.share, self.incoming_window
        if share is not None:
            share.told(self.held_back)
        if self.held_back:
            if share is None:
                return following if known else None, self.incoming_left, self.next_outgoing_id, OUTGOING_WINDOW
            window //= 2  # of large messages nothing comes within that; what may come already may still come
        if self.incoming_left < window or not self.held_back:
            self.incoming_left = window
            self.incoming_end = (following + window) & _MASK
        # Half of what was said: we may have room for more, of which the peer does not know any more.
        self.low_mark = self.incoming_left - (window - window // 2)
        return following if known else None, window, self.next_outgoing_id, OUTGOING_WINDOW

    # -- dispositions --------------------------------------------------------------------------------------------------

    def disposition(self, delivery: Delivery, state: DeliveryState | None, settled: bool = True) -> None:
        """Say what became of a delivery; as the receiver of an incoming one, as the sender of an outgoing one."""
        if delivery.settled or delivery.remote_settled:
            self._after_settlement(delivery, state, settled)
            return
        number = delivery.id
        if (
            number == self.batch_next
            and state is self.batch_state
            and settled is self.batch_settled
            and self.batch_is_receiver is not delivery.link.is_sender
        ):
            self.batch_next = (number + 1) & _MASK
        else:
            self._open_range(delivery, state, settled)
        delivery.state = state
        if settled:
            delivery.settled = True
            (self.outgoing if delivery.link.is_sender else self.incoming).pop(number, None)

    def _after_settlement(self, delivery: Delivery, state: DeliveryState | None, settled: bool) -> None:
        """The peer has settled the delivery: nothing is left to be said. To settle twice here is a mistake."""
        if delivery.settled and not delivery.remote_settled:
            raise EngineStateError(f"{delivery!r} is settled already")
        delivery.state = state
        delivery.settled = delivery.settled or settled
        self.forget(delivery)

    def _open_range(self, delivery: Delivery, state: DeliveryState | None, settled: bool) -> None:
        is_receiver = not delivery.link.is_sender
        number = delivery.id
        if number == UNSENT:
            if settled:
                self.abort(delivery)
            return
        if self.mute or self.engine.mute:
            return
        if state is not None and len(state.encoded) + _DISPOSITION_ROOM > self.engine.max_frame_out:
            raise EngineStateError(
                f"{FRAME_SIZE_TOO_SMALL}: a state of {len(state.encoded)} octets does not fit the peer's frames"
            )
        if self.batch_state is not None:
            same = (
                number == self.batch_next
                and settled == self.batch_settled
                and is_receiver == self.batch_is_receiver
                and state is not None
                and state.encoded == self.batch_state.encoded
            )
            if same:
                self.batch_next = (number + 1) & _MASK
                return
            self.flush_dispositions()
        self.batch_state = _NO_STATE if state is None else state
        self.batch_first = number
        self.batch_next = (number + 1) & _MASK
        self.batch_settled = settled
        self.batch_is_receiver = is_receiver
        self.engine.unflushed.append(self)

    def flush_dispositions(self) -> None:
        """Write the open range."""
        state, self.batch_state = self.batch_state, None
        if state is None:
            return
        first, last = self.batch_first, (self.batch_next - 1) & _MASK
        self.batch_next = _NO_RANGE
        engine = self.engine
        if state is _NO_STATE:
            engine.write(
                self.channel, encode_disposition(self.batch_is_receiver, first, last, self.batch_settled, None)
            )
            return
        said = state.encoded
        size = len(said)
        if size > 0xF0:
            body = encode_disposition(self.batch_is_receiver, first, last, self.batch_settled, said)
            engine.write(self.channel, body)
            return
        role, settled = 0x41 if self.batch_is_receiver else 0x42, 0x41 if self.batch_settled else 0x42
        octets = _pack_disposition(
            26 + size, 2, 0, self.channel, b"\x00\x53\x15\xc0", 13 + size, 5, role, 0x70, first, 0x70, last, settled
        )
        engine.out += (octets, said)
        engine.out_size += 26 + size

    def forget(self, delivery: Delivery) -> None:
        """Take a delivery out of the ledger without a word, as when a link is closed for good (W16)."""
        ledger = self.outgoing if delivery.link.is_sender else self.incoming
        if ledger.get(delivery.id) is delivery:
            del ledger[delivery.id]

    # -- outgoing transfers --------------------------------------------------------------------------------------------

    def pump(self) -> None:
        """Write what waits, as far as window and credit go."""
        pump(self)

    def abort(self, delivery: Delivery) -> None:
        """Give up an outgoing delivery of which frames are still to be written."""
        link = delivery.link
        for item in (*self.backlog, *link.held):
            if item.delivery is delivery:
                break
        else:
            if delivery in link.unsent:
                return
            raise EngineStateError(f"{delivery!r} is not on its way out")
        delivery.aborted = True
        if item.started:
            # An abort is a transfer like others: it waits for the window in the delivery's place.
            self.forget(delivery)
            self.pump()
        else:
            (self.backlog if item in self.backlog else link.held).remove(item)
            link.queued -= 1
            link.credit += 1


def narrow_window(session: EngineSession, frames: int) -> None:
    """Before our begin: take so many transfer frames at a time, one at least, and no more than before (2.5.6)."""
    frames = max(1, min(frames, session.incoming_window))
    session.incoming_end = (session.next_incoming_id + frames) & _MASK
    session.incoming_window = session.incoming_left = frames
    session.low_mark = frames // 2


_TAG_LIMIT = 32


def _checked(fields: list[Any], kinds: tuple[tuple[str, type, bool], ...], name: str) -> list[Any]:
    """The fields, padded to their full number, each of its kind."""
    if len(fields) > len(kinds):
        raise DecodeError(f"{name} has {len(kinds)} fields, not {len(fields)}", 0)
    fields.extend([None] * (len(kinds) - len(fields)))
    for value, (field, kind, mandatory) in zip(fields, kinds):  # noqa: B905 - equal by the line above
        if value is None:
            if mandatory:
                raise DecodeError(f"the mandatory field {name}.{field} is missing", 0)
        elif type(value) is not kind and not (kind is DeliveryState and isinstance(value, DeliveryState)):
            raise DecodeError(f"the field {name}.{field} cannot be a {type(value).__name__}", 0)
    return fields


# -- attach and detach -------------------------------------------------------------------------------------------------


def take_attach(session: EngineSession, data: bytes, pos: int, end: int) -> None:
    """Part 2, 2.6.3: an answer to our attach, or a link the peer makes."""
    attach = read_attach(decode_list(data, pos, end, "attach"))
    if attach.handle > HANDLE_MAX:
        # Part 2, 2.7.2: "a peer that receives a handle outside the supported range MUST close the connection".
        raise Fault(FRAMING_ERROR, f"handle {attach.handle} is beyond the handle-max of {HANDLE_MAX}")
    if attach.handle in session.remote_links:
        name = session.remote_links[attach.handle].name
        raise SessionFault(HANDLE_IN_USE, f"handle {attach.handle} is in use by the link {name!r}")
    if not attach.is_receiver and attach.initial_delivery_count is None:
        # Part 2, 2.7.3: "This MUST NOT be null if role is sender".
        raise SessionFault(INVALID_FIELD, f"the attach of {attach.name!r} as sender has no initial-delivery-count")
    engine = session.engine
    if engine.remote_link_count >= engine.limits.max_links:
        raise Fault(RESOURCE_LIMIT_EXCEEDED, f"more than {engine.limits.max_links} links are attached")
    link = session.take_awaiting(attach.name, attach.is_receiver)
    if link is None:
        link = _new_link(session, attach)
    _record(link, attach)
    link.advance(REMOTE_OPEN)
    session.remote_links[attach.handle] = link
    engine.remote_link_count += 1
    if not link.local_closed:
        link.arm()
        session.engine.report((ATTACHED, link))


def _new_link(session: EngineSession, attach: Attach) -> Link:
    names = session.engine.link_names
    key = (attach.name, attach.is_receiver)
    other = names.get(key)
    if other is not None:
        # Part 2, 2.6.1: a link has one pair of termini; attached anew, it is taken from where it was.
        other.fail(AmqpError(STOLEN, f"the link {attach.name!r} was attached anew"))
    link = Link(session, attach.name, attach.is_receiver)
    link.snd_settle_mode = attach.snd_settle_mode
    link.rcv_settle_mode = attach.rcv_settle_mode
    if not attach.is_receiver:
        link.max_message_size = session.engine.max_message_size
    names[key] = link
    return link


def _record(link: Link, attach: Attach) -> None:
    link.remote_handle = attach.handle
    link.remote_source = attach.source
    link.remote_target = attach.target
    link.remote_snd_settle_mode = attach.snd_settle_mode
    link.remote_rcv_settle_mode = attach.rcv_settle_mode
    link.remote_max_message_size = attach.max_message_size
    link.remote_properties = attach.properties
    link.remote_offered_capabilities = attach.offered_capabilities
    link.remote_desired_capabilities = attach.desired_capabilities
    link.remote_unsettled = attach.unsettled
    link.incomplete_unsettled = attach.incomplete_unsettled
    if not link.is_sender:
        # Credit may have been granted before the count was known; it counts from here.
        start = attach.initial_delivery_count or 0
        link.limit = (start + link.credit) & _MASK
        link.granted = (start + link.granted) & _MASK


def take_detach(session: EngineSession, data: bytes, pos: int, end: int) -> None:
    """The peer detaches a link; what is unsettled of it stays with the session (W16)."""
    handle, closed, error = read_detach(decode_list(data, pos, end, "detach"))
    link = _link_at(session, handle, "detach")
    del session.remote_links[handle]
    session.engine.remote_link_count -= 1
    reported = link.fault is not None
    partial, link.current = link.current, None
    if partial is not None:
        # Its last frame cannot come any more, so there is nothing to be settled.
        session.forget(partial)
    link.advance(REMOTE_CLOSE)
    link.silence()
    session.link_closed(link)
    if not reported:
        session.engine.report((DETACHED, link, closed, error))


def _link_at(session: EngineSession, handle: int, frame: str) -> Link:
    link = session.remote_links.get(handle)
    if link is None:
        raise SessionFault(UNATTACHED_HANDLE, f"{frame} for handle {handle}, where no link is attached")
    return link


# -- flow --------------------------------------------------------------------------------------------------------------

_FLOW_FIELDS = (
    ("next-incoming-id", int, False),
    ("incoming-window", int, True),
    ("next-outgoing-id", int, True),
    ("outgoing-window", int, True),
    ("handle", int, False),
    ("delivery-count", int, False),
    ("link-credit", int, False),
    ("available", int, False),
    ("drain", bool, False),
    ("echo", bool, False),
    ("properties", dict, False),
)


def take_flow(session: EngineSession, data: bytes, pos: int, end: int) -> None:
    """Part 2, 2.5.6 and 2.6.7: windows, then credit; then whatever waited for either leaves."""
    fields, pos = read_fields(data, pos, end)
    if pos != end:
        raise DecodeError("octets behind the fields of flow", pos)
    following, window, going, _, handle, count, credit, available, drain, echo, properties = _checked(
        fields, _FLOW_FIELDS, "flow"
    )
    # Over an ordered connection our own count of the peer's frames is right. Where the flow is about a link, peers are
    # careless with their own, and it is not looked at; a flow of the session is about nothing else (2.5.6).
    if handle is None and serial_difference(going, session.next_incoming_id) < 0:
        text = f"flow.next-outgoing-id {going} is behind the {session.next_incoming_id} that came already"
        raise SessionFault(WINDOW_VIOLATION, text)
    link = None if handle is None else _link_at(session, handle, "flow")
    sent = session.next_outgoing_id
    if following is None:
        # 2.5.6: the peer has not seen our begin, so its window counts from our first id.
        following = session.initial_outgoing_id
    if serial_difference(following, sent) > 0:
        raise SessionFault(INVALID_FIELD, f"flow.next-incoming-id {following} is beyond the {sent} frames sent")
    session.set_remote_window(following, window)
    if link is not None and not link.discarding:
        link.flow_properties = properties
        link.echo_asked = bool(echo)
        if link.is_sender:
            _credit(link, count, credit, bool(drain))
        else:
            link.available, link.credit_heard = available, credit
            _progress(link, count)
        session.engine.report((FLOWED, link, properties))
    if session.backlog:
        session.pump()
    if echo:
        if link is None:
            session.write_flow(echo=False)
        elif not link.relays_echo:
            session.write_link_flow(link, echo=False)


def _credit(link: Link, count: int | None, credit: int | None, drain: bool) -> None:
    """At a sender: link-credit_snd := delivery-count_rcv + link-credit_rcv - delivery-count_snd (2.6.7)."""
    link.drain = drain
    link.awaiting_drain = link.awaiting_drain and drain
    if credit is None:
        return
    sent = link.delivery_count
    # Without a delivery-count the peer has not seen our attach: it counts from the first one.
    base = link.initial_delivery_count if count is None else count
    left = serial_difference(base, sent) + credit
    # `sent` is what counts: the credit may go below what waits here, and what waits then waits for more.
    link.credit = left - link.queued
    link.limit = (sent + left) & _MASK
    if link.held and left > 0:
        resume_held(link)


def _progress(link: Link, count: int | None) -> None:
    """At a receiver: the sender's delivery-count goes forward when it drains, and never back."""
    if count is None:
        return
    advance = serial_difference(count, link.delivery_count)
    if advance <= 0:
        return
    if advance > link.credit:
        link.limit = count  # More than was granted; the count is the sender's word, the credit is gone.
    link.credit = max(link.credit - advance, 0)


# -- transfer ----------------------------------------------------------------------------------------------------------

_TRANSFER_FIELDS = (
    ("handle", int, True),
    ("delivery-id", int, False),
    ("delivery-tag", bytes, False),
    ("message-format", int, False),
    ("settled", bool, False),
    ("more", bool, False),
    ("rcv-settle-mode", int, False),
    ("state", DeliveryState, False),
    ("resume", bool, False),
    ("aborted", bool, False),
    ("batchable", bool, False),
)


def take_transfer(session: EngineSession, data: bytes, pos: int, end: int) -> None:
    """A transfer in any layout, whole or part of a delivery."""
    # The window comes first: it counts every transfer, whatever else is wrong with it (2.5.6).
    left = session.incoming_left - 1
    if left < 0:
        raise SessionFault(WINDOW_VIOLATION, f"a transfer beyond the incoming window of {session.incoming_window}")
    session.incoming_left = left
    if left <= session.low_mark:
        session.low_mark = -1
        session.engine.unflushed.append(session)
    fields, pos = read_fields(data, pos, end)
    fields = _checked(fields, _TRANSFER_FIELDS, "transfer")
    link = _link_at(session, fields[0], "transfer")
    if session.share is not None and (fields[5] or link.current is not None):
        _count_share(session, session.share)
    if link.is_sender:
        raise SessionFault(NOT_ALLOWED, f"a transfer on handle {fields[0]}, where the peer receives")
    if link.discarding:
        _report_missed(session, f"the link {link.name!r}", fields)
        _discard(link, end - pos)
        return
    delivery = link.current
    try:
        if fields[8]:
            raise LinkFault(NOT_IMPLEMENTED, "deliveries cannot be resumed here", link)
        if delivery is None:
            delivery = _first_frame(session, link, fields)
        else:
            _further_frame(delivery, fields)
    except (LinkFault, SessionFault):
        if delivery is not None and fields[7] is None:
            fields[7] = delivery.remote_state
        _report_missed(session, f"the link {link.name!r}", fields)
        raise
    _add(link, delivery, fields, data[pos:end])


def miss(session: EngineSession, code: int, data: bytes, pos: int, end: int) -> None:
    """A frame for a session that we have ended: nothing is said to that, be it right or wrong."""
    try:
        fields = read_fields(data, pos, end)[0] + [None] * len(_TRANSFER_FIELDS)
    except (IndexError, ValueError, StructError):
        return
    if code == DISPOSITION and fields[0]:
        fields[7] = fields[4]
    _report_missed(session, f"the session on channel {session.remote_channel}", fields)


def _report_missed(session: EngineSession, where: str, fields: list[Any]) -> None:
    """A transfer, or an outcome, is dropped: its transaction cannot be whole without. What aborts never was."""
    if isinstance(fields[7], TransactionalState) and not fields[9]:
        session.engine.report((MISSED, session, where, fields[7]))


def _count_share(session: EngineSession, share: Share) -> None:
    """A frame of a large message: the peer hears of the window after each half of its share, unless it is held back."""
    share.came += 1
    if share.wants_flow and not session.held_back and session.low_mark >= 0:
        session.low_mark = -1
        session.engine.unflushed.append(session)


def _discard(link: Link, size: int) -> None:
    link.discarded += size
    limit = link.session.engine.discard_limit
    if link.discarded > limit:
        raise Fault(
            RESOURCE_LIMIT_EXCEEDED, f"more than {limit} octets came for the link {link.name!r} after it was detached"
        )


def _first_frame(session: EngineSession, link: Link, fields: list[Any]) -> Delivery:
    _, number, tag, message_format, settled, _, mode, state, _, _, _ = fields
    if number is None or tag is None:
        missing = "delivery-id" if number is None else "delivery-tag"
        raise SessionFault(INVALID_FIELD, f"the first transfer of a delivery has no {missing}")
    if len(tag) > _TAG_LIMIT:
        raise SessionFault(INVALID_FIELD, f"a delivery-tag of {len(tag)} octets, where {_TAG_LIMIT} are the most")
    if number in session.incoming:
        raise SessionFault(INVALID_FIELD, f"delivery-id {number} is that of a delivery still unsettled")
    if mode is not None and mode > link.rcv_settle_mode:
        # Part 2, 2.7.5: "if the negotiated link value is first, then it is illegal to set this field to second".
        raise LinkFault(INVALID_FIELD, f"transfer.rcv-settle-mode {mode} on a link where it is first", link)
    if link.credit > 0:
        link.credit -= 1
    elif not link.attached or serial_difference(link.granted, link.delivery_count) > 0:
        # Pipelined before our attach, or sent before the sender knew that we took credit back: both are within its
        # rights, and the delivery-count goes on alone.
        link.limit = (link.limit + 1) & _MASK
    else:
        raise LinkFault(TRANSFER_LIMIT_EXCEEDED, f"delivery {number} is beyond the credit granted", link)
    if not session.has_received:
        # The first of the session goes the general way, so that the short ones need not ask.
        session.has_received, session.first_incoming_id = True, number
        for other in session.remote_links.values():
            other.arm()
    delivery = Delivery(link, number, tag, b"", bool(settled), bool(settled))
    delivery.complete = False
    delivery.remote_state = state
    if message_format:
        delivery.message_format = message_format
    if mode is not None:
        delivery.rcv_settle_mode = mode
    if not settled:
        session.incoming[number] = delivery
    return delivery


def _further_frame(delivery: Delivery, fields: list[Any]) -> None:
    """Part 2, 2.7.5: what a further frame says again must be what the first one said."""
    _, number, tag, message_format, settled, _, _, state, _, _, _ = fields
    link = delivery.link
    if number is not None and number != delivery.id:
        raise SessionFault(
            INVALID_FIELD, f"delivery-id {number} in the middle of delivery {delivery.id} on the link {link.name!r}"
        )
    if tag is not None and tag != delivery.tag:
        raise SessionFault(INVALID_FIELD, f"the delivery-tag changed in the middle of delivery {delivery.id}")
    if message_format is not None and message_format != delivery.message_format:
        raise LinkFault(INVALID_FIELD, f"the message-format changed in the middle of delivery {delivery.id}", link)
    if state != delivery.remote_state:
        delivery.mixed_states = True
        if delivery.remote_state is None:
            delivery.remote_state = state
    if settled and not delivery.remote_settled:
        # 2.7.5: a delivery is settled when any of its frames said so.
        delivery.settled = delivery.remote_settled = True
        link.session.incoming.pop(delivery.id, None)


# hot: each frame that is not in the fast layout passes here.
def _add(link: Link, delivery: Delivery, fields: list[Any], payload: bytes) -> None:
    """Take the payload of one frame, and report the delivery where that was its last."""
    more, aborted = fields[5], fields[9]
    report = link.session.engine.report
    if aborted:
        # 2.6.14: aborted deliveries are settled, and their content is nothing; `more` means nothing here.
        delivery.aborted = delivery.complete = True
        delivery.settled = delivery.remote_settled = True
        delivery.parts = delivery.gathered = None
        link.session.forget(delivery)
        link.current = None
        link.arm()
        report((ABORTED, link, delivery))
        return
    delivery.size += len(payload)
    if link.max_message_size and delivery.size > link.max_message_size:
        drop(link, delivery, len(payload), more)
        return
    if delivery.stream is not None:
        delivery.stream.add(payload)
        if not more:
            link.current = None
            link.arm()
            delivery.complete = True
            report((ARRIVED, link, delivery))
        return
    keep(delivery, payload)
    if more:
        weigh_unfinished(link.session.engine, len(payload))
        if link.current is None:
            link.current = delivery
            link.disarm()
        if link.stream_from and delivery.size > link.stream_from and not delivery.announced:
            delivery.announced = True
            report((PARTIAL, link, delivery))
        return
    link.current = None
    link.arm()
    delivery.payload = whole(delivery)
    delivery.complete = True
    report((DELIVERED, link, delivery))


# -- disposition -------------------------------------------------------------------------------------------------------

_DISPOSITION_FIELDS = (
    ("role", bool, True),
    ("first", int, True),
    ("last", int, False),
    ("settled", bool, False),
    ("state", DeliveryState, False),
    ("batchable", bool, False),
)


# Count of fields, role, and the code of `first`.
_ROLES = {b"\x05\x41\x70": True, b"\x05\x42\x70": False}
_unpack_disposition = Struct(">IBIBB").unpack_from
_NOT_OURS = (0, 0, 0, 0, 0)


def take_disposition(session: EngineSession, data: bytes, pos: int, end: int) -> None:
    """Part 2, 2.7.6: a range over all links of the session, detached ones included."""
    role = _ROLES.get(data[pos + 2 : pos + 5]) if data[pos] == 0xC0 and end - pos > 18 else None
    first, code, last, how, described = _unpack_disposition(data, pos + 5) if role is not None else _NOT_OURS
    if code == 0x70 and described == 0 and (how == 0x41 or how == 0x42) and pos + 2 + data[pos + 1] == end:
        # The layout that we write ourselves: five fields, the ids in full width, a state.
        is_receiver, settled = bool(role), how == 0x41
        state, stop = decode_state(data, pos + 15)
    else:
        fields, stop = read_fields(data, pos, end)
        is_receiver, first, last, settled, state, _ = _checked(fields, _DISPOSITION_FIELDS, "disposition")
    if stop != end:
        raise DecodeError("octets behind the fields of disposition", stop)
    ledger = session.outgoing if is_receiver else session.incoming
    if last is None or last == first:
        delivery = ledger.get(first)
        deliveries = [] if delivery is None else [delivery]
    else:
        deliveries = deliveries_in(session, ledger, first, last, bool(settled))
        engine = session.engine
        if len(deliveries) > engine.limits.most_disposed:
            engine.rest = Rest(session, deliveries, state, bool(settled))
            engine.rest.report(engine.limits.most_disposed)
            return
    if deliveries:
        report_disposed(session, deliveries, state, bool(settled))


Taker = Callable[["EngineSession", bytes, int, int], None]

TAKERS: dict[int, Taker] = {
    ATTACH: take_attach,
    FLOW: take_flow,
    TRANSFER: take_transfer,
    DISPOSITION: take_disposition,
    DETACH: take_detach,
}

TAKEN_AFTER_END = frozenset({DISPOSITION})
"""What still counts between our end and the peer's (Part 2, 2.5.5: END SENT)."""
