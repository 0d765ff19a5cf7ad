"""``jmsish worker`` with ``--processes`` and ``--only``, and its status lines."""

import json
import logging
import os
import re
import signal
import sys
from contextlib import closing
from types import SimpleNamespace

import pytest

import jmsish
from jmsish.cli import output
from jmsish.cli.main import main
from tests.support.app import take_bodies, wait_for
from tests.support.monitoring import probes, report, scrape
from tests.support.platforms import TERMINATE, WINDOWS
from tests.support.supervision import ECHO, HEADER, jms, shorten, start

__all__ = ["jms", "start"]  # fixtures

GATED = """
@worker.listener("in", prefetch=0)
def handle(body: str, context):
    pathlib.Path(f"{body}.running").write_text("")
    while not os.path.exists("gate"):
        time.sleep(0.01)
    context.send("out", body)
"""


@pytest.fixture
def start_busy(start, jms, tmp_path):
    """Start two processes, and wait until both are inside a handler."""

    def start_busy(**options):
        command = start(GATED, "--processes", "2", **options)
        for body in "ab":
            jms.send("in", body)
            wait_for((tmp_path / f"{body}.running").exists)
        return command

    return start_busy


@pytest.mark.parametrize("number", [TERMINATE, signal.SIGINT], ids=["terminate", "interrupt"])
def test_stop_lets_the_handlers_of_all_processes_finish(start_busy, broker, tmp_path, number):
    command = start_busy()
    command.process.send_signal(number)
    wait_for(lambda: command.log.count("stopping: waiting for") >= 2)
    (tmp_path / "gate").touch()
    assert command.wait() == 0
    assert sorted(take_bodies(broker.url, "out", 2)) == ["a", "b"]
    assert "of queue://in between them, so their order is lost" in command.log
    assert "exclusive_consumer=True" in command.log


@pytest.mark.skipif(WINDOWS, reason="Windows has no killpg")
def test_signal_to_the_whole_group_counts_once(start_busy, broker, tmp_path):
    command = start_busy(start_new_session=True)
    os.killpg(command.process.pid, signal.SIGINT)
    wait_for(lambda: command.log.count("stopping: waiting for") >= 2)
    (tmp_path / "gate").touch()
    assert command.wait() == 0
    assert sorted(take_bodies(broker.url, "out", 2)) == ["a", "b"]


def test_second_interrupt_ends_all_processes(start_busy, broker):
    command = start_busy()
    command.process.send_signal(signal.SIGINT)
    command.wait_for_log("stopping: waiting for")
    command.process.send_signal(signal.SIGINT)
    assert command.wait() == 130
    wait_for(lambda: broker.queue("in").consumer_count == 0)
    assert sorted(take_bodies(broker.url, "in", 2)) == ["a", "b"]


def test_busy_processes_end_when_the_supervisor_is_killed(start_busy, broker):
    start_busy().process.kill()
    wait_for(lambda: broker.queue("in").consumer_count == 0)
    assert sorted(take_bodies(broker.url, "in", 2)) == ["a", "b"]


def test_one_port_covers_all_processes_and_keeps_the_counts_of_dead_ones(start, jms):
    pytest.importorskip("prometheus_client")
    code = "import prometheus_client\ncalls = prometheus_client.Counter('calls', 'Calls.')\n"
    code += "worker = jmsish.aio.Worker()\n@worker.listener('in')\nasync def handle(body: str): calls.inc()\n"
    command, processed = start(code, "--processes", "2"), ("jmsish_worker_processed_total", "queue://in", "handle")
    command.wait_until_ready()
    assert len(report(command.url)["workers"]) == 2
    for _ in range(6):
        jms.send("in", "a")
    wait_for(lambda: scrape(command.url)[processed] == 6)
    wait_for(lambda: sum(scrape(command.url).get(("calls_total", number), 0) for number in "12") == 6)

    for pid in command.pids:
        command.kill_child(pid)
        assert scrape(command.url)[processed] == 6
    command.wait_until_ready()
    jms.send("in", "a")
    wait_for(lambda: scrape(command.url)[processed] == 7)
    assert scrape(command.url)["jmsish_worker_restarts_total",] == 2
    assert command.stop() == 0


@pytest.mark.skipif(WINDOWS, reason="Windows has no SIGSTOP")
def test_frozen_process_fails_the_probes_until_it_answers_again(start):
    code = shorten(SILENCE_SECONDS=2)
    command = start(code + ECHO, *TWO)
    command.wait_until_ready()
    os.kill(command.pids[0], signal.SIGSTOP)
    try:
        wait_for(lambda: probes(command.url) == (503, 503))
        wait_for(lambda: [each["alive"] for each in report(command.url)["workers"]] == [False, True])
        command.wait_for_log("has not responded")
    finally:
        os.kill(command.pids[0], signal.SIGCONT)
    command.wait_until_ready()
    assert command.stop() == 0


def test_replacement_that_cannot_import_is_retried_with_backoff(start, tmp_path):
    command = start(ECHO + "assert not os.path.exists('outage')", "--processes", "1")
    command.wait_until_ready()
    (tmp_path / "outage").touch()
    command.kill_child(command.pids[0])
    command.wait_for_log("cannot load the application.*replacing it")
    assert probes(command.url) == (200, 503)
    (tmp_path / "outage").unlink()
    command.wait_until_ready()
    first, second, *_ = map(float, re.findall(r"replacing it in ([\d.]+) s", command.log))
    assert second == 2 * first


def test_overdue_handler_in_one_process_fails_the_liveness_probe(start, jms):
    command = start(GATED.replace("prefetch=0", "time_limit=0.01"), "--processes", "2")
    command.wait_until_ready()
    jms.send("in", "a")
    wait_for(lambda: probes(command.url) == (503, 503))


