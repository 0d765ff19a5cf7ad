"""`jmsish user`, `jmsish cert` and the security arguments of other commands."""

from __future__ import annotations

import io
import os
import ssl
import stat
import sys
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives import serialization

import jmsish
from jmsish.broker.config.users import parse_users
from jmsish.cli.commands.user import ask_password
from jmsish.cli.connection import connection_options, parse_target
from jmsish.cli.errors import CommandError
from jmsish.cli.main import build_parser
from tests.support.cli.commands import Run, RunFailing
from tests.support.platforms import WINDOWS

FAST_HASH = ("--iterations", "4096")


def test_user_lifecycle(tmp_path: Path, run: Run, run_failing: RunFailing) -> None:
    path = tmp_path / "users.toml"
    file = str(path)
    run("user", "add", file, "alice", *FAST_HASH, stdin="secret\n")
    run("user", "add", file, "bob", *FAST_HASH, stdin="word\n")
    assert WINDOWS or stat.S_IMODE(path.stat().st_mode) == 0o600
    assert os.listdir(tmp_path) == ["users.toml"]
    assert list(parse_users(path.read_text())) == ["alice", "bob"] and "secret" not in path.read_text()
    assert "is correct" in run("user", "verify", file, "alice", stdin="secret\n")
    for name, word in (("alice", b"wrong\n"), ("nobody", b"secret\n"), ("alice", b"\n")):
        assert run_failing("user", "verify", file, name, stdin=word) == (1, "jmsish: incorrect user name or password\n")
    run("user", "passwd", file, "alice", *FAST_HASH, stdin="other\n")
    assert "is correct" in run("user", "verify", file, "alice", stdin="other\n")
    listed = run("user", "list", file)
    assert listed.splitlines()[0] == "alice\tSCRAM-SHA-256 (4096 iterations), SCRAM-SHA-512 (4096 iterations)"
    assert parse_users(path.read_text())["alice"].keys["SCRAM-SHA-256"].text() not in listed
    run("user", "remove", file, "bob")
    assert list(parse_users(path.read_text())) == ["alice"]


def test_password_is_utf8_in_any_locale(tmp_path: Path, run: Run, run_failing: RunFailing) -> None:
    file = str(tmp_path / "users.toml")
    run("user", "add", file, "alice", *FAST_HASH, stdin="p\u00e4ssword\r\n")  # `run` declares standard input as ASCII
    assert "is correct" in run("user", "verify", file, "alice", stdin="p\u00e4ssword\n")
    latin = run_failing("user", "verify", file, "alice", stdin=b"p\xe4ssword\n")
    assert latin == (1, "jmsish: the password is not UTF-8\n")


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_eof_at_password_prompt(monkeypatch: pytest.MonkeyPatch) -> None:

    def ended(prompt: str) -> str:
        raise EOFError

    monkeypatch.setattr("getpass.getpass", ended)
    monkeypatch.setattr(sys, "stdin", Terminal())
    with pytest.raises(CommandError, match="no password was given"):
        ask_password(twice=True)


@pytest.mark.parametrize(
    ("arguments", "stdin", "output"),
    [
        (("add", "FILE", "alice"), b"x\n", "'alice' already exists"),
        (("add", "FILE", "\uff41lice"), b"x\n", "'\uff41lice' equals the user 'alice'"),
        (("add", "FILE", "bob"), b"\n", "the password is empty"),
        (("add", "FILE", ""), b"x\n", "invalid user name"),
        (("add", "FILE", "bob", "--iterations", "10"), b"x\n", "iteration"),
        (("passwd", "FILE", "nobody"), b"x\n", "has no user 'nobody'"),
        (("remove", "FILE", "nobody"), b"", "has no user 'nobody'"),
        (("list", "none.toml"), b"", "none.toml: No such file"),
        (("verify", "none.toml", "alice"), b"x\n", "none.toml: No such file"),
    ],
)
def test_errors_leave_users_file_unchanged(
    tmp_path: Path, run: Run, run_failing: RunFailing, arguments: tuple[str, ...], stdin: bytes, output: str
) -> None:
    path = tmp_path / "users.toml"
    run("user", "add", str(path), "alice", *FAST_HASH, stdin="secret\n")
    before = path.read_text()
    status, text = run_failing("user", *(str(path) if each == "FILE" else each for each in arguments), stdin=stdin)
    assert status == 1 and output in text
    assert path.read_text() == before


