"""A router network whose connections deliver their bytes late, and in pieces that end anywhere in a frame."""

from __future__ import annotations

from collections import defaultdict
from random import Random
from typing import Any

from tests.support.router.network import Network

PIECES = (50, 5_000, 17_000, 17_000, 40_000, 1 << 20)


class SlowNetwork(Network):
    """The seed decides which connection reads next, and how much. Clients read at once."""

    def __init__(self, topology: str, seed: int = 0, **options: Any) -> None:
        self.random = Random(seed)
        self.unread: dict[Any, bytearray] = defaultdict(bytearray)
        self.paused: set[str] = set()
        """The names of the routers and brokers that read nothing."""
        super().__init__(topology, **options)

    def run(self) -> None:
        while self.turn():
            pass

    def run_until(self, condition: Any) -> None:
        while not condition():
            assert self.turn() or condition(), "the network is idle"

    def turn(self) -> bool:
        """Collect all output, and deliver one piece. Return whether anything happened."""
        moved = self._open_transport()
        self._step()
        ready, self.ready = self.ready, set()
        for bridge in self.bridges:
            for source, target in ((bridge.near, bridge.far), (bridge.far, bridge.near)):
                if source in ready and (data := source.take_output()):
                    self.unread[target] += data
                    moved = True
        for peer in self.peers:
            if peer.connection in ready:
                moved = peer.poll() or moved
            if not peer.cut_off:
                self.unread[peer.connection] += peer.engine.take_output()
        readers = [each for each, data in self.unread.items() if data and each.broker.name not in self.paused]
        if readers:
            reader = self.random.choice(readers)
            piece = bytes(self.unread[reader][: self.random.choice(PIECES)])
            del self.unread[reader][: len(piece)]
            reader.receive(piece)
        nodes = (*self.nodes.values(), *self.brokers.values())
        return moved or bool(readers) or any(node.unfinished for node in nodes)
