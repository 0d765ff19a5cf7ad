"""``jmsish worker`` recovers by itself. tests/unit/cli/workers has each deadline; these are real runs.

Each kind of fault runs once here. tests/interop/test_worker_variants.py runs some of them with other arguments.
"""

import os
import re
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.app import TIMEOUT, take, take_bodies, wait_for
from tests.support.monitoring import probes
from tests.support.platforms import WINDOWS
from tests.support.supervision import (
    ECHO,
    GATE,
    HEADER,
    ONE,
    QUICK,
    create_environment,
    jms,
    posix_only,
    send,
    shorten,
    start,
)

__all__ = ["jms", "start"]  # fixtures


# Stuck processes

HANGS = """
@worker.listener("in", time_limit=0.5, max_deliveries=2, prefetch=5)
def handle(body: str, context):
    while body == "hang":
        time.sleep(1000)
    context.send("out", body)
"""


def test_message_that_always_hangs_is_dead_lettered_alone(start, broker, jms):
    send(jms, "a", "hang", "b", "c")
    command = start(QUICK + HANGS, *ONE)
    assert take_bodies(broker.url, "out", 3) == ["a", "b", "c"]
    assert take_bodies(broker.url, "in.dead") == ["hang"]
    assert len(re.findall(r"is stuck: handle on .*; killing it\s+File .*in handle\s+time.sleep", command.log)) == 2
    assert command.stop() == 0


OVERDUE_BESIDE_UNLIMITED = """
@worker.listener("in", time_limit=0.1)
def limited(body: str, context):
    wait_for_gate(body)
    context.send("out", body)

@worker.listener("long", concurrency=2)
def unlimited(body: str, context):
    wait_for_gate(body)
    context.send("out", body)
"""


def test_handler_without_a_limit_postpones_the_kill_and_commits(start, broker, jms, tmp_path):
    send(jms, "long", queue="long")
    command = start(QUICK + GATE + OVERDUE_BESIDE_UNLIMITED, *ONE)
    wait_for((tmp_path / "long.running").exists)
    send(jms, "stuck")
    command.wait_for_log("postponed until unlimited .*, which has no time_limit")
    wait_for(lambda: broker.queue("long").consumer_count == 1)
    send(jms, "new", queue="long")
    (tmp_path / "long.gate").touch()
    assert take_bodies(broker.url, "out") == ["long"]
    wait_for(lambda: (tmp_path / "new.running").exists() and (tmp_path / "new.running").read_text())
    assert int((tmp_path / "new.running").read_text()) != command.pids[0]
    assert "killing it" in command.log


def test_kill_waits_for_the_commit_of_another_message(start, broker, jms, tmp_path):
    broker.declare_queue("out", max_messages=1, overflow="block")
    send(jms, "filler", queue="out")
    send(jms, "long", queue="long")
    # The supervisor imports this too. It marks the time by which a kill that did not wait would have come.
    marks_delay = """
from jmsish.cli.workers.lifecycle import Watchdog
check_calls = Watchdog._check_calls

def mark_delay(watchdog, status, now):
    if now - watchdog._working_at > 1:
        pathlib.Path("delayed").touch()
    return check_calls(watchdog, status, now)

Watchdog._check_calls = mark_delay
"""
    command = start(QUICK + GATE + OVERDUE_BESIDE_UNLIMITED + marks_delay, *ONE)
    wait_for((tmp_path / "long.running").exists)
    send(jms, "stuck")
    command.wait_for_log("postponed until unlimited")
    (tmp_path / "delayed").unlink(missing_ok=True)
    (tmp_path / "long.gate").touch()
    wait_for(lambda: (tmp_path / "delayed").exists() or "killing it" in command.log)
    assert "killing it" not in command.log
    assert take_bodies(broker.url, "out", 2) == ["filler", "long"]
    command.wait_for_log("killing it")


def test_handler_that_returns_within_the_grace_commits(start, broker, jms, tmp_path):
    send(jms, "late")
    command = start(shorten(MIN_GRACE_SECONDS=TIMEOUT) + GATE + OVERDUE_BESIDE_UNLIMITED, *ONE)
    command.wait_for_log("takes no new messages, because limited on message .* is overdue")
    (tmp_path / "late.gate").touch()
    command.wait_for_log(r"INFO .* exited with status 0; replacing it\s+\d")
    assert take_bodies(broker.url, "out") == ["late"]


