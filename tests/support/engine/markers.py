"""Marks for tests that depend on the engine."""

import pytest

from jmsish.engine.selection import load_backend, resolve_engine

ON_PROTON = resolve_engine(None) == "proton"


def _has_proton_engine():
    try:
        load_backend("proton")
    except ImportError:
        return False
    return True


needs_proton = pytest.mark.skipif(not _has_proton_engine(), reason="needs the proton extra")


def native_only(reason):
    """Skip a test on Proton. Say what it checks in docs/explanation/engines.md."""
    return pytest.mark.skipif(ON_PROTON, reason=reason)
