"""The delivery guarantee of each acknowledge mode when the consuming process is killed."""

import subprocess
import sys
from pathlib import Path

import jmsish
from tests.interop.support import REAL_BROKERS, TIMEOUT, fill, on_brokers

REMAINING = {
    "auto": "456",  # Acknowledged when receive() returns, so the message in progress is gone.
    "dups_ok": "456",  # Messages 1 to 3 may also return.
    "listener": "3456",
    "client": "3456",
    "individual": "3456",
    "transacted": "3456",
}
"""The messages left on the queue if the consumer dies while it processes message 3."""


def read_redelivery_flags(server, queue, expected):
    flags = {}
    with jmsish.connect(server.url) as connection:
        consumer = connection.create_session().create_consumer(queue)
        while (message := consumer.receive(timeout=TIMEOUT if expected - set(flags) else 0)) is not None:
            flags[message.body] = message.jms_redelivered
    return flags


@on_brokers(*REAL_BROKERS, "bundled")
def test_consumer_killed(server):
    queues = {mode: server.create_queue() for mode in REMAINING if server.transactions or mode != "transacted"}
    command = [sys.executable, Path(__file__).with_name("crashing_consumer.py"), server.url]
    for mode, queue in queues.items():
        fill(server.url, queue, list("12345"))
        command.append(f"{mode}={queue.name}")
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        status = process.stdout.readline()
        process.kill()
    assert status == "ready\n"

    for mode, queue in queues.items():
        expected = set(REMAINING[mode])
        flags = read_redelivery_flags(server, queue, expected)
        print(f"{server.name}, {mode}: {flags}")
        assert set(flags) >= expected if mode == "dups_ok" else set(flags) == expected, mode
        # Artemis does not always count a delivery that ends with a lost connection.
        if "3" in expected and server.name != "artemis":
            assert flags["3"], f"{mode}: not marked as redelivered"
