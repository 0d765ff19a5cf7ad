"""The integration tests of go-amqp, run against the bundled broker."""

from __future__ import annotations

import os
import re
import subprocess

import pytest

from tests.interop import fetch

TESTS = [
    "TestIntegrationRoundTrip",
    "TestIntegrationRoundTrip_Buffered",
    "TestIntegrationReceiverModeSecond",
    "TestIntegrationSessionHandleMax",
    "TestIntegrationLinkName",
    "TestIntegrationClose",
    "TestMultipleSessionsOpenClose",
    "TestConcurrentSessionsOpenClose",
    "TestDialWithCancelledContext",
    "TestNewSessionWithCancelledContext",
    "TestReceiverModeFirst",
    "TestSenderExactlyOnce",
    "TestReceivingLotsOfSettledMessages",
    "TestNewReceiverWithCancelledContext",
    "TestMultipleSendersSharedSession",
    "TestDrainingLink",
    "TestSenderNullValue",
]


@pytest.fixture(scope="module")
def output(url: str) -> str:
    """The output of one run of all tests."""
    program = fetch.go_amqp()
    pattern = "^(" + "|".join(TESTS) + ")$"
    process = subprocess.run(
        [str(program), "-test.v", "-test.timeout=240s", f"-test.run={pattern}"],
        cwd=program.parent,
        env={**os.environ, "AMQP_BROKER_ADDR": url},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=300,
    )
    return process.stdout


@pytest.mark.extended
@pytest.mark.parametrize("name", TESTS)
def test_go_amqp(output: str, name: str) -> None:
    verdict = re.search(rf"^--- (\w+): {name} ", output, re.MULTILINE)
    assert verdict is not None, f"{name} did not finish:\n{output[-3000:]}"
    assert verdict[1] == "PASS", excerpt(output, name)


def excerpt(output: str, name: str) -> str:
    """Return the part of the output that belongs to one test."""
    start = output.find(f"=== RUN   {name}\n")
    end = re.compile(rf"^--- \w+: {name} .*$(\n +.*$)*", re.MULTILINE).search(output)
    return output[start : None if end is None else end.end()][-6000:]
