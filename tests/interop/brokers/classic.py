"""Apache ActiveMQ Classic, configured by ClassicBroker.java."""

from __future__ import annotations

from pathlib import Path

from tests.interop import fetch
from tests.interop.brokers.base import CAPACITY, Server, free_port
from tests.interop.support import SETTINGS


class Classic(Server):
    """ActiveMQ Classic with KahaDB, and with the settings that the manual recommends."""

    name = "classic"
    profile = "activemq"
    title = f"ActiveMQ Classic {fetch.CLASSIC}"
    ready_marker = "broker ready"
    is_recommended = SETTINGS != "defaults"
    dead_letter_queue = "ActiveMQ.DLQ"
    queue_prefix = "queue://"
    _arguments: tuple[str, ...] = (str(CAPACITY),)
    _java_options: tuple[str, ...] = ()

    def configure(self) -> None:
        self.openwire_port = free_port()
        self.limited_port = free_port()
        (self.folder / "data").mkdir(exist_ok=True)

    def command(self) -> list[str]:
        class_path = fetch.classic(Path(__file__).with_name("ClassicBroker.java"))
        arguments = [str(self.port), str(self.openwire_port), str(self.folder / "data"), *self._arguments]
        options = [f"-DlimitedPort={self.limited_port}", f"-Drecommended={self.is_recommended}", *self._java_options]
        # For a while, Classic keeps some 18 MB of each connection that it has closed for an oversized send.
        return [*fetch.JAVA, "-Xmx1g", *options, "-cp", class_path, "ClassicBroker", *arguments]


class DefaultClassic(Classic):
    """ActiveMQ Classic with its default settings. It has only `plain` and `blocked` queues."""

    name = "classic-defaults"
    title = f"ActiveMQ Classic {fetch.CLASSIC}, default settings"
    is_recommended = SETTINGS == "recommended"
    _arguments = ()


class SchedulingClassic(DefaultClassic):
    """ActiveMQ Classic with the scheduler, and otherwise with its default settings."""

    name = "classic-scheduler-defaults"
    title = f"ActiveMQ Classic {fetch.CLASSIC}, default settings with the scheduler"
    _java_options = ("-Dscheduler=true",)
