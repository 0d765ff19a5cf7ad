"""Runs examples/applications and `jmsish worker` as real processes."""

import json
import os
import re
import socket
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

import jmsish
from jmsish.cli.main import main
from tests.support.app import TIMEOUT, take, take_bodies, wait_for

ROOT = Path(__file__).resolve().parents[3]
pytestmark = pytest.mark.skipif(os.name != "posix", reason="uses fork and POSIX signals")


@pytest.fixture
def spawn(broker, tmp_path):
    processes = []
    environment = os.environ | {
        "PYTHONPATH": os.pathsep.join([str(ROOT), str(ROOT / "examples" / "applications"), *sys.path]),
        "BROKER_URL": broker.listen().url,
        "DATABASE": str(tmp_path / "orders.db"),
        "HOME": str(tmp_path),  # for gunicorn's control socket
        "XDG_RUNTIME_DIR": str(tmp_path),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }

    def start(command, **options):
        arguments = [sys.executable, "-m", *command.split()]
        processes.append(subprocess.Popen(arguments, cwd=tmp_path, env=environment, **options))
        return processes[-1]

    yield start
    for process in processes:
        process.terminate()
    for process in processes:
        process.wait(TIMEOUT)


@pytest.mark.parametrize(
    ("packages", "command"),
    [
        ("fastapi uvicorn uvloop", "uvicorn fastapi_app:app --loop uvloop --fd {}"),
        ("flask gunicorn", "gunicorn flask_app:app --preload --workers 2 --threads 8 --bind fd://{}"),
    ],
    ids=["fastapi", "flask"],
)
def test_concurrent_web_requests_reach_worker(spawn, broker, packages, command):
    for package in packages.split():
        pytest.importorskip(package)

    def post(number):
        with closing(HTTPConnection(*server.getsockname(), timeout=TIMEOUT)) as http:
            body = json.dumps({"id": number, "lines": ["A"]})
            http.request("POST", "/orders", body, {"Content-Type": "application/json"})
            return http.getresponse().status

    spawn("jmsish worker billing:worker")
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor(50) as pool:
        spawn(command.format(server.fileno()), pass_fds=[server.fileno()])
        assert set(pool.map(post, range(100))) == {202}
        assert sorted(message.json()["order"] for message in take(broker.url, "invoices", 100)) == list(range(100))
        broker.stop()
        assert post(100) == 503


def test_database_write_happens_once_across_kill(spawn, broker, tmp_path):
    def stored():
        with closing(sqlite3.connect(tmp_path / "orders.db", timeout=TIMEOUT)) as database:
            return [number for (number,) in database.execute("SELECT id FROM orders")]

    with jmsish.JMSTemplate(broker.url) as jms:
        for number in range(10):
            jms.send("orders", json={"id": number})
    # The full queue holds the worker between its database commit and its broker commit.
    output = broker.declare_queue("stored", max_messages=3, overflow="block")
    first = spawn("jmsish worker database_worker")
    wait_for(lambda: output.depth and len(stored()) == 4)
    first.kill()
    first.wait()
    assert broker.queue("orders").depth == 7
    spawn("jmsish worker database_worker")
    assert [message.json()["id"] for message in take(broker.url, "stored", 10)] == stored() == list(range(10))


SIGNALLED_WORKER = """
import os, signal, time, jmsish
worker = {}.Worker(os.environ["BROKER_URL"])

@worker.listener("in")
def handle(body: str, context):
    os.kill(os.getpid(), signal.SIGTERM)
    while worker.health:
        time.sleep(0.01)
    context.send("out", body)
"""


@pytest.mark.parametrize("module", ["jmsish", "jmsish.aio"])
def test_sigterm_finishes_current_message(spawn, broker, tmp_path, module):
    (tmp_path / "tasks.py").write_text(SIGNALLED_WORKER.format(module))
    with jmsish.JMSTemplate(broker.url) as jms:
        jms.send("in", "a")
        jms.send("in", "b")
    assert spawn("jmsish worker tasks").wait(TIMEOUT) == 0
    assert (take_bodies(broker.url, "out"), take_bodies(broker.url, "in")) == (["a"], ["b"])


INTERRUPTED_WORKER = """
import os, signal, threading, time, jmsish
signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits SIG_IGN
worker = {}.Worker(os.environ["BROKER_URL"])

@worker.listener("in")
def handle(message):
    os.kill(os.getpid(), signal.SIGINT)
    while worker.health:
        time.sleep(0.01)
    os.kill(os.getpid(), signal.SIGINT)
    threading.Event().wait()
"""


@pytest.mark.parametrize("module", ["jmsish", "jmsish.aio"])
def test_second_interrupt_does_not_wait_for_handler(spawn, broker, tmp_path, module):
    (tmp_path / "tasks.py").write_text(INTERRUPTED_WORKER.format(module))
    with jmsish.JMSTemplate(broker.url) as jms:
        jms.send("in", "a")
    assert spawn("jmsish worker tasks").wait(TIMEOUT) == 130
    assert take_bodies(broker.url, "in") == ["a"]


@pytest.mark.parametrize("reference", ["tasks.py", "json", "json:loads"])
def test_invalid_worker_reference(reference, capsys, monkeypatch):
    monkeypatch.setattr(sys, "path", sys.path.copy())
    assert main(["worker", reference]) == 2
    assert reference in capsys.readouterr().err


@pytest.mark.parametrize("source", ["import missing_dependency", "int('amqp://me:' + 'hunter' + '2@host')", None])
def test_import_error_is_located(source, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(sys, "path", sys.path.copy())
    monkeypatch.chdir(tmp_path)
    if source:
        (tmp_path / "broken_tasks.py").write_text(source)
    assert main(["worker", "broken_tasks"]) == 1
    output = capsys.readouterr().err
    assert ('broken_tasks.py", line 1' if source else "jmsish: No module named") in output
    assert "hunter2" not in output


def test_code_in_guides(spawn, tmp_path):
    """Run each block that is not an exact copy of an example."""
    examples = {path.read_text() for path in (ROOT / "examples" / "applications").glob("*.py")}
    text = "".join((ROOT / "docs" / "how-to" / name).read_text() for name in ("worker.md", "web-applications.md"))
    blocks = re.findall(r"```python\n(.*?)```", text, re.S)
    assert examples <= set(blocks)
    (tmp_path / "test_guides.py").write_text("\n".join(block for block in blocks if block not in examples))
    assert spawn("pytest -q -p jmsish.pytest_plugin").wait(TIMEOUT) == 0
