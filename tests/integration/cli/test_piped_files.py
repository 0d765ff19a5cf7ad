"""Every file argument may be a pipe, which can be read only once."""

import os
import signal
import subprocess
import sys
import threading
from contextlib import ExitStack, contextmanager

import pytest

import jmsish
from jmsish.cli.main import main
from jmsish.drivers.piped_files import read_file
from tests.support.cli.commands import bodies
from tests.support.platforms import WINDOWS, PythonProcess

pytestmark = pytest.mark.skipif(WINDOWS, reason="Windows has no /dev/fd")

USERS = '[alice]\npassword = "secret"\n'
ALICE = {"username": "alice", "password": "secret"}


@pytest.fixture(params=["descriptor", pytest.param("stdin", marks=pytest.mark.extended)])
def pipe(request):
    """Return a function that puts a text into a pipe, and returns its path."""
    with ExitStack() as stack:

        def pipe(text):
            reader, writer = os.pipe()
            stack.callback(os.close, reader)
            with open(writer, "w") as stream:
                stream.write(text)
            if request.param == "descriptor":
                os.set_inheritable(reader, True)
                return f"/dev/fd/{reader}"
            original = os.dup(0)
            stack.callback(os.close, original)
            stack.callback(os.dup2, original, 0)
            os.dup2(reader, 0)
            return "/dev/stdin"

        yield pipe


@pytest.fixture(scope="module")
def pem(tmp_path_factory):
    """A directory with the files ca, cert, key and both, which serve a broker and a client alike."""
    authority = pytest.importorskip("trustme").CA()
    leaf = authority.issue_cert("127.0.0.1", common_name="alice")
    directory = tmp_path_factory.mktemp("pem")
    authority.cert_pem.write_to_path(directory / "ca")
    leaf.cert_chain_pems[0].write_to_path(directory / "cert")
    leaf.private_key_pem.write_to_path(directory / "key")
    leaf.private_key_and_cert_chain_pem.write_to_path(directory / "both")
    return directory


@pytest.fixture(params=["ca", "cert", "key", "both"])
def tls_files(request, pem, pipe):
    """The paths of the CA, the certificate and the key, one of which is a pipe."""
    paths = {name: str(pem / name) for name in ("ca", "cert", "key")}
    piped = pipe((pem / request.param).read_text())
    return paths | ({"cert": piped, "key": None} if request.param == "both" else {request.param: piped})


@contextmanager
def running_broker(*arguments, cwd):
    command = ["-m", "jmsish", "broker", "--port", "0", *arguments]
    with PythonProcess(command, stdout=subprocess.PIPE, text=True, close_fds=False, cwd=cwd) as process:
        try:
            yield process, process.stdout.readline().split()[-1]
        finally:
            process.kill()


def test_broker_has_the_users_and_the_store_of_its_configuration(pipe, tmp_path):
    config = '[users.alice]\npassword = "secret"\n[store]\ndirectory = "data"'
    with running_broker("--config", pipe(config), cwd=tmp_path) as (process, url):
        process.send_signal(signal.SIGHUP)
        with pytest.raises(jmsish.JMSSecurityError):
            jmsish.connect(url)
        jmsish.connect(url, **ALICE).close()
    assert (tmp_path / "data").is_dir()


def test_broker_warns_of_an_empty_pipe(pipe, broker, capfd):
    # The port is taken, which ends the command.
    main(["broker", "--config", pipe(""), f"--port={broker.listen().port}"])
    assert "held no settings" in capfd.readouterr().err


def test_check_resolves_paths_against_the_current_directory(pipe, run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "users.toml").write_text(USERS)
    output = run("broker", "--check", pipe('[authentication]\nusers_file = "users.toml"'), "--as", "bob")
    assert "no such user in 'users.toml'" in output


