"""Run the code and commands of the recipes in real worker processes.

tests/interop/test_worker_variants.py runs some of these tests with other arguments.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
from contextlib import contextmanager

import pytest

import jmsish
from jmsish.cli.main import main
from tests.support.app import TIMEOUT, take, wait_for
from tests.support.docs.pages import ROOT, code_blocks
from tests.support.platforms import WINDOWS, PythonProcess

PAGE = "docs/how-to/recipes.md"
SETUP, LOGGING, TENANT, SENTRY, PERIODIC, LIFESPAN, RETIRE, PAUSE = code_blocks(PAGE, "python")

PLACE_ORDER = """
from sqlalchemy import create_engine
from shop import outbox

def place_order(number: int):
    with create_engine("sqlite:///shop.db").begin() as db:
        outbox.send(db, "orders", json={"id": number})
"""
# Each defines post(), which places an order in a request.
DJANGO = """
import django, django.http, django.test, django.urls

django.setup()
urlpatterns = [django.urls.path("<int:number>", lambda request, number: django.http.HttpResponse(place_order(number)))]

def post(number, headers):
    assert django.test.Client().post(f"/{number}", headers=headers).status_code == 200
"""
FASTAPI = """
import socket, threading, urllib.request
import fastapi, uvicorn

app = fastapi.FastAPI()
app.post("/{number}")(place_order)
listener = socket.create_server(("127.0.0.1", 0))
url, server = f"http://127.0.0.1:{listener.getsockname()[1]}", uvicorn.Server(uvicorn.Config(app, log_config=None))
threading.Thread(target=server.run, args=[[listener]], daemon=True).start()

def post(number, headers):
    request = urllib.request.Request(f"{url}/{number}", b"", headers)
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request).close()
"""
REQUESTS = """
from shop import as_tenant

post(1, {"baggage": "tenant=acme,request_id=7"})
post(2, {})
post(3, {"baggage": "tenant=two%0Alines"})
with as_tenant("globex"):
    place_order(4)
place_order(5)
"""
ORDERS = """
@worker.listener("orders", middleware=[outbox.inbox])
def bill(order: dict, attempt):
    attempt.send("parcels", json=order)

@worker.listener("parcels")
def pack(order: dict, attempt):
    attempt.send("shipments", json=order)

@worker.listener("shipments", max_attempts=2, backoff=0.01, retry="requeue")
def ship(order: dict):
    logging.info("shipping %s", order["id"])
    if not os.path.exists("fixed"):
        raise KeyError(order["id"])
"""
SENTRY_TRANSPORT = """
import functools, json
import sentry_sdk.transport

