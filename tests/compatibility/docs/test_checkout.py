"""A checkout has the same content on every platform, and its checks are documented."""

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


def test_contributing_names_every_tox_environment():
    config = ConfigParser(interpolation=None)
    config.read(ROOT / "tox.ini", encoding="utf-8")
    named = {section.removeprefix("testenv:") for section in config if section.startswith("testenv:")}
    mentioned = set(re.findall(r"tox -e ([\w-]+)", (ROOT / "CONTRIBUTING.md").read_text(encoding="utf-8")))
    assert mentioned == {*named, *config["tox"]["env_list"].split(", ")}


def test_ci_runs_the_required_python():
    version = (ROOT / ".python-version").read_text(encoding="utf-8").strip()
    assert f'requires-python = ">={version}"' in (ROOT / "pyproject.toml").read_text(encoding="utf-8")
    workflow = (ROOT / ".github/workflows/ci.yml").read_text(encoding="utf-8")
    assert workflow.count("python-version-file: .python-version") == workflow.count("actions/setup-python") > 0
