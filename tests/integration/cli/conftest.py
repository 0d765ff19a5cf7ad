"""Fixtures that run command lines in this process."""

from __future__ import annotations

import io
import socket
import sys

import pytest

from jmsish.cli.main import main
from tests.support.cli.commands import Run, RunFailing


@pytest.fixture(autouse=True)
def local_resolver(monkeypatch):
    """Fail every name lookup except loopback and wildcard addresses, without querying DNS."""
    resolve = socket.getaddrinfo

    def getaddrinfo(host, *args, **kwargs):
        if host not in (None, "localhost", "127.0.0.1", "::1", "0.0.0.0"):
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return resolve(host, *args, **kwargs)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


@pytest.fixture
def run(capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Run:
    """Run a command that must succeed, and return its standard output."""

    def run(*arguments: str, stdin: str = "", stderr: str = "") -> str:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin.encode("utf-8")), encoding="ascii"))
        status = main(arguments)
        captured = capfd.readouterr()
        assert (status, captured.err) == (0, stderr)
        return captured.out

    return run


@pytest.fixture
def run_failing(capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> RunFailing:
    """Run a command that must print one error line, and return its exit status and that line."""

    def run_failing(*arguments: str, stdin: bytes = b"") -> tuple[int, str]:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin), encoding="utf-8"))
        try:
            status = main(arguments)
        except SystemExit as end:
            status = int(str(end.code))
        error = capfd.readouterr().err
        assert error.startswith("jmsish: ") and error.count("\n") == 1, error
        return status, error

    return run_failing
