"""The pytest plugin, as an application's test suite uses it."""

import os
import subprocess
import sys

import pytest

SUITE = """
import pytest

@pytest.fixture
def anyio_backend():
    return "asyncio"

@pytest.mark.{mark}
async def test_async(jms_broker, jms_aio_template, jms_aio_session, jms_aio_transacted_session):
    await jms_aio_template.send("q", json=[1])
    consumer = await jms_aio_session.create_consumer("q")
    assert (await consumer.receive(60)).json() == [1] and jms_aio_transacted_session.transacted

def test_template(jms_broker, jms_template):
    jms_template.send("q", "a")
    jms_broker.queue("q").wait_for_depth(1)

@pytest.mark.jms_broker(dict(queues=dict()))
def test_positional_mark(jms_broker): pass

@pytest.mark.jms_broker(queues=dict())
def test_unknown_keyword(jms_broker): pass

@pytest.mark.jms_broker(config=dict())
def test_mark_without_fixture(): pass
"""


@pytest.mark.parametrize(("mark", "plugin"), [("asyncio", "pytest_asyncio.plugin"), ("anyio", "anyio.pytest_plugin")])
def test_fixtures_work_and_misused_marks_fail(tmp_path, mark, plugin):
    pytest.importorskip(plugin)
    (tmp_path / "test_suite.py").write_text(SUITE.format(mark=mark))
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": os.pathsep.join(sys.path)}
    command = [sys.executable, "-m", "pytest", "-q", "--tb=short", "-p", "jmsish.pytest_plugin", "-p", plugin]
    output = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True).stdout
    assert "2 passed, 3 errors" in output, output
    assert "keyword arguments only" in output and "has no effect" in output
