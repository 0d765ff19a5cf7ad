"""The pytest hook for JMS scenarios. A conftest.py enables it by importing it."""

import inspect

import pytest

from tests.support.jms.face import Face


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a coroutine test on the API under test."""
    scenario = pyfuncitem.obj
    if not inspect.iscoroutinefunction(scenario):
        return None
    parameters = inspect.signature(scenario).parameters
    arguments = {name: value for name, value in pyfuncitem.funcargs.items() if name in parameters}
    api = pyfuncitem.funcargs["face"]
    assert isinstance(api, Face)
    api.run(scenario(**arguments))
    return True
