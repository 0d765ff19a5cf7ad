"""An in-memory broker for transaction tests that records the frames it sends to each client."""

from __future__ import annotations

from typing import Any

from jmsish.codec import encode_string
from jmsish.codec.states import Rejected, TransactionalState
from jmsish.types import Symbol
from tests.support.broker.world import Controller, Peer, Receiver, Sender, World, properties
from tests.support.protocol.frames import Frame, Raw, composite, read

ROLLBACK = "amqp:transaction:rollback"
TIMEOUT = "amqp:transaction:timeout"
UNKNOWN_ID = "amqp:transaction:unknown-id"
ACCEPTED_ONLY = ("amqp:accepted:list",)
SYMBOL_TXN_ID = Symbol("txn-id")


class RecordingHarness(World):
    """Records the frames that each peer receives, and can inject raw frames."""

    def __init__(self, config: dict[str, Any] | None = None) -> None:
        super().__init__(config)
        self.received: dict[Peer, list[Frame]] = {}

    def connect(self, container_id: str | None = None, **options: Any) -> Peer:
        peer = super().connect(container_id, **options)
        frames = self.received[peer] = []
        take_output = peer.connection.take_output

        def recorded() -> bytes:
            data = take_output()
            frames.extend(read(data))
            return data

        peer.connection.take_output = recorded  # type: ignore[method-assign]
        return peer

    def frames(self, peer: Peer, *names: str) -> list[Frame]:
        """Return the frames that the peer received since the last call, optionally filtered by name."""
        received = list(self.received[peer])
        self.received[peer].clear()
        return [frame for frame in received if not names or frame.name in names]

    def send_frame(self, peer: Peer, name: str, payload: bytes = b"", *, session: Any = None, **fields: Any) -> None:
        """Inject a frame, which may be invalid, and run until idle."""
        channel = (session or peer.session).channel
        peer.engine.write(channel, composite(name, **fields).data + payload)
        self.run()

    def transfer(self, end: Sender | Controller, payload: bytes, *, number: int | None = None, **fields: Any) -> int:
        """Inject a transfer and return its delivery id. Pass `number` to continue an earlier delivery."""
        session = end.link.session
        if number is None:
            number = session.next_delivery_id
            session.next_delivery_id += 1
            fields = {"delivery_tag": b"tag-%d" % number, "message_format": 0, **fields}
        session.remote_left -= 1  # Keep the engine's window accounting in step.
        self.send_frame(
            end.peer, "transfer", payload, session=session, handle=end.link.handle, delivery_id=number, **fields
        )
        return number


def states(frames: list[Frame], number: int) -> list[tuple[bool, Any]]:
    """Return (settled, state) for each disposition that covers the delivery."""
    return [
        (bool(frame.settled), frame.state)
        for frame in frames
        if frame.name == "disposition" and frame.first <= number <= (frame.first if frame.last is None else frame.last)
    ]


def state_of(txn_id: bytes | None, outcome: str | None = "accepted", **fields: Any) -> Raw:
    """Encode a transactional-state for an injected frame."""
    return composite(
        "transactional-state", txn_id=txn_id, outcome=None if outcome is None else composite(outcome, **fields)
    )


class TxnClient:
    """A client with a control link and a declared transaction. `bodies` are sent to queue `q` first."""

    def __init__(self, harness: RecordingHarness, *bodies: str, **options: Any) -> None:
        self.harness = harness
        self.peer = harness.connect()
        if bodies:
            self.peer.sender().send(*bodies)
        self.control = self.peer.controller(**options)
        self.txn = self.control.declare()

    def taken(self, credit: int = 1, **options: Any) -> tuple[Receiver, list[Any]]:
        """Attach a receiver and return it with its deliveries."""
        receiver = self.peer.receiver(credit=credit, **options)
        return receiver, receiver.take()

    def acquired(self, credit: int = 1, **options: Any) -> tuple[Receiver, list[Any]]:
        """Attach a receiver that acquires in the transaction, and return it with its deliveries."""
        receiver = self.peer.receiver(**options)
        receiver.flow(credit, properties={SYMBOL_TXN_ID: self.txn})
        return receiver, receiver.take()

    def remaining(self, name: str = "q") -> list[str]:
        """Drain a queue from a new connection and return the bodies."""
        return self.harness.connect().receiver(name).drain()


def condition_of(end: Any) -> str | None:
    """Return the condition of the broker's detach, or None if the link is attached."""
    if not end.detached:
        return None
    assert end.error is not None
    return str(end.error.condition)


def rejected_with(response: Any) -> str:
    """Assert that the outcome is `rejected` and return its condition."""
    outcome = response.outcome if isinstance(response, TransactionalState) else response
    assert isinstance(outcome, Rejected) and outcome.error is not None
    return outcome.error.condition


def properties_to(address: str) -> bytes:
    """Encode a properties section with only the `to` field."""
    return properties(b"\x40", b"\x40", encode_string(address))
