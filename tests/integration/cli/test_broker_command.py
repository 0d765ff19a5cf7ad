"""`jmsish broker` run as a subprocess."""

from __future__ import annotations

import queue
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import jmsish
from tests.support.platforms import TERMINATE, PythonProcess

Start = Callable[..., "subprocess.Popen[str]"]


@pytest.fixture
def start() -> Iterator[Start]:
    processes: list[subprocess.Popen[str]] = []

    def start(*arguments: str) -> subprocess.Popen[str]:
        process = PythonProcess(
            ["-m", "jmsish", *arguments], stdout=subprocess.PIPE, stderr=subprocess.PIPE, encoding="utf-8"
        )
        processes.append(process)
        return process

    yield start
    for process in processes:
        with process:
            process.kill()


def read_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline()


@pytest.mark.parametrize("number", [signal.SIGINT, TERMINATE], ids=lambda number: number.name)
def test_serves_until_signalled(start: Start, number: int) -> None:
    process = start("broker", "--host", "127.0.0.1", "--port", "0")
    line = read_line(process)
    assert line.startswith("listening on amqp://127.0.0.1:")
    with jmsish.connect(line.split()[-1]) as connection, connection.create_session() as session:
        destination = session.create_queue("q")
        session.create_producer(destination).send("hello")
        message = session.create_consumer(destination).receive(timeout=30)
        assert message is not None and message.body == "hello"
        process.send_signal(number)
        assert process.wait(30) == 0
    output, error = process.communicate()
    assert output == "" and "memory only" in error and error.count("\n") == 1


def test_send_and_receive_subprocesses(start: Start, tmp_path: Path) -> None:
    url = read_line(start("broker", "--port", "0")).split()[-1]
    (tmp_path / "lines").write_text("a\nb\n", encoding="utf-8")
    assert start("send", url, "q", str(tmp_path / "lines")).wait(30) == 0
    receiver = start("receive", url, "q", "-n", "2", "--timeout", "5")
    assert receiver.communicate(timeout=30) == ("a\nb\n", "")
    assert receiver.returncode == 0


def test_receive_flushes_each_message(start: Start) -> None:
    url = read_line(start("broker", "--port", "0")).split()[-1]
    reader = start("receive", url, "q")
    with jmsish.connect(url) as connection, connection.create_session() as session:
        producer = session.create_producer(session.create_queue("q"))
        for word in ("one", "two"):
            producer.send(word)
            assert read_line(reader) == word + "\n"
    reader.send_signal(signal.SIGINT)
    assert reader.wait(30) == 130


def test_unwritten_message_survives_broken_pipe(start: Start) -> None:
    """As in `jmsish receive ... | head -1`."""
    url = read_line(start("broker", "--port", "0")).split()[-1]
    with jmsish.connect(url) as connection, connection.create_session() as session:
        queue = session.create_queue("q")
        producer = session.create_producer(queue)
        reader = start("receive", url, "q")
        producer.send("one")
        assert read_line(reader) == "one\n"
        assert reader.stdout is not None and reader.stderr is not None
        reader.stdout.close()
        producer.send("two")
        assert reader.wait(30) == 141
        assert reader.stderr.read() == ""
        message = session.create_consumer(queue).receive(timeout=30)
        assert message is not None and message.body == "two"


def test_config_sets_limits_and_listeners(start: Start, tmp_path: Path) -> None:
    config = tmp_path / "broker.toml"
    config.write_text(
        '[queues.orders]\nmax_delivery_attempts = 1\ndead_letter = "dead"\n'
        '[[listeners]]\nhost = "127.0.0.1"\nport = 0\n[[listeners]]\nport = 0\n'
    )
    process = start("broker", "--config", str(config))
    urls = [read_line(process).split()[-1] for _ in range(2)]
    assert len(set(urls)) == 2
    with jmsish.connect(urls[1]) as connection, connection.create_session(transacted=True) as session:
        session.create_producer(session.create_queue("orders")).send("bad")
        session.commit()
        assert session.create_consumer(session.create_queue("orders")).receive(timeout=30) is not None
        session.rollback()
        assert session.create_consumer(session.create_queue("dead")).receive(timeout=30) is not None
        session.commit()


