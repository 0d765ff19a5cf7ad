"""``jmsish worker`` beside libraries and in environments that get in its way. They need no third-party broker."""

import os
import signal
import socket
import subprocess
import sys
from importlib.util import find_spec

import pytest

import jmsish
from tests.support.app import TIMEOUT, take_bodies, wait_for
from tests.support.monitoring import probes, scrape
from tests.support.platforms import WINDOWS
from tests.support.supervision import (
    ECHO,
    HEADER,
    ONE,
    create_environment,
    jms,
    posix_only,
    send,
    shorten,
    start,
)

__all__ = ["jms", "start"]  # fixtures

pytestmark = pytest.mark.extended


@pytest.fixture
def broker():
    with jmsish.EmbeddedBroker() as broker:
        yield broker


@posix_only
def test_exit_is_noticed_if_a_thread_of_the_application_collects_it(start):
    code = """
import contextlib, threading

def reap():
    while True:
        with contextlib.suppress(ChildProcessError):
            os.wait()
        time.sleep(0.01)

threading.Thread(target=reap, daemon=True).start()
"""
    command = start(code + ECHO, *ONE)
    command.wait_until_ready()
    command.kill_child(command.pids[0])
    assert command.stop() == 0


@pytest.mark.parametrize(
    ("library", "code"),
    [("gevent", "gevent.monkey; gevent.monkey.patch_all()"), ("eventlet", "eventlet; eventlet.monkey_patch()")],
)
def test_green_threads_are_refused_with_the_reason(start, library, code):
    if find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    command = start(f"import {code}\n" + ECHO, *ONE)
    assert command.wait() == 2
    assert f"--processes cannot be used with {library}, because" in command.log


@pytest.mark.skipif(WINDOWS, reason="Windows lets both processes listen on the port")
def test_process_gets_the_port_of_a_server_that_the_import_starts(start, jms):
    pytest.importorskip("prometheus_client")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    code = f"""
import prometheus_client
calls = prometheus_client.Counter("calls", "Calls.")
prometheus_client.start_http_server({port}, "127.0.0.1")
worker.listener("in")(lambda body: calls.inc())
"""
    send(jms, "a")
    command = start(code, *ONE)
    command.wait_until_ready()
    wait_for(lambda: scrape(f"http://127.0.0.1:{port}")["calls_total",] == 1)
    assert "Traceback" not in command.log


@posix_only
def test_processes_inherit_unbuffered_output(start, jms):
    send(jms, "a")
    start("worker.listener('in')(lambda body: print('printed'))", *ONE, python=["-u"]).wait_for_log("printed")


@posix_only
@pytest.mark.parametrize("arguments", [(), ONE], ids=["alone", "supervised"])
def test_standard_output_may_be_closed(broker, jms, tmp_path, arguments):
    code = "worker.listener('in')(lambda message, context: print('x' * 1_000_000) or context.send('out', 'a'))"
    (tmp_path / "tasks.py").write_text(HEADER + code)
    send(jms, "a")
    command = ["sh", "-c", 'exec "$@" >&-', "sh", sys.executable, "-m", "jmsish", "worker", "tasks", *arguments]
    with subprocess.Popen(command, cwd=tmp_path, env=create_environment(broker)) as process:
        try:
            assert take_bodies(broker.url, "out") == ["a"]
            process.terminate()
            assert process.wait(TIMEOUT) == 0
        finally:
            process.kill()


@posix_only
@pytest.mark.parametrize("name", ["SIGHUP", "SIGUSR1", "SIGUSR2"])
def test_signal_that_only_the_processes_handle_is_passed_on(start, broker, jms, name):
    code = f"""
import asyncio, signal
signal.signal(signal.SIGHUP, signal.SIG_DFL)

async def create():
    asyncio.get_running_loop().add_signal_handler(signal.{name}, lambda: print("reloaded", flush=True))
    return worker

worker = jmsish.aio.Worker()
"""
    command = start(code + ECHO, *ONE, reference="tasks:create")
    command.wait_until_ready()
    command.process.send_signal(getattr(signal, name))
    command.wait_for_log("reloaded")
    send(jms, "a")
    assert take_bodies(broker.url, "out") == ["a"]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux ends a frozen process whose supervisor is killed")
@pytest.mark.parametrize("number", ["SIGTERM", "SIGKILL"])
def test_frozen_process_does_not_outlive_the_command(start, broker, number):
    command = start(ECHO, *ONE)
    command.wait_until_ready()
    os.kill(command.pids[0], signal.SIGSTOP)
    wait_for(lambda: command.process.send_signal(getattr(signal, number)) or command.process.poll() is not None)
    assert command.wait() == -getattr(signal, number)
    wait_for(lambda: broker.queue("in").consumer_count == 0)


def test_dead_worker_fails_both_probes_while_its_process_lingers(start, jms):
    code = """
import sys, threading

@worker.listener("in")
def handle(body: str):
    threading.Thread(target=time.sleep, args=[1000], daemon=False).start()
    sys.exit(3)
"""
    command = start(shorten(EXIT_SECONDS=2 * TIMEOUT) + code, *ONE)
    command.wait_until_ready()
    send(jms, "a")
    wait_for(lambda: probes(command.url) == (503, 503))


def test_blocked_collector_hides_no_other_metric_and_fails_no_probe(start):
    pytest.importorskip("prometheus_client")
    code = """
import prometheus_client, jmsish.monitoring.registry
jmsish.monitoring.registry.COLLECT_SECONDS = 0.2
prometheus_client.Gauge("slow", "Slow.").set_function(lambda: time.sleep(1000))
prometheus_client.Gauge("quick", "Quick.").set(7)
"""
    command = start(code + ECHO, *ONE)
    command.wait_until_ready()
    wait_for(lambda: scrape(command.url).get(("quick", "1")) == 7)
    assert "its metrics are late or missing" in command.log
    assert probes(command.url) == (200, 200)
    assert command.stop() == 0
