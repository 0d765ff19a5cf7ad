"""A scripted broker for testing the client core. It records each frame and a one-line summary of it.

There are no threads. `Peer.run` steps a client procedure and exchanges bytes until the procedure finishes. If
neither side can make progress, the pending wait times out immediately.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from jmsish.client.commit import commit, rollback
from jmsish.client.connection import ClientConnection
from jmsish.client.consumer import ClientConsumer
from jmsish.client.producer import ClientProducer
from jmsish.client.receive import receive
from jmsish.client.session import ClientSession
from jmsish.client.sharing import open_consumer
from jmsish.client.vendors import VENDOR_TABLE
from jmsish.codec.states import ACCEPTED, AmqpError, Declared, TransactionalState
from jmsish.codec.termini import Coordinator
from jmsish.codec.transactions import Declare, decode_control
from jmsish.destination import Destination, Queue
from jmsish.engine import events
from jmsish.engine.connection import Engine
from jmsish.engine.link import BaseLink, Link
from jmsish.engine.selection import load_backend
from jmsish.errors import OperationTimeoutError
from jmsish.modes import AcknowledgeMode
from jmsish.options import ConnectionOptions
from tests.support.protocol.frames import Frame, read

SESSION_CALLS = {"commit": commit, "rollback": rollback, "recover": ClientSession.recover, "close": ClientSession.close}
"""The procedures that take only a session, for a test to choose by name."""


class Peer:
    """A client core and the broker end of its connection."""

    def __init__(
        self,
        *,
        offers: tuple[str, ...] = ("ANONYMOUS-RELAY",),
        properties: dict[str, Any] | None = None,
        client_id: str | None = None,
        **options: Any,
    ) -> None:
        self.engine = Engine(server=True, container_id="peer", offered_capabilities=offers, properties=properties)
        local = Engine(server=False, container_id=client_id or "client", backend=load_backend(None))
        self.core = ClientConnection(local, ConnectionOptions(**options), lambda: 1_700_000_000.0, "peer", VENDOR_TABLE)
        self.core.client_id = client_id
        self.log: list[str] = []
        self._writes: list[list[str]] = []
        self.frames: list[Frame] = []
        self.messages: list[bytes] = []
        self.links: list[Link] = []
        self.coordinators: list[Link] = []
        self._started: dict[Any, Any] = {}
        self.declared = 0
        self.answers_drains = True
        self.answers_declares = True
        self.answer: Callable[[bool], Any] | None = lambda fail: ACCEPTED
        """Returns the outcome for a discharge. None sends no response."""
        self.answer_attach: Callable[[Link], Any] = BaseLink.attach
        """Handles an attach. The default accepts it as requested."""
        self.answer_close: Callable[[Link], AmqpError | None] = lambda link: None
        """Returns the error for the response to a detach."""
        self.run(self.core.open())
        self.core.start()

    # --- Running procedures

    def pump(self) -> None:
        while True:
            data = self.core.take_output()
            if data:
                self._record(data)
                self.engine.receive(data)
            self._react()
            reply = self.engine.take_output()
            if reply:
                self.core.receive(reply)
            if not data and not reply:
                return

    def begin(self, steps: Any) -> Any:
        """Run the first step of a procedure without exchanging bytes. `run` continues it."""
        self._started[steps] = next(steps)
        return steps

    def run(self, steps: Any) -> Any:
        result, error = None, None
        while True:
            try:
                if steps in self._started:
                    future, _ = self._started.pop(steps)
                else:
                    future, _ = steps.throw(error) if error is not None else steps.send(result)
            except StopIteration as stop:
                self.pump()
                return stop.value
            except BaseException:
                self.pump()
                raise
            self.pump()
            result, error = None, None
            if not future.done():
                error = OperationTimeoutError("neither side can make progress")
            elif future.exception() is not None:
                error = future.exception()
            else:
                result = future.result()

    def interrupt(self, steps: Any, after: int = 0) -> None:
        """Interrupt a procedure in a wait, after the broker has answered that many earlier ones."""
        next(steps)
        for _ in range(after):
            self.pump()
            next(steps)
        with pytest.raises(KeyboardInterrupt):
            steps.throw(KeyboardInterrupt())

    def take_log(self) -> list[str]:
        """Return summaries of the frames that the client sent since the last call."""
        self.pump()
        lines, self.log = self.log, []
        self._writes = []
        return lines

    def take_writes(self) -> str:
        """Return the same as `take_log` in one line, with a bar wherever the broker has had its turn."""
        self.pump()
        line = " | ".join(", ".join(write) for write in self._writes if write)
        self.take_log()
        return line

    # --- Client actions

    def session(self, mode: AcknowledgeMode = AcknowledgeMode.TRANSACTED) -> ClientSession:
        return self.run(self.core.create_session(mode))  # type: ignore[no-any-return]

    def consumer(self, session: ClientSession, prefetch: int = 10, source: Destination | None = None) -> ClientConsumer:
        consumer = ClientConsumer(session, source or Queue("q"), prefetch=prefetch)
        self.run(session.add_consumer(consumer))
        return consumer

    def open(self, session: ClientSession, prefetch: int = 10, source: Destination | None = None, **settings: Any):
        """Open a consumer as the APIs do, and return its handle. Unlike `consumer`, this can use an existing link."""
        return self.run(open_consumer(ClientConsumer(session, source or Queue("q"), prefetch=prefetch, **settings)))

    def producer(self, session: ClientSession) -> ClientProducer:
        producer = ClientProducer(session, Queue("q"))
        self.run(producer.attach())
        return producer

    def receive(self, consumer: ClientConsumer, count: int) -> list[bytes]:
        received = []
        for _ in range(count):
            delivery = self.run(receive(consumer, None, wait=False))
            assert delivery is not None, "nothing in the buffer"
            received.append(delivery.payload)
        self.pump()
        return received

    # --- Broker actions

    def enqueue(self, count: int, first: int = 1) -> None:
        """Enqueue `count` messages and deliver as many as the credit allows."""
        self.messages += [message(number) for number in range(first, first + count)]
        self.pump()

    def _react(self) -> None:
        for event in self.engine.take_events():
            self._on_event(event)
        for link in self.links:
            self._serve(link)

    def _on_event(self, event: Any) -> None:
        kind = event[0]
        if kind == events.OPENED:
            self.engine.open()
        elif kind == events.BEGUN:
            event[1].accept_begin()
        elif kind == events.ATTACHED:
            self._attached(event[1])
        elif kind == events.DETACHED and event[1].attached:
            event[1].detach(closed=event[2], error=self.answer_close(event[1]))
        elif kind == events.ENDED:
            event[1].end()
        elif kind == events.DELIVERED:
            self._delivered(event[1], event[2])
        elif kind == events.CLOSED:
            self.engine.close()

    def _attached(self, link: Link) -> None:
        self.answer_attach(link)
        if link.is_sender:
            self.links.append(link)
            return
        if isinstance(link.remote_target, Coordinator):
            self.coordinators.append(link)
        if link.attached:
            link.flow(100)

    def _serve(self, link: Link) -> None:
        while self.messages and link.credit > 0 and link.attached and link.remote_attached:
            link.send(self.messages.pop(0))
        if link.drain and self.answers_drains:
            link.drained()

    def _delivered(self, link: Link, delivery: Any) -> None:
        if link not in self.coordinators:
            state = delivery.remote_state
            if isinstance(state, TransactionalState):
                state = TransactionalState(state.txn_id, ACCEPTED)
            link.session.disposition(delivery, state or ACCEPTED, True)
            return
        control = decode_control(delivery.payload)
        if isinstance(control, Declare):
            if self.answers_declares:
                self.declared += 1
                link.session.disposition(delivery, Declared(b"txn-%d" % self.declared), True)
        elif self.answer is not None:
            link.session.disposition(delivery, self.answer(control.fail), True)

    # --- Recording

    def _record(self, data: bytes) -> None:
        frames = read(data)
        self.frames += frames
        self._writes.append([self._summarise(frame) for frame in frames])
        self.log += self._writes[-1]

    def _summarise(self, frame: Frame) -> str:
        fields = frame.fields
        if frame.name == "transfer" and frame.payload[:3] == b"\x00\x53\x77" and b"\x53\x31" in frame.payload[:8]:
            return "declare"
        if frame.name == "transfer" and frame.payload[:3] == b"\x00\x53\x77" and b"\x53\x32" in frame.payload[:8]:
            return "rollback" if decode_control(frame.payload).fail else "commit"  # type: ignore[union-attr]
        if frame.name == "flow":
            return "drain" if fields.get("drain") else f"credit {fields.get('link_credit')}"
        if frame.name == "disposition":
            return f"{outcome_of(frame)} {id_range(fields)}"
        return frame.name


def id_range(fields: dict[str, Any]) -> str:
    first, last = fields["first"], fields.get("last")
    return str(first) if last is None or last == first else f"{first}-{last}"


def outcome_of(frame: Frame) -> str:
    """Summarise a disposition, for example as `failed` or `unsettled accepted in a transaction`."""
    name = str(frame.fields.get("state"))
    words = [word for word in ("accepted", "released", "rejected") if word in name]
    if "modified" in name:
        words.append("failed" if "True" in name or "true" in name else "modified")
    summary = words[0] if words else "nothing"
    if "transactional-state" in name or "txn" in name:
        summary += " in a transaction"
    return summary if frame.fields.get("settled") else f"unsettled {summary}"


def message(number: int) -> bytes:
    text = f"m{number}".encode()
    return b"\x00\x53\x77\xa1" + bytes([len(text)]) + text