def test_router_prints_listener_roles(start: Start, tmp_path: Path) -> None:
    interior = '[router]\nid = "INT.A"\nmode = "interior"\n'
    listeners = "".join(f'[[listeners]]\nport = 0\nrole = "{role}"\n' for role in ("normal", "edge", "inter-router"))
    (tmp_path / "interior.toml").write_text(interior + listeners)
    process = start("broker", "--config", str(tmp_path / "interior.toml"))
    output = [read_line(process).split() for _ in range(3)]
    assert [line[:2] + line[3:] for line in output] == [
        ["listening", "on"], ["listening", "on", "for", "edge"], ["listening", "on", "for", "inter-router"],
    ]  # fmt: skip
    edge = f'[router]\nid = "EA1"\nmode = "edge"\n[[connectors]]\nurl = "{output[1][2]}"\nrole = "edge"\n'
    (tmp_path / "edge.toml").write_text(edge)
    url = read_line(start("broker", "--port", "0", "--config", str(tmp_path / "edge.toml"))).split()[-1]
    with jmsish.connect(url) as near, jmsish.connect(output[0][2], send_timeout=30) as far:
        one, other = near.create_session(), far.create_session()
        received: queue.SimpleQueue[jmsish.Message] = queue.SimpleQueue()
        one.create_consumer(one.create_queue("orders")).listener = received.put
        producer = other.create_producer(other.create_queue("orders"))
        producer.send("hello")
        assert received.get(timeout=30).body == "hello"
    tree = start("topology", url).communicate(timeout=30)[0]
    assert tree == "EA1 (edge)\n└─ INT.A (interior)\n"


@pytest.mark.parametrize(
    ("text", "words"),
    [("[queues.orders]\nmax_delivery_attemps = 1\n", "max_delivery_attempts"), ("not toml", "broker.toml")],
)
def test_invalid_config_is_one_line_error(start: Start, tmp_path: Path, text: str, words: str) -> None:
    (tmp_path / "broker.toml").write_text(text)
    process = start("broker", "--port", "0", "--config", str(tmp_path / "broker.toml"))
    output, error = process.communicate(timeout=30)
    assert (process.returncode, output) == (1, "")
    assert error.startswith("jmsish: ") and error.count("\n") == 1 and words in error


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        ("--key server.key", "--key requires --cert"),
        ("--client-ca ca.pem", "--client-ca requires --cert"),
        ("--require-client-cert", "--require-client-cert requires --cert"),
        ("--cert server.pem --require-client-cert", "--require-client-cert requires --client-ca"),
    ],
)
def test_incomplete_tls_flags_name_the_missing_flag(start: Start, flags: str, words: str) -> None:
    process = start("broker", "--port", "0", *flags.split())
    output, error = process.communicate(timeout=30)
    assert (process.returncode, output) == (2, "")
    assert error.count("\n") == 1 and words in error


def test_port_in_use_is_one_line_error(start: Start) -> None:
    port = read_line(start("broker", "--port", "0")).rpartition(":")[2].strip()
    process = start("broker", "--port", port)
    output, error = process.communicate(timeout=30)
    assert (process.returncode, output) == (1, "")
    assert error.startswith("jmsish: ") and error.count("\n") == 1 and port in error


def test_websocket_port(start: Start) -> None:
    process = start("broker", "--port", "0", "--ws-port", "0")
    urls = [read_line(process).split()[-1] for _ in range(2)]
    assert [url.partition(":")[0] for url in urls] == ["amqp", "amqpws"]
    with jmsish.connect(urls[1]) as connection, connection.create_session() as session:
        session.create_producer(session.create_queue("orders")).send("one")


def test_unused_tls_flags_are_reported(start: Start, tmp_path: Path) -> None:
    config = tmp_path / "broker.toml"
    config.write_text("[[listeners]]\nport = 0\n")
    process = start("broker", "--config", str(config), "--cert", "server.pem")
    assert process.stderr is not None
    assert "the TLS flags have no effect" in process.stderr.readline()