def test_users_outlast_a_reload_and_a_restart(pipe):
    with jmsish.EmbeddedBroker(config={"authentication": {"users_file": pipe(USERS)}}) as broker:
        url = broker.listen().url
        for step in (broker.reload, broker.restart):
            step()
            with jmsish.connect(url, **ALICE) as connection:
                assert not connection.is_closed


def test_brokers_certificates_serve_two_listeners_a_reload_and_a_restart(broker, tls_files, pem, run):
    settings = {"certificate": tls_files["cert"], "key": tls_files["key"], "client_ca": tls_files["ca"]}
    urls = [broker.listen(**settings, require_client_certificate=True).url for _ in range(2)]
    broker.reload()
    broker.restart()
    for url in urls:
        run("send", url, "q", "-m", "a", f"--ca={pem / 'ca'}", f"--cert={pem / 'both'}")
    assert bodies(broker, "q") == ["a", "a"]


def test_clients_certificates_serve_several_connections(broker, tls_files, pem, run):
    listener = broker.listen(certificate=str(pem / "both"), client_ca=str(pem / "ca"), require_client_certificate=True)
    flags = [f"--{name}={path}" for name, path in tls_files.items() if path]
    assert "profile jmsish" in run("doctor", listener.url, "--no-trials", *flags)


def test_named_pipe_keeps_its_contents_without_a_writer(tmp_path):
    os.mkfifo(path := tmp_path / "fifo")
    writer = threading.Thread(target=path.write_text, args=["old"])
    writer.start()
    assert [read_file(str(path)) for _ in range(2)] == [b"old", b"old"]
    writer.join()
    # A pipe holds data only while it is open.
    with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK)):
        path.write_text("new")
        assert read_file(str(path)) == b"new"


@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize(("flags", "body"), [([], "a"), (["--file"], b"a"), (["--text", "--file"], "a")])
def test_send(broker, pipe, run, flags, body, count):
    run("send", broker.url, "q", *flags, pipe("a"), f"--count={count}")
    assert bodies(broker, "q") == [body] * count


def test_receive_keeps_the_message_rather_than_overwrite_a_pipe(broker, pipe, run, run_failing):
    run("send", broker.url, "q", "-m", "a")
    assert "exists" in run_failing("receive", broker.url, "q", "-n", "1", "--file", pipe(""))[1]
    assert bodies(broker, "q") == ["a"]


@pytest.mark.parametrize("verb", ["rebind", "freeze"])
def test_binding_changes(broker, pipe, run, verb):
    broker.declare_queue("q")
    path = pipe('{"add": [["q", "k"]]}')
    arguments = [path] if verb == "rebind" else ["--rebind", path, "--", sys.executable, "-c", ""]
    run(verb, broker.url, "amq.direct", *arguments)
    assert [binding.queue for binding in broker.exchange("amq.direct").bindings()] == ["q"]


def test_demo(pipe, run):
    assert '"processed": 2' in run("demo", pipe("a\nb\n"), "--quiet")


def test_user_list(pipe, run):
    assert run("user", "list", pipe(USERS)).startswith("alice")


def test_user_verify(pipe, run, run_failing):
    if (path := pipe(USERS)) == "/dev/stdin":
        assert "comes from standard input" in run_failing("user", "verify", path, "alice")[1]
    else:
        assert run("user", "verify", path, "alice", stdin="secret") == "the password is correct\n"


@pytest.mark.parametrize("verb", ["add", "passwd", "remove"])
def test_users_in_a_pipe_cannot_be_changed(pipe, run_failing, verb):
    assert "is a pipe" in run_failing("user", verb, pipe(USERS), "alice", stdin=b"secret")[1]


def test_oversized_pipe_is_refused(broker, pipe, run_failing, monkeypatch):
    monkeypatch.setattr("jmsish._util.textio.MAX_FILE_BYTES", 1000)
    url = broker.listen().url.replace("amqp:", "amqps:")
    error = run_failing("send", url, "q", "-m", "a", "--ca", pipe("a" * 1001))[1]
    assert "limit of 1000 bytes" in error
