"""Type checkers report common mistakes in application code, and accept correct code."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

SAMPLE = Path(__file__).with_name("typing_sample.py")
EXAMPLE = SAMPLE.parents[3] / "examples" / "events.py"


@pytest.mark.parametrize("command", [["mypy"], ["pyright", "--pythonpath", sys.executable]], ids=["mypy", "pyright"])
def test_only_marked_lines_are_reported(command):
    pytest.importorskip(command[0])
    arguments = [sys.executable, "-m", *command, SAMPLE, EXAMPLE]
    environment = os.environ | {"PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"}  # disables its online version check
    result = subprocess.run(arguments, cwd=SAMPLE.parents[3], env=environment, capture_output=True, text=True)
    reported = {int(line) for line in re.findall(r"typing_sample\.py:(\d+)\S*[ -]+error", result.stdout)}
    marked = {number for number, line in enumerate(SAMPLE.read_text().splitlines(), 1) if line.endswith("# error")}
    assert reported == marked, result.stdout + result.stderr
    assert not re.search(r"events\.py:\d+", result.stdout), result.stdout
