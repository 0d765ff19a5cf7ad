"""Selects the native or the Proton engine by name."""

from __future__ import annotations

import os

from jmsish.engine.native.backend import BackendFactory, NativeBackend


def resolve_engine(name: str | None) -> str:
    """Return ``name``, or else ``$JMSISH_ENGINE``, or else ``"native"``, after checking that the engine is usable."""
    if name is None:
        name = os.environ.get("JMSISH_ENGINE") or "native"
        if name not in ("native", "proton"):
            raise ValueError(f"invalid JMSISH_ENGINE {name!r}: expected 'native' or 'proton'")
    load_backend(name)
    return name


def load_backend(name: str) -> BackendFactory:
    """Return an engine's backend. Raise ValueError for an unknown name and ImportError if Proton is unavailable."""
    if name == "native":
        return NativeBackend
    if name != "proton":
        raise ValueError(f"invalid engine {name!r}: expected 'native' or 'proton'")
    try:
        from jmsish.engine.proton.backend import ProtonBackend  # An optional dependency.
    except ImportError as error:
        raise ImportError(f"cannot use engine 'proton': {error}") from error
    return ProtonBackend
