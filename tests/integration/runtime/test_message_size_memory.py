"""A gigabyte sent to a broker that takes a megabyte: what the process that the broker lives in grows by.

The peer says the same frames again and again, which costs it nothing, so what is measured is the broker. In connection
mode it hears the close after the first megabyte; in link mode the rest is read over, 64 MiB of it at most.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).resolve().parents[3]
LIMIT = 1 << 20
GIGABYTE = 1 << 30
BOUND = LIMIT + (1 << 17) + (4 << 20)
"""The limit, a frame, and what an interpreter takes for the buffers of a socket and its own heap."""

pytestmark = pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="memory is read from /proc")

BROKER = r"""
import sys
from jmsish import EmbeddedBroker
from jmsish.broker import Broker
from jmsish.drivers.server import connection as outlet
from tests.support.protocol.frames import AMQP_HEADER, RECEIVER, SENDER, composite, read, write
from tests.support.protocol.raw import MemoryLine, RawPeer, SocketLine

way, mode, frame, limit, gigabyte = sys.argv[1], sys.argv[2], *map(int, sys.argv[3:])

def memory(field):
    with open("/proc/self/status") as status:
        return next(int(line.split()[1]) * 1024 for line in status if line.startswith(field))

outlet.LINGER = 60.0  # what still comes is read over, however long it takes us
config = {"policy": {"max_message_size": limit, "on_oversize": mode}}
broker = EmbeddedBroker(config=config)
with broker:
    listener = broker.listen()
    if way == "tcp":
        line = SocketLine(listener.host, listener.port)
    else:
        line = MemoryLine(Broker("b", config, clock=lambda: 1_700_000_000.0))
    peer = RawPeer(line)
    peer.send(
        AMQP_HEADER, write("open", container_id="c"),
        write("begin", 0, next_outgoing_id=0, incoming_window=100, outgoing_window=100),
        write("attach", 0, name="s", handle=0, role=SENDER, initial_delivery_count=0,
              source=composite("source"), target=composite("target", address="q")),
    )
    for name in ("header", "open", "begin", "attach", "flow"):
        peer.expect(name)
    body = b"\x00\x53\x75\xb0" + (frame - 8).to_bytes(4, "big") + bytes(frame - 8)
    warm = write("transfer", 0, body, handle=0, delivery_id=0, delivery_tag=b"t", settled=True)
    line.write(warm)
    before = memory("VmRSS")
    line.write(write("transfer", 0, bytes(frame), handle=0, delivery_id=1, delivery_tag=b"u", more=True))
    octets = write("transfer", 0, bytes(frame), handle=0, more=True)
    block = octets * max(1, (1 << 17) // len(octets))
    sent, over, heard = 0, False, []
    while sent < gigabyte and not over:
        line.write(block)
        sent += len(block)
        if way == "tcp":
            line._socket.settimeout(0.0)
            try:
                data = line._socket.recv(1 << 16)
            except (BlockingIOError, ConnectionResetError) as error:
                over = isinstance(error, ConnectionResetError)
            else:
                over = not data
                heard.append(data)
            line._socket.settimeout(60.0)
        else:
            data = line.read()
            over = data == b""
            heard.append(data or b"")
            line.advance(0.001)
    while way == "tcp" and not over:
        try:
            data = line._socket.recv(1 << 16)
        except ConnectionResetError:
            data = b""
        over = not data
        heard.append(data)
    names = [each.name for each in read(b"".join(heard)) if each.name != "flow"]
    print(memory("VmHWM") - before, sent, over, ",".join(names), broker.queue("q").depth if way == "tcp" else 1)
"""


@pytest.mark.parametrize("mode", ["connection", "link"])
@pytest.mark.parametrize(("way", "frame"), [("memory", 100_000), ("memory", 500), ("tcp", 100_000)])
def test_a_gigabyte_costs_the_limit_and_a_frame(way: str, mode: str, frame: int) -> None:
    environment: dict[str, Any] = {**os.environ, "PYTHONPATH": str(ROOT)}
    arguments = (way, mode, str(frame), str(LIMIT), str(GIGABYTE))
    command = (sys.executable, "-c", BROKER, *arguments)
    done = subprocess.run(command, capture_output=True, text=True, timeout=250, env=environment, cwd=ROOT)
    assert done.returncode == 0, done.stderr
    grown, sent, over, names, depth = done.stdout.split()
    assert names == "disposition,detach,close" and over == "True" and depth == "1"
    if way == "memory":
        assert int(sent) < GIGABYTE  # by a socket as much may come in the second for which what still comes is dropped
    assert int(grown) < BOUND, f"grew by {int(grown) >> 10} kB over {int(sent) >> 20} MB"
