"""Files and standard input as other programs write them."""

import io
import os
import re
import socket
import sys
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

import jmsish
from jmsish.cli.main import main
from tests.support.cli.commands import bodies
from tests.support.relay import DOWN, Relay


@pytest.mark.parametrize("source", ["file", "stdin"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_windows_text_is_decoded(broker, tmp_path, monkeypatch, encoding, source):
    data = "one\r\n€5 O’Brien\r\n".encode(encoding)
    (tmp_path / "in").write_bytes(data)
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=io.BytesIO(data)))
    assert main(["send", broker.url, "q", str(tmp_path / "in") if source == "file" else "-"]) == 0
    assert bodies(broker, "q") == ["one", "€5 O’Brien"]


@pytest.mark.parametrize("command", ["send URL q", "send URL q --file - --text", "demo -"])
def test_legacy_encoding_is_not_guessed(broker, run_failing, command):
    status, error = run_failing(*command.replace("URL", broker.url).split(), stdin="city\nŁódź\n".encode("cp1250"))
    assert status == 1
    assert "line 2 is not valid UTF-8; save the file as UTF-8, or name its encoding with --encoding" in error
    assert not any(queue.depth for queue in broker.queues())


# The invalid line comes after the first piece that is read.
EXPORT = ["x" * 20_000] * 4 + ["before", "Malmö", "after"]


@pytest.mark.parametrize("options", [(), ("--batch", "2")])
@pytest.mark.parametrize("source", ["file", "stdin"])
def test_advice_about_the_encoding_repeats_no_line_of_a_file(broker, tmp_path, monkeypatch, capfd, source, options):
    path = tmp_path / "export.txt"
    path.write_text("\n".join(EXPORT), "cp1252")
    command = ["send", broker.url, "q", str(path) if source == "file" else "-", *options]
    for encoding, status in [((), 1), (("--encoding", "cp1252"), 0)]:
        with path.open(encoding="ascii") as redirected:
            monkeypatch.setattr(sys, "stdin", redirected)
            assert main([*command, *encoding]) == status
    assert "line 6 is not valid UTF-8" in capfd.readouterr().err
    assert bodies(broker, "q") == EXPORT


def test_file_with_an_overlong_line_is_not_sent(broker, run_failing, tmp_path):
    (tmp_path / "in").write_text("short\nmuch too long")
    assert "line 2" in run_failing("send", broker.url, "q", str(tmp_path / "in"), "--max-line-length", "5")[1]
    assert bodies(broker, "q") == []


def test_redirected_file_is_sent_from_where_another_program_has_stopped(broker, tmp_path, monkeypatch):
    (tmp_path / "in").write_bytes(b"header\na\nb\n")
    with (tmp_path / "in").open(encoding="ascii") as redirected:
        os.read(redirected.fileno(), len("header\n"))
        monkeypatch.setattr(sys, "stdin", redirected)
        assert main(["send", broker.url, "q"]) == 0
    assert bodies(broker, "q") == ["a", "b"]


class PipeThatClaimsToSeek(io.BufferedReader):
    """Behaves like a pipe on Windows, where a seek succeeds and does nothing."""

    def seekable(self):
        return True

    def seek(self, *position):
        return 0

    tell = seek


@pytest.fixture
def pipe_in(monkeypatch):
    """A function that makes standard input a pipe with the given contents."""

    def pipe_in(data, reader_class=io.BufferedReader):
        read_end, write_end = os.pipe()
        os.write(write_end, data)
        os.close(write_end)
        monkeypatch.setattr(
            sys, "stdin", SimpleNamespace(buffer=stack.enter_context(reader_class(io.FileIO(read_end))))
        )

    with ExitStack() as stack:
        yield pipe_in


@pytest.mark.parametrize("invalid", [b"Malm\xf6", b"a\0b"])
def test_pipe_is_sent_up_to_the_line_that_the_error_names(broker, pipe_in, capfd, invalid):
    pipe_in(b"one\ntwo\n" + invalid + b"\nfour\n")
    assert main(["send", broker.url, "q"]) == 1
    assert re.search("line 3 .* the first 2 messages were already sent", capfd.readouterr().err)
    assert bodies(broker, "q") == ["one", "two"]


@pytest.mark.parametrize("reader_class", [io.BufferedReader, PipeThatClaimsToSeek])
@pytest.mark.parametrize("count", [1, 2])
def test_pipe_is_sent_as_often_as_asked(broker, pipe_in, reader_class, count):
    pipe_in(b"a\nb\n", reader_class)
    assert main(["send", broker.url, "q", "--count", str(count)]) == 0
    assert bodies(broker, "q") == ["a", "b"] * count


