"""The third-party client programs in peers/, and the results that all of them must report."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from tests.interop import fetch
from tests.interop.support import PEERS

Result = dict[str, Any]

# A message is [body, delivery-count]. "extra" lists anything else that arrived on the same link.
EXPECTED: dict[str, Result] = {
    "outcomes": {
        "first": [["m1", 0], ["m2", 0], ["m3", 0], ["m4", 0]],
        "again": [["m2", 0], ["m3", 1]],
        "extra": [],
        "elsewhere": [["m4", 1]],
    },
    "commit": {
        "received": [["m1", 0], ["m2", 0]],
        "out_before": [],
        "out_after": [["a", 0], ["b", 0]],
        "left": [["m3", 0], ["m4", 0]],
    },
    "rollback": {
        "received": [["m1", 0], ["m2", 0]],
        "again": [["m1", 1], ["m2", 1], ["m3", 0], ["m4", 0], ["m5", 0]],
        "out": [],
        "left": [],
    },
    "large": {"equal": True},
    "recover": {"received": [["m1", 0], ["m2", 0]], "again": [["m1", 1], ["m2", 1], ["m3", 0]], "left": []},
    "browse": {
        "browsed": [["m1", 0], ["m2", 0], ["m3", 0]],
        "received": [["m1", 0], ["m2", 0], ["m3", 0]],
    },
    "request_reply": {"answered": [["answer to question", 0]], "correlated": True},
}
TRANSACTIONS = ["commit", "rollback"]


@dataclass
class Peer:
    """A client program. `command` installs its prerequisites and returns its command line."""

    name: str
    command: Callable[[], list[str]]
    scenarios: list[str] = field(default_factory=list)

    def run(self, url: str, scenario: str, queue: str) -> Result:
        process = self.start(url, scenario, queue)
        assert process.returncode == 0, process.stderr[-3000:]
        result: Result = json.loads(process.stdout.splitlines()[-1])
        return result

    def start(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [*self.command(), *arguments]
        environment = {**os.environ, "NODE_PATH": str(fetch.cache(fetch.RHEA) / "node_modules")}
        return subprocess.run(command, capture_output=True, text=True, timeout=60, env=environment)

    def __str__(self) -> str:
        return self.name


def _proton(script: str) -> list[str]:
    fetch.proton()
    return [sys.executable, str(PEERS / script)]


def _rhea() -> list[str]:
    fetch.rhea()
    return ["node", str(PEERS / "rhea_peer.js")]


def _qpid_jms() -> list[str]:
    return [*fetch.JAVA, "-cp", fetch.qpid_jms(PEERS / "JmsPeer.java"), "JmsPeer"]


PROTON_BLOCKING = Peer("proton-blocking", lambda: _proton("proton_blocking.py"), ["outcomes", "large"])
PROTON_REACTOR = Peer("proton-reactor", lambda: _proton("proton_reactor.py"), ["outcomes", "large", *TRANSACTIONS])
RHEA = Peer("rhea", _rhea, ["outcomes", "large", *TRANSACTIONS])
QPID_JMS = Peer("qpid-jms", _qpid_jms, list(EXPECTED))
ALL = [PROTON_BLOCKING, PROTON_REACTOR, RHEA, QPID_JMS]