BLOCKS = {
    "loop": "time.sleep(1000)",
    "cancellation": "with contextlib.suppress(asyncio.CancelledError): await asyncio.sleep(1000)",
    "gil": "re.match('(a*)*b', 'a' * 100)",
}


@pytest.mark.parametrize("block", ["cancellation", "gil"])
def test_stuck_coroutine_is_killed_with_its_stack_even_after_a_stop_signal(start, jms, tmp_path, block):
    code = f"""
import asyncio, contextlib, re
worker = jmsish.aio.Worker()

@worker.listener("in", time_limit=0.5)
async def handle(body: str):
    pathlib.Path("running").touch()
    while True:
        {BLOCKS[block]}
"""
    send(jms, "a")
    command = start(QUICK + code, *ONE)
    wait_for((tmp_path / "running").exists)
    assert command.stop() == 1
    assert "was killed by the supervisor while stopping" in command.log
    if not (WINDOWS and block == "gil"):  # only a signal can get that stack
        assert re.search(r"killing it.*tasks.py\", line \d+,? in handle", command.log, re.DOTALL)


@posix_only
def test_silence_never_kills_a_handler_without_a_limit(start, broker, jms):
    code = """
import ctypes
worker.listener("other", time_limit=0.01)(lambda body: None)

@worker.listener("in")
def handle(body: str, context):
    ctypes.PyDLL(None).sleep(3)  # keeps the GIL
    context.send("out", body)
"""
    send(jms, "a")
    command = start(QUICK + shorten(SILENCE_SECONDS=1, IDLE_SILENCE_SECONDS=2) + code, *ONE)
    assert take_bodies(broker.url, "out") == ["a"]
    assert "has not responded for 1 s" in command.log
    assert len(command.pids) == 1


def test_process_whose_worker_has_died_is_replaced_although_a_thread_lives(start, broker, jms):
    code = """
import asyncio, threading
threading.Thread(target=time.sleep, args=[1000]).start()
worker = jmsish.aio.Worker()

@worker.listener("in")
async def handle(message, context):
    if message.delivery_count == 1:
        asyncio.get_running_loop().run_in_executor(None, time.sleep, 1000)  # holds up the end of asyncio.run()
        raise SystemExit(3)
    context.send("out", message.body)
"""
    send(jms, "a")
    command = start(shorten(EXIT_SECONDS=0.2) + code, *ONE)
    assert take_bodies(broker.url, "out") == ["a"]
    assert "has not exited 0.2 s after its worker stopped" in command.log
    assert command.stop() == 1  # the thread lives in the replacement too, and in the supervisor


# Exits

CRASHES_ONCE = """
import subprocess, sys

@worker.listener("in")
def handle(message, context):
    if message.delivery_count == 1:
        client = "import socket, sys; socket.create_connection(('127.0.0.1', int(sys.argv[1]))).recv(1)"
        subprocess.Popen([sys.executable, "-c", client, message.body])
        wait_for_gate("crash")
        os._exit(1)
    context.send("out", "done")
"""


