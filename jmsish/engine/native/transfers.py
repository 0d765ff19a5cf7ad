"""Large deliveries: sent piece by piece, read while they arrive, or held once while they come in.

Theory of operation.  A delivery that is sent piece by piece is an :class:`OutgoingStream`: its owner puts in one part
at a time, each of which becomes one frame. A part that meets a closed session window waits in the backlog, and the
event SENT says when it has left; the next part is put in after that, so no more than one is ever held here.

An incoming delivery that grows beyond ``link.stream_from`` is reported as PARTIAL; its owner may make it an
:class:`IncomingStream`, out of which it takes the parts as they come. Octets that came and were not taken count against
the session (``unread``). From :data:`UNREAD_LIMIT` on the session's window is not opened any more, unless somebody
waits for something (``wanted``): what it waits for may be behind what nobody reads. So a stream that nobody reads costs
the window and the limit, and nothing that is waited for is ever kept away.

Windows that large messages share with small ones, between peers that have agreed to it.

Theory of operation.  A session's window counts frames, whatever is in them. Where large messages are read while they
come in, it has to be narrow, or much is held of one that nobody reads; and narrow it makes small messages wait. Worse,
once it is held back for the sake of one that nobody reads, everything else in the session stands still with it.

So two engines whose opens both say :data:`SHARED_WINDOWS` keep a rule that any window of Part 2, 2.5.6 allows:

* Who sends has at most :data:`SHARE` frames of deliveries of several frames under way, those that the peer's last flow
  has not counted yet. What waits for that is passed over by what is sent on other links of the session.
* Who receives says a window as wide as ever after each half of such a share; or at most half as wide as ever while a
  large message that nobody reads is to be held back. Within half a window large messages wait, and the others pass.

Transfers on their way out: segmenting by the peer's frame size, waiting for the session window.

Whatever is not one plain frame that may leave at once becomes an :class:`Outgoing`, which remembers how far it got.
A session's backlog is a FIFO of them over all its links, so deliveries keep the order in which they were sent.

Output that nobody has taken yet is bounded too: a large message is cut into frames as fast as they are taken, so that
it is not held a second time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from io import BytesIO
from typing import TYPE_CHECKING, Any, Final

from jmsish.codec import NULL, TRUE, encode_binary, encode_boolean, encode_uint
from jmsish.codec.conditions import EngineStateError
from jmsish.codec.frames import HEADER, serial_difference
from jmsish.codec.performatives import TRANSFER
from jmsish.codec.states import composite
from jmsish.engine.events import ARRIVED, SENT
from jmsish.engine.native.delivery import UNSENT, Delivery
from jmsish.types import Symbol

if TYPE_CHECKING:
    from jmsish.codec.states import DeliveryState
    from jmsish.engine.native.connection import Engine
    from jmsish.engine.native.link import Link
    from jmsish.engine.native.session import EngineSession

__all__ = [
    "IncomingStream",
    "OUTPUT_LIMIT",
    "Outgoing",
    "OutgoingStream",
    "SHARE",
    "SHARED_WINDOWS",
    "STREAM_FRAME",
    "STREAM_WINDOW",
    "Share",
    "UNREAD_LIMIT",
    "agree",
    "keep",
    "pump",
    "resume",
    "resume_held",
    "whole",
    "withdraw",
]


_pack_header = HEADER.pack
_MASK = 0xFFFFFFFF

_FRAME_ALLOWANCE = 64
"""What a transfer takes at most beside its payload, its state and its tag."""

OUTPUT_LIMIT = 1 << 20
"""With so many octets of output waiting to be taken, no further frame of a large message is made."""


class Outgoing:
    """A delivery of which frames are still to be written."""

    __slots__ = ("_head", "_start", "delivery", "offset", "started")

    def __init__(self, delivery: Delivery, head: bytes = b"", start: int = 0) -> None:
        """What is sent is ``head``, and then the payload from ``start`` on."""
        self.delivery = delivery
        self.offset = 0
        self.started = False
        self._head = head
        self._start = start

    def write(self, session: EngineSession) -> bool:
        """Write frames as far as the window goes; whether the delivery is done.

        One that was aborted in between ends with the frame that takes it back (Part 2, 2.6.14).
        """
        engine = session.engine
        size = len(self._head) + len(self.delivery.payload) - self._start
        while session.remote_left > 0:
            if engine.out_size >= OUTPUT_LIMIT:
                if session not in engine.throttled:
                    engine.throttled.append(session)
                return False
            if self.delivery.aborted:
                self._emit(session, self._performative(more=False, aborted=True), b"", more=False)
                return True
            if session.share is not None and session.share.is_used_up and self._is_large(size):
                return False
            if self._write_frame(session, size):
                return True
        return False

    def _is_large(self, size: int) -> bool:
        """Whether it takes more than one frame; where that is close, that it does."""
        state = self.delivery.state
        said = len(self.delivery.tag) + (0 if state is None else len(state.encoded))
        return self.started or size + said + _FRAME_ALLOWANCE > self.delivery.link.session.engine.max_frame_out

    def _write_frame(self, session: EngineSession, size: int) -> bool:
        """Write the next frame; whether it is the last."""
        if not self.started:
            self.begin(session)
        # `more` takes one octet either way, so the room is the same for the last frame as for the others; that
        # there is room at all was seen to when the delivery was sent.
        performative = self._performative(more=True)
        room = session.engine.max_frame_out - 8 - len(performative)
        rest = size - self.offset
        last = rest <= room
        if last:
            performative = self._performative(more=False)
        part = self._part(min(room, rest))
        self.offset += len(part)
        self._emit(session, performative, part, more=not last)
        return last

    def _part(self, size: int) -> bytes:
        """The next so many octets; all of a payload is the payload itself."""
        head, payload = self._head, self.delivery.payload
        at = self.offset - len(head)
        if at >= 0:
            at += self._start
            return payload[at : at + size]
        part = head[at:][:size]
        return part + payload[self._start : self._start + size - len(part)]

    def begin(self, session: EngineSession) -> None:
        """The delivery gets its id with its first frame, so that ids are never skipped."""
        delivery = self.delivery
        number = session.next_delivery_id
        session.next_delivery_id = (number + 1) & _MASK
        delivery.id = number
        if not delivery.settled:
            session.outgoing[number] = delivery
        delivery.link.queued -= 1

    def _performative(self, more: bool, aborted: bool = False) -> bytes:
        delivery = self.delivery
        first = not self.started
        return composite(
            TRANSFER,
            encode_uint(delivery.link.handle),
            encode_uint(delivery.id),
            encode_binary(delivery.tag) if first else NULL,
            encode_uint(delivery.message_format) if first else NULL,
            encode_boolean(delivery.settled),
            encode_boolean(more),
            NULL,
            # Part 4, 4.4.1: every frame of the delivery carries the transaction.
            NULL if delivery.state is None else delivery.state.encoded,
            NULL,
            TRUE if aborted else NULL,
        )

    def _emit(self, session: EngineSession, performative: bytes, part: bytes, *, more: bool) -> None:
        if session.batch_state is not None:
            session.flush_dispositions()
        if session.share is not None and (more or self.started):
            session.share.under_way.append(session.next_outgoing_id)
        self.started = True
        session.remote_left -= 1
        size = 8 + len(performative) + len(part)
        engine = session.engine
        engine.out += (_pack_header(size, 2, 0, session.channel), performative, part)
        engine.out_size += size


def resume_held(link: Link) -> None:
    """The link has credit again: what was held goes before what was sent after it and waits for the window."""
    backlog, held = link.session.backlog, link.held
    waiting = enumerate(backlog)
    at = next((at for at, item in waiting if item.delivery.link is link and not item.started), len(backlog))
    for item in reversed(held):
        backlog.insert(at, item)
    held.clear()


def withdraw(link: Link) -> None:
    """The link is going: what of it still waits is given up."""
    session = link.session
    if not session.backlog and not link.held:
        return
    gone = [item for item in (*session.backlog, *link.held) if item.delivery.link is link]
    session.backlog = deque(item for item in session.backlog if item.delivery.link is not link)
    link.held.clear()
    link.queued = 0
    for item in gone:
        session.forget(item.delivery)
        link.unsent.append(item.delivery)


def resume(engine: Engine) -> None:
    """Output has been taken: what waited for that goes on, another session first than the last time."""
    sessions, engine.throttled = engine.throttled, []
    for session in (*sessions[1:], *sessions[:1]):
        session.pump()


def flush_dispositions(engine: Engine) -> None:
    """Write what was said of deliveries before what is said next, in whatever session."""
    for session in engine.unflushed:
        if session.batch_state is not None:
            session.flush_dispositions()


SHARED_WINDOWS: Final = Symbol("shared-windows")
"""The property of an open that says so: true."""

SHARE: Final = 24
"""Frames of large messages that a session has under way at most: 384 KiB of a router's, so that it holds under 1 MB
with what has come, what is made for the next (`HIGH_WATER`), and uncounted there."""


class Share:
    """What one session has of large messages under way, in both directions."""

    __slots__ = ("came", "is_narrow", "passed", "told_narrow", "under_way", "widest")

    def __init__(self) -> None:
        # Outgoing: the ids of frames that the peer has not counted; the widest window it ever said; the last was not.
        self.under_way: deque[int] = deque()
        self.widest = 0
        self.is_narrow = False
        self.passed: list[Link] = []
        """The links of what was passed over, at the front of the backlog, when something was last written."""
        # Incoming: frames of large ones since our last flow, and whether that held them back.
        self.came = 0
        self.told_narrow = False

    @property
    def is_used_up(self) -> bool:
        """Whether another frame of a large message has to wait."""
        return self.is_narrow or len(self.under_way) >= SHARE

    @property
    def wants_flow(self) -> bool:
        """Whether the peer is to hear of a window because of what came of large messages."""
        return self.told_narrow or self.came >= SHARE // 2

    def heard(self, following: int, window: int) -> None:
        """The peer has counted the frames before ``following``, and says a window."""
        under_way = self.under_way
        while under_way and serial_difference(following, under_way[0]) > 0:
            under_way.popleft()
        self.widest = max(self.widest, window)
        self.is_narrow = 2 * window <= self.widest

    def told(self, narrow: bool) -> None:
        """A flow was written."""
        self.came = 0
        self.told_narrow = narrow


def agree(engine: Engine) -> None:
    """Share the windows of all sessions from now on, where the opens of both say so; before any transfer."""
    remote = engine.remote
    if remote is None or not (engine.properties or {}).get(SHARED_WINDOWS):
        return
    if (remote.properties or {}).get(SHARED_WINDOWS) is not True:
        return
    engine.shares_windows = True
    for session in {*engine.sessions.values(), *engine.remote_sessions.values()}:
        if session.share is None:
            session.share = Share()
            session.share.widest = session.remote_left


def pump(session: EngineSession) -> None:
    """Write what waits, as far as window and credit go.

    What waits for its share of the window only is passed over, and so is what is behind it on its link.
    """
    backlog, share = session.backlog, session.share
    passed: list[Outgoing] = []
    blocked: set[Link] = set()
    while backlog and session.remote_left > 0 and not session.silent:
        item = backlog[0]
        link = item.delivery.link
        if link in blocked:
            passed.append(backlog.popleft())
        elif not item.started and link.credit + link.queued <= 0:
            link.held.append(backlog.popleft())  # the peer took credit back: it waits for new credit
        elif item.write(session):
            backlog.popleft()
            if link.awaiting_drain:
                link.drained()
        elif share is not None and share.is_used_up and session.remote_left > 0:
            blocked.add(link)
            passed.append(backlog.popleft())
        else:
            break
    if share is not None:
        backlog.extendleft(reversed(passed))
        share.passed = [item.delivery.link for item in passed]


UNREAD_LIMIT = 1 << 20
"""With so many octets of streams unread, a session lets nothing more come unless somebody waits for it."""

STREAM_FRAME = 1 << 15
STREAM_WINDOW = 128
"""Frame size and session window of a connection that reads while messages arrive: together the octets, 4 MiB, that may
still come once it holds the window back."""

"""What a transfer takes at most beside its payload, its state and its tag."""


class OutgoingStream(Outgoing):
    """A delivery of which the octets are given piece by piece; uses one credit of its link."""

    __slots__ = ("_given", "_last", "session", "waiting")

    def __init__(self, link: Link, *, state: DeliveryState | None, settled: bool, context: Any) -> None:
        session = self.session = link.session
        if link.mute or session.mute:
            raise EngineStateError(f"the link {link.name!r} is detached")
        if link.credit <= 0:
            raise ValueError(f"no credit on the link {link.name!r}")
        delivery = Delivery(link, UNSENT, None, b"", settled, False, context)
        delivery.state = state
        super().__init__(delivery)
        link.credit -= 1
        link.queued += 1
        self._given = b""
        self._last = False
        self.waiting = False
        """The last part that was put has not left."""

    @property
    def room(self) -> int:
        """How many octets one part, a frame, may have."""
        state = self.delivery.state
        said = 0 if state is None else len(state.encoded)
        return max(self.session.engine.max_frame_out - said - _FRAME_ALLOWANCE, 1)

    def put(self, part: bytes, last: bool) -> bool:
        """Give the next octets, at most ``room``; whether they have left. If not, SENT is reported when they have."""
        self._given = part
        self._last = last
        self.session.backlog.append(self)
        self.session.pump()
        self.waiting = self in self.session.backlog or self in self.delivery.link.held
        return not self.waiting

    def write(self, session: EngineSession) -> bool:
        if session.remote_left <= 0:
            return False
        aborted = self.delivery.aborted
        more = not (self._last or aborted)
        if session.share is not None and session.share.is_used_up and not aborted and (more or self.started):
            return False
        if not self.started:
            self.begin(session)
        self._emit(session, self._performative(more=more, aborted=aborted), self._given, more=more)
        self._given = b""
        if self.waiting:
            self.waiting = False
            session.engine.report((SENT, self.delivery.link, self.delivery))
        return True

    def abort(self) -> None:
        """Give the delivery up: the peer never gets it (Part 2, 2.6.14), unless its last part has left."""
        session, delivery = self.session, self.delivery
        link = delivery.link
        if delivery.aborted or link.mute or session.mute or (self._last and not self.waiting):
            return
        delivery.aborted = True
        delivery.context = None
        self._given = b""
        waits = self in session.backlog
        if self.started:
            session.forget(delivery)
            if not waits:
                session.backlog.append(self)
            session.pump()
            return
        if waits:
            session.backlog.remove(self)
        elif self in link.held:
            link.held.remove(self)
        link.queued -= 1
        link.credit += 1


class IncomingStream:
    """The octets of a delivery that is still arriving, to be taken as they come."""

    __slots__ = ("_awaited", "_delivery", "_parts", "_session", "_size", "dropped")

    def __init__(self, delivery: Delivery, parts: Iterable[bytes]) -> None:
        self._awaited = False
        self._delivery: Delivery | None = delivery
        self._session = delivery.link.session
        self._parts: deque[bytes] = deque()
        self._size = 0
        self.dropped = False
        """What still comes is of interest to nobody."""
        for part in parts:
            self.add(part)

    def add(self, part: bytes) -> None:
        if self.dropped or not part:
            return
        self._parts.append(part)
        self._weigh(len(part))
        if self._awaited and self._delivery is not None:
            self._awaited = False
            self._session.engine.report((ARRIVED, self._delivery.link, self._delivery))

    @property
    def is_empty(self) -> bool:
        """Whether all that came was taken."""
        return not self._parts

    def await_more(self) -> bool:
        """Whether there is something to be taken; if not, the next part that comes is reported as ARRIVED."""
        self._awaited = not self._parts
        return not self._awaited

    def take(self) -> bytes:
        """The octets that came first and were not taken yet; empty when there are none."""
        if not self._parts:
            return b""
        part = self._parts.popleft()
        self._weigh(-len(part))
        return part

    def drop(self) -> None:
        """Nobody reads on: the rest may come, and is forgotten."""
        self.dropped = True
        self._delivery = None  # nothing is reported of it any more, and it refers to this
        self._parts.clear()
        self._weigh(-self._size)

    def _weigh(self, size: int) -> None:
        self._size += size
        self._session.unread += size
        weigh(self._session)


def weigh(session: EngineSession) -> None:
    """Hold the window back, or let it open, by what is unread and who waits."""
    held_back = session.unread >= session.engine.unread_limit and not session.wanted
    if held_back is session.held_back:
        return
    session.held_back = held_back
    if not held_back and session.share is not None and session.share.wants_flow:
        session.low_mark = -1
    if not held_back and session.low_mark < 0:
        session.engine.unflushed.append(session)


def want(session: EngineSession, waits: bool) -> None:
    """Somebody waits for what the session brings, or has stopped to."""
    session.wanted += 1 if waits else -1
    weigh(session)


_GATHER = 1 << 20
"""A message beyond so many octets is held in one piece while it comes in."""

_PARTS = 64
"""And so is one of more frames: an object for each of many small ones would cost more than what is in them."""


def keep(delivery: Delivery, payload: bytes) -> None:
    """Another frame of a delivery that is handed on when it is whole."""
    if delivery.parts is None:
        delivery.parts = [payload]
        return
    if not payload:
        return
    delivery.parts.append(payload)
    if (delivery.size > _GATHER or len(delivery.parts) > _PARTS) and not delivery.link.stream_from:
        if delivery.gathered is None:
            delivery.gathered = BytesIO()
        delivery.gathered.writelines(delivery.parts)
        delivery.parts.clear()


def whole(delivery: Delivery) -> bytes:
    """The payload of a delivery that has come whole."""
    parts, gathered = delivery.parts or [], delivery.gathered
    delivery.parts = delivery.gathered = None
    if gathered is None:
        return parts[0] if len(parts) == 1 else b"".join(parts)
    gathered.writelines(parts)
    return gathered.getvalue()
