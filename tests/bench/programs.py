"""Runs clients and brokers in their own processes. CPU and memory figures need Linux."""

import json
import os
import re
import select
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

from tests.bench.clients.protocol import SMALL
from tests.interop import brokers, fetch

ROOT = Path(__file__).resolve().parents[2]
CLIENTS = "tests.bench.clients"
RESPONSE_TIMEOUT = 120.0


class ProcessError(Exception):
    """A process exited or stopped responding. The text is the last line of its error output."""


def environment():
    return {**os.environ, "PYTHONPATH": str(ROOT), "PYTHONUNBUFFERED": "1", "PYTHONDONTWRITEBYTECODE": ""}


def cpu_seconds(pid):
    """Return the CPU time that a process has used, or NaN without /proc."""
    if sys.platform != "linux":
        return float("nan")
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def resident_bytes(pid, peak=False):
    status = Path(f"/proc/{pid}/status").read_text()
    return int(re.search(rf"{'VmHWM' if peak else 'VmRSS'}:\s+(\d+)", status)[1]) * 1024


class Process(subprocess.Popen):
    """A child process that reads and writes lines."""

    def __init__(self, command, cwd=None):
        self._error_file = tempfile.TemporaryFile("w+")
        streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": self._error_file}
        super().__init__(command, text=True, env=environment(), cwd=cwd, **streams)

    def write_line(self, line):
        try:
            print(line, file=self.stdin, flush=True)
        except BrokenPipeError:
            raise ProcessError(self.last_error()) from None

    def read_line(self):
        ready, _, _ = select.select([self.stdout], [], [], RESPONSE_TIMEOUT)
        line = self.stdout.readline() if ready else ""
        if not line:
            self.kill()
            raise ProcessError(self.last_error() if ready else f"timed out; {self.last_error()}")
        return line.rstrip("\n")

    def last_error(self):
        self._error_file.seek(0)
        return self._error_file.read().strip().rpartition("\n")[2] or "no error output"

    def finish(self):
        """Close the input, wait for the process to exit, and return its remaining output."""
        with self._error_file:
            try:
                return self.communicate(timeout=20)[0]
            except subprocess.TimeoutExpired:
                self.kill()
                return self.communicate()[0]


class Client:
    """A process that implements `clients/protocol.py`. It starts on first use, and again after `close`."""

    def __init__(self, name, command, cwd=None):
        self.name, self._command, self._cwd = name, command, cwd
        self._process = None

    def start(self, method, count, queue, size=SMALL):
        self._process = self._process or Process(self._command, self._cwd)
        self._process.write_line(f"{method} {count} {queue} {size}")

    def result(self):
        return json.loads(self._process.read_line())

    def run(self, *request):
        self.start(*request)
        return self.result()

    def close(self):
        process, self._process = self._process, None
        if process is not None:
            process.finish()


def python_client(name, module, url, *, profiler=None, cwd=None):
    return Client(name, [sys.executable, "-m", f"{CLIENTS}.{module}", url, *([profiler] if profiler else [])], cwd)


def java_client(url):
    """Return the Qpid JMS client. Raises `fetch.Missing` if it is unavailable."""
    class_path = fetch.qpid_jms(Path(__file__).parent / "clients/JmsBench.java")
    return Client("qpid-jms", [fetch.program("java", "Qpid JMS"), "-cp", class_path, "JmsBench", url])


@contextmanager
def package_from(checkout):
    """Yield a working directory in which `python -m` imports jmsish from another checkout, and tests from this one."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "jmsish").symlink_to(Path(checkout, "jmsish").resolve(strict=True))
        yield folder


def list_versions(stack, baseline):
    """Return the working directory for this version of jmsish, and for the one in `baseline` if that is given."""
    return {"jmsish": ROOT} | ({"baseline": stack.enter_context(package_from(baseline))} if baseline else {})


def run_python(arguments, cwd):
    """Run Python to its end, and return its output."""
    command = [sys.executable, *arguments]
    return subprocess.check_output(command, text=True, env=environment(), cwd=cwd, timeout=RESPONSE_TIMEOUT)


def listener_url(line):
    return re.search(r"amqp://\S+", line)[0]


@contextmanager
def bundled_broker(*, profiling=False, cwd=None):
    """Run the bundled broker, and yield its URL and process ID. With `profiling`, print its profile at the end."""
    module = [f"{CLIENTS}.profiled_broker"] if profiling else ["jmsish", "broker", "--port", "0"]
    process = Process([sys.executable, "-m", *module], cwd)
    try:
        yield listener_url(process.read_line()), process.pid
    finally:
        if profiling:
            print(f"\n### Profile: broker\n{process.finish()}")
        else:
            process.terminate()
            process.finish()


@contextmanager
def artemis(*, persistent=False):
    """Run Artemis, and yield its URL and process ID. Raises `fetch.Missing` if it is unavailable."""
    fetch.artemis()
    options = () if persistent else ("--disable-persistence",)
    with tempfile.TemporaryDirectory() as folder:
        with brokers.Artemis(Path(folder), *options, jvm_options=()) as server:
            yield server.url, server._process.pid
