"""In-memory harnesses: two connected engines, and one engine with a peer that sends raw frames."""

from __future__ import annotations

from typing import Any

from jmsish.codec.termini import Source, Target
from jmsish.engine import events
from jmsish.engine.connection import Engine
from jmsish.engine.link import BaseLink, Link
from jmsish.engine.selection import load_backend
from jmsish.engine.session import EngineSession
from tests.support.protocol.frames import AMQP_HEADER, RECEIVER, SENDER, Frame, read, trace, write

SOURCE = Source(address="q")
TARGET = Target(address="q")


def create_engine(**settings: Any) -> Engine:
    """Create the engine that ``JMSISH_ENGINE`` selects, unless ``backend`` is given."""
    return Engine(**{"backend": load_backend(None), **settings})


class Pair:
    """A client and a server engine. ``pump`` exchanges their output until both are idle."""

    def __init__(self, client: dict[str, Any] | None = None, server: dict[str, Any] | None = None) -> None:
        self.client = create_engine(server=False, **{"container_id": "client", **(client or {})})
        self.server = create_engine(server=True, **{"container_id": "server", **(server or {})})
        self.frames: list[tuple[str, Frame]] = []

    def pump(self) -> None:
        for _ in range(10_000):
            up = self.client.take_output()
            self._record(">", up)
            self.server.receive(up)
            down = self.server.take_output()
            self._record("<", down)
            self.client.receive(down)
            if not up and not down:
                return
        raise AssertionError("the exchange does not end")

    def _record(self, arrow: str, data: bytes) -> None:
        self.frames.extend((arrow, frame) for frame in read(data))

    def sent(self, arrow: str, name: str) -> list[Frame]:
        """Return the named frames sent by the client (``>``) or the server (``<``)."""
        return [frame for direction, frame in self.frames if direction == arrow and frame.name == name]

    def trace(self) -> str:
        return "\n".join(f"{arrow} {frame}" for arrow, frame in self.frames)

    def open(self) -> Pair:
        self.client.open()
        self.pump()
        self.server.open()
        self.pump()
        assert event_names(self.client) == ["OPENED"] and event_names(self.server) == ["OPENED"]
        return self

    def begin(self, **kwargs: Any) -> tuple[EngineSession, EngineSession]:
        """Begin a session and return both ends."""
        session = self.client.begin(**kwargs)
        self.pump()
        [(_, other)] = expect(self.server, events.BEGUN)
        other.accept_begin()
        self.pump()
        expect(self.client, events.BEGUN)
        return session, other

    def link(
        self, session: EngineSession, name: str = "link", *, sender: bool = True, credit: int = 100, **kwargs: Any
    ) -> tuple[Link, Link]:
        """Attach a link from the client, grant credit, and return both ends."""
        attach = session.sender if sender else session.receiver
        link = attach(name, source=SOURCE, target=TARGET, **kwargs)
        self.pump()
        [(_, other)] = expect(self.server, events.ATTACHED)
        other.attach()
        if credit:
            if sender:
                other.flow(credit)
            self.pump()
            if not sender:
                link.flow(credit)
                self.pump()
        self.pump()
        self.client.take_events()
        self.server.take_events()
        return link, other

    def close(self) -> None:
        self.client.close()
        self.pump()
        self.server.close()
        self.pump()
        assert self.client.closed and self.server.closed
        assert self.client.error is None and self.server.error is None


class RawPeer:
    """An engine whose peer sends raw frames."""

    def __init__(self, server: bool = True, **kwargs: Any) -> None:
        self.engine = create_engine(server=server, **{"container_id": "engine", **kwargs})
        self.frames: list[Frame] = []

    def send(self, name: str, /, channel: int = 0, payload: bytes = b"", **fields: Any) -> list[Frame]:
        """Send a frame and return the engine's immediate response."""
        return self.raw(write(name, channel, payload, **fields))

    def raw(self, data: bytes) -> list[Frame]:
        self.engine.receive(data)
        return self.read()

    def read(self) -> list[Frame]:
        frames = read(self.engine.take_output())
        self.frames.extend(frames)
        return frames

    def events(self) -> list[tuple[Any, ...]]:
        return self.engine.take_events()

    def trace(self) -> str:
        return trace(b"".join(frame.data for frame in self.frames))

    def open(self, **fields: Any) -> RawPeer:
        self.raw(AMQP_HEADER)
        self.send("open", **{"container_id": "peer", **fields})
        self.engine.open()
        self.read()
        expect(self.engine, events.OPENED)
        return self

    def begin(self, channel: int = 0, incoming_window: int = 1000, next_outgoing_id: int = 0) -> EngineSession:
        """Begin a session from the peer and accept it."""
        self.send(
            "begin",
            channel,
            next_outgoing_id=next_outgoing_id,
            incoming_window=incoming_window,
            outgoing_window=1000,
        )
        [(_, session)] = expect(self.engine, events.BEGUN)
        session.accept_begin()
        self.read()
        assert isinstance(session, EngineSession)
        return session

    def attach(self, channel: int = 0, *, role: bool, handle: int = 0, name: str = "link", **fields: Any) -> Link:
        """Attach a link from the peer and accept it."""
        if not role:
            fields.setdefault("initial_delivery_count", 0)
        self.send("attach", channel, name=name, handle=handle, role=role, **fields)
        [(_, link)] = expect(self.engine, events.ATTACHED)
        link.attach()
        self.read()
        assert isinstance(link, BaseLink)
        return link


def event_names(engine: Engine) -> list[str]:
    """Take the pending events and return their names."""
    return [events.NAMES[event[0]] for event in engine.take_events()]


def expect(engine: Engine, *expected: int) -> list[tuple[Any, ...]]:
    """Take the pending events, assert their types and return them."""
    found = engine.take_events()
    assert [event[0] for event in found] == list(expected), [(events.NAMES[event[0]], *event[1:]) for event in found]
    return found


def receiving(credit: int = 100, **kwargs: Any) -> tuple[RawPeer, Link]:
    """Return a raw peer and the engine's receiving link on handle 0."""
    max_message_size = kwargs.pop("max_message_size", 0)
    peer = RawPeer(**kwargs).open()
    peer.begin()
    peer.send("attach", name="link", handle=0, role=SENDER, initial_delivery_count=0)
    [(_, link)] = expect(peer.engine, events.ATTACHED)
    link.attach(max_message_size=max_message_size)
    link.flow(credit)
    peer.read()
    return peer, link


def sending(credit: int = 100, max_frame_size: int = 1 << 20, window: int = 1000) -> tuple[RawPeer, Link]:
    """Return a raw peer and the engine's sending link on handle 0."""
    peer = RawPeer().open(max_frame_size=max_frame_size)
    peer.begin(incoming_window=window)
    link = peer.attach(role=RECEIVER)
    peer.send("flow", next_incoming_id=0, incoming_window=window, next_outgoing_id=0, outgoing_window=0, handle=0,
              delivery_count=0, link_credit=credit)  # fmt: skip
    peer.events()
    return peer, link
