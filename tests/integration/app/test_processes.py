"""Runs examples/applications and `jmsish worker` as real processes."""

import json
import os
import re
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

import jmsish
from jmsish.cli.main import main
from tests.support.app import TIMEOUT, take, take_bodies
from tests.support.docs.pages import CHECK_WEB_GUIDE
from tests.support.platforms import TERMINATE, WINDOWS, PythonProcess, needs_fork

ROOT = Path(__file__).resolve().parents[3]
GUIDE_EXAMPLES = ("billing", "fastapi_app")


@pytest.fixture
def spawn(broker, tmp_path):
    processes = []
    environment = os.environ | {
        "PYTHONPATH": os.pathsep.join([str(ROOT), str(ROOT / "examples" / "applications"), *sys.path]),
        "JMSISH_URL": broker.listen().url,
        "HOME": str(tmp_path),  # for gunicorn's control socket
        "XDG_RUNTIME_DIR": str(tmp_path),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }

    def start(command, **options):
        processes.append(PythonProcess(["-m", *command.split()], cwd=tmp_path, env=environment, **options))
        return processes[-1]

    yield start
    for process in processes:
        process.terminate()
    for process in processes:
        process.wait(TIMEOUT)


@pytest.mark.skipif(WINDOWS, reason="the servers inherit a descriptor, and uvloop and gunicorn need POSIX")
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


SIGNALLED_WORKER = """
import os, signal, time, jmsish
worker = {}.Worker(os.environ["JMSISH_URL"])

@worker.listener("in")
def handle(body: str, context):
    signal.raise_signal(signal.{})
    while worker.health:
        time.sleep(0.01)
    context.send("out", body)
"""


@pytest.mark.parametrize("module", ["jmsish", "jmsish.aio"])
def test_sigterm_finishes_current_message(spawn, broker, tmp_path, module):
    (tmp_path / "tasks.py").write_text(SIGNALLED_WORKER.format(module, TERMINATE.name))
    with jmsish.JMSTemplate(broker.url) as jms:
        jms.send("in", "a")
        jms.send("in", "b")
    assert spawn("jmsish worker tasks").wait(TIMEOUT) == 0
    assert (take_bodies(broker.url, "out"), take_bodies(broker.url, "in")) == (["a"], ["b"])


INTERRUPTED_WORKER = """
import os, signal, threading, time, jmsish
worker = {}.Worker(os.environ["JMSISH_URL"])

def interrupt():  # on Windows, os.kill would end the process
    signal.raise_signal(signal.SIGINT) if os.name == "nt" else os.kill(os.getpid(), signal.SIGINT)

@worker.listener("in")
def handle(message):
    interrupt()
    while worker.health:
        time.sleep(0.01)
    interrupt()
    threading.Event().wait()
"""


@pytest.mark.parametrize("module", ["jmsish", "jmsish.aio"])
def test_second_interrupt_does_not_wait_for_handler(spawn, broker, tmp_path, module):
    (tmp_path / "tasks.py").write_text(INTERRUPTED_WORKER.format(module))
    with jmsish.JMSTemplate(broker.url) as jms:
        jms.send("in", "a")
    assert spawn("jmsish worker tasks").wait(TIMEOUT) == 130
    assert take_bodies(broker.url, "in") == ["a"]


ORDERED_SHUTDOWN = """
import signal, threading, time, jmsish
orders, prices, jms = jmsish.Worker(), jmsish.Worker(), jmsish.JMSTemplate()
prices.listener("prices")(lambda message: "9.99")

@orders.listener("in", max_attempts=1)
def handle(body: str, context):
    while not prices.health:
        time.sleep(0.01)
    signal.raise_signal(signal.{})
    while orders.health:
        time.sleep(0.01)
    for _ in range(4):  # longer than a worker takes to notice a signal
        time.sleep(0.05)
        assert prices.health
    context.send("out", jms.request("prices", body).body)

threading.Thread(target=prices.run).start()
orders.run()
"""


def test_worker_in_another_thread_answers_until_the_main_one_has_finished(spawn, broker, tmp_path):
    (tmp_path / "shop.py").write_text(ORDERED_SHUTDOWN.format(TERMINATE.name))
    with jmsish.JMSTemplate(broker.url) as jms:
        jms.send("in", "lamp")
    assert spawn("shop").wait(TIMEOUT) == 0
    assert [message.body for message in broker.queue("out").messages()] == ["9.99"]


FORKING_WORKER = """
import multiprocessing, os, signal, jmsish

def compute(started):
    started.set()
    signal.pause()

def create_worker():
    worker = {}.Worker(os.environ["JMSISH_URL"])

    @worker.listener("in")
    def handle(body: str, context):
        fork = multiprocessing.get_context("fork")
        started = fork.Event()
        child = fork.Process(target=compute, args=(started,))
        child.start()
        started.wait()
        child.terminate()
        child.join()
        context.send("out", str(child.exitcode))

    return worker
"""


@needs_fork
@pytest.mark.parametrize("module", ["jmsish", "jmsish.aio"])
def test_worker_from_a_factory_can_terminate_its_forked_child(spawn, broker, tmp_path, module):
    (tmp_path / "tasks.py").write_text(FORKING_WORKER.format(module))
    with jmsish.JMSTemplate(broker.url) as jms:
        jms.send("in", "a")
    spawn("jmsish worker tasks:create_worker")
    assert take_bodies(broker.url, "out") == ["-15"]


@pytest.mark.parametrize("reference", ["tasks.py", "json", "json:loads", "os:getpid", "jmsish:Listeners"])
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
    examples = {(ROOT / "examples" / "applications" / f"{name}.py").read_text("utf-8") for name in GUIDE_EXAMPLES}
    text = "".join(
        (ROOT / "docs" / "how-to" / name).read_text("utf-8") for name in ("worker.md", "web-applications.md")
    )
    blocks = re.findall(r"```python\n(.*?)```", text, re.S)
    assert examples <= set(blocks)
    source = "\n".join(block for block in blocks if block not in examples)
    (tmp_path / "test_guides.py").write_text(source + CHECK_WEB_GUIDE, "utf-8")
    assert spawn("pytest -q -p jmsish.pytest_plugin").wait(TIMEOUT) == 0
