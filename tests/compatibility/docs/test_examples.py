"""Run each example in its own process."""

import os
import re
import subprocess
import sys

import pytest

import jmsish
from tests.support.docs.pages import ROOT, code_blocks, read, run_python

EXAMPLES = ROOT / "examples"
NAMES = sorted(path.name for path in EXAMPLES.glob("*.py"))
# tests/integration/proton runs the Proton example.
SCRIPTS = [name for name in NAMES if name != "proton_engine.py" and not name.startswith("test_")]
PROTON_TESTS = ("examples/test_proton_client.py", "examples/test_proton_transactions.py")
# With no other plugin and no -c, pytest finds its settings as it does for a user.
PLAIN_PYTEST = ("-m", "pytest", "-q", "-p", "jmsish.pytest_plugin", "-p", "no:cacheprovider")


def test_every_example_is_listed():
    assert SCRIPTS
    assert [name for name in NAMES if name not in read("examples/README.md")] == []


@pytest.mark.parametrize("script", SCRIPTS)
def test_example_in_memory(script):
    result = run_python("-W", "error", EXAMPLES / script)
    assert result.stdout and not result.stderr


@pytest.mark.parametrize("script", SCRIPTS)
def test_example_over_tcp(script):
    with jmsish.EmbeddedBroker(profile="rabbitmq" if script == "events.py" else None) as broker:
        result = run_python("-W", "error", EXAMPLES / script, broker.listen().url)
    assert result.stdout and not result.stderr


def test_pytest_examples():
    result = run_python(*PLAIN_PYTEST, "examples/test_with_fixtures.py", "examples/test_with_harness.py", cwd=ROOT)
    assert "10 passed" in result.stdout


def test_proton_examples():
    pytest.importorskip("proton", reason="needs the proton extra")
    assert "3 passed" in run_python(*PLAIN_PYTEST, *PROTON_TESTS, cwd=ROOT).stdout


@pytest.mark.parametrize(
    ("package", "arguments", "status"),
    [
        ("proton", ["examples/proton_engine.py"], 1),
        ("proton", [*PLAIN_PYTEST, *PROTON_TESTS], pytest.ExitCode.NO_TESTS_COLLECTED),
        ("opentelemetry", ["examples/tracing.py"], 1),
        ("sqlalchemy", ["examples/events.py"], 1),
        ("sqlalchemy", ["examples/applications/sqlalchemy_shop.py"], 1),
        ("django", ["examples/applications/django_shop/manage.py"], 1),
    ],
)
def test_example_without_its_extra_says_what_to_install(package, arguments, status, tmp_path, monkeypatch):
    (tmp_path / f"{package}.py").write_text("raise ModuleNotFoundError")
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}{os.pathsep}{ROOT}")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    result = subprocess.run([sys.executable, *arguments], cwd=ROOT, capture_output=True, text=True, timeout=200)
    assert "pip install" in result.stdout + result.stderr
    assert "Traceback" not in result.stderr
    assert result.returncode == status


def test_readme_command_runs_the_demo_on_proton():
    pytest.importorskip("proton", reason="needs the proton extra")
    [command] = re.findall(r"<!-- command: proton -->\n```bash\n(.+)\n```", read("README.md"))
    installation, arguments = command.split(" && .venv/bin/python ")
    assert "proton]" in installation
    assert "proton" in run_python(*arguments.split()).stdout


def test_variable_selects_proton_for_client_and_broker(monkeypatch):
    pytest.importorskip("proton", reason="needs the proton extra")
    monkeypatch.setenv("JMSISH_ENGINE", "proton")
    assert run_python("-c", code_blocks("README.md", "python")[0]).stdout == code_blocks("README.md", "text")[0]
    lines = run_python(EXAMPLES / "commit_and_rollback.py").stdout.splitlines()
    assert lines[:2] == ["broker engine: proton", "client engine: proton"]


def test_default_outcome_counts_the_delivery_on_the_bundled_broker():
    assert "returned m2, for delivery 2" in run_python(EXAMPLES / "settlement.py").stdout


def test_batch_example_dead_letters_only_the_bad_order():
    lines = run_python("-W", "error", EXAMPLES / "batches.py").stdout.splitlines()
    assert [line.partition(":")[0] for line in lines[:3]] == ["rolled back"] * 3
    assert lines[3:] == [
        "119 orders were invoiced, in order.",
        "Order 107 is a dead letter: DeadLetter: failed three times",
    ]
