"""The delivery guarantee of each acknowledge mode when the consuming process is killed."""

import subprocess
import sys
from pathlib import Path

import pytest

import jmsish
from tests.interop.support import JAVA_BROKERS, REAL_BROKERS, TIMEOUT, fill, on_brokers

all_brokers = on_brokers(*REAL_BROKERS, "bundled")


def crash_consumer(server, queue, mode):
    """Kill a consumer while it processes the third of five messages. Return the redelivery flags of those left."""
    fill(server.url, queue, list("12345"))
    command = [sys.executable, Path(__file__).with_name("crashing_consumer.py"), server.url, queue.name, mode]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        status = process.stdout.readline()
        process.kill()
    assert status == "ready\n"
    remaining = {}
    expected = set("45" if mode in ("auto", "dups_ok") else "345")
    with jmsish.connect(server.url) as connection:
        consumer = connection.create_session().create_consumer(queue)
        while (message := consumer.receive(timeout=TIMEOUT if expected - set(remaining) else 0)) is not None:
            remaining[message.body] = message.jms_redelivered
    remaining.pop("flushed", None)
    return remaining


@all_brokers
@pytest.mark.parametrize("mode", ["client", "individual", "listener"])
def test_unfinished_message_is_redelivered(server, queue, mode):
    remaining = crash_consumer(server, queue, mode)
    assert sorted(remaining) == ["3", "4", "5"] and remaining["3"]


@on_brokers(*JAVA_BROKERS, "bundled")
def test_uncommitted_message_is_redelivered(server, queue):
    remaining = crash_consumer(server, queue, "transacted")
    assert sorted(remaining) == ["3", "4", "5"] and remaining["3"]


@all_brokers
def test_auto_mode_acknowledges_when_receive_returns(server, queue):
    assert sorted(crash_consumer(server, queue, "auto")) == ["4", "5"]


@all_brokers
def test_dups_ok_mode_keeps_unread_messages(server, queue):
    assert {"4", "5"} <= set(crash_consumer(server, queue, "dups_ok"))