def test_certificates_work_for_mutual_tls(tmp_path: Path, run: Run) -> None:
    certs = tmp_path / "certs"
    run("cert", str(certs), "--client", "alice")
    created = sorted(os.listdir(certs))
    assert created == [f"{name}.{kind}" for name in ("ca", "client-alice", "server") for kind in ("key", "pem")]
    modes = {name: stat.S_IMODE((certs / name).stat().st_mode) for name in created}
    assert WINDOWS or all(mode == (0o600 if name.endswith(".key") else 0o644) for name, mode in modes.items())
    file = {name: str(certs / name) for name in created}
    with jmsish.EmbeddedBroker() as broker:
        listener = broker.listen(
            certificate=file["server.pem"],
            key=file["server.key"],
            client_ca=file["ca.pem"],
            require_client_certificate=True,
        )
        options: dict[str, Any] = {
            "tls_ca": file["ca.pem"],
            "tls_certificate": file["client-alice.pem"],
            "tls_key": file["client-alice.key"],
        }
        for host in ("localhost", "127.0.0.1"):
            with jmsish.connect(f"amqps://{host}:{listener.port}", **options):
                assert broker.connections()[0].identity == "alice"
        authority = (certs / "ca.pem").read_text()
        run("cert", str(certs), "--host", "broker.example")
        assert (certs / "ca.pem").read_text() == authority
        with jmsish.connect(
            f"amqps://127.0.0.1:{listener.port}", **options, tls_server_name="broker.example"
        ):  # the broker reloads the certificate automatically
            pass
        with pytest.raises(jmsish.ConnectionLostError, match="mismatch"):
            jmsish.connect(f"amqps://127.0.0.1:{listener.port}", **options)


def test_server_certificate_cannot_authenticate_client(tmp_path: Path, run: Run) -> None:
    run("cert", str(tmp_path))
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(tmp_path / "ca.pem"))
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(tmp_path / "server.pem", tmp_path / "server.key")
    with jmsish.EmbeddedBroker() as broker:
        listener = broker.listen(ssl_context=context)
        options = {"tls_ca": str(tmp_path / "ca.pem"), "tls_certificate": str(tmp_path / "server.pem")}
        with pytest.raises(jmsish.JMSError):
            jmsish.connect(f"amqps://localhost:{listener.port}", **options, tls_key=str(tmp_path / "server.key"))


@pytest.mark.parametrize(
    "arguments",
    [
        ("--client", "a/b"), ("--client", ".x"), ("--host", "x" * 70), ("--host", "a..b"), ("--host", "broker:5671"),
        ("--host", "10.0.0.0/8"), ("--host", "a b"), ("--host", "''"), ("--days", "5000"),
        ("--days", "999999999999"),
    ],
)  # fmt: skip
def test_invalid_cert_arguments(tmp_path: Path, run_failing: RunFailing, arguments: tuple[str, str]) -> None:
    status, output = run_failing("cert", str(tmp_path), *arguments)
    assert status == 1 and arguments[1] in output


def test_certificate_cannot_outlive_ca(tmp_path: Path, run_failing: RunFailing) -> None:
    status, output = run_failing("cert", str(tmp_path), "--days", "5000")
    assert status == 1 and "ca.pem, which expires on 20" in output and "--days 3649" in output


def test_long_host_name(tmp_path: Path, run: Run) -> None:
    host = f"{'broker-' * 8}1.{'region-' * 3}1.example"
    assert len(host) > 64
    run("cert", str(tmp_path), "--host", host, "--host", "*.test.example")
    with jmsish.EmbeddedBroker() as broker:
        listener = broker.listen(certificate=str(tmp_path / "server.pem"), key=str(tmp_path / "server.key"))
        for name in (host, "any.test.example"):
            options: dict[str, Any] = {"tls_ca": str(tmp_path / "ca.pem"), "tls_server_name": name}
            jmsish.connect(f"amqps://127.0.0.1:{listener.port}", **options).close()


