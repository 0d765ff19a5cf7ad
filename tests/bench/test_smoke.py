"""Runs each benchmark at a tiny size. No timing is checked."""

import json
import subprocess
import sys

import pytest

pytest.importorskip("resource", reason="the benchmarks need a POSIX system")
pytest.importorskip("proton", reason="the benchmarks compare with Proton: install the `peers` extra")

from tests.bench import programs, rates  # noqa: E402
from tests.bench.__main__ import main  # noqa: E402

SYNC_SEND = "rates -n 20 --repeat 1 --only sync_send --clients jmsish --at tcp"
ROUTERS = "routers -n 50 --routers 1 --repeat 1 --megabytes 1 --seconds 0.2 --rounds 1 --transports vm"
CASES = {
    "rates": ("rates -n 10 --repeat 1", *(workload.title for workload in rates.WORKLOADS.values())),
    "delay": (f"{SYNC_SEND} --delay 1 --baseline .", "synchronous send", "baseline"),
    "profile": (f"{SYNC_SEND} --profile --profile-broker", "Profile: jmsish", "Profile: broker", "tottime"),
    "counts": (f"{SYNC_SEND} --profile counts --baseline .", "Profile: baseline", "bytecodes", " send"),
    "commit-calls": ("commit-calls --sessions 2 -n 2 --repeat 1", "Calls for each transaction"),
    "batches": ("batches --at bundled --batch 10 --seconds 0.01 --repeat 1", "10 for each commit", "asyncio"),
    "short-calls": ("short-calls --only close second-consumer -n 1 --repeat 1 --baseline .", "Ratio of times"),
    "large-send": ("large-send --at tcp -n 2 --repeat 1", "page faults"),
    "depth": ("depth -n 50 --rounds 1", "queued message"),
    "transactions": ("transactions -n 50 --rounds 1", "open transaction"),
    "exchanges": ("exchanges -n 50 --repeat 1 --swaps 2 --max-bindings 1000", "routes per second"),
    "soak": ("soak -n 4 --between 1", "none lost"),
    "routers": (ROUTERS, "peak buffering", "stalled mid-message"),
    "harness": ("harness --repeat 1", "idle month, relay"),
    "startup": ("startup --repeat 1", "import jmsish"),
    "broker": ("broker -n 50 --repeat 1 --profile", "Profile: message in"),
}


@pytest.mark.parametrize("name", CASES)
def test_benchmark_reports_results(name, tmp_path, capsys, monkeypatch):
    command, *expected = CASES[name]
    path = tmp_path / "results.json"
    monkeypatch.chdir(programs.ROOT)
    main([*command.split(), "--json", str(path)])
    output = capsys.readouterr().out
    assert [text for text in expected if text not in output] == []
    assert json.loads(path.read_text())


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_forwarding_benchmark_measures_both_batch_sizes(capsys):
    main("forwarding --at bundled --delays 1 --seconds 0.05 --repeat 1 --samples 2".split())
    output = capsys.readouterr().out
    assert '`Worker`, `batch_size="auto"`' in output
    assert "`Worker`, `batch_size=1`" in output
    assert "lone message" in output


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_concurrency_benchmark_measures_rates_and_waits(capsys):
    main("concurrency --at bundled --only wait mixed --concurrency 4 --seconds 0.1 --repeat 1".split())
    output = capsys.readouterr().out
    assert "`aio.Worker`, `concurrency=4`" in output
    assert "99th percentile" in output


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_concurrency_benchmark_measures_shared_commits(capsys):
    main("concurrency --at bundled --only shared --concurrency 4 --seconds 0.1 --repeat 1".split())
    output = capsys.readouterr().out
    assert '`Worker`, `concurrency=4`, `batch_size="shared"`, an observer' in output and "p99 ms" in output


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_load_benchmark_runs_all_phases():
    """It lowers its own priority, so it needs a separate process."""
    arguments = "-m tests.bench load --idle 5 --busy 5 --cycles 10 --seconds 0.05".split()
    assert "idle again" in subprocess.check_output([sys.executable, *arguments], text=True, cwd=programs.ROOT)


@pytest.mark.parametrize(
    ("runs", "is_steady"),
    [
        pytest.param([(100, 0), (200, 0), (400, 0), (410, 0), (390, 0), (400, 0)], True, id="rate-levels-off"),
        pytest.param([(100, 0.5)] * 5 + [(100, 0)] * 3, True, id="jit-finishes"),
        pytest.param([(2**number, 0) for number in range(10)], False, id="time-runs-out"),
    ],
)
def test_warm_up_continues_until_steady(runs, is_steady):
    series = rates.Series(None, rates.WORKLOADS["sync_send"], 10)
    series.run = ({"seconds": 1, "rate": rate, "jit_share": jit} for rate, jit in runs).__next__
    series.warm_up(run_seconds=1, max_seconds=10)
    assert (len(series.warm_up_runs), series.is_steady) == (len(runs), is_steady)
