"""Apache ActiveMQ Classic, configured by ClassicBroker.java."""

from __future__ import annotations

from pathlib import Path

from tests.interop import fetch
from tests.interop.brokers.base import CAPACITY, Server


class Classic(Server):
    """ActiveMQ Classic with KahaDB."""

    name = "classic"
    profile = "activemq"
    title = f"ActiveMQ Classic {fetch.CLASSIC}"
    ready_marker = "broker ready"
    dead_letter_queue = "ActiveMQ.DLQ"
    queue_prefix = "queue://"

    def configure(self) -> None:
        (self.folder / "data").mkdir(exist_ok=True)

    def command(self) -> list[str]:
        class_path = fetch.classic(Path(__file__).with_name("ClassicBroker.java"))
        arguments = [str(self.port), str(self.folder / "data"), str(CAPACITY)]
        return [*fetch.JAVA, "-cp", class_path, "ClassicBroker", *arguments]
