"""Decides when to load the client before its first use.

A first use can come at a bad time: under a test's mock, which the new modules would keep, or in a finalizer, where
nothing can be imported. So a program's own ``import jmsish`` loads the client. pytest and the ``jmsish`` command import
the package whether or not they need it, and load nothing by that.
"""

from __future__ import annotations

import sys
from importlib.machinery import ModuleSpec
from traceback import walk_stack
from types import ModuleType

from jmsish._lazy import find_imported

_root = sys.modules["jmsish"]

_BROKER_NAMES = {"Binding", "EmbeddedBroker"}
_APP_NAMES = {
    "DependencyDown", "JMSTemplate", "ListenerContext", "Listeners", "TemplateTransaction", "Worker", "WorkerHealth",
}  # fmt: skip
_PRELOADED_MODULES = ("jmsish.sync.connection", "jmsish.sync.template", "jmsish.sync.worker")

# The functions of importlib and runpy that import a module's package first, and their argument that names the module.
_IMPORTERS = {"_find_and_load": "name", "_get_module_details": "mod_name"}


def preload() -> None:
    """Load the client and bind its names. Where tests may run, add the template and the worker."""
    may_run_tests = "unittest" in sys.modules or "pytest" in sys.modules
    later = _BROKER_NAMES if may_run_tests else _BROKER_NAMES | _APP_NAMES
    for name in _root.__all__:
        if name not in later:
            setattr(_root, name, getattr(_root, name))


def is_importing_submodule() -> bool:
    """Return whether the package is being imported only on the way to one of its modules."""
    return any(
        str(frame.f_locals.get(_IMPORTERS[frame.f_code.co_name])).startswith("jmsish.")
        for frame, _ in walk_stack(sys._getframe())
        if frame.f_code.co_name in _IMPORTERS
    )


def is_imported_by_application() -> bool:
    """Return whether a module other than ours has run ``import jmsish``, under any name."""
    read_namespace = vars(ModuleType)["__dict__"].__get__  # vars() would make another library's lazy module load
    return any(
        id(_root) in map(id, list(read_namespace(module).values()))
        for name, module in sys.modules.copy().items()
        if issubclass(type(module), ModuleType) and str(name).partition(".")[0] != "jmsish"
    )


class ModuleRestorer:
    """An import hook that puts our modules back if ``mock.patch.dict(sys.modules)`` has removed them.

    Such a patch removes what was first imported inside it. Under pytest, the package itself is older and keeps the
    removed modules, so importing them again would create a second ``Queue``, ``JMSError`` and registry of brokers.
    """

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if not name.startswith("jmsish.") or sys.modules.get("jmsish") is not _root:
            return None
        if not any(find_imported(each) and each not in sys.modules for each in _PRELOADED_MODULES):
            return None
        removed = _list_removed(_root)
        if name in removed:  # Python would run it again if it appeared now, so leave that to `exec_module`
            return ModuleSpec(name, self)  # type: ignore[arg-type]
        sys.modules.update(removed)
        return None

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        del sys.modules[module.__name__]  # the new, empty one
        sys.modules.update(_list_removed(_root))


def _list_removed(package: ModuleType) -> dict[str, ModuleType]:
    """Return the modules of a package that are missing from ``sys.modules``."""
    removed = {}
    for attribute, value in vars(package).copy().items():
        name = f"{package.__name__}.{attribute}"
        # The modules that need an extra stay out, since the patch may have given them a stub of it.
        is_optional = package is _root and attribute in _root._HIDDEN
        if isinstance(value, ModuleType) and value.__name__ == name and not is_optional:
            if name not in sys.modules:
                removed[name] = value
            removed |= _list_removed(value)
    return removed