@pytest.mark.parametrize(
    ("code", "text"),
    [
        ("else: " + ECHO, "jmsish: the worker has no listeners"),
        ("    raise SystemExit('port in use')\n" + ECHO, "jmsish: cannot load the application: port in use"),
        ("    os._exit(1)\n" + ECHO, "jmsish: cannot start a process"),
    ],
    ids=["start", "import", "unreported"],
)
def test_configuration_error_in_one_process_ends_them_all(start, code, text):
    condition = "if multiprocessing.current_process().name.endswith('2'):\n    pass\n"
    command = start(condition + code, "--processes", "2")
    assert command.wait() == 1
    assert text in command.log
    assert len(command.pids) == 2


def test_only_runs_all_listeners_of_its_destinations_and_leaves_the_others_alone(start, broker, jms):
    code = """
for destination, type in ("a", "x"), ("a", "y"), ("b", None), ("c", None):
    worker.listener(destination, type=type)(lambda message, context: context.send("out", message.body))
worker.listener("topic://a", subscription="mail", durable=True, shared=True, selector="changed = 1")(lambda body: None)
worker.listener("topic://unshared")(lambda body: None)
"""
    with jmsish.connect(broker.url) as connection:
        connection.create_session().create_shared_durable_consumer("a", "mail").close()
        for destination, type in ("a", "x"), ("a", "y"), ("b", "z"), ("c", "other"), ("topic://a", "event"):
            jms.send(destination, type, type=type)
        command = start(code, "--only", "a", "--only", "queue://b", "--processes", "2")
        assert sorted(take_bodies(broker.url, "out", 3)) == ["x", "y", "z"]
        assert command.stop() == 0
        assert take_bodies(broker.url, "c") == ["other"]
        assert connection.create_session().create_shared_durable_consumer("a", "mail").receive_no_wait().body == "event"


TWO = ("--processes", "2")
RELAY = """
import sqlalchemy, jmsish.contrib.sqlalchemy
relay = jmsish.contrib.sqlalchemy.Outbox(sqlalchemy.create_engine("sqlite:///a.db")).relay("vm://a", client_id="r")
"""


@pytest.mark.parametrize(
    ("code", "arguments", "text"),
    [
        (ECHO, ("--only", "topic://in"), "no listener is on topic://in; the worker listens on queue://in"),
        (ECHO, ("--only", "ftp://in"), "invalid destination"),
        (ECHO, ("--processes", "0"), "not a positive integer"),
        ("worker = jmsish.Worker(client_id='a')\n" + ECHO, TWO, "client ID 'a'"),
        ("worker = jmsish.Worker('vm://a')\n" + ECHO, TWO, "vm:// URL"),
        ("worker.listener('topic://t')(lambda body: None)", TWO, "each message of topic://t in every process"),
        (RELAY + ECHO, ("refused:relay", *TWO), "client ID 'r'"),
        (RELAY + "worker = relay", TWO, "--processes requires a jmsish.Worker"),
        (RELAY + "worker = relay", ("--only", "in"), "--only requires a jmsish.Worker"),
    ],
    ids=["unknown", "invalid", "zero", "client-id", "vm", "topic", "relay-id", "relay-processes", "relay-only"],
)
def test_refusal(run_failing, broker, tmp_path, monkeypatch, code, arguments, text):
    if RELAY in code:
        pytest.importorskip("sqlalchemy")
    (tmp_path / "refused.py").write_text(HEADER + code)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("JMSISH_URL", broker.listen().url)
    monkeypatch.setattr(sys, "path", sys.path.copy())
    try:
        status, error = run_failing("worker", "refused", *arguments)
    finally:
        sys.modules.pop("refused", None)
    assert status == 2
    assert text in error


@pytest.mark.parametrize(("level", "arguments"), [("WARNING", ()), ("INFO", TWO)])
def test_status_lines_use_the_logging_of_the_application(start, level, arguments):
    code = f"""import logging; logging.basicConfig(level="{level}", format='{{"text": "%(message)s"}}')\n"""
    command = start(code + ECHO, *arguments)
    command.wait_until_ready()
    assert command.stop() == 0
    assert f"monitoring on {command.url}" in [json.loads(line)["text"] for line in command.log.splitlines()]


@pytest.mark.parametrize(
    "code",
    ["", "import logging; logging.basicConfig(); logging.root.handlers[0].setLevel('ERROR')\n"],
    ids=["no-handler", "errors-only"],
)
def test_status_line_is_printed_if_no_handler_takes_it(start, code):
    command = start(code + ECHO)
    assert f"jmsish: monitoring on {command.url}" in command.log.splitlines()


@pytest.mark.parametrize(("level", "is_in_file"), [("ERROR", False), ("INFO", True)])
def test_status_line_is_printed_if_the_log_goes_to_a_file(tmp_path, capsys, monkeypatch, level, is_in_file):
    logger = logging.Logger("jmsish.app", level)
    monkeypatch.setattr(output, "logging", SimpleNamespace(getLogger=lambda name: logger, INFO=logging.INFO))
    with closing(logging.FileHandler(tmp_path / "log")) as handler:
        logger.addHandler(handler)
        output.log_status("monitoring on URL")
    assert capsys.readouterr().err == "jmsish: monitoring on URL\n"
    assert ("monitoring on URL" in (tmp_path / "log").read_text()) == is_in_file


def test_another_process_cannot_write_into_an_error_line(monkeypatch):
    writes = []
    monkeypatch.setattr(sys, "stderr", SimpleNamespace(write=writes.append, flush=lambda: None))
    assert main(["worker", "no_such_module"]) != 0
    (line,) = filter(None, writes)
    assert re.fullmatch(r"jmsish: .*no_such_module.*\n", line)
