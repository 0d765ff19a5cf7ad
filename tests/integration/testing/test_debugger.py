"""A harness has no time limit under a debugger."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import jmsish
from jmsish.testing import Harness
from tests.support.app import TIMEOUT
from tests.support.docs.pages import PYTEST, run_python

STOPPED_SECONDS = 0.02


def test_breakpoint_in_a_handler_ends_neither_the_wait_nor_the_stop(api, monkeypatch):
    monkeypatch.setattr("jmsish.testing.harness.TIMEOUT", 0)
    monkeypatch.delenv("PYTHONBREAKPOINT", raising=False)
    worker, prompts, calls = api.Worker(), threading.Semaphore(0), []

    def prompt():
        prompts.release()
        threading.Event().wait(STOPPED_SECONDS)

    monkeypatch.setattr(sys, "breakpointhook", prompt)

    @worker.listener("orders")
    def handle(message):
        breakpoint()  # noqa: T100
        calls.append(message.body)

    with api.Harness() as harness:
        harness.start(worker)
        harness.send("orders", "a")
        prompts.acquire(timeout=TIMEOUT)
        harness.advance(1, timeout=0)
        assert calls == ["a"]
        harness.send("orders", "b")
        prompts.acquire(timeout=TIMEOUT)
    assert calls == ["a", "b"]


@pytest.mark.parametrize(
    "module, is_debugger", [("bdb", True), ("_pydevd_bundle.pydevd_cython", True), ("coverage.pytracer", False)]
)
def test_trace_function_of_a_debugger_stops_the_limit(monkeypatch, module, is_debugger):
    tracer = type("Tracer", (), {"__module__": module})()
    monkeypatch.setattr(sys, "gettrace", lambda: tracer)
    with Harness() as harness:
        assert harness._system.debugger.is_active is is_debugger


def test_wait_still_gives_up_on_a_thread_that_never_receives_again(monkeypatch):
    monkeypatch.setattr("jmsish.testing.debugger.DebuggerWatch.is_active", True)
    with Harness() as harness, jmsish.connect(harness.url) as connection, ThreadPoolExecutor(1) as pool:
        harness.send("orders", "a")
        assert pool.submit(connection.create_session().create_consumer("orders").receive).result()
        harness.wait_until_idle(timeout=0.01)
        assert "stops waiting" in harness._system.record.timeline.render()


def test_disabled_breakpoint_keeps_the_limit(monkeypatch):
    monkeypatch.setenv("PYTHONBREAKPOINT", "0")
    worker, passed, released = jmsish.Worker(), threading.Event(), threading.Event()

    @worker.listener("orders")
    def handle(message):
        breakpoint()  # noqa: T100
        passed.set()
        released.wait(TIMEOUT)

    with Harness() as harness:
        harness.start(worker)
        harness.send("orders", "a")
        passed.wait(TIMEOUT)
        with pytest.raises(jmsish.OperationTimeoutError):
            harness.wait_until_idle(timeout=0)
        released.set()


def test_previous_hook_is_called_directly_from_the_breakpoints_frame(monkeypatch):
    def prompt(*arguments, **keywords):
        return sys._getframe(1).f_code.co_filename, arguments, keywords  # noqa: TID251 (as pdb does)

    monkeypatch.setattr(sys, "breakpointhook", prompt)
    with Harness():
        assert breakpoint(1, header="a") == (__file__, (1,), {"header": "a"})  # noqa: T100


def test_hook_is_restored_in_whichever_order_harnesses_end():
    original = sys.breakpointhook
    first, second = Harness().__enter__(), Harness().__enter__()
    for harness in first, second:
        harness.__exit__(None, None, None)
    assert sys.breakpointhook is original


def test_hook_that_the_test_installs_stays(monkeypatch):
    monkeypatch.setattr(sys, "breakpointhook", sys.breakpointhook)
    with Harness():
        sys.breakpointhook = print
    assert sys.breakpointhook is print


def test_harness_adds_no_audit_hook():
    program = """
import sys, jmsish.testing

sys.addaudithook(lambda event, arguments: event == "sys.addaudithook" and print(event))
with jmsish.testing.Harness():
    pass
"""
    assert run_python("-c", program).stdout == ""


PROMPT = """
import io, pdb, sys, threading, time, jmsish

class Keyboard(io.StringIO):
    def readline(self):
        prompted.set()
        time.sleep(0.05)
        return "continue"

worker, prompted = jmsish.Worker(), threading.Event()

@worker.listener("orders")
def handle(message):
    sys.stdin = Keyboard()
    {}
    return None

def test_prompt():
    with jmsish.testing.Harness() as harness:
        harness.start(worker)
        harness.send("orders", "a")
        prompted.wait()
        harness.wait_until_idle(timeout=0)
    with jmsish.testing.Harness() as harness:
        assert worker.health.processed == 1 and not harness._system.debugger.is_active

if __name__ == "__main__":
    test_prompt()
"""


@pytest.mark.parametrize(
    "runner, call", [((), "breakpoint()"), ((*PYTEST, "-s"), "breakpoint()"), ((*PYTEST, "-s"), "pdb.set_trace()")]
)
def test_pdb_in_a_handler_stops_the_limit_of_its_own_harness_only(tmp_path, monkeypatch, runner, call):
    monkeypatch.delenv("PYTHONBREAKPOINT", raising=False)
    (tmp_path / "test_prompt.py").write_text(PROMPT.format(call))
    assert ")handle()" in run_python(*runner, "test_prompt.py", cwd=tmp_path).stdout
