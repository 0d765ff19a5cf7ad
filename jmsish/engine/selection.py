"""Selects the native or the Proton engine by name."""

from __future__ import annotations

import os

from jmsish.engine.backend import BackendFactory, NativeBackend

ENGINES = ("native", "proton")


def resolve_engine(name: str | None) -> str:
    """Return ``name``, or else ``$JMSISH_ENGINE``, or else ``"native"``. Raise ValueError for an unknown engine."""
    origin = "engine"
    if name is None:
        origin, name = "JMSISH_ENGINE", os.environ.get("JMSISH_ENGINE") or "native"
    if name not in ENGINES:
        raise ValueError(f"invalid {origin} {name!r}: expected 'native' or 'proton'")
    return name


def load_backend(name: str | None) -> BackendFactory:
    """Return the backend of the named or default engine. Raise ImportError if that is Proton and it is unavailable."""
    if resolve_engine(name) == "native":
        return NativeBackend
    from jmsish.engine.proton.backend import ProtonBackend  # An optional dependency.

    return ProtonBackend
