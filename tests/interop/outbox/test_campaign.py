"""The short form of the kill campaign, and the relay's benchmark at a tiny size."""

import subprocess
import sys

import pytest

from tests.bench import relay
from tests.interop.outbox.campaign import DECK
from tests.interop.support import ROOT


def test_every_order_takes_effect_once(postgres):
    command = [sys.executable, "-m", "tests.interop.outbox.campaign", "--kills", str(len(DECK)), "bundled"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
    assert f"{len(DECK)} kills" in result.stdout


@pytest.mark.extended
def test_benchmark_reports_results(capsys):
    relay.main("-n 600 --repeat 1 --delays 1 --backlog 600".split())
    output = capsys.readouterr().out
    assert [text for text in ("ratio", "commit to delivery", "inbox handler", "part 10") if text not in output] == []
