"""A chain of routers, each in its own process."""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import jmsish
from jmsish.cli.management import open_management
from tests.bench.programs import (
    RESPONSE_TIMEOUT,
    Process,
    ProcessError,
    bundled_broker,
    cpu_seconds,
    listener_url,
    resident_bytes,
)

PREFIX = "work."
"""Addresses with this prefix are link-routed to the broker."""
LINK_ROUTE = f'''[[connectors]]
name = "store"
url = "{{}}"
role = "normal"
[[link_routes]]
prefix = "{PREFIX}"
connector = "store"
'''
LISTENER = '[[listeners]]\nport = 0\nrole = "{}"\n'


@dataclass
class Chain:
    """The URLs at both ends of the chain, and its process IDs in order."""

    near: str
    far: str
    pids: list[int]

    def cpu_seconds(self) -> float:
        return sum(map(cpu_seconds, self.pids))

    def peak_bytes(self) -> list[int]:
        return [resident_bytes(pid, peak=True) for pid in self.pids]


def wait_for_route(url: str) -> None:
    deadline = time.monotonic() + RESPONSE_TIMEOUT
    with jmsish.connect(url) as connection, open_management(connection) as management:
        while not management.query("link_route"):
            if time.monotonic() > deadline:
                raise ProcessError(f"{url} has no link route")


@contextmanager
def chain(length: int, *, brokered: bool = False) -> Iterator[Chain]:
    """Run `length` routers. With `brokered`, or with no routers, the far end is a broker."""
    with ExitStack() as stack:
        url, pids = "", []
        if brokered or not length:
            url, pid = stack.enter_context(bundled_broker())
            pids.append(pid)
        if not length:
            yield Chain(url, url, pids)
            return
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        urls: list[tuple[str, str]] = []  # each router's client and inter-router listeners
        for number in range(length, 0, -1):  # backwards, because each router connects to the next
            uplink = (
                f'[[connectors]]\nurl = "{urls[0][1]}"\nrole = "inter-router"\n' if urls else LINK_ROUTE.format(url)
            )
            uplink = uplink if urls or brokered else ""
            config = folder / f"{number}.toml"
            router = f'[router]\nid = "R{number}"\nmode = "interior"\n'
            config.write_text(router + uplink + LISTENER.format("normal") + LISTENER.format("inter-router"))
            process = Process([sys.executable, "-m", "jmsish", "broker", "--config", str(config)])
            stack.callback(process.finish)
            stack.callback(process.terminate)
            # The second line may already be buffered, so it is read without select.
            urls.insert(0, (listener_url(process.read_line()), listener_url(process.stdout.readline())))
            pids.insert(0, process.pid)
        if brokered:
            wait_for_route(urls[0][0])
        yield Chain(urls[0][0], url or urls[-1][0], pids)
