"""Read the manual's pages and run their code."""

import os
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
PAGES = sorted(
    path.relative_to(ROOT).as_posix()
    for pattern in ("*.md", "docs/**/*.md", "examples/**/*.md", "tests/README.md")
    for path in ROOT.glob(pattern)
    if "_build" not in path.parts
)
PYTEST = ("-m", "pytest", "-q", "-p", "jmsish.pytest_plugin", "-p", "no:cacheprovider", "-c", os.devnull)

CHECK_WEB_GUIDE = """
import jmsish

def test_place_order(jms_broker, jms_template):
    place_order(jms_template, {"id": 7})
    assert jms_broker.queue("orders").depth == 1

def test_get_price(jms_url, jms_template):
    worker = jmsish.Worker(jms_url)

    @worker.listener("prices")
    def price(query: dict):
        return {"sku": query["sku"], "cents": 250}

    with worker:
        assert get_price(jms_template, "A") == {"sku": "A", "cents": 250}
"""
"""Tests to append to the functions of web-applications.md."""


def read(page):
    return (ROOT / page).read_text(encoding="utf-8")


def code_blocks(page, language):
    """Return a page's code blocks, except those that follow a "not run" comment."""
    blocks = re.findall(rf"^(<!-- not run: [^\n]+\n)?```{language}\n(.*?)^```$", read(page), re.MULTILINE | re.DOTALL)
    return [code for skipped, code in blocks if not skipped]


def hide_ids_and_times(text):
    """Return the lines of a command's output, without what differs in every run."""
    return re.sub(r"(?<=ID:)\S+|(?<=first sent )[\dT:-]+Z", "", text).splitlines()


def pages_with(language):
    return [page for page in PAGES if code_blocks(page, language)]


def run_python(*arguments, **options):
    """Run Python on this source tree and assert that it succeeds."""
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    environment.pop("PYTEST_ADDOPTS", None)  # tox sets options for plugins that a nested pytest does not load
    command = [sys.executable, *arguments]
    result = subprocess.run(command, capture_output=True, text=True, timeout=200, env=environment, **options)
    assert result.returncode == 0, result.stdout + result.stderr
    return result
