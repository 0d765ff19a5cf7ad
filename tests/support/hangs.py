"""A pytest plugin that ends the process if the cleanup of a failed test hangs, such as the stop of a spinning worker.

pytest-timeout's signal fails a test once, and any failure cancels its timer. The cleanup gets the test's timeout again.
"""

import signal
import threading

import pytest
import pytest_timeout

_SETTINGS = pytest.StashKey()


@pytest.hookimpl(tryfirst=True)
def pytest_cmdline_main(config):
    # With --dist loadgroup, xdist would give the test that hangs to one new process after another.
    if config.getoption("maxworkerrestart", None) is None:
        config.option.maxworkerrestart = "0"


def _exit_at_next_timeout(item):
    settings = item.stash[_SETTINGS]
    signal.signal(signal.SIGALRM, lambda *_: pytest_timeout.timeout_timer(item, settings))  # prints the stacks too
    signal.setitimer(signal.ITIMER_REAL, settings.timeout)  # pytest-timeout cancels this when the test has ended


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer(item, settings):
    def on_timeout(*arguments):
        _exit_at_next_timeout(item)
        fail_test(*arguments)

    result = yield
    if settings.method == "signal" and threading.current_thread() is threading.main_thread():
        item.stash[_SETTINGS] = settings
        fail_test = signal.signal(signal.SIGALRM, on_timeout)
    return result


@pytest.hookimpl(trylast=True)
def pytest_exception_interact(node):
    if _SETTINGS in node.stash:
        _exit_at_next_timeout(node)
