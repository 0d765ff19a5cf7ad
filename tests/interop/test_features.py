"""Qpid JMS on the bundled broker, and jmsish on other brokers, must give the same results for each JMS feature."""

from __future__ import annotations

import json
import subprocess
from typing import Any

import pytest

from tests.interop import fetch
from tests.interop.features import Features, Result
from tests.interop.support import PEERS, on_brokers

SHARED_DURABLE: Result = {"together": ["a", "b", "c", "d"], "kept": ["e", "f"], "recreated": []}
TEMPORARY: Result = {
    "received": ["a", "b"],
    "consumed_elsewhere": True,
    "deleted_in_use": True,
    "consumed_when_gone": True,
}
EXPECTED: dict[str, Result] = {
    "non_durable": {"one": ["b", "c"], "two": ["c"]},
    "durable": {"first": ["a"], "kept": ["b", "c"], "recreated": []},
    "durable_changed": {"other_selector": ["w3"], "other_topic": []},
    "unsubscribing": {"active": True, "unknown": "invalid destination"},
    "shared": {"together": ["a", "b", "c", "d"], "other": ["a", "b", "c", "d"], "left": ["e"], "recreated": []},
    "shared_durable": SHARED_DURABLE,
    "shared_durable_of_a_client": SHARED_DURABLE,
    "no_local": {"received": ["other's"]},
    "selectors": {
        "heavy": ["w11", "w12"],
        "light": ["w1", "w2", "w3"],
        "published": ["w2", "w3", "w4"],
        "bad": "invalid selector",
    },
    "browsers": {
        "heavy": ["w11", "w12"],
        "all": ["w1", "w11", "w2", "w12"],
        "received": ["w1", "w11", "w2", "w12"],
        "after": [],
    },
    "temporary_queue": TEMPORARY,
    "temporary_topic": TEMPORARY,
    "groups": {
        "owners": [1, 1, 1],
        "bodies": [[f"{group}{number}" for number in range(4)] for group in "abc"],
        "left": ["a4"],
    },
    "delay": {"early": False, "received": ["now", "later"]},
}


@pytest.fixture(scope="module")
def java_results(url: str) -> dict[str, Any]:
    """The results of all scenarios from a single JVM."""
    command = [*fetch.JAVA, "-cp", fetch.qpid_jms(PEERS / "FeaturePeer.java"), "FeaturePeer"]
    process = subprocess.run([*command, url, *EXPECTED], capture_output=True, text=True, timeout=200)
    assert process.returncode == 0, process.stderr[-3000:]
    return {line["scenario"]: line["seen"] for line in map(json.loads, process.stdout.splitlines())}


@pytest.mark.parametrize("scenario", EXPECTED)
def test_qpid_jms_on_bundled_broker(java_results: dict[str, Any], scenario: str) -> None:
    assert java_results[scenario] == EXPECTED[scenario]


@pytest.mark.parametrize("scenario", EXPECTED)
def test_jmsish_on_artemis(artemis: str, scenario: str) -> None:
    assert Features(artemis).run(scenario) == EXPECTED[scenario]


UNSUPPORTED_ON_BROKER_J = {
    "temporary_topic": "the auto-creation policy turns the topic's address into a queue",
    "delay": "a queue must be declared with holdOnPublishEnabled",
}


@on_brokers("broker-j")
@pytest.mark.parametrize("scenario", [scenario for scenario in EXPECTED if scenario not in UNSUPPORTED_ON_BROKER_J])
def test_jmsish_on_broker_j(server, scenario: str) -> None:
    assert Features(server.url, "amq.topic/").run(scenario) == EXPECTED[scenario]