def test_crash_ends_the_programs_that_the_handler_has_started(start, broker, jms, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as server:
        send(jms, str(server.getsockname()[1]))
        start(GATE + CRASHES_ONCE, *ONE)
        server.settimeout(TIMEOUT)
        with server.accept()[0] as program, suppress(ConnectionResetError):
            (tmp_path / "crash.gate").touch()
            program.settimeout(TIMEOUT)
            assert program.recv(1) == b""
    assert take_bodies(broker.url, "out") == ["done"]


def test_crash_right_after_loading_is_replaced_and_after_a_commit_at_once(start, broker, jms):
    code = """
@worker.listener("in", prefetch=0)
def handle(message, context):
    if message.body == "crash" and message.delivery_count == 1:
        os._exit(1)
    context.send("out", message.body)
"""
    send(jms, "crash", "crash")
    command = start(code, *ONE)
    assert take_bodies(broker.url, "out", 2) == ["crash"] * 2
    assert re.findall(r"exited with status 1; (.*\S)", command.log) == ["replacing it in 0.25 s", "replacing it"]


LEAKS = """
handled = []

@worker.listener("in", max_attempts=3, backoff=0)
{}def handle(body: str, context):
    if body == "huge" or len(handled) == 3:
        raise MemoryError
    handled.append(body)
    context.send("out", body)
"""


def test_leak_costs_no_good_message_and_a_huge_one_uses_its_attempts(start, broker, jms, api="jmsish"):
    send(jms, "a", "b", "c", "d", "huge", "e")
    start(f"worker = {api}.Worker()" + LEAKS.format("" if api == "jmsish" else "async "), *ONE)
    assert take_bodies(broker.url, "out", 5) == list("abcde")
    (dead,) = take(broker.url, "in.dead")
    assert (dead.body, dead.properties["jmsish_error_type"]) == ("huge", "MemoryError")


# The application and the supervisor


def test_process_pool_and_reaper_do_not_hang_the_supervisor(start, broker, jms):
    code = """
import concurrent.futures, signal
pool = concurrent.futures.ProcessPoolExecutor(1)
if os.name != "nt" and multiprocessing.parent_process() is None:
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)

@worker.listener("in")
def handle(body: str, context):
    context.send("out", pool.submit(str.upper, body).result())
"""
    command = start(code, *ONE)
    command.wait_until_ready()
    command.kill_child(command.pids[0])
    send(jms, "a")
    assert take_bodies(broker.url, "out") == ["A"]
    assert command.stop() == 0
    assert WINDOWS or "was killed by SIGKILL" in command.log


def test_process_that_hangs_in_its_import_is_not_alive_and_can_be_stopped(start, tmp_path):
    command = start(QUICK + GATE + ECHO + "if multiprocessing.parent_process(): wait_for_gate('import')", *ONE)
    wait_for((tmp_path / "import.running").exists)
    assert probes(command.url) == (503, 503)
    assert command.stop() == 0


# Signals

GATED = GATE + "worker.listener('in')(lambda message, context: wait_for_gate('a') or context.send('out', 'a'))\n"
both_modes = pytest.mark.parametrize("arguments", [(), ONE], ids=["alone", "supervised"])


@posix_only
@both_modes
def test_hangup_lets_the_handlers_finish(start, broker, jms, tmp_path, arguments):
    send(jms, "a")
    command = start("import signal; signal.signal(signal.SIGHUP, signal.SIG_DFL)" + GATED, *arguments)
    wait_for((tmp_path / "a.running").exists)
    command.process.send_signal(signal.SIGHUP)
    command.wait_for_log("stopping: waiting for")
    (tmp_path / "a.gate").touch()
    assert command.wait() == 0
    assert take_bodies(broker.url, "out") == ["a"]


@pytest.fixture
def start_as_pid_1(broker, tmp_path):
    """Start the command in a PID namespace. Return ``unshare``, and the command's PID outside the namespace."""
    prefix, processes = ["unshare", "--pid", "--fork", "--kill-child"], []
    try:
        subprocess.run([*prefix, "true"], check=True, capture_output=True)
    except OSError, subprocess.CalledProcessError:
        pytest.skip("unshare cannot create a PID namespace here")

    def start(code, *arguments):
        # /proc belongs to the outer namespace.
        record = "if os.getpid() == 1: pathlib.Path('pid').write_text(os.readlink('/proc/self'))\n"
        (tmp_path / "tasks.py").write_text(HEADER + record + code)
        command = [*prefix, sys.executable, "-m", "jmsish", "worker", "tasks", *arguments]
        with (tmp_path / "log").open("w") as log:
            processes.append(subprocess.Popen(command, cwd=tmp_path, env=create_environment(broker), stderr=log))
        wait_for((tmp_path / "a.running").exists)
        return processes[-1], int(Path(tmp_path, "pid").read_text())

    yield start
    for process in processes:
        process.kill()
        process.wait()


@both_modes
def test_pid_1_ends_on_a_signal_during_the_import(start_as_pid_1, arguments):
    process, pid = start_as_pid_1(GATE + "wait_for_gate('a')", *arguments)
    os.kill(pid, signal.SIGTERM)
    assert process.wait(TIMEOUT) == 143


@both_modes
def test_pid_1_ends_on_the_second_signal(start_as_pid_1, broker, jms, tmp_path, arguments):
    send(jms, "a")
    process, pid = start_as_pid_1(GATED, *arguments)
    os.kill(pid, signal.SIGTERM)
    wait_for(lambda: "stopping: waiting for" in (tmp_path / "log").read_text())
    os.kill(pid, signal.SIGTERM)
    assert process.wait(TIMEOUT) == 143
    assert take_bodies(broker.url, "in") == ["a"]