@pytest.mark.parametrize("family", ["utf-16", "utf-32"])
def test_advice_for_a_file_without_a_mark_leads_to_its_encoding(broker, run, run_failing, tmp_path, family):
    (tmp_path / "in").write_text("one\ntwo\n", f"{family}-le")
    command = ["send", broker.url, "q", str(tmp_path / "in"), "--encoding"]
    assert f"give {family}-le or {family}-be as --encoding" in run_failing(*command, family)[1]
    run(*command, f"{family}-le")
    assert bodies(broker, "q") == ["one", "two"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize(("options", "expected"), [((), ['"a"', '"b"']), (("--json",), ["a", "b"])])
def test_joined_files_leave_no_mark_in_a_body(broker, run, tmp_path, encoding, options, expected):
    (tmp_path / "in").write_bytes(b"".join(text.encode(encoding) for text in ('"a"\r\n', "", '"b"\r\n', "")))
    run("send", broker.url, "q", str(tmp_path / "in"), *options)
    assert bodies(broker, "q") == expected


def test_zero_width_space_stays_within_a_line_or_a_whole_file(broker, run):
    run("send", broker.url, "q", stdin="a\ufeffb")
    run("send", broker.url, "q", "--file", "-", "--text", stdin="a\n\ufeffb")
    assert bodies(broker, "q") == ["a\ufeffb", "a\n\ufeffb"]


def test_encoding_option_before_file(broker, run, run_failing, tmp_path):
    (tmp_path / "in").write_text('"Привет"', "cp1251")
    run("send", broker.url, "q", "--json", "--encoding", "cp1251", str(tmp_path / "in"))
    assert bodies(broker, "q") == ["Привет"]
    assert run_failing("send", broker.url, "q", "--encoding", "base64")[0] == 2


def test_overlong_line_states_limit(broker, run_failing):
    status, error = run_failing("send", broker.url, "q", "--max-line-length", "10", stdin=b"x" * 11)
    assert status == 1 and "line 1" in error and "10 characters" in error


def test_file_is_read_in_pieces(broker, run, monkeypatch):
    data, sizes = bytes(range(256)) * 16384, []

    class Recorder(io.BytesIO):
        def read(self, size=-1):
            chunk = super().read(size)
            sizes.append(len(chunk))
            return chunk

    monkeypatch.setattr("jmsish.cli.commands.send.open_input", lambda path: Recorder(data))
    run("send", broker.url, "q", "--file", "big")
    assert bodies(broker, "q") == [data] and max(sizes) <= len(data) // 4


def test_empty_input_is_reported(broker, run_failing):
    assert run_failing("demo", "-") == (1, "jmsish: no orders in standard input\n")
    status, warning = run_failing("send", broker.url, "q")
    assert status == 0 and "empty" in warning


def test_config_encodings(run, run_failing, tmp_path):
    path = tmp_path / "broker.toml"
    path.write_text("# café\n[queues.orders]\n", "utf-16")
    assert ": valid" in run("broker", "--config", str(path), "--check")
    assert ": valid" in run("broker", "--check", "--config", str(path))
    with jmsish.EmbeddedBroker(config=path) as broker:
        assert broker.queue("orders").depth == 0
    path.write_text("# café\n[queues.orders]\n", "cp1252")
    status, error = run_failing("broker", "--check", str(path))
    assert status == 1 and "line 1" in error and "UTF-8" in error


@pytest.mark.parametrize("bad", ["{", '{"body": "\\ud800"}', '{"body": "x", "headers": {"priority": 12}}'])
@pytest.mark.parametrize(("options", "sent"), [((), 3), (("--batch", "2"), 2), (("--transacted",), 0)])
def test_error_names_the_line_and_the_messages_already_sent(broker, run_failing, bad, options, sent):
    lines = '{"body": "a"}\n' * 3 + bad + '\n{"body": "z"}'
    status, error = run_failing("send", broker.url, "q", "--envelope", *options, stdin=lines.encode())
    assert status == 1 and "line 4" in error
    assert bodies(broker, "q") == ["a"] * sent
    assert f"first {sent} messages were already sent" in error if sent else "already sent" not in error
    assert "may have arrived" not in error


class AnswerDropper(Relay):
    """Passes the message "third" on to the broker, and ends the connection in place of the answer."""

    is_armed = False

    def relay(self, source, sink, direction):
        while (data := source.recv(65536)) and not (direction == DOWN and self.is_armed):
            self.is_armed = self.is_armed or b"third" in data
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)


@pytest.mark.parametrize("options", [(), ("--header", "delivery-mode=non-persistent")])
def test_error_says_that_an_unconfirmed_line_may_have_arrived(broker, run_failing, options):
    with closing(AnswerDropper(("127.0.0.1", broker.listen().port))) as relay:
        _, error = run_failing("send", relay.url, "q", *options, stdin=b"first\nsecond\nthird\nfourth\n")
    assert "line 3" in error
    assert "this message may have arrived; the first 2 messages were already sent" in error
    assert bodies(broker, "q") == ["first", "second", "third"]


def test_message_argument_keeps_its_final_newline(broker, run):
    run("send", broker.url, "q", "-m", "a\n")
    assert bodies(broker, "q") == ["a\n"]


