"""Runs the tests on a chosen pair of engines: ``python -m pytest -p tests.support.engine.plugin --engines A:B``."""

import zlib

import pytest

PAIRINGS = ("native:native", "proton:proton", "proton:native", "native:proton")


def pytest_addoption(parser):
    parser.addoption("--engines", choices=PAIRINGS, default="native:native", help="client and embedded broker engines")
    parser.addoption("--sample", type=int, default=1, metavar="N", help="run a fixed sample of about one test in N")


def pytest_configure(config):
    client, broker = config.option.engines.split(":")
    patch = pytest.MonkeyPatch()
    config.add_cleanup(patch.undo)
    patch.setenv("JMSISH_ENGINE", client)
    if broker != client:
        patch.setattr("jmsish.embedded.broker.resolve_engine", lambda name: name or broker)


def pytest_collection_modifyitems(config, items):
    selected, deselected = [], []
    for item in items:
        key = zlib.crc32(f"{config.option.engines} {item.name}".encode())
        (deselected if key % config.option.sample else selected).append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected
