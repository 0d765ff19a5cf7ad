"""Lets a package import its names on first use (PEP 562).

jmsish loads in a few large steps: the client, the template, the worker and the broker. The first use of a name loads
everything that its object needs later, so that nothing is imported under a lock, in a signal handler or at exit.
``_preload`` takes the first steps earlier where it can.

A package also imports its lazy names under ``if TYPE_CHECKING``, for type checkers and for tools such as PyInstaller.
Type checkers do not see the ``__getattr__`` that ``install`` adds, so they still report misspelled names.
"""

from __future__ import annotations

import logging  # noqa: F401  # its fork hook must run after ours, because it takes a lock that an import needs
import os
import sys
import threading
from collections.abc import Iterable, Mapping
from contextlib import nullcontext
from importlib import import_module
from importlib.util import find_spec
from traceback import walk_stack
from typing import Any

_root = sys.modules["jmsish"]

# Threads that enter the same package by different modules can deadlock on Python's module locks, which Python reports
# as an error. So one thread loads at a time.
_lock = threading.RLock()


def load_client() -> None:
    """Import the threaded API, and with it everything that a connection needs."""
    load_module("jmsish.sync.connection")


def load_module(module: str) -> Any:
    """Return one of our modules, importing it if necessary once no other thread is loading."""
    return find_imported(module) or _import(module)


def install(package: str, exports: Mapping[str, Iterable[str]] | None = None, hidden: Iterable[str] = ()) -> None:
    """Make a package's exports and submodules available as attributes before they are imported.

    Args:
        package: The name of the package.
        exports: The names that it exports, by the module that has them.
        hidden: The submodules that need an import statement, for example because they require an extra.
    """
    namespace = vars(sys.modules[package])
    sources = {name: module for module, names in (exports or {}).items() for name in names}

    def is_offered(name: str) -> bool:
        return name.isidentifier() and not name.startswith("__") and name not in hidden

    def load(name: str) -> object:
        if name in sources:
            load_client()
            value = getattr(load_module(sources[name]), name)
            # A test may have patched the source, and its replacement must not outlive the patch.
            if isinstance(value, type) and value.__module__.startswith("jmsish."):
                namespace[name] = value
            return value
        module = f"{package}.{name}"
        if not is_offered(name) or (module not in sys.modules and find_spec(module) is None):
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        if package == "jmsish":  # in other packages, our own `from jmsish.drivers import waiting` arrives here too
            load_client()
        return _import(module)

    def list_names() -> list[str]:
        # freezegun reads every name of every module, which would load all of jmsish in a test that does not use it.
        if sys._getframe(1).f_globals.get("__name__") == "freezegun.api":
            return sorted(namespace)
        from pkgutil import iter_modules

        submodules = (module.name for module in iter_modules(namespace["__path__"]))
        return sorted({*namespace, *sources, *filter(is_offered, submodules)})

    namespace.update(__getattr__=load, __dir__=list_names)


def find_imported(module: str) -> Any:
    """Return a module if its import has finished, which is when Python makes it an attribute of its package.

    Unlike an import, this takes no lock, and still works in a finalizer after ``sys.modules`` has been emptied.
    """
    found: Any = _root
    for name in module.split(".")[1:]:
        if (found := vars(found).get(name)) is None:
            break
    return found


def _import(module: str) -> Any:
    # While one of our modules is being imported, its thread holds a module lock that the owner of `_lock` may need.
    with nullcontext() if _is_inside_our_import() else _lock:
        return import_module(module)


def _is_inside_our_import() -> bool:
    return any(
        frame.f_code.co_name == "<module>" and str(frame.f_globals.get("__name__")).partition(".")[0] == "jmsish"
        for frame, _ in walk_stack(sys._getframe())
    )


def _replace_lock() -> None:
    global _lock
    _lock = threading.RLock()


if hasattr(os, "register_at_fork"):
    # A fork waits for an import in another thread, whose module locks nobody would release in the child.
    os.register_at_fork(
        before=lambda: _lock.acquire(), after_in_parent=lambda: _lock.release(), after_in_child=_replace_lock
    )
