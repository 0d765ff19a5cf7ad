"""The pytest hook and fixture for JMS tests. A conftest.py enables them by importing them."""

import inspect

import pytest

from tests.support.jms.api import API_VARIANTS, Api

# These two pairs have each API and each transport once. CI runs them, and tox runs all four.
MAIN_PAIRS = ("sync-tcp", "aio-vm")
PAIRS = [pytest.param(name, marks=[] if name in MAIN_PAIRS else [pytest.mark.extended]) for name in API_VARIANTS]


@pytest.fixture(params=PAIRS)
def api(request: pytest.FixtureRequest) -> Api:
    """Return each combination of API and transport, with a fresh broker."""
    api_class, transport = API_VARIANTS[request.param]
    return api_class(transport)


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a coroutine test on the API under test."""
    scenario = pyfuncitem.obj
    if not inspect.iscoroutinefunction(scenario):
        return None
    parameters = inspect.signature(scenario).parameters
    arguments = {name: value for name, value in pyfuncitem.funcargs.items() if name in parameters}
    api = pyfuncitem.funcargs["api"]
    assert isinstance(api, Api)
    api.run(scenario(**arguments))
    return True
