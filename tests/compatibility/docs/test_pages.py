"""Check the code, commands, configuration and links on every page."""

import importlib.util
import re
import shlex

import pytest

import jmsish
from jmsish.cli.main import build_parser, main
from jmsish.testing import Harness
from tests.support.docs.pages import PAGES, PYTEST, ROOT, code_blocks, hide_ids_and_times, pages_with, read, run_python

TUTORIAL = "docs/tutorial/worker.md"
TESTING_TUTORIAL = "docs/tutorial/testing.md"  # tests/integration/testing follows it, through its failing tests
# These need web servers or worker processes. tests/integration/app and test_recipes.py run the three guides.
APPLICATION_GUIDES = (TUTORIAL, "docs/how-to/worker.md", "docs/how-to/web-applications.md", "docs/how-to/recipes.md")
QUEUE_GUIDE = "docs/how-to/queue-operations.md"  # tests/support/scenarios runs its recipes, on five brokers
SECURITY_GUIDE = "docs/how-to/security.md"
RUN_ELSEWHERE = (*APPLICATION_GUIDES, TESTING_TUTORIAL, QUEUE_GUIDE, SECURITY_GUIDE)


def import_worker(path):
    # Unlike runpy, this gives the module a spec, without which Python 3.15 warns as it formats a traceback.
    spec = importlib.util.spec_from_file_location("billing", path)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module.worker


def jmsish_commands(page):
    lines = re.findall(r"^\$ jmsish (.*)", "".join(code_blocks(page, "console")), re.MULTILINE)
    return [shlex.split(line, comments=True) for line in lines]


@pytest.mark.parametrize("page", [page for page in pages_with("python") if page not in RUN_ELSEWHERE])
def test_python_blocks_run(page, tmp_path):
    source = "\n".join(code_blocks(page, "python"))
    if "import proton" in source:
        pytest.importorskip("proton", reason="needs the proton extra")
    (tmp_path / "page.py").write_text(source, encoding="utf-8")
    runner = (*PYTEST, "--rootdir=.") if "\ndef test_" in source else ()
    result = run_python("-W", "error", *runner, "page.py", cwd=tmp_path)
    assert "Traceback" not in result.stderr
    if outputs := re.findall(r"<!-- output -->\n```text\n(.*?)```", read(page), re.DOTALL):
        assert result.stdout == "".join(outputs)


def test_python_blocks_run_against_the_secured_bundled_broker(tmp_path):
    page = "docs/bundled-broker/security.md"
    for arguments in jmsish_commands(page):
        run_python("-m", "jmsish", *arguments, cwd=tmp_path, input="secret\n")
    [config] = code_blocks(page, "toml")
    (tmp_path / "broker.toml").write_text(config.replace("0.0.0.0", "127.0.0.1").replace("5671", "0"), encoding="utf-8")
    with jmsish.EmbeddedBroker(config=tmp_path / "broker.toml") as broker:
        source = "\n".join([f"url = {broker.listeners[0].url!r}", *code_blocks(SECURITY_GUIDE, "python")])
        assert not run_python("-W", "error", "-c", source, cwd=tmp_path).stderr


def test_worker_tutorial(tmp_path, monkeypatch, capsys, caplog):
    """Follow the tutorial, and compare what it shows with what its commands and its worker print."""
    billing, _ = code_blocks(TUTORIAL, "python")
    before, after = read(TUTORIAL).split("## Fix the code")

    def follow(text, source, dead_letters):
        (tmp_path / "billing.py").write_text(source, encoding="utf-8")
        with import_worker(tmp_path / "billing.py"):
            for command, output in re.findall(r"^\$ jmsish (\w+ amqp:.*)\n([^$`]*)", text, re.MULTILINE):
                if command.startswith("browse"):
                    dead.wait_for_depth(1, timeout=60)
                assert main(shlex.split(command.replace("amqp://localhost", broker.url))) == 0
                printed = capsys.readouterr()
                assert hide_ids_and_times(printed.err + printed.out) == hide_ids_and_times(output)
        assert dead.depth == dead_letters

    caplog.set_level("INFO", "jmsish.app")
    with jmsish.EmbeddedBroker() as broker:
        monkeypatch.setenv("JMSISH_URL", broker.url)
        dead = broker.declare_queue("orders.dead")
        follow(before, billing, dead_letters=1)
        follow(after, billing.replace("18000}", '18000, "sofa": 90000}'), dead_letters=0)

    logged = hide_ids_and_times(
        "\n".join(f"{each.levelname} {each.name}: {each.getMessage()}" for each in caplog.records)
    )
    shown = hide_ids_and_times("\n".join(re.findall(r"^[A-Z]+ jmsish\.app: .*", before, re.MULTILINE)))
    assert logged[: len(shown)] == shown


def test_worker_tutorial_waits_out_an_outage_and_still_dead_letters_a_bad_order(tmp_path, monkeypatch):
    billing, pausing_listener = code_blocks(TUTORIAL, "python")
    monkeypatch.chdir(tmp_path)
    (tmp_path / "billing.py").write_text(billing.partition("@worker")[0] + pausing_listener, encoding="utf-8")
    (tmp_path / "outage").touch()
    with Harness() as harness:
        harness.start(import_worker("billing.py"))
        harness.send("orders", json={"id": 9, "item": "lamp"})
        harness.send("orders", json={"id": 10, "item": "piano"})
        harness.advance(60, raise_errors=False)
        assert harness.sent("invoices") == []
        (tmp_path / "outage").unlink()
        harness.advance(10, raise_errors=False)
        assert [invoice.json()["order"] for invoice in harness.sent("invoices")] == [9]
        assert [order.json()["id"] for order in harness.sent("orders.dead")] == [10]


@pytest.mark.parametrize("page", [page for page in PAGES if jmsish_commands(page)])
def test_commands_parse(page):
    for arguments in jmsish_commands(page):
        assert callable(build_parser().parse_args(arguments).run)


@pytest.mark.parametrize("page", pages_with("toml"))
def test_configurations_are_valid(page, tmp_path):
    path = tmp_path / "broker.toml"
    (tmp_path / "users.toml").touch(0o600)
    for block in code_blocks(page, "toml"):
        path.write_text(block, encoding="utf-8")
        jmsish.EmbeddedBroker(config=path)  # Raises ConfigurationError if it is invalid. It is never started.


@pytest.mark.parametrize("page", PAGES)
def test_linked_files_exist(page):
    links = [link for link in re.findall(r"\]\(([^)#]+)[^)]*\)", read(page)) if "://" not in link]
    assert [link for link in links if not ((ROOT / page).parent / link).exists()] == []


@pytest.mark.parametrize("page", PAGES)
def test_linked_headings_exist(page):
    """Sphinx checks the manual's own links, but not those of the README and the other files outside docs."""
    for path, anchor in re.findall(r"\]\(([^):#]*)#([^)]+)\)", read(page)):
        headings = re.findall(r"^#+ (.*)", read((ROOT / page).parent / path if path else page), re.MULTILINE)
        assert anchor in [re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings]


@pytest.mark.parametrize("name", ["run", "test"])
def test_readme_command_is_one_line(name):
    assert len(re.findall(rf"<!-- command: {name} -->\n```bash\n.+\n```", read("README.md"))) == 1
