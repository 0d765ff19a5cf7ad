"""Process control and queue naming shared by all launchers."""

from __future__ import annotations

import contextlib
import os
import random
import signal
import socket
import subprocess
import threading
import uuid
from abc import ABC, abstractmethod
from pathlib import Path

import jmsish
from tests.interop.support import SETTINGS

START_TIMEOUT = 240.0
CAPACITY = 10
"""The approximate number of small messages that a `full` queue accepts."""

# Below the ephemeral range, so that the kernel cannot give a port to another process while its broker restarts.
_PORTS = iter(random.SystemRandom().sample(range(12_000, 32_000), 2000))


def free_port() -> int:
    for port in _PORTS:
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port
    raise RuntimeError("no free port on the loopback interface")


class Server(ABC):
    """A broker process that keeps its folder and port across restarts.

    Unless `is_recommended` is set, brokers use their default settings, except for the special queues of `create_queue`.
    """

    name: str
    title: str
    profile: str
    """The client profile that should be detected."""
    ready_marker: str
    """The text that the broker prints when it is ready. Some open their port earlier."""
    is_recommended = SETTINGS == "recommended"
    """Whether the broker is configured as its page in the manual says."""
    transactions = True
    dead_letter_queue: str | None = None
    queue_prefix = ""
    """The address prefix needed by a client without profiles, such as Qpid JMS."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.port = free_port()
        self._process: subprocess.Popen[str] | None = None
        self._log: list[str] = []
        self._log_ended = False
        self._log_changed = threading.Condition()

    def __enter__(self):
        try:
            self.folder.mkdir(parents=True, exist_ok=True)
            self.configure()
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    @property
    def url(self) -> str:
        return f"amqp://127.0.0.1:{self.port}"

    @abstractmethod
    def configure(self) -> None:
        """Write the configuration files."""

    @abstractmethod
    def command(self) -> list[str]:
        """Return the command line. Raises `fetch.Missing` if the broker cannot be installed."""

    def environment(self) -> dict[str, str]:
        """Return additional environment variables."""
        return {}

    def create_queue(self, behaviour: str = "plain") -> jmsish.Queue:
        """Return a queue with a unique name.

        Args:
            behaviour: `plain`, `full` (rejects sends above `CAPACITY`), `forbidden` (no permission to send) or
                `missing` (does not exist and is not created on demand). Artemis and `DefaultClassic` also have
                `blocked` (blocks senders when full), and Artemis has `delayed` (a redelivery delay of 500 ms),
                `postponed` (one of an hour), `latest` (a last-value queue with the key `key`), `retained`
                (non-destructive), `retained-latest` (both), `paged` (keeps few messages in memory) and `unbrowsable`
                (no permission to browse).
        """
        name = f"{behaviour}.{uuid.uuid4().hex[:12]}"
        if behaviour != "missing":
            self.declare_queue(name, limited=behaviour == "full")
        return jmsish.Queue(name)

    def declare_queue(self, name: str, *, limited: bool = False) -> None:  # noqa: B027
        """Declare a queue. Brokers that create queues on demand apply the limit by name instead."""

    def start(self) -> None:
        """Start the broker unless it is running, and wait until it is ready."""
        if self._process is not None:
            return
        self._process = subprocess.Popen(
            self.command(),
            cwd=self.folder,
            env={**os.environ, **self.environment()},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            start_new_session=True,  # Signals must also reach the children of a start script.
        )
        self._log, self._log_ended = [], False
        self._reader = threading.Thread(target=self._read_log, args=(self._process.stdout,), daemon=True)
        self._reader.start()
        self.wait_for_log(self.ready_marker)

    def kill(self) -> None:
        """End the broker with SIGKILL."""
        if self._process is not None:
            self.send_signal(signal.SIGKILL)
            self._process.wait()
            self._reader.join(30)
            self._process = None

    def restart(self) -> None:
        """Shut the broker down cleanly and start it again."""
        self.send_signal(signal.SIGTERM)
        self._process.wait(START_TIMEOUT)
        self.kill()
        self.start()

    def send_signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, number)

    def wait_for_log(self, text: str, *, count: int = 1) -> None:
        """Wait until the broker has printed `count` lines containing `text` since it was last started."""

        def found() -> bool:
            return sum(text in line for line in self._log) >= count

        with self._log_changed:
            self._log_changed.wait_for(lambda: self._log_ended or found(), START_TIMEOUT)
            if not found():
                raise RuntimeError(f"{self.title} did not print {text!r}:\n{self.log_tail()}")

    def log_tail(self) -> str:
        return "".join(self._log[-80:])

    def _read_log(self, output) -> None:
        with output:
            for line in output:
                with self._log_changed:
                    self._log.append(line)
                    self._log_changed.notify_all()
        with self._log_changed:
            self._log_ended = True
            self._log_changed.notify_all()
