"""A pytest plugin that runs the tests which an earlier run skipped, for use after installing optional packages.

Every run records its skips. With ``--only-skipped``, a run is limited to the recorded tests and files.
"""

import pytest

KEY = "jmsish/skipped"


def pytest_addoption(parser):
    parser.addoption("--only-skipped", action="store_true", help="run only what the previous run skipped")


def pytest_configure(config):
    if hasattr(config, "cache"):
        config.pluginmanager.register(Rerun(config) if config.getoption("--only-skipped") else Record(config))


def without_group(node_id):
    """Remove the suffix that xdist adds for ``--dist loadgroup``."""
    name, separator, group = node_id.rpartition("@")
    return name if separator and "]" not in group else node_id


class Record:
    def __init__(self, config):
        self.config = config
        self.skipped = set()

    def pytest_runtest_logreport(self, report):
        if report.skipped and not hasattr(report, "wasxfail"):
            self.skipped.add(without_group(report.nodeid))

    pytest_collectreport = pytest_runtest_logreport

    def pytest_sessionfinish(self):
        if not hasattr(self.config, "workerinput"):
            self.config.cache.set(KEY, sorted(self.skipped))


class Rerun:
    def __init__(self, config):
        self.root = config.rootpath
        self.skipped = set(config.cache.get(KEY, []))
        self.paths = {self.root / node_id.partition("::")[0] for node_id in self.skipped}

    def pytest_ignore_collect(self, collection_path):
        if collection_path.is_file() and self.paths.isdisjoint([collection_path, *collection_path.parents]):
            return True
        return None

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items):
        items[:] = [
            item for item in items if any(without_group(node.nodeid) in self.skipped for node in item.listchain())
        ]
