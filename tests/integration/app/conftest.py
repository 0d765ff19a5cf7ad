import pytest

import jmsish
from tests.support.app import TIMEOUT, blocking_api


@pytest.fixture(params=["sync", "aio"])
def app(request):
    with blocking_api(request.param) as api:
        yield api


@pytest.fixture
def broker(request):
    with jmsish.EmbeddedBroker(config=getattr(request, "param", None)) as broker:
        yield broker


@pytest.fixture
def jms(app, broker):
    with app.JMSTemplate(broker.url, timeout=TIMEOUT) as template:
        yield template


@pytest.fixture
def worker(app, broker):
    return app.Worker(broker.url)