class Printer(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            logging.info("event %s", json.dumps([event["exception"]["values"][-1]["type"], event["tags"]]))

sentry_sdk.init = functools.partial(sentry_sdk.init, transport=Printer())
"""
FAILURES = """
@worker.listener("payments", type="charge", max_attempts=3, backoff=0)
def charge(failures: str, attempt):
    if attempt.attempt <= int(failures):
        raise KeyError("card")

with jmsish.JMSTemplate() as jms:
    for tenant, failures, kind in [("a", 3, "charge"), ("b", 2, "charge"), ("c", 3, "charge"), ("d", 0, "refund")]:
        with as_tenant(tenant):
            jms.send("payments", str(failures), type=kind, message_id=f"ID:{tenant}")
"""
CONTROL = """
@worker.listener("control")
def control(command: str):
    getattr(exports, command)()
    logging.info("%s has returned", command)
"""


class Shop:
    """A directory for `shop.py`, and a broker."""

    def __init__(self, directory, broker):
        self.directory = directory
        self.url = broker.listen().url
        self.environment = {name: value for name, value in os.environ.items() if "SENTRY" not in name} | {
            "JMSISH_URL": self.url,
            "PATH": os.pathsep.join([sysconfig.get_path("scripts"), os.environ["PATH"]]),
            "PYTHONDONTWRITEBYTECODE": "1",
            "PYTHONPATH": str(ROOT),
        }

    def write(self, *blocks, api="jmsish"):
        setup = f"import {api}\n" + SETUP.replace("jmsish.Worker", f"{api}.Worker")
        (self.directory / "shop.py").write_text("\n".join([setup, LOGGING, TENANT, *blocks]), encoding="utf-8")

    def run_web_application(self, *blocks):
        """Run a program that sends requests to itself, with the recipe's prefix."""
        (self.directory / "web.py").write_text("\n".join(blocks), encoding="utf-8")
        (self.directory / "settings.py").write_text('ROOT_URLCONF = "__main__"\nALLOWED_HOSTS = ["testserver"]\n')
        prefix = shutil.which(code_blocks(PAGE, "console")[0].split()[1], path=self.environment["PATH"])
        environment = self.environment | {"DJANGO_SETTINGS_MODULE": "settings"}
        # On Windows the prefix exits before the program, so wait for the end of the output too.
        options = {"cwd": self.directory, "env": environment, "stdout": subprocess.PIPE}
        subprocess.run([prefix, sys.executable, "web.py"], check=True, timeout=TIMEOUT, **options)

    @property
    def log(self):
        return (self.directory / "log").read_text(encoding="utf-8")

    @contextmanager
    def run(self, command="jmsish worker shop:worker shop:relay"):
        with (self.directory / "log").open("w") as log:
            options = {"cwd": self.directory, "env": self.environment, "stdout": log, "stderr": log}
            self._process = PythonProcess(["-m", *shlex.split(command)], **options)
        try:
            yield
        finally:
            self._process.terminate()
            self._process.wait(TIMEOUT)
            print(self.log)

    def wait_for_log(self, text, count=1):
        wait_for(lambda: self.log.count(text) >= count or self._process.poll() is not None)
        assert self._process.poll() is None


@pytest.fixture
def shop(tmp_path, broker):
    return Shop(tmp_path, broker)


@pytest.mark.parametrize(("framework", "api"), [("django", "jmsish"), ("fastapi", "jmsish.aio")])
def test_tenant_of_a_request_reaches_the_last_worker_its_log_and_a_replay(shop, framework, api):
    pytest.importorskip(f"opentelemetry.instrumentation.{framework}")
    shop.write(ORDERS, api=api)
    shop.run_web_application(PLACE_ORDER, {"django": DJANGO, "fastapi": FASTAPI}[framework], REQUESTS)
    with shop.run():
        shop.wait_for_log("moved message", 5)
        (shop.directory / "fixed").touch()
        assert main(["move", shop.url, "shipments.dead", "-n", "5"]) == 0
        shop.wait_for_log("] shipping", 15)
    tenants = ["acme", None, "two\nlines", "globex", None]
    for number, tenant in enumerate(tenants, 1):
        assert shop.log.count(f"[{tenant!r}] shipping {number}") == 3
        assert shop.log.count(f"[{tenant!r}] ship failed on") == 2 * tenants.count(tenant)
        assert re.search(re.escape(f"[{tenant!r}]") + f" moved message .* KeyError: {number}", shop.log)


def test_sentry_gets_one_event_for_each_final_failure(shop, api="jmsish"):
    pytest.importorskip("sentry_sdk")
    shop.write(SENTRY_TRANSPORT, SENTRY, FAILURES, api=api)
    with shop.run():
        shop.wait_for_log("moved message", 3)
    assert list(map(json.loads, re.findall(r"\] event (.*)", shop.log))) == [
        [error, {"tenant": tenant, "message_id": f"ID:{tenant}"}]
        for tenant, error in [("a", "KeyError"), ("c", "KeyError"), ("d", "MessageFormatError")]
    ]


@pytest.mark.skipif(WINDOWS, reason="Windows has no cron")
def test_periodic_job_runs_once_for_each_day(shop, broker):
    *_, command = code_blocks(PAGE, "text")[0].splitlines()[-1].split(maxsplit=5)
    assert "%" not in command.replace(r"\%", "")  # cron would end the command there
    command = command.replace(r"\%", "%").replace("amqp://localhost", shop.url)
    for day in ("2030-01-01", "2030-01-01", "2030-01-02"):
        functions = f'date() {{ echo {day}; }}; jmsish() {{ {shlex.quote(sys.executable)} -m jmsish "$@"; }}; '
        subprocess.run(["sh", "-c", functions + command], env=shop.environment, check=True, timeout=TIMEOUT)
    shop.write(PERIODIC)
    with shop.run():
        shop.wait_for_log("closing 2030-01-02")
    assert re.findall(r"closing (\S+)", shop.log) == ["2030-01-01", "2030-01-02"]
    assert "skipping message ID:report-2030-01-01" in shop.log


@pytest.mark.skipif(WINDOWS, reason="ending watchfiles would leave its child running")
def test_watchfiles_stops_the_worker_and_runs_the_new_code(shop, broker):
    pytest.importorskip("watchfiles")
    (command,) = re.findall(r"\$ (watchfiles .*)", code_blocks(PAGE, "console")[-1])
    shop.write(PERIODIC)
    with shop.run(command), jmsish.JMSTemplate(broker.url) as jms:
        shop.wait_for_log("is listening")
        shop.write(PERIODIC.replace("closing", "auditing"))
        shop.wait_for_log("is listening", 2)
        jms.send("reports", "today")
        shop.wait_for_log("auditing today")
    assert re.search(r"is listening.*\] stopping\n.*is listening", shop.log, re.DOTALL)
    assert "Traceback" not in shop.log


def test_async_factory_opens_and_closes_the_database_once(shop, broker, options=" --processes 1"):
    command, *expected = code_blocks(PAGE, "console")[1].removeprefix("$ ").splitlines()
    (shop.directory / "shipping.py").write_text(LIFESPAN, encoding="utf-8")
    with shop.run(command + options), jmsish.JMSTemplate(broker.url) as jms:
        jms.send("parcels", json={"id": 1})
        assert take(broker.url, "shipped")[0].json() == {"id": 1}
    assert [line for line in shop.log.splitlines() if line in expected] == expected
    assert "Traceback" not in shop.log


def test_observer_retires_a_process_without_an_error_or_a_repeat(shop, broker, api="jmsish"):
    retire = RETIRE.replace("1000", "3")
    if api == "jmsish.aio":
        retire = retire.replace("def retire", "async def retire").replace("worker.stop", "await worker.stop")
    handler = (
        'worker.listener("in")(lambda m, context: context.send("out", json=[m.body, m.delivery_count, os.getpid()]))'
    )
    setup = f"import os, {api}\nworker = {api}.Worker()"  # each of three processes would import the page's libraries
    (shop.directory / "shop.py").write_text("\n".join([setup, retire, handler]), encoding="utf-8")
    with jmsish.JMSTemplate(broker.url) as jms:
        for body in "abcd":
            jms.send("in", body)
    with shop.run("jmsish worker shop --processes 1"):
        bodies, deliveries, pids = zip(*(message.json() for message in take(broker.url, "out", 4)), strict=True)
    assert (bodies, deliveries) == (tuple("abcd"), (1,) * 4)
    assert pids[0] == pids[2] != pids[3]
    assert "exited with status 0; replacing it\n" in shop.log


def test_listener_with_its_own_worker_pauses_and_resumes_alone(shop, broker):
    exports = broker.declare_queue("exports")
    shop.write(CONTROL, PAUSE)
    with shop.run("shop"), jmsish.JMSTemplate(broker.url) as jms:
        jms.send("exports", json={"id": 1})
        shop.wait_for_log("exporting 1")
        jms.send("control", "stop")
        shop.wait_for_log("stop has returned")
        jms.send("exports", json={"id": 2})
        assert (exports.depth, exports.consumer_count) == (1, 0)
        jms.send("control", "start")
        exports.wait_for_depth(0, timeout=TIMEOUT)
    assert re.findall(r"exporting (\d)", shop.log) == ["1", "2"]
    assert "Traceback" not in shop.log
