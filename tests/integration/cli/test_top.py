"""`jmsish top`."""

import io
import os
import subprocess
import sys

import pytest

import jmsish
from jmsish.cli.main import build_parser, main
from jmsish.cli.top import command
from jmsish.cli.top.keyboard import _poll_for_key
from jmsish.cli.top.readings import Reading, busiest_queues

console = pytest.importorskip("rich.console")
view = pytest.importorskip("jmsish.cli.top.view")

BROKER = {
    "queues": 3, "messages": 1, "connections": 2, "memory_used": 900 << 20, "memory_limit": 1 << 30,
    "store_bytes": 5 << 30, "store_syncs": 10, "store_sync_seconds": 1.0, "store_write_failures": 0,
}  # fmt: skip


def reading(time, broker=BROKER, **queues):
    zeros = dict.fromkeys(("depth", "delayed", "consumer_count", "oldest_age", "enqueued", "dequeued"), 0)
    return Reading(time, broker, {name: zeros | values for name, values in queues.items()})


def draw(screen, width=80, height=None):
    output = io.StringIO()
    console.Console(file=output, width=width).print(screen, height=height, crop=False)
    return output.getvalue().splitlines()


def test_snapshot_when_output_is_not_a_terminal(run, tmp_path):
    with jmsish.EmbeddedBroker(store=tmp_path, config={"limits": {"max_memory": 1 << 20}}) as broker:
        broker.declare_queue("idle")
        run("send", broker.url, "orders", "-m", "a", "--count", "3")
        lines = run("top", broker.url, "--interval", "0.1", "-n", "1").splitlines()
    assert lines[0].endswith("2 queues, 3 messages, 1 connection")
    assert lines[2].split() == ["QUEUE", "DEPTH", "DELAYED", "IN/s", "OUT/s", "CONSUMERS", "OLDEST"]
    assert lines[3].split()[:6] == ["orders", "3", "0", "0", "0", "0"]
    assert lines[4] == "and 1 more"
    assert lines[-2].endswith("of 1.0 MiB")
    assert lines[-1].startswith("Disk") and "iB" in lines[-1]


def test_snapshot_is_utf8_whatever_the_locale(monkeypatch):
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(io.BytesIO(), "cp1252"))
    with jmsish.EmbeddedBroker() as broker:
        broker.declare_queue("Grüße日本")
        assert main(["top", broker.url, "--interval", "0.1"]) == 0
    assert "Grüße日本".encode() in sys.stdout.buffer.getvalue()


@pytest.mark.parametrize(("keys", "quits"), [(["a", "b", None, "Q"], True), (["a"], False)])
def test_polling_for_the_quit_key_skips_other_keys(keys, quits):
    typed = iter(keys)
    assert _poll_for_key(lambda: next(typed, None), 30 if quits else 0) is quits


def test_queues_are_ordered_by_traffic_and_then_depth():
    before = reading(10, busy={"enqueued": 5}, recreated={"enqueued": 900}, gone={})
    after = reading(12, idle={}, deep={"depth": 9}, recreated={"enqueued": 2}, busy={"enqueued": 25, "dequeued": 8})
    rows = [(row.name, row.in_rate, row.out_rate) for row in busiest_queues(after, before)]
    assert rows == [("busy", 10, 4), ("recreated", 1, 0), ("deep", 0, 0), ("idle", 0, 0)]


def test_extreme_values_fit_80_columns_and_names_stay_text():
    huge = {"depth": 999_999, "delayed": 10**9, "consumer_count": 10**4, "oldest_age": 4e7, "enqueued": 999_999_999}
    queues = {"[bold]x\x1b[2J\n:smile:": huge, "order" * 50 + ".dead": huge, "注文" * 30: huge}
    later = BROKER | {"store_syncs": 20, "store_sync_seconds": 1.025}
    lines = draw(view.Screen("host:5672", None, reading(1, later, **queues), reading(0), "x" * 200))
    assert max(map(pytest.importorskip("rich.cells").cell_len, lines)) == 80
    assert lines[3].split() == [r"[bold]x\u001b[2J\u000a:smile:", "999,999", "1.0G", "1.0G", "0", "10,000", "462d23h"]
    assert lines[4].split()[0].endswith("order.dead")
    assert lines[-2:] == [
        "Memory  [||||||||||||||||||  ] 88%  900.0 MiB of 1.0 GiB", "Disk    5.0 GiB, 2.5 ms per sync",
    ]  # fmt: skip


def test_footer_stays_visible_with_many_queues():
    lines = draw(view.Screen("host", None, reading(1, **{f"q{n}": {} for n in range(100)})), height=24)
    assert len(lines) == 24
    assert (lines[-5], lines[-1]) == ("and 84 more", "Press q to quit.")


def test_watch_survives_a_restart(broker):
    arguments = build_parser(["top"]).parse_args(["top", broker.listen().url])
    broker.declare_queue("before")
    screens = command.watch(arguments, wait=lambda seconds: False)
    assert list(next(screens).current.queues) == ["before"]
    broker.restart()
    broker.declare_queue("after")
    stale, fresh = next(screens), next(screens)
    screens.close()
    assert stale.problem.startswith("Reconnecting: ")
    assert (list(fresh.current.queues), fresh.previous, fresh.problem) == (["after"], None, None)


def test_errors_at_the_start_end_the_command(run_failing, monkeypatch):
    assert run_failing("top", "vm://nowhere")[0] == 1
    assert run_failing("top", "vm://nowhere", "--interval", "0")[0] == 2
    with jmsish.EmbeddedBroker(config={"router": {"id": "A", "mode": "interior"}}) as router:
        assert "a router has no queues" in run_failing("top", router.url)[1]
    monkeypatch.setitem(sys.modules, "rich", None)
    assert 'pip install "rich' in run_failing("top", "vm://nowhere")[1]


@pytest.mark.parametrize("how", ["key", "signal"])
def test_terminal_is_restored(broker, how):
    termios = pytest.importorskip("termios")
    broker.declare_queue("orders")
    ours, theirs = os.openpty()
    with open(ours, "r+b", buffering=0) as keyboard, open(theirs, "r+b", buffering=0) as terminal:
        settings, environment = termios.tcgetattr(terminal), {**os.environ, "TERM": "xterm"}
        arguments = [sys.executable, "-m", "jmsish", "top", broker.listen().url]
        with subprocess.Popen(arguments, stdin=terminal, stdout=terminal, stderr=terminal, env=environment) as top:
            try:
                output = b""
                while b"Press q" not in output:
                    output += keyboard.read(4096)
                keyboard.write(b"q") if how == "key" else top.terminate()
                while b"\x1b[?1049l" not in output:  # leaves the alternate screen
                    output += keyboard.read(4096)
                assert top.wait(60) == 0
            finally:
                top.kill()
        assert b"orders" in output
        assert termios.tcgetattr(terminal) == settings
