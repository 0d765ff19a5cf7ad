"""A broker process that is killed, or that runs into the limits of the operating system."""

import subprocess
import sys
from contextlib import contextmanager

import pytest

import jmsish

needs_limits = pytest.mark.skipif(sys.platform != "linux", reason="uses Linux's resource limits")
QUEUE = jmsish.Queue("q")


@contextmanager
def broker_process(*arguments, ulimit="-c 0"):
    command = ["sh", "-c", f'ulimit {ulimit}; exec "$@"', "sh", sys.executable, "-m", "jmsish", "broker", "--port", "0"]
    with subprocess.Popen([*command, *arguments], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            with jmsish.connect(process.stdout.readline().split()[-1]) as connection:
                yield process, connection.create_session()
        finally:
            process.kill()


def send_until_rejected(session, size, reason):
    producer, sent = session.create_producer(QUEUE), 0
    with pytest.raises(jmsish.SendRejectedError, match=reason):
        while sent < 1000:
            producer.send(bytes(size))
            sent += 1
    return sent


def test_random_kills_lose_nothing():
    command = [sys.executable, "-m", "tests.support.kill_campaign", "12", "7"]
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr


@needs_limits
def test_write_errors_lose_nothing_and_the_broker_recovers(tmp_path):
    import resource

    with broker_process("--store", str(tmp_path), ulimit="-S -f 2000") as (process, session):
        sent = sum(send_until_rejected(session, 100_000, "cannot write") for _ in range(4))
        resource.prlimit(process.pid, resource.RLIMIT_FSIZE, resource.getrlimit(resource.RLIMIT_FSIZE))
        session.create_producer(QUEUE).send(b"recovered")
    with jmsish.EmbeddedBroker(store=tmp_path) as broker:
        assert [message.body for message in broker.queue("q").messages()] == [bytes(100_000)] * sent + [b"recovered"]


@needs_limits
def test_default_budget_follows_the_address_space_limit():
    with broker_process(ulimit="-v 600000") as (process, session):
        assert 150 < send_until_rejected(session, 1 << 20, "limits.max_memory") < 200
        assert len(session.create_consumer(QUEUE, prefetch=1).receive(30).body) == 1 << 20
        assert "memory only" in process.stderr.readline() and "limits.max_memory" in process.stderr.readline()
