"""Frame tracing with `JMSISH_TRACE`."""

from __future__ import annotations

import logging
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator

import pytest

import jmsish
from jmsish.drivers import frame_trace
from jmsish.engine.trace import FrameReader

TIMEOUT = 30.0
PROGRAM = """
import logging, sys, jmsish
with jmsish.EmbeddedBroker("b", config={"users": {"u": {"password": "a-secret"}}}) as broker:
    listener = broker.listen("127.0.0.1", 0)
    with jmsish.connect(listener.url, username="u", password="a-secret", sasl_mechanisms="PLAIN") as connection:
        session = connection.create_session(transacted=True)
        session.create_producer(jmsish.Queue("orders")).send("a body")
        session.commit()
"""


def run(trace: str, program: str = PROGRAM) -> str:
    environment = {**os.environ, "JMSISH_TRACE": trace}
    done = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    assert done.stdout == ""
    return done.stderr


def test_both_sides_are_traced_to_stderr() -> None:
    logged = run("frm")
    assert "client-1 -> ch 0 attach" in logged and "broker-2 <- ch 0 attach" in logged
    assert 'target=target(address="orders"' in logged
    assert "discharge(txn-id=" in logged
    assert logged.rstrip().splitlines()[-1].endswith("ch 0 close"), "the trace must be flushed at exit"


def test_secrets_are_redacted() -> None:
    logged = run("raw")
    assert "sasl-init mechanism=PLAIN initial-response=(11 bytes, not shown)" in logged
    assert "a-secret" not in logged and b"a-secret".hex(" ") not in logged
    assert "\n    000000  41 4d 51 50 03 01 00 00" in logged
    assert "a body" not in run("frm")


def test_unknown_mode_warns_once_and_disables_trace() -> None:
    logged = run("frames")
    assert logged.count("expected frm or raw") == 1 and "attach" not in logged


@pytest.fixture
def traced(caplog: pytest.LogCaptureFixture) -> Iterator[pytest.LogCaptureFixture]:
    level = frame_trace.log.level
    with caplog.at_level(logging.DEBUG, "jmsish.frames"):
        frame_trace.begin("frm")
        yield caplog
    frame_trace.end()
    frame_trace.log.setLevel(level)


def test_record_has_structured_attributes(traced: pytest.LogCaptureFixture) -> None:
    with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url):
        frame_trace.flush()
        records = [record for record in traced.records if record.name == "jmsish.frames"]
    opened = [record for record in records if getattr(record, "performative", "") == "open"]
    assert {record.direction for record in opened} == {"->", "<-"}  # type: ignore[attr-defined]
    assert {record.connection.partition("-")[0] for record in opened} == {"client", "broker"}  # type: ignore[attr-defined]
    assert all(record.channel == 0 and record.levelno == logging.DEBUG for record in opened)  # type: ignore[attr-defined]


def test_end_stops_tracing(traced: pytest.LogCaptureFixture) -> None:
    frame_trace.end()
    with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url):
        frame_trace.flush()
    assert not [record for record in traced.records if record.name == "jmsish.frames"]


def test_end_stops_thread(traced: pytest.LogCaptureFixture) -> None:
    with jmsish.EmbeddedBroker() as broker, jmsish.connect(broker.url):
        frame_trace.flush()
        assert "jmsish frame trace" in {thread.name for thread in threading.enumerate()}
    frame_trace.end()
    assert "jmsish frame trace" not in {thread.name for thread in threading.enumerate()}


def test_begin_rejects_unknown_mode() -> None:
    with pytest.raises(ValueError, match="'all': expected frm or raw"):
        frame_trace.begin("all")


