import subprocess
import sys
from pathlib import Path

import pytest


def test_generated_modules_are_current():
    pytest.importorskip("unasync")
    pytest.importorskip("ruff")
    command = [sys.executable, "-m", "tests.support.generate_sync", "--check"]
    subprocess.run(command, cwd=Path(__file__).parents[2], check=True)