def test_envelope_headers_are_read_in_any_spelling_or_refused(broker, run, run_failing):
    run(
        "send",
        broker.url,
        "q",
        "--envelope",
        stdin='{"body": "x", "headers": {"JMSCorrelationID": "c", "priority": 7.0}}',
    )
    status, error = run_failing("send", broker.url, "q", "--envelope", stdin=b'{"body": "x", "headers": {"ttl": 5}}')
    assert status == 1 and "'ttl'" in error
    assert [(item.jms_correlation_id, item.jms_priority) for item in broker.queue("q").messages()] == [("c", 7)]


@pytest.mark.parametrize("source", [(), ("--file", "-")])
def test_content_type_header(broker, run, source):
    run("send", broker.url, "q", "--header", "content-type=application/json", *source, stdin='{"a": 1}')
    assert [(item.content_type, item.json()) for item in broker.queue("q").messages()] == [
        ("application/json", {"a": 1})
    ]


@pytest.mark.parametrize(
    ("command", "name"),
    [("demo", "a.jsonl"), ("demo", "a.txt"), ("send URL q --json", "a.jsonl"), ("rebind URL amq.topic", "a.json"),
     ("broker --check", "a.toml"), ("user list", "a.toml")],
)  # fmt: skip
def test_deep_nesting_is_refused(broker, run_failing, tmp_path, command, name):
    nested = "[" * 200_000 + "]" * 200_000
    (tmp_path / name).write_text(f"a = {nested}" if name.endswith(".toml") else f'{{"a": {nested}}}')
    status, error = run_failing(*command.replace("URL", broker.url).split(), str(tmp_path / name))
    assert status == 1 and "nested" in error


def test_connection_string_with_a_signature(run):
    with jmsish.EmbeddedBroker(profile="servicebus") as broker:
        broker.declare_queue("q")
        endpoint = broker.listen().url.replace("amqp://", "Endpoint=sb://")
        signature = "SharedAccessSignature sr=q&sig=abc&se=4102444800&skn=a"
        run("send", f"{endpoint};SharedAccessSignature={signature};UseDevelopmentEmulator=true", "q", "-m", "x")
        assert bodies(broker, "q") == ["x"]


@pytest.mark.parametrize(
    ("flags", "sent", "report"),
    [([], 5, "jmsish: sent 2 empty line(s) as messages\n"), (["--json"], 2, "")],
)
def test_send_reports_empty_lines(broker, tmp_path, capfd, flags, sent, report) -> None:
    path = tmp_path / "lines.txt"
    path.write_bytes(b'"a"\n\n \n\r\n"b"\n')
    assert main(["send", broker.url, "orders", str(path), *flags]) == 0
    assert (broker.queue("orders").depth, capfd.readouterr().err) == (sent, report)


@pytest.mark.skipif(sys.platform == "win32", reason="needs a non-blocking pipe")
def test_pause_in_non_blocking_input_is_not_its_end(broker, monkeypatch):
    read_end, write_end = os.pipe()
    os.set_blocking(read_end, False)

    class SlowPipe(io.FileIO):
        def readinto(self, buffer):
            # The rest arrives only for a reader that would wait for it.
            if os.get_blocking(read_end) and not writer.closed:
                writer.write(b"o\n")
                writer.close()
            return super().readinto(buffer)

    with io.BufferedReader(SlowPipe(read_end)) as reader, open(write_end, "wb", buffering=0) as writer:
        writer.write(b"one\ntw")
        monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=reader))
        assert main(["send", broker.url, "q"]) == 0
        assert not os.get_blocking(read_end)
    assert bodies(broker, "q") == ["one", "two"]


class Endless(io.RawIOBase):
    """A pipe whose one line has no end."""

    count = 0

    def readable(self):
        return True

    def readinto(self, buffer):
        self.count += 1
        assert self.count < 100, "the command keeps reading"
        buffer[:] = b"a" * len(buffer)
        return len(buffer)


@pytest.mark.parametrize(
    "command",
    ["send URL q --envelope", "send URL q --file - --text", "send URL q --count 2", "demo -", "rebind URL amq.topic -",
     "user add USERS alice"],
)  # fmt: skip
def test_endless_input_is_refused(broker, monkeypatch, capfd, tmp_path, command):
    monkeypatch.setattr("jmsish._util.textio.MAX_FILE_BYTES", 1000)
    monkeypatch.setattr("jmsish.cli.commands.send.MAX_FILE_BYTES", 1000)
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BufferedReader(Endless())))
    words = [{"URL": broker.url, "USERS": str(tmp_path / "users.toml")}.get(word, word) for word in command.split()]
    assert main(words) == 1
    assert re.search(r"than .*(1000|65536) (bytes|characters)", capfd.readouterr().err)


@pytest.mark.parametrize("command", ["broker --check", "broker --config", "user list"])
def test_oversized_settings_are_refused(run_failing, monkeypatch, tmp_path, command):
    monkeypatch.setattr("jmsish._util.textio.MAX_FILE_BYTES", 1000)
    (tmp_path / "settings.toml").write_text("=" * 1001)
    assert "limit of 1000 bytes" in run_failing(*command.split(), str(tmp_path / "settings.toml"))[1]
