"""Secrets, control characters and log levels in command output."""

import errno
import io
import json
import re
import sys
from contextlib import redirect_stdout, suppress

import pytest

from jmsish.cli.main import main


@pytest.mark.parametrize(
    "line",
    [
        "demo --url {url} --limit 1",
        "doctor {url} --no-trials --json",
        "check {url} --only message-text --json",
        "send {url} q -m x --log-level debug",
        "move {url} q r --to-url {url} --to-password HUNTER --log-level debug",
        "send q {url} --debug",
        "move {url} q {url}",
        "demo {url}",
        "{url} send",
        "--password HUNTER send {url} q",
        "send {url} q --pasword HUNTER",
        "browse {url} q --pasword HUNTER",
        "browse {url} q --pasword=HUNTER -pHUNTER",
        "browse {url} q --option password:HUNTER",
        "browse {url} q --option password=a&HUNTER=b",
        "browse {url} Endpoint=sb://localhost/;SharedAccessKey=HUNTER",
        "user add users.toml alice HUNTER",
        "broker --check {url}",
        r"broker --check amqp:\DOMAIN\al:HUNTER@host",
        "send {url} sb://host/q?sr=q&sig=HUNTER&se=1 -m x",
    ],
)
def test_secrets_are_not_printed(broker, capfd, line):
    url = broker.listen().url.replace("://", "://al:HUNTER@")
    with suppress(SystemExit):
        main(line.format(url=url).split())
    output = "".join(capfd.readouterr())
    assert output and "HUNTER" not in output


def test_controls_are_escaped_only_on_a_terminal(broker, run, monkeypatch):
    body = "red\x1b[31m\x9b\t日本"
    run("send", broker.url, "q", "-m", body)
    assert run("browse", broker.url, "q") == body + "\n"
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert run("browse", broker.url, "q") == "red\\u001b[31m\\u009b\t日本\n"
    envelope = run("browse", broker.url, "q", "--json")
    assert "\x9b" not in envelope and json.loads(envelope)["body"] == body


def test_log_level_applies_to_one_command(broker, run, capfd):
    assert main(["--log-level", "DEBUG", "send", broker.url, "q", "-m", "x"]) == 0
    assert "DEBUG jmsish." in capfd.readouterr().err
    assert run("browse", broker.url, "q") == "x\n"


class UnbufferedOutput(io.BytesIO):
    """Takes four bytes in each write until it is full, as standard output may with PYTHONUNBUFFERED."""

    def __init__(self, capacity, is_blocking=True):
        super().__init__()
        self.capacity = capacity
        self.is_blocking = is_blocking

    def write(self, data):
        if self.tell() < self.capacity:
            return super().write(data[:4])
        if self.is_blocking:
            raise OSError(errno.ENOSPC, "No space left on device")
        return None


def test_short_write_is_continued(broker, run):
    run("send", broker.url, "q", "-m", "a long body")
    with redirect_stdout(io.TextIOWrapper(UnbufferedOutput(100), "utf-8")) as output:
        run("receive", broker.url, "q", "-n", "1")
    assert output.buffer.getvalue() == b"a long body\n"


@pytest.mark.parametrize("is_blocking", [True, False])
def test_partly_written_message_stays_on_queue(broker, run, is_blocking):
    run("send", broker.url, "q", "-m", "a long body")
    with redirect_stdout(io.TextIOWrapper(UnbufferedOutput(4, is_blocking), "utf-8")):
        assert main(["receive", broker.url, "q", "-n", "1"]) == 1
    assert broker.queue("q").depth == 1


@pytest.mark.parametrize(
    "password",
    [
        "send-7",
        "HUNTER",
        "it's HUNTER",
        "'\"HUNTER\\",
        "a\nHUNTER",
        "x', maybe you meant 'HUNTER'? (choose from HUNTER",
    ],
)
def test_password_that_is_taken_for_the_command_is_not_printed(run_failing, password):
    _, error = run_failing("--password", password, "send", "vm://x", "q")
    assert re.search(r"COMMAND: invalid choice(, maybe you meant 'send'\?)? \(choose from 'demo'", error)
    assert password not in error
    assert "HUNTER" not in error
