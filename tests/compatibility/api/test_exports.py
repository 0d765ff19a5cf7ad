"""Names exported by the top-level package."""

from __future__ import annotations

import subprocess
import sys

import pytest

import jmsish


def test_all_names_exist_and_are_unique() -> None:
    assert all(hasattr(jmsish, name) for name in jmsish.__all__)
    assert len(set(jmsish.__all__)) == len(jmsish.__all__)


def test_aio_and_testing_are_imported_lazily() -> None:
    program = (
        "import sys, jmsish; assert 'jmsish.aio' not in sys.modules and 'asyncio' not in sys.modules, 'a light import';"
        "jmsish.aio.connect, jmsish.testing.VirtualClock"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_broker_is_imported_lazily() -> None:
    program = (
        "import sys, jmsish.aio; assert 'EmbeddedBroker' in dir(jmsish) and 'jmsish.broker' not in sys.modules;"
        "assert jmsish.embedded.EmbeddedBroker is jmsish.EmbeddedBroker is jmsish.aio.EmbeddedBroker"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_unknown_name_raises_attribute_error() -> None:
    with pytest.raises(AttributeError, match="no attribute 'conect'"):
        jmsish.conect  # noqa: B018
