"""A pooled connection that the broker ended while the process was not running is replaced before use."""

import asyncio
import contextlib
import os
import select
import signal
import subprocess
import sys
import time

import pytest

import jmsish
from jmsish import aio
from tests.support.relay import Relay

PROGRAM = """
import sys, jmsish
with jmsish.JMSTemplate(sys.argv[1]) as template:
    for line in sys.stdin:
        if sys.argv[2] == "send":
            template.send("q", line.strip())
        else:
            with template.transaction() as transaction:
                transaction.send("q", line.strip())
        print("sent", flush=True)
"""


@pytest.fixture
def broker():
    with jmsish.EmbeddedBroker() as broker:
        yield broker


@pytest.fixture
def relay(broker):
    with contextlib.closing(Relay(("127.0.0.1", broker.listen().port))) as relay:
        yield relay


def bodies(broker):
    with jmsish.connect(broker.url) as connection:
        return [message.body for message in connection.create_session().create_browser("q")]


@pytest.mark.skipif(not hasattr(signal, "SIGSTOP"), reason="needs job control")
@pytest.mark.parametrize(("form", "kind"), [("{}", "send"), ("failover:({})", "transaction")])
def test_the_first_send_after_a_suspension_succeeds(broker, relay, form, kind):
    command = [sys.executable, "-c", PROGRAM, form.format(relay.url), kind]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1) as process:
        process.stdin.write("first\n")
        assert process.stdout.readline() == "sent\n"
        for number in range(5):
            process.send_signal(signal.SIGSTOP)
            os.waitpid(process.pid, os.WUNTRACED)
            relay.cut()
            process.stdin.write(f"{number}\n")
            time.sleep(0.02)  # the length of the suspension
            process.send_signal(signal.SIGCONT)
            assert process.stdout.readline() == "sent\n"

    assert bodies(broker) == ["first", "0", "1", "2", "3", "4"]


def test_concurrent_sends_after_a_blocked_event_loop_succeed(broker, relay):
    async def scenario():
        async with aio.JMSTemplate(relay.url) as template:
            await asyncio.gather(*(template.send("q", "before") for _ in range(3)))
            transport = (await template._resources().connection.get())._driver.transport._transport
            relay.cut()
            select.select([transport.get_extra_info("socket").fileno()], [], [], 30)
            time.sleep(0.02)  # noqa: ASYNC251  # the length of the suspension
            await asyncio.gather(*(template.send("q", "after") for _ in range(3)))

    asyncio.run(scenario())

    assert bodies(broker) == ["before"] * 3 + ["after"] * 3