def test_tls_arguments(tmp_path: Path, run: Run, run_failing: RunFailing) -> None:
    """Invalid or unused TLS files are errors, and an encrypted key never causes a prompt."""
    run("cert", str(tmp_path), "--client", "alice")
    certs = {name: str(tmp_path / name) for name in os.listdir(tmp_path)}
    key = serialization.load_pem_private_key((tmp_path / "client-alice.key").read_bytes(), None)
    form, locked = serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(b"opens-it")
    (tmp_path / "locked.key").write_bytes(key.private_bytes(serialization.Encoding.PEM, form, locked))
    identity = ("--cert", certs["client-alice.pem"], "--key", str(tmp_path / "locked.key"))
    with jmsish.EmbeddedBroker() as broker:
        files = {"certificate": certs["server.pem"], "key": certs["server.key"], "client_ca": certs["ca.pem"]}
        secure = f"amqps://localhost:{broker.listen(**files, require_client_certificate=True).port}"
        send = ("send", secure, "q", "-m", "x", "--ca")
        for arguments, text in (
            ((*send, "none.pem"), "tls_ca='none.pem': No such file"),
            ((*send, ""), "tls_ca is empty"),
            ((*send, certs["ca.pem"], *identity), "set tls_key_password"),
            ((*send, certs["ca.pem"], *identity[2:]), "requires tls_certificate"),
            (("send", broker.listen().url, "q", "-m", "x", "--ca", certs["ca.pem"]), "tls_ca requires TLS"),
        ):
            status, output = run_failing(*arguments)
            assert status and text in output
        run(*send, certs["ca.pem"], *identity, "--option", "tls_key_password=opens-it")
        assert broker.queue("q").depth == 1
        # The positional KEY of `bind` must not be confused with --key.
        more = ("--ca", certs["ca.pem"], *identity, "--option", "tls_key_password=opens-it")
        run("bind", secure, "amq.topic", "q", *more)
        run("bind", secure, "amq.topic", "q", "eu.#", *more)
        assert sorted(binding.key for binding in broker.exchange("amq.topic").bindings()) == ["", "eu.#"]


def test_foreign_ca_is_not_overwritten(tmp_path: Path, run_failing: RunFailing) -> None:
    (tmp_path / "ca.pem").write_text("of somebody else")
    status, output = run_failing("cert", str(tmp_path))
    assert status == 1 and "ca.pem" in output and (tmp_path / "ca.pem").read_text() == "of somebody else"


def test_missing_cryptography_names_extra(
    tmp_path: Path, run_failing: RunFailing, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jmsish.cli.commands.cert.find_spec", lambda name: None)
    status, output = run_failing("cert", str(tmp_path))
    assert status == 1 and 'pip install "cryptography>=' in output


def test_insecure_public_listener_is_refused(run_failing: RunFailing) -> None:
    status, output = run_failing("broker", "--host", "0.0.0.0", "--port", "0")
    assert status == 1 and output.count("\n") == 1
    assert "no authentication" in output and "no TLS" in output and "--allow-insecure" in output


@pytest.mark.parametrize(
    ("arguments", "environment", "password"),
    [
        ((), None, "of-the-url"),
        ((), "", "of-the-url"),
        ((), "of-the-variable", "of-the-variable"),
        (("--password", "given"), "of-the-variable", "given"),
        (("--password", ""), "of-the-variable", ""),
    ],
)
def test_password_precedence(
    arguments: tuple[str, ...], environment: str | None, password: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The argument wins, then a non-empty environment variable, then the URL."""
    monkeypatch.delenv("JMSISH_PASSWORD", raising=False)
    if environment is not None:
        monkeypatch.setenv("JMSISH_PASSWORD", environment)
    url = "amqp://alice:of-the-url@localhost"
    parsed = build_parser().parse_args(["doctor", url, *arguments])
    assert parse_target(url, connection_options(parsed)).password == password


def test_passwd_does_not_restore_user_removed_at_its_prompt(
    tmp_path: Path, run: Run, run_failing: RunFailing, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "users.toml"
    run("user", "add", str(path), "alice", *FAST_HASH, stdin="secret\n")

    def remove_and_answer(*, twice: bool) -> str:
        run("user", "remove", str(path), "alice")
        return "other"

    monkeypatch.setattr("jmsish.cli.commands.user.ask_password", remove_and_answer)
    assert "has no user" in run_failing("user", "passwd", str(path), "alice", *FAST_HASH)[1]
    assert parse_users(path.read_text()) == {}
