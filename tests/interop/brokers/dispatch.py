"""Qpid Dispatch in front of a broker. No registry has it, so the variable QDROUTERD gives its command."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

import jmsish
from tests.interop import fetch
from tests.interop.brokers.base import Server
from tests.interop.brokers.bundled import Bundled
from tests.interop.support import TIMEOUT, wait_until

AUTO_LINKED = ("auto.in", "auto.out", "auto.in.dead")
"""The queues with auto-links. Addresses that begin with `plain.` are link-routed, and all others are the router's."""


class OpenBroker(Bundled):
    """The bundled broker with a store and default settings."""

    def configure(self) -> None:
        (self.folder / "broker.toml").write_text("")


class Dispatch(Server):
    """A standalone router. With `transactions`, it also routes `$coordinator` to the broker."""

    name = profile = "dispatch"
    title = "Qpid Dispatch"
    ready_marker = "Listening on"

    def __init__(self, folder: Path, broker: Server, transactions: bool = True) -> None:
        super().__init__(folder)
        self.broker, self.transactions = broker, transactions

    def configure(self) -> None:
        connector = {"name": "broker", "host": "127.0.0.1", "port": self.broker.port, "role": "route-container"}
        if self.is_recommended:
            connector["maxFrameSize"] = 1024 * 1024
        entities = [
            ["router", {"mode": "standalone", "id": "dispatch-under-test", "workerThreads": 1}],
            ["log", {"module": "DEFAULT", "enable": "info+", "outputFile": "stderr"}],
            ["listener", {"host": "127.0.0.1", "port": self.port, "saslMechanisms": "ANONYMOUS"}],
            ["connector", connector],
            ["address", {"prefix": "auto", "waypoint": "yes"}],
            ["address", {"prefix": "news", "distribution": "multicast"}],
        ]
        for direction in ("in", "out"):
            route = {"connection": "broker", "direction": direction}
            entities.append(["linkRoute", {"prefix": "plain", **route}])
            entities += [["autoLink", {"address": address, **route}] for address in AUTO_LINKED]
        if self.transactions:
            entities.append(["linkRoute", {"prefix": "$coordinator", "connection": "broker", "direction": "in"}])
        lines = []
        for name, attributes in entities:
            lines += [f"{name} {{", *(f"  {key}: {value}" for key, value in attributes.items()), "}"]
        (self.folder / "router.conf").write_text("\n".join(lines))

    def command(self) -> list[str]:
        if not (command := os.environ.get("QDROUTERD")):
            raise fetch.Missing("QDROUTERD is not set")
        return [*shlex.split(command), "--config", "router.conf"]

    def wait_for_route(self, is_up: bool = True) -> None:
        """Wait until the router has reached its broker, or has noticed that it is gone."""

        def can_attach() -> bool:
            try:
                session.create_producer("plain.ready").close()
            except jmsish.JMSError:
                return False
            return True

        with jmsish.connect(self.url, request_timeout=TIMEOUT) as connection:
            session = connection.create_session()
            wait_until(lambda: can_attach() == is_up, "the link route")

    def kill_broker(self) -> None:
        self.broker.kill()
        self.wait_for_route(is_up=False)

    def start_broker(self) -> None:
        self.broker.start()
        self.wait_for_route()