def exit_code(child: int) -> int:
    """Return a child's exit code, killing it if it hangs."""
    codes: list[int] = []
    waiting = threading.Thread(target=lambda: codes.append(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])))
    waiting.start()
    waiting.join(20)
    if waiting.is_alive():
        os.kill(child, signal.SIGKILL)
        waiting.join()
    return codes[0]


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
def test_forked_child_keeps_tracing() -> None:
    fork = "import os\nchild = os.fork()\nif child: sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))\n"
    used = "with jmsish.EmbeddedBroker() as b, jmsish.connect(b.url): pass\n"
    first = "with jmsish.EmbeddedBroker"
    logged = run("frm", PROGRAM.replace(first, used + fork + first, 1))
    assert "client-1 -> ch 0 close" in logged, "the parent's"
    assert "discharge(txn-id=" in logged, "the child's"


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
def test_fork_waits_for_record_in_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the child inherits a stream lock held by a thread that no longer exists."""
    writing, proceed, forking, forked = (threading.Event() for _ in range(4))

    def slowly(*_: object) -> None:
        writing.set()
        proceed.wait(TIMEOUT)

    monkeypatch.setattr(frame_trace, "log_frame", slowly)
    monkeypatch.setattr(frame_trace, "FORK_TIMEOUT", TIMEOUT)
    trace = frame_trace._Trace(False)
    trace.create_observer("one")("->", b"AMQP\x00\x01\x00\x00")
    assert writing.wait(TIMEOUT)

    def fork() -> None:
        trace.before_fork()
        forking.set()
        forked.wait(TIMEOUT)
        trace.after_fork()

    thread = threading.Thread(target=fork)
    thread.start()
    assert not forking.is_set()
    proceed.set()
    assert forking.wait(TIMEOUT)
    assert not trace._log_lock.acquire(blocking=False)
    trace.after_fork()
    assert not trace._log_lock.acquire(blocking=False), "only the forking thread may release the lock"
    forked.set()
    thread.join(TIMEOUT)
    assert trace._log_lock.acquire(blocking=False)
    trace._log_lock.release()
    trace.stop(TIMEOUT)


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_child_traces_despite_locks_held_at_fork(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(frame_trace, "FORK_TIMEOUT", 0.0)
    trace = frame_trace._Trace(False)
    with trace._start_lock, trace._log_lock:
        trace.before_fork()
        child = os.fork()
        if not child:
            code = 1
            try:
                logged = threading.Event()
                monkeypatch.setattr(frame_trace, "log_frame", lambda *_: logged.set())
                trace.create_observer("one")("->", b"AMQP\x00\x01\x00\x00")
                code = 0 if logged.wait(TIMEOUT) else 2
            finally:
                os._exit(code)
    assert exit_code(child) == 0


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
def test_fork_locks_every_trace() -> None:
    first, second = frame_trace._Trace(False), frame_trace._Trace(True)
    frame_trace._before_fork()
    assert not first._log_lock.acquire(blocking=False) and not second._log_lock.acquire(blocking=False)
    frame_trace._after_fork()
    assert first._log_lock.acquire(blocking=False) and second._log_lock.acquire(blocking=False)


def test_fork_from_log_handler_does_not_deadlock(monkeypatch: pytest.MonkeyPatch) -> None:
    logged = threading.Event()
    trace = frame_trace._Trace(False)

    def fork(*_: object) -> None:
        trace.before_fork()
        trace.after_fork()
        logged.set()

    monkeypatch.setattr(frame_trace, "FORK_TIMEOUT", 3600.0)
    monkeypatch.setattr(frame_trace, "log_frame", fork)
    trace.create_observer("one")("->", b"AMQP\x00\x01\x00\x00")
    assert logged.wait(TIMEOUT)
    trace.stop(TIMEOUT)


def test_frame_during_stop_starts_new_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    """The new thread must not consume the old thread's stop signal."""
    logging_started, proceed, logged = threading.Event(), threading.Event(), threading.Semaphore(0)

    def log_frame(name: str, *_: object) -> None:
        if name == "first":
            logging_started.set()
            proceed.wait(TIMEOUT)
        logged.release()

    monkeypatch.setattr(frame_trace, "log_frame", log_frame)
    trace = frame_trace._Trace(False)
    trace.create_observer("first")("->", b"AMQP\x00\x01\x00\x00")
    assert logging_started.wait(TIMEOUT)
    before = trace._thread
    assert before is not None
    trace.stop(0)
    trace.create_observer("second")("->", b"AMQP\x00\x01\x00\x00")
    assert trace._thread is not before
    proceed.set()
    before.join(TIMEOUT)
    assert not before.is_alive()
    assert logged.acquire(timeout=10) and logged.acquire(timeout=10)
    trace.stop(TIMEOUT)


def test_nothing_is_logged_after_shutdown(monkeypatch: pytest.MonkeyPatch) -> None:
    """A daemon thread holding the stderr lock at exit causes a fatal interpreter error."""
    logged = threading.Semaphore(0)
    monkeypatch.setattr(frame_trace, "log_frame", lambda *_: logged.release())
    trace = frame_trace._Trace(False)
    observe = trace.create_observer("one")
    observe("->", b"AMQP\x00\x01\x00\x00")
    trace.shut_down(10)
    assert logged.acquire(blocking=False)
    observe("->", b"AMQP\x00\x01\x00\x00")
    trace.flush(0.0)
    assert trace._log_lock.locked() and not logged.acquire(blocking=False)
    trace._log_lock.release()
    trace.stop(TIMEOUT)


def test_hex_dump_keeps_only_its_own_line_breaks(caplog: pytest.LogCaptureFixture) -> None:
    (line,) = FrameReader().feed(b"AMQP\x00\x01\x00\x00")
    frame_trace.log_frame("two\nlines", "->", line, 0.0, raw=True)
    heading, row = caplog.messages[-1].splitlines()
    assert heading.startswith("two\\u000alines") and row.endswith("AMQP....")
