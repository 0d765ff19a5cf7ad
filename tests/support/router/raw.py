"""Frame-level router clients, for input that the jmsish client would never send."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from typing import Any
from urllib.parse import urlsplit

from jmsish.drivers.vm_registry import connect_vm
from jmsish.errors import ConnectionLostError
from tests.support.protocol.frames import AMQP_HEADER, RECEIVER, SENDER, Frame, composite, write
from tests.support.protocol.raw import RawPeer, SocketTransport

TIMEOUT = 30.0
_names = count(1)


class PipeTransport:
    """An in-process transport."""

    def __init__(self, url: str) -> None:
        self._pipe = connect_vm(url.removeprefix("vm://"))

    def write(self, data: bytes) -> None:
        try:
            self._pipe.send(data)
        except ConnectionLostError:
            pass  # the next read reports EOF

    def read(self, *, wait: bool = True) -> bytes | None:
        try:
            return self._pipe.recv(TIMEOUT) if wait else self._pipe.recv_nowait()
        except TimeoutError:
            return None
        except ConnectionLostError:
            return b""

    def drop(self) -> None:
        self._pipe.close()

    def advance(self, seconds: float) -> None:
        """Do nothing: this transport uses the real clock."""


class RawClient(RawPeer):
    """A connection with one session."""

    def __init__(self, url: str, *, max_frame_size: int | None = None, window: int = 1 << 30) -> None:
        parts = urlsplit(url)
        if parts.scheme == "vm":
            transport: Any = PipeTransport(url)
        else:
            assert parts.hostname is not None and parts.port is not None
            transport = SocketTransport(parts.hostname, parts.port, TIMEOUT)
        super().__init__(transport, url)
        opened: dict[str, Any] = {} if max_frame_size is None else {"max_frame_size": max_frame_size}
        self.send(AMQP_HEADER, write("open", container_id=f"raw-{next(_names)}", **opened))
        self.send_frame("begin", next_outgoing_id=0, incoming_window=window, outgoing_window=1 << 30)
        self.expect("header")
        self.expect("open")
        self._window = self.expect("begin").fields["incoming_window"]
        """Remaining session window, in transfers."""
        self._sent = 0
        self._deliveries = count()

    def sender(self, address: str | None, handle: int = 0, **fields: Any) -> Frame:
        """Attach a sender, wait for credit and return the router's attach frame."""
        attached = self.attach(address, handle, SENDER, **fields)
        remote_handle = attached.fields["handle"]
        self.expect("flow", handle=remote_handle, link_credit=lambda credit: bool(credit))
        return attached

    def receiver(self, address: str, credit: int, handle: int = 0) -> Frame:
        attached = self.attach(address, handle, RECEIVER)
        self.flow(credit, handle)
        return attached

    def attach(self, address: str | None, handle: int, role: bool, **fields: Any) -> Frame:
        terminus = {} if address is None else {"address": address}
        source = composite("source", **(terminus if role == RECEIVER else {}))
        target = composite("target", **(terminus if role == SENDER else {}))
        if role == SENDER:
            fields["initial_delivery_count"] = 0
        self.send_frame(
            "attach", name=f"link-{handle}", handle=handle, role=role, source=source, target=target, **fields
        )
        return self.expect("attach", skip=("flow",), name=f"link-{handle}")

    def flow(self, credit: int, handle: int = 0, *, window: int = 1 << 30, next_incoming: int = 0) -> None:
        self.send_frame(
            "flow", next_incoming_id=next_incoming, incoming_window=window, next_outgoing_id=0,
            outgoing_window=1 << 30, handle=handle, delivery_count=0, link_credit=credit,
        )  # fmt: skip

    def begin_message(self, *parts: bytes, handle: int = 0, settled: bool = False) -> int:
        """Send the first parts of a message and return its delivery ID."""
        number = next(self._deliveries)
        first, *rest = parts
        self._transfer(
            write("transfer", 0, first, handle=handle, delivery_id=number, delivery_tag=b"%d" % number,
                  settled=settled, more=True),
        )  # fmt: skip
        if rest:
            self.continue_message(*rest, handle=handle)
        return number

    def continue_message(self, *parts: bytes, handle: int = 0, last: bool = False) -> None:
        for number, part in enumerate(parts, 1):
            self._transfer(write("transfer", 0, part, handle=handle, more=not (last and number == len(parts))))

    def _transfer(self, frame: bytes) -> None:
        """Wait for window space and send a transfer. Frames read meanwhile are put back."""
        retained = []
        while not self._window:
            received = self.read_frame()
            if received is None:
                break
            retained.append(received)
        self._frames.extendleft(reversed(retained))
        self._window -= 1
        self._sent += 1
        self.send(frame)

    def read_frame(self, *, wait: bool = True) -> Frame | None:
        frame = super().read_frame(wait=wait)
        if frame is not None and frame.name == "flow" and frame.fields.get("next_incoming_id") is not None:
            self._window = max(frame.fields["next_incoming_id"] + frame.fields["incoming_window"] - self._sent, 0)
        return frame

    def abort(self, handle: int = 0) -> None:
        self._transfer(write("transfer", handle=handle, aborted=True))

    def post(self, payload: bytes, handle: int = 0) -> int:
        """Send a single-frame message and return its delivery ID."""
        number = next(self._deliveries)
        self._transfer(write("transfer", 0, payload, handle=handle, delivery_id=number, delivery_tag=b"%d" % number))
        return number

    def read_transfer(self, **pattern: Any) -> Frame:
        return self.expect("transfer", skip=("flow", "disposition"), **pattern)

    def read_message(self) -> bytes:
        """Read the next complete message."""
        data = b""
        while True:
            frame = self.read_transfer()
            data += frame.payload
            assert not frame.fields.get("aborted"), f"{self.name}: it was aborted"
            if not frame.fields.get("more"):
                return data

    def accept(self, first: int, last: int | None = None) -> None:
        self.send_frame("disposition", role=RECEIVER, first=first, last=last, settled=True, state=composite("accepted"))

    def outcome_of(self, number: int) -> str:
        frame = self.expect("disposition", skip=("flow", "detach"), first=lambda first: first <= number)
        return str(frame.fields["state"].name)


def text(body: str) -> bytes:
    """Encode a short text message."""
    return b"\x00\x53\x77\xa1" + bytes([len(body)]) + body.encode()


def head(size: int) -> bytes:
    """Encode the start of a data section of the given size."""
    return b"\x00\x53\x75\xb0" + size.to_bytes(4, "big")


@contextmanager
def raw_clients(*urls: str, window: int = 1 << 30) -> Iterator[list[RawClient]]:
    created: list[RawClient] = []
    try:
        for url in urls:
            created.append(RawClient(url, window=window))
        yield created
    finally:
        for each in created:
            with suppress(OSError):
                each.transport.drop()


def expect_abort(receiver: RawClient) -> None:
    """Read transfers until the delivery is aborted."""
    while True:
        frame = receiver.read_transfer()
        if frame.fields.get("aborted"):
            return
        assert frame.fields.get("more")
