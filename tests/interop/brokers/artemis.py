"""Apache Artemis, standalone or as a primary/backup pair."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.interop import fetch
from tests.interop.brokers.base import CAPACITY, START_TIMEOUT, Server

BACKUP_ANNOUNCED = "AMQ221031"
BACKUP_ACTIVE = "AMQ221010"

_ADDRESS_SETTINGS = f"""<address-settings>
<address-setting match="full.#">
  <max-size-messages>{CAPACITY}</max-size-messages>
  <address-full-policy>FAIL</address-full-policy>
</address-setting>
<address-setting match="blocked.#">
  <max-size-messages>5</max-size-messages>
  <max-size-bytes>6000</max-size-bytes>
  <address-full-policy>BLOCK</address-full-policy>
</address-setting>
<address-setting match="paged.#">
  <max-size-messages>20</max-size-messages>
  <max-read-page-messages>50</max-read-page-messages>
</address-setting>
<address-setting match="delayed.#">
  <redelivery-delay>500</redelivery-delay>
</address-setting>
<address-setting match="postponed.#">
  <redelivery-delay>3600000</redelivery-delay>
</address-setting>
<address-setting match="latest.#">
  <default-last-value-key>key</default-last-value-key>
</address-setting>
<address-setting match="retained.#">
  <default-non-destructive>true</default-non-destructive>
</address-setting>
<address-setting match="retained-latest.#">
  <default-non-destructive>true</default-non-destructive>
  <default-last-value-key>key</default-last-value-key>
</address-setting>
<address-setting match="purged.#">
  <default-purge-on-no-consumers>true</default-purge-on-no-consumers>
</address-setting>
<address-setting match="missing.#">
  <auto-create-queues>false</auto-create-queues>
  <auto-create-addresses>false</auto-create-addresses>
</address-setting>"""

_SECURITY_SETTINGS = """<security-settings>
<security-setting match="forbidden.#">
  <permission type="createAddress" roles="amq"/>
  <permission type="createDurableQueue" roles="amq"/>
  <permission type="consume" roles="amq"/>
</security-setting>
<security-setting match="unbrowsable.#">
  <permission type="createAddress" roles="amq"/>
  <permission type="createDurableQueue" roles="amq"/>
  <permission type="consume" roles="amq"/>
  <permission type="send" roles="amq"/>
</security-setting>"""


class Artemis(Server):
    """Artemis with its journal. One port serves AMQP, WebSocket and STOMP.

    Args:
        options: Additional arguments for `artemis create`.
        jvm_options: Replace the JVM options of the start script. Benchmarks pass none, which keeps the script's own.
    """

    name = profile = "artemis"
    title = f"Artemis {fetch.ARTEMIS}"
    ready_marker = "AMQ221007"
    dead_letter_queue = "DLQ"

    def __init__(self, folder: Path, *options: str, jvm_options: Sequence[str] = fetch.JVM_OPTIONS) -> None:
        super().__init__(folder)
        self.options = list(options)
        self._jvm_options = jvm_options

    def configure(self) -> None:
        instance = self.folder / "instance"
        command = [fetch.artemis() / "bin/artemis", "create", instance, "--silent", "--no-web", "--no-autotune"]
        command += ["--user", "admin", "--password", "admin", "--allow-anonymous", "--nio"]
        command += ["--host", "127.0.0.1", "--default-port", str(self.port), *self.options]
        command += [f"--no-{protocol}-acceptor" for protocol in ("amqp", "stomp", "hornetq", "mqtt")]
        environment = {**os.environ, "JAVA_TOOL_OPTIONS": "-XX:TieredStopAtLevel=1"}
        subprocess.run(command, check=True, capture_output=True, timeout=START_TIMEOUT, env=environment)
        config = instance / "etc/broker.xml"
        config.write_text(
            config.read_text()
            .replace("<address-settings>", _ADDRESS_SETTINGS)
            .replace("<security-settings>", _SECURITY_SETTINGS)
            .replace("<max-disk-usage>90<", "<max-disk-usage>100<")
        )

    def command(self) -> list[str]:
        return [str(self.folder / "instance/bin/artemis"), "run"]

    def environment(self) -> dict[str, str]:
        return {"JAVA_ARGS": " ".join(self._jvm_options)}


@contextmanager
def artemis_pair(folder: Path) -> Iterator[tuple[Artemis, Artemis]]:
    """Run a primary and a backup on a shared store. The backup fails back when the primary returns."""
    options = ["--shared-store", "--data", str(folder / "store"), "--failover-on-shutdown"]
    options += ["--clustered", "--cluster-user", "cluster", "--cluster-password", "cluster"]
    primary, backup = Artemis(folder / "primary", *options), Artemis(folder / "backup", *options, "--backup")
    primary.options += ["--static-cluster", f"tcp://127.0.0.1:{backup.port}"]
    backup.options += ["--static-cluster", f"tcp://127.0.0.1:{primary.port}"]
    backup.ready_marker = BACKUP_ANNOUNCED
    with primary, backup:
        yield primary, backup
