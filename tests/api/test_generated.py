import subprocess
import sys
from pathlib import Path

import pytest


def test_generated_modules_are_current():
    pytest.importorskip("unasync")
    pytest.importorskip("ruff")
    subprocess.run([sys.executable, Path(__file__).parents[2] / "tools" / "generate_sync.py", "--check"], check=True)
