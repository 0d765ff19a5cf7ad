"""End-to-end runs of `jmsish demo`."""

from __future__ import annotations

import io
import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import jmsish
from jmsish.cli.demo import display
from jmsish.cli.demo.audit import OrderTracker
from jmsish.cli.demo.workflow import Queues
from jmsish.cli.main import main
from tests.support.relay import vacant_port

DATA = Path(__file__).resolve().parents[3] / "examples" / "data"
Demo = Callable[..., "tuple[dict[str, Any], str]"]


@pytest.fixture
def demo(capfd: pytest.CaptureFixture[str]) -> Demo:
    """Run the demo, which must succeed, and return its JSON result and full output."""

    def demo(*arguments: str) -> tuple[dict[str, Any], str]:
        status = main(["demo", *arguments])
        captured = capfd.readouterr()
        assert (status, captured.err) == (0, ""), captured
        return json.loads(captured.out.splitlines()[-1]), captured.out

    return demo


APIS = [[], ["--aio"]]
TRANSPORTS = [[], ["--tcp"]]


@pytest.mark.parametrize("api", APIS, ids=["sync", "aio"])
@pytest.mark.parametrize("transport", TRANSPORTS, ids=["vm", "tcp"])
def test_sample_orders(demo: Demo, api: list[str], transport: list[str]) -> None:
    totals, output = demo(*api, *transport)
    assert totals["sent"] == 300
    assert (totals["processed"], totals["dead_lettered"]) == (258, 42)
    assert (totals["lost"], totals["doubled"], totals["out_of_order"], totals["wrong_count"]) == (0, 0, 0, 0)
    assert totals["redelivered"] == 42 * 2 + 1
    assert (totals["consumers_closed"], totals["connections_cut"]) == (1, 1)
    assert "| lost" in output and "all orders accounted for" in output


@pytest.mark.parametrize("api", APIS, ids=["sync", "aio"])
def test_external_broker(demo: Demo, api: list[str]) -> None:
    with jmsish.EmbeddedBroker() as broker:
        url = broker.listen().url
        for _ in range(2):  # a second run starts clean
            totals, _ = demo("--url", url, "--limit", "100", *api)
            assert (totals["sent"], totals["processed"], totals["dead_lettered"]) == (100, 86, 14)
            assert totals["redelivered"] == 14 * 2 + 1


@pytest.mark.parametrize("arguments", [["--prefetch", "0"], ["--prefetch", "1"], ["--batch", "1"], ["--batch", "1000"]])
def test_prefetch_and_batch_sizes(demo: Demo, arguments: list[str]) -> None:
    assert demo("--limit", "60", *arguments)[0]["processed"] == 52


@pytest.mark.parametrize("every", ["0", "1", "2"])
@pytest.mark.parametrize("attempts", ["1", "2", "5"])
def test_failure_rates(demo: Demo, every: str, attempts: str) -> None:
    totals, _ = demo("--limit", "21", "--fail-every", every, "--max-attempts", attempts)
    assert totals["processed"] + totals["dead_lettered"] == totals["sent"] == 21


@pytest.mark.parametrize(("name", "count"), [("orders.csv", 300), ("orders.jsonl", 120), ("orders.txt", 60)])
def test_file_formats(demo: Demo, name: str, count: int) -> None:
    assert demo(str(DATA / name))[0]["sent"] == count


@pytest.mark.parametrize(
    ("text", "count"),
    [("one", 1), ("a\nb\n", 2), ("\n\n\n", 3), ("same\n" * 10, 10), ("x" * 3_000_000 + "\nshort\n", 2)],
    ids=["one line", "two lines", "blank lines", "all alike", "a long line"],
)
def test_unusual_files(demo: Demo, tmp_path: Path, text: str, count: int) -> None:
    (tmp_path / "orders").write_text(text, encoding="utf-8")
    totals, _ = demo(str(tmp_path / "orders"))
    assert totals["sent"] == totals["processed"] + totals["dead_lettered"] == count


def test_timeline_shows_rollback(demo: Demo) -> None:
    _, output = demo("--limit", "30", "--trace", "8", "--width", "120")
    assert "order 7 │" in output
    for words in ("sent", "prefetched, unread", "received", "rolled back, counted", "released, not counted"):
        assert words in output


def test_timeline_shows_connection_loss(demo: Demo) -> None:
    _, output = demo("--limit", "30", "--trace", "19-21")
    assert "order 20 │" in output and "order 18 │" not in output
    assert "! connection lost" in output.replace("\n", " ")


def test_trace_option_before_file(demo: Demo) -> None:
    totals, output = demo("--trace", str(DATA / "orders.txt"))
    assert totals["sent"] == 60 and "order 12" in output


def test_quiet_is_one_line(demo: Demo) -> None:
    assert demo("--quiet", "--limit", "10")[1].count("\n") == 1


def test_runs_from_any_directory(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "jmsish", "demo", "--limit", "20"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, env=environment())
    assert done.returncode == 0, done.stdout + done.stderr
    assert json.loads(done.stdout.splitlines()[-1])["lost"] == 0


def environment() -> dict[str, str]:
    """Return a minimal environment without UTF-8 in which jmsish is importable."""
    root = str(Path(jmsish.__file__).resolve().parents[1])
    return {"PYTHONPATH": root, "PATH": "/usr/bin:/bin", "LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}


@pytest.mark.parametrize("api", APIS, ids=["sync", "aio"])
def test_unreachable_broker_is_one_line_error(api: list[str]) -> None:
    with vacant_port() as port:
        command = [sys.executable, "-W", "error", "-m", "jmsish", "demo", "--url", f"amqp://127.0.0.1:{port}", *api]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, cwd=DATA.parents[1])
    assert done.returncode == 1
    assert done.stderr.startswith("jmsish: ") and done.stderr.count("\n") == 1 and f"127.0.0.1:{port}" in done.stderr


@pytest.mark.parametrize("api", APIS, ids=["sync", "aio"])
def test_lower_broker_limit_fails_audit(
    api: list[str], capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Orders that the broker dead-letters earlier than the demo expects count as lost."""
    names = Queues.named("demo-with-a-limit")
    monkeypatch.setattr(Queues, "named", lambda run: names)
    with jmsish.EmbeddedBroker() as broker:
        broker.declare_queue(names.orders, max_delivery_attempts=2, dead_letter="elsewhere")
        status = main(["demo", "--url", broker.listen().url, "--limit", "30", "--timeout", "1", *api])
    output = capfd.readouterr().out
    totals = json.loads(output.splitlines()[-1])
    assert status == 1 and not totals["holds"] and totals["lost"] == 4
    assert "--max-attempts" in output


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def draw_finished_bar() -> str:
    screen = Terminal()
    with display.show_progress(10, stream=screen) as update:
        update(OrderTracker(10, 3, processed=10, next_order=11))
    return screen.getvalue()


def test_progress_bar_on_terminal() -> None:
    pytest.importorskip("rich")
    assert "10/10" in draw_finished_bar().replace(" ", "")


def test_no_progress_bar_without_rich(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "rich", None)
    assert draw_finished_bar() == ""


def test_row_of_totals_is_sent_with_a_remark(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "orders.csv").write_text("order,item,quantity\nA1,lamp,2\nA2,desk,4\nTotal,,6\n", encoding="utf-8")
    assert main(["demo", str(tmp_path / "orders.csv")]) == 0
    captured = capfd.readouterr()
    assert "the last row looks like totals" in captured.err
    assert json.loads(captured.out.splitlines()[-1])["sent"] == 3
