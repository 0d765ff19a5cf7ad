"""stomp.py: a send that waits for its receipt."""

from __future__ import annotations

import threading
from typing import Any
from urllib.parse import urlsplit

import stomp  # type: ignore[import-untyped]

from tests.bench.clients.protocol import TIMEOUT, BaseProgram


class Receipts(stomp.ConnectionListener):  # type: ignore[misc]
    def __init__(self) -> None:
        self.received = threading.Semaphore(0)

    def on_receipt(self, frame: Any) -> None:
        self.received.release()

    def on_error(self, frame: Any) -> None:
        raise SystemExit(f"stomp: {frame.body}")


class Program(BaseProgram):
    def sync_send(self, count: int, queue: str) -> None:
        url = urlsplit(self.url)
        # With a content length, Artemis would treat the body as binary.
        connection = stomp.Connection12([(url.hostname, url.port)], auto_content_length=False)
        receipts = Receipts()
        connection.set_listener("", receipts)
        connection.connect(wait=True)
        headers = {"destination-type": "ANYCAST", "persistent": "true"}
        for number, _ in enumerate(self.watch.laps(count)):
            connection.send(queue, self.text, headers=headers, receipt=str(number))
            if not receipts.received.acquire(timeout=TIMEOUT):
                raise SystemExit("stomp: no receipt")
        connection.disconnect()


if __name__ == "__main__":
    Program.serve()
