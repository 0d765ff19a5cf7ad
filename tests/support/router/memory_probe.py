"""Run the router memory measurement in a subprocess."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
LIMIT = 1 << 20
BOUND = 8 << 20
"""Allows for two 512 KiB windows, socket buffers and interpreter overhead."""


def measure_growth(transport: str, limit: int, size: int) -> tuple[int, int, str, str, int]:
    """Return memory growth, bytes sent, the outcome, whether the connection closed, and bytes received."""
    command = (sys.executable, "-m", "tests.support.router.memory", transport, str(limit), str(size))
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, capture_output=True, text=True, timeout=900, env=environment, cwd=ROOT)
    assert done.returncode == 0, done.stderr
    growth, sent, outcome, closed, arrived = done.stdout.split()
    return int(growth), int(sent), outcome, closed, int(arrived)
