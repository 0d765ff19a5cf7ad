"""Runs the SQLAlchemy and Django examples as real processes."""

import json
import os
import re
import subprocess
import sys
from urllib.request import ProxyHandler, build_opener

import pytest

import jmsish
from tests.support.app import TIMEOUT, take, wait_for
from tests.support.docs.pages import ROOT, read
from tests.support.monitoring import probes, report
from tests.support.platforms import PythonProcess

APPLICATIONS = ROOT / "examples" / "applications"
MANAGE = APPLICATIONS / "django_shop" / "manage.py"
POST_ORDER = """
from django.test import Client
Client(SERVER_NAME="localhost").post("/orders", {"total": 25}, content_type="application/json")
"""


@pytest.mark.parametrize(
    ("preparations", "services"),
    [
        ([["-m", "sqlalchemy_shop", "25"]], [["-m", "jmsish", "worker", "sqlalchemy_shop", "sqlalchemy_shop:relay"]]),
        ([[MANAGE, "migrate"], [MANAGE, "shell", "-c", POST_ORDER]], [[MANAGE, "jmsish_worker", "--relay"]]),
        (
            [[MANAGE, "migrate"], [MANAGE, "shell", "-c", POST_ORDER]],
            [[MANAGE, "jmsish_worker", "shop"], [MANAGE, "jmsish_relay"]],
        ),
        (
            [[MANAGE, "migrate"], [MANAGE, "shell", "-c", POST_ORDER]],
            [[MANAGE, "jmsish_worker", "--relay", "--processes", "2", "--only", "orders"]],
        ),
    ],
    ids=["sqlalchemy", "django", "django-separate-relay", "django-processes"],
)
def test_order_is_billed_and_sigterm_stops_cleanly(tmp_path, preparations, services):
    with jmsish.EmbeddedBroker() as broker:
        path = os.pathsep.join([str(ROOT), str(APPLICATIONS)])
        options = {"cwd": tmp_path, "env": os.environ | {"PYTHONPATH": path, "JMSISH_URL": broker.listen().url}}
        for arguments in preparations:
            subprocess.run([sys.executable, *arguments], check=True, **options)
        processes = [PythonProcess(arguments, **options) for arguments in services[:-1]]
        command = [*services[-1], "--http", "127.0.0.1:0"]  # it has the relay
        processes.append(PythonProcess(command, stderr=subprocess.PIPE, text=True, **options))
        try:
            url = next(line for line in processes[-1].stderr if "monitoring on" in line).split()[-1]
            assert take(broker.url, "invoices")[0].json() == {"order": 1}
            wait_for(lambda: sum(relay["sent"] for relay in report(url)["relays"]) == 2)
            wait_for(lambda: probes(url) == (200, 200))
        finally:
            for process in processes:
                process.terminate()
            processes[-1].communicate(timeout=TIMEOUT)
            statuses = [process.wait(TIMEOUT) for process in processes]
    assert statuses == [0] * len(services)


def test_fastapi_application_of_the_outbox_guide_bills_an_order(tmp_path):
    for name in ("fastapi", "uvicorn"):
        pytest.importorskip(name)
    blocks = re.findall(r"```python\n(.*?)```", read("docs/how-to/outbox.md"), re.DOTALL)
    (tmp_path / "shop.py").write_text(next(block for block in blocks if "FastAPI" in block), encoding="utf-8")
    with jmsish.EmbeddedBroker() as broker:
        settings = {"JMSISH_URL": broker.listen().url, "DATABASE_URL": "sqlite+aiosqlite:///shop.db"}
        options = {"cwd": tmp_path, "env": os.environ | settings | {"PYTHONPATH": str(ROOT)}, "text": True}
        process = PythonProcess(["-m", "uvicorn", "shop:app", "--port", "0"], stderr=subprocess.PIPE, **options)
        try:
            url = re.search(r"http://\S+", next(line for line in process.stderr if "running on" in line))[0]
            with build_opener(ProxyHandler({})).open(f"{url}/orders", b"", TIMEOUT) as response:
                assert json.load(response) == {"id": 1}
            assert take(broker.url, "invoices")[0].json() == {"id": 1}
        finally:
            process.terminate()
            _, log = process.communicate(timeout=TIMEOUT)
    assert "Traceback" not in log
