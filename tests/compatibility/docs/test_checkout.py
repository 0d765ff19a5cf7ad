"""A checkout has the same content on every platform, and its tox environments are labelled."""

import re
import shutil
import subprocess
from configparser import ConfigParser
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]


@pytest.mark.skipif(not (ROOT / ".git").exists() or not shutil.which("git"), reason="needs git and its repository")
def test_repository_has_no_symbolic_link():
    """Git for Windows would check it out as a text file that holds the target."""
    command = ["git", "-c", f"safe.directory={ROOT.as_posix()}", "ls-files", "--stage"]
    entries = subprocess.run(command, cwd=ROOT, capture_output=True, encoding="utf-8", check=True).stdout.splitlines()
    assert entries
    assert [entry for entry in entries if entry.startswith("120000")] == []


def test_example_orders_are_the_demo_sample():
    sample = (ROOT / "jmsish/cli/demo/data/orders.csv").read_bytes()
    assert (ROOT / "examples/data/orders.csv").read_bytes() == sample


def test_every_tox_environment_has_one_label():
    config = ConfigParser(interpolation=None)
    config.read(ROOT / "tox.ini", encoding="utf-8")
    named = [section.removeprefix("testenv:") for section in config if section.startswith("testenv:")]
    labelled = re.findall(r"[=,] ([\w-]+)", config["tox"]["labels"])
    assert sorted(labelled) == sorted({*named, *config["tox"]["env_list"].split(", ")})


@pytest.mark.skipif(not (ROOT / ".github").exists(), reason="needs a checkout")
def test_workflow_covers_the_oldest_and_newest_advertised_python():
    advertised = re.findall(r"Python :: (3\.\d+)", (ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    oldest, newest = advertised[0], advertised[-1]
    assert f"for version in {oldest} {newest}; do" in (ROOT / ".ci/run").read_text(encoding="utf-8")
    # The full run samples only the interpreters that are installed.
    workflow = (ROOT / ".github/workflows/ci.yml").read_text(encoding="utf-8")
    assert re.search(rf"python-version: \|\s+{oldest}\s+{newest}\n", workflow)
