"""Measure memory growth while one huge message crosses an edge and an interior router.

Usage: ``python -m tests.support.router.memory TRANSPORT LIMIT BYTES``. LIMIT is the interior router's maximum message
size, or 0 for none. The sender respects its window and keeps sending after a rejection.
"""

from __future__ import annotations

import sys
from threading import Condition, Thread

from jmsish.testing import RouterNetwork
from tests.support.protocol.frames import read, write
from tests.support.router.raw import TIMEOUT, RawClient, head

FRAME = 4000


def memory(field: str) -> int:
    """Read a field of /proc/self/status, in bytes."""
    with open("/proc/self/status") as status:
        return next(int(line.split()[1]) * 1024 for line in status if line.startswith(field))


class BulkSender(RawClient):
    """Sends frames as fast as the session window allows."""

    closed = False
    arrived = b""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.outcomes: dict[int, str] = {}
        """Outcome by delivery ID."""
        self.sent = 0
        self.window = 0
        """Remaining window, excluding the first and last frames of the message."""

    def wait_for_window(self) -> None:
        """Read until a flow frame opens the window."""
        while self.window <= 0 and not self.closed:
            data = self.transport.read()
            assert data, "the connection ended or the window stayed closed"
            self.arrived += data
            complete = self._take_complete_frames()
            for frame in read(complete):
                if frame.name == "flow":
                    window = frame.fields["next_incoming_id"] + frame.fields["incoming_window"]
                    self.window = window - self.sent - 2
                elif frame.name == "disposition":
                    self.outcomes[frame.fields["first"]] = frame.fields["state"].name
                elif frame.name == "close":
                    self.closed = True

    def _take_complete_frames(self) -> bytes:
        end = 0
        while end + 8 <= len(self.arrived) and end + int.from_bytes(self.arrived[end : end + 4], "big") <= len(
            self.arrived
        ):
            end += int.from_bytes(self.arrived[end : end + 4], "big")
        complete, self.arrived = self.arrived[:end], self.arrived[end:]
        return complete

    def send_large(self, size: int) -> int:
        """Send a message of about `size` bytes and return the number of bytes sent."""
        self.window = self._window - 2
        self.begin_message(head(size))
        frame = write("transfer", 0, bytes(FRAME), handle=0, more=True)
        left = total = -(-size // FRAME)
        self.sent = self._sent + 1  # includes the final frame
        while left:
            self.wait_for_window()
            count = min(self.window, left)
            self.transport.write(frame * count)
            self.sent += count
            self.window -= count
            left -= count
        self._sent, self._window = self.sent - 1, self.window + 2
        self.continue_message(bytes(8), last=True)
        return total * FRAME


class CountingReceiver(Thread):
    """Counts the bytes it receives."""

    def __init__(self, url: str) -> None:
        super().__init__(daemon=True)
        self.client = RawClient(url)
        self.size = 0
        self.condition = Condition()

    def run(self) -> None:
        while data := self.client.transport.read():
            with self.condition:
                self.size += len(data)
                self.condition.notify_all()

    def wait_for(self, size: int) -> None:
        """Wait for as long as bytes keep arriving."""
        with self.condition:
            while self.size < size:
                assert self.condition.wait(TIMEOUT), f"stalled after {self.size} of {size} bytes"


def main(transport: str, limit: int, size: int) -> None:
    with RouterNetwork("EA1-INT.A", limits={"INT.A": limit} if limit else {}, transport=transport) as network:
        receiving = CountingReceiver(network["INT.A"].url)
        receiving.client.receiver("orders", 10)
        receiving.start()
        network.wait_for_address("orders", at="EA1")
        sender = BulkSender(network["EA1"].url)
        sender.sender("orders")
        sender.send_large(100_000)
        before = memory("VmRSS")
        sent = sender.send_large(size)
        if not limit:
            receiving.wait_for(size)
        print(memory("VmHWM") - before, sent, sender.outcomes.get(1, "nothing"), sender.closed, receiving.size)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
