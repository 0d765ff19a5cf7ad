"""Names that are imported on first use are as reachable as any others. Each program starts with nothing loaded."""

import ast
import modulefinder
from importlib import import_module
from pathlib import Path

import pytest

import jmsish
from tests.support.programs import run_program, run_unloaded

ROOT = Path(jmsish.__file__).parent
PICKLES = sorted(Path(__file__).with_name("pickles").glob("*.json"))
EXPORTING = ["jmsish", "jmsish.aio", "jmsish.app", "jmsish.sync"]
CLIENT_PACKAGES = [
    "_api", "aio", "app", "client", "client.vendors", "client.vendors.rabbitmq", "codec", "codec.message", "drivers",
    "drivers.client", "drivers.server", "drivers.transports", "engine", "message", "options", "profiles", "sasl",
    "selector", "sync",
]  # fmt: skip


def read_static_imports(package):
    """Return the module of each name that a package imports under ``if TYPE_CHECKING``."""
    tree = ast.parse(Path(package.__file__).read_text(encoding="utf-8"))
    [block] = [node for node in tree.body if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"]
    return {alias.name: statement.module for statement in block.body for alias in statement.names}


@pytest.mark.parametrize("name", EXPORTING)
def test_type_checkers_see_the_same_names(name):
    package = import_module(name)
    static = {export: module for export, module in read_static_imports(package).items() if module != name}
    assert static == {export: module for module, exports in package._EXPORTS.items() for export in exports}


@pytest.mark.slow
@pytest.mark.parametrize("name", EXPORTING)
def test_dir_and_star_import_have_every_export(name):
    run_unloaded(f"""
        import {name} as package
        assert set(package.__all__) <= set(dir(package))
        from {name} import *
        assert set(package.__all__) <= set(globals())
    """)


@pytest.mark.slow
def test_every_name_in_dir_exists_without_extras():
    run_program(f"""
        import inspect, sys
        sys.modules.update(dict.fromkeys("proton django sqlalchemy opentelemetry pydantic pytest wsproto".split()))
        import jmsish
        from operator import attrgetter
        for package in [jmsish, *attrgetter(*{CLIENT_PACKAGES})(jmsish)]:
            assert dict(inspect.getmembers(package)).keys() == set(dir(package)), package
    """)


@pytest.mark.slow
@pytest.mark.parametrize("name", CLIENT_PACKAGES)
def test_package_can_be_imported_first_and_has_its_submodules(name):
    modules = [path.stem for path in ROOT.joinpath(*name.split(".")).glob("[a-z]*.py")]
    run_program(f"""
        import jmsish.{name} as package
        for module in {modules}:
            assert module in dir(package) and getattr(package, module), module
    """)


@pytest.mark.slow
def test_submodules_are_attributes_of_the_top_package():
    run_unloaded("""
        import jmsish
        jmsish.codec.frames, jmsish.errors.JMSError, jmsish.types.Symbol, jmsish.events, jmsish.options.Proxy
        jmsish.app.policy.RetryPolicy, jmsish.sync.worker.Worker, jmsish.broker.BrokerConfig, jmsish.freezing.Freeze
    """)


def test_probing_for_other_names_loads_nothing():
    run_unloaded("""
        import sys, jmsish
        before = set(sys.modules)
        for name in ("conect", "__wrapped__", "__main__", "pytest_plugins", "contrib", "sync.worker", ""):
            assert not hasattr(jmsish, name), name
        assert set(sys.modules) == before
    """)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["connect", "Worker", "EmbeddedBroker", "aio.JMSTemplate", "app.Listeners"])
def test_name_can_be_patched_before_its_first_use(name):
    run_unloaded(f"""
        from unittest import mock
        import jmsish
        with mock.patch("jmsish.{name}", autospec=True) as replacement:
            assert jmsish.{name} is replacement
        assert jmsish.{name} is not replacement and jmsish.{name}.__module__.startswith("jmsish.")
    """)


@pytest.mark.slow
@pytest.mark.parametrize("source", ["sync.connect", "sync.Connection", "sync.worker.Worker"])
def test_first_use_does_not_keep_a_patch_of_the_source(source):
    name = source.rpartition(".")[2]
    run_unloaded(f"""
        from unittest import mock
        import jmsish
        with mock.patch("jmsish.{source}", autospec=True) as replacement:
            jmsish.{name}
        assert jmsish.{name} is jmsish.{source} is not replacement
    """)


@pytest.mark.slow
@pytest.mark.parametrize("record", PICKLES, ids=lambda path: path.stem)
def test_stored_pickles_load_before_anything_else(record):
    run_program(f"""
        import base64, json, pathlib, pickle
        for data, _ in json.loads(pathlib.Path({str(record)!r}).read_text()).values():
            pickle.loads(base64.b64decode(data))
    """)


@pytest.mark.slow
def test_bundlers_find_the_lazy_modules(tmp_path):
    """PyInstaller and cx_Freeze follow the import statements in the bytecode, as modulefinder does."""
    script = tmp_path / "application.py"
    script.write_text("import jmsish")
    finder = modulefinder.ModuleFinder([str(ROOT.parent)])
    finder.run_script(str(script))
    needed = {module for name in EXPORTING for module in import_module(name)._EXPORTS}
    assert {*needed, "jmsish.aio", "jmsish.testing", "jmsish.freezing"} <= finder.modules.keys()
