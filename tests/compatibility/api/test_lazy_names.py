"""The broker, the asyncio API and the test tools are imported on first use, but are as reachable as any other name."""

import modulefinder
from pathlib import Path

import pytest

import jmsish
from tests.support.programs import run_program

ROOT = Path(jmsish.__file__).parent
PICKLES = sorted(Path(__file__).with_name("pickles").glob("*.json"))
EXPORTING = ["jmsish", "jmsish.aio", "jmsish.app", "jmsish.sync"]
CLIENT_PACKAGES = [
    "_api", "aio", "app", "client", "client.vendors", "client.vendors.rabbitmq", "codec", "codec.message", "drivers",
    "drivers.client", "drivers.transports", "engine", "message", "options", "profiles", "sasl",
    "selector", "sync",
]  # fmt: skip


@pytest.mark.parametrize("name", EXPORTING)
def test_dir_and_star_import_have_every_export(name):
    run_program(f"""
        import {name} as package
        assert set(package.__all__) <= set(dir(package))
        from {name} import *
        assert set(package.__all__) <= set(globals())
    """)


def test_every_name_in_dir_exists_without_extras():
    run_program(f"""
        import inspect, sys
        sys.modules.update(dict.fromkeys("proton django sqlalchemy opentelemetry pydantic pytest wsproto".split()))
        import jmsish
        from operator import attrgetter
        for package in [jmsish, *attrgetter(*{CLIENT_PACKAGES})(jmsish)]:
            assert set(dir(package)) == dict(inspect.getmembers(package)).keys(), package
    """)


@pytest.mark.parametrize(
    "path",
    [
        "errors.JMSError", "types.Symbol", "events", "options.Proxy", "codec.frames", "drivers.frame_trace.begin",
        "app.policy.RetryPolicy", "sync.Worker", "aio.Worker", "broker.BrokerConfig", "freezing.Freeze",
        "embedded.Binding", "testing.Harness",
    ],
)  # fmt: skip
def test_submodule_is_an_attribute_of_the_top_package(path):
    run_program(f"import jmsish; assert jmsish.{path}")


def test_probing_for_other_names_loads_nothing():
    run_program("""
        import sys, jmsish
        before = set(sys.modules)
        for name in ("conect", "__wrapped__", "__main__", "pytest_plugins", "contrib", "sync.worker", ""):
            assert not hasattr(jmsish, name), name
        assert set(sys.modules) == before
    """)


@pytest.mark.parametrize("name", ["connect", "Worker", "EmbeddedBroker", "aio.JMSTemplate", "app.Listeners"])
def test_name_can_be_patched_before_its_first_use(name):
    run_program(f"""
        from unittest import mock
        import jmsish
        with mock.patch("jmsish.{name}", autospec=True) as replacement:
            assert jmsish.{name} is replacement
        assert jmsish.{name} is not replacement and jmsish.{name}.__module__.startswith("jmsish.")
    """)


@pytest.mark.parametrize("source", ["sync.connect", "sync.Connection", "app.sync.worker.Worker"])
def test_first_use_does_not_keep_a_patch_of_the_source(source):
    name = source.rpartition(".")[2]
    run_program(f"""
        from unittest import mock
        import jmsish
        with mock.patch("jmsish.{source}", autospec=True) as replacement:
            jmsish.{name}
        assert jmsish.{name} is jmsish.{source} is not replacement
    """)


@pytest.mark.parametrize("record", PICKLES, ids=lambda path: path.stem)
def test_stored_pickles_load_before_anything_else(record):
    run_program(f"""
        import base64, json, pathlib, pickle
        for data, _ in json.loads(pathlib.Path({str(record)!r}).read_text()).values():
            pickle.loads(base64.b64decode(data))
    """)


def test_bundlers_find_the_lazy_modules(tmp_path):
    """PyInstaller and cx_Freeze follow the import statements in the bytecode, as modulefinder does."""
    script = tmp_path / "application.py"
    script.write_text("import jmsish")
    finder = modulefinder.ModuleFinder([str(ROOT.parent)])
    finder.run_script(str(script))
    assert {"jmsish.aio", "jmsish.embedded", "jmsish.freezing", "jmsish.testing"} <= finder.modules.keys()
