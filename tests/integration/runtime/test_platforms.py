"""The library under uvloop, gevent and eventlet, and without the names that Windows lacks."""

import ssl
import subprocess
import sys
import textwrap
from importlib.util import find_spec

import pytest
import trustme

import jmsish
from jmsish.drivers import files
from tests.support.platforms import PythonProcess
from tests.support.portable_scenarios import round_trip, transactions
from tests.support.programs import run_program

SCENARIOS = """
    import sys
    from tests.support import portable_scenarios
    portable_scenarios.run_all(*sys.argv[1:])
"""

PATCHES = {
    "gevent": "import gevent.monkey; gevent.monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
}

# The standard library picks its POSIX code by platform name, so it is imported before the names disappear.
HIDE_POSIX = """
    import asyncio, concurrent.futures.thread, os, select, selectors, signal, socket, subprocess, sys, tempfile
    selectors.DefaultSelector = selectors.SelectSelector
    sys.modules.update(dict.fromkeys(["fcntl", "resource", "termios", "pwd", "grp"]))
    for module, names in {
        select: "poll epoll kqueue POLLIN POLLOUT",
        socket: "MSG_DONTWAIT MSG_NOSIGNAL SO_REUSEPORT",
        os: "fork register_at_fork fchmod fchown chown getuid geteuid getegid O_NONBLOCK O_NOFOLLOW O_DIRECTORY",
        signal: "SIGHUP SIGPIPE SIGALRM SIGKILL SIGUSR1 pthread_kill setitimer",
    }.items():
        for name in names.split():
            vars(module).pop(name, None)
"""


@pytest.fixture
def tls(broker, tmp_path):
    """Return the URL of a TLS listener and the CA file for it."""
    ca, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert("127.0.0.1").configure_cert(context)
    ca.cert_pem.write_to_path(tmp_path / "ca.pem")
    return broker.listen(ssl_context=context).url, str(tmp_path / "ca.pem")


def test_uvloop(broker, tls):
    uvloop = pytest.importorskip("uvloop")
    uvloop.run(round_trip(broker.listen().url))
    uvloop.run(round_trip(tls[0], tls_ca=tls[1]))


@pytest.mark.parametrize("library", PATCHES)
@pytest.mark.parametrize("preload", ["", "import jmsish"], ids=["patch-first", "import-first"])
def test_green_threads(library, preload, tls):
    if find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    assert "Traceback" not in run_program(preload, PATCHES[library], SCENARIOS, args=tls).stderr


@pytest.mark.parametrize("library", PATCHES)
def test_close_from_a_signal_handler_under_green_threads(library, broker):
    if find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    program = """
        import jmsish, signal, sys
        with jmsish.connect(sys.argv[1]) as connection:
            consumer = connection.create_session().create_consumer(jmsish.Queue("work"))
            signal.signal(signal.SIGALRM, lambda *_: consumer.close())
            signal.setitimer(signal.ITIMER_REAL, 0.3)
            assert list(consumer) == []
    """
    assert "Traceback" not in run_program(PATCHES[library], program, args=[broker.listen().url]).stderr


def test_client_and_broker_without_posix(tls):
    with_asyncio = "asyncio.run(portable_scenarios.round_trip(sys.argv[1], tls_ca=sys.argv[2]))"
    assert (
        "Traceback"
        not in run_program(HIDE_POSIX, SCENARIOS, with_asyncio, "import jmsish.pytest_plugin", args=tls).stderr
    )


def test_command_line_without_posix(broker, tmp_path):
    commands = """
        import io
        from jmsish.cli.main import main
        url, users = sys.argv[1:]
        assert main(["user", "add", users, "alice"]) == 0
        sys.stdin = io.TextIOWrapper(io.BytesIO(b"hello"))
        assert main(["send", url, "work"]) == 0
        assert main(["receive", url, "work", "--count", "1"]) == 0
    """
    users = tmp_path / "users.toml"
    result = run_program(HIDE_POSIX, commands, args=(broker.listen().url, users), stdin="a long password\n")
    assert "hello" in result.stdout and "alice" in users.read_text()
    assert list(tmp_path.iterdir()) == [users]


def test_lock_file_excludes_a_second_writer(monkeypatch, tmp_path):
    monkeypatch.setitem(sys.modules, "fcntl", None)
    path = str(tmp_path / "users.toml")
    with files.lock_for_update(path):
        monkeypatch.setattr(files, "LOCK_TIMEOUT", 0.05)
        with pytest.raises(TimeoutError, match=r"users\.toml\.lock"), files.lock_for_update(path):
            pass
    assert list(tmp_path.iterdir()) == []


def test_socket_limit_rejects_only_the_new_connection(broker, monkeypatch):
    monkeypatch.setattr("jmsish.embedded.server.listener.MAX_SOCKETS", 2)
    url = broker.listen().url
    with jmsish.connect(url) as connection:
        with pytest.raises(jmsish.ConnectionLostError):
            jmsish.connect(url)
        transactions(connection)


def test_broker_command_without_posix():
    source = textwrap.dedent(HIDE_POSIX) + "from jmsish.cli.main import main; sys.exit(main(['broker', '--port', '0']))"
    with PythonProcess(["-c", source], stdout=subprocess.PIPE, text=True) as process:
        try:
            with jmsish.connect(process.stdout.readline().split()[-1]) as connection:
                transactions(connection)
        finally:
            process.terminate()
        assert process.wait(30) == 0
