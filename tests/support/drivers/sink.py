"""A broker outlet without a socket."""

from __future__ import annotations


class Sink:
    """An outlet that records its output. The test sets how much has been consumed."""

    def __init__(self) -> None:
        self.delivered = 0
        self.consumed = 0
        self.paused = False
        self.output = b""
        self.ended = False
        self.resumed = 0
        self.woken: list[int] = []

    def deliver(self, data: bytes) -> None:
        self.delivered += len(data)
        self.output += data

    def end(self) -> None:
        self.ended = True

    def wake(self) -> None:
        self.woken.append(self.delivered)

    def resume(self) -> None:
        self.resumed += 1
