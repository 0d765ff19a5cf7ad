"""The JORAM JMS 1.1 conformance tests, run with Qpid JMS against the bundled broker."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from xml.etree import ElementTree

import pytest

from jmsish import EmbeddedBroker
from tests.interop import fetch

ADMIN_SOURCE = Path(__file__).parent / "peers/JoramAdmin.java"
PACKAGE = "org.objectweb.jtests.jms.conform"
TESTS = {
    "connection.ConnectionTest": 7,
    "connection.TopicConnectionTest": 2,
    "message.MessageBodyTest": 3,
    "message.MessageDefaultTest": 2,
    "message.MessageTypeTest": 14,
    "message.headers.MessageHeaderTest": 9,
    "message.properties.JMSXPropertyTest": 3,
    "message.properties.MessagePropertyConversionTest": 71,
    "message.properties.MessagePropertyTest": 15,
    "queue.QueueBrowserTest": 2,
    "queue.TemporaryQueueTest": 1,
    "selector.SelectorSyntaxTest": 22,
    "selector.SelectorTest": 14,
    "session.QueueSessionTest": 5,
    "session.SessionTest": 10,
    "session.TopicSessionTest": 7,
    "session.UnifiedSessionTest": 8,
    "topic.TemporaryTopicTest": 1,
}
"""The number of tests in each class."""

URL_OPTIONS = "jms.requestTimeout=10000&jms.sendTimeout=10000"


@dataclass
class Results:
    passed: list[str] = field(default_factory=list)
    failed: dict[str, str] = field(default_factory=dict)


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    if other := os.environ.get("JMSISH_INTEROP_URL"):
        yield other
        return
    with EmbeddedBroker(config={"users": {"guest": {"password": "guest"}}}) as broker:
        yield broker.listen().url


@pytest.fixture(scope="module")
def results(address: str, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Results]:
    """The results by class, from a single JVM."""
    classes = fetch.joram(ADMIN_SOURCE)
    folder = tmp_path_factory.mktemp("joram")
    (folder / "provider.properties").write_text("jms.provider.admin.class=JoramAdmin\n")
    command = [*fetch.JAVA, f"-Djmsish.url={address}?{URL_OPTIONS}"]
    command += ["-cp", os.pathsep.join([str(folder), classes]), "org.junit.platform.console.ConsoleLauncher", "execute"]
    command += [f"--select-class={PACKAGE}.{name}" for name in TESTS]
    command += ["--disable-banner", "--details=none", f"--reports-dir={folder}"]
    process = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=400)
    report = folder / "TEST-junit-vintage.xml"
    assert report.exists(), process.stdout[-3000:]
    return _read(report)


def _read(report: Path) -> dict[str, Results]:
    results = {name: Results() for name in TESTS}
    for case in ElementTree.parse(report).iter("testcase"):
        class_results = results[case.get("classname", "").removeprefix(f"{PACKAGE}.")]
        name = case.get("name", "")
        failure = next((child for child in case if child.tag in ("failure", "error", "skipped")), None)
        if failure is None:
            class_results.passed.append(name)
        else:
            class_results.failed[name] = (failure.text or failure.tag)[:1500]
    return results


def test_all_196_tests_are_listed() -> None:
    assert sum(TESTS.values()) == 196


@pytest.mark.extended
@pytest.mark.parametrize("name", TESTS)
def test_joram(results: dict[str, Results], name: str) -> None:
    failed = results[name].failed
    assert not failed, "".join(f"\n{test}: {failure}" for test, failure in failed.items())
    assert len(results[name].passed) == TESTS[name]
