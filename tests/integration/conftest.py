import pytest
import trustme

import jmsish
from jmsish.testing import VirtualClock


@pytest.fixture
def connection(broker):
    with jmsish.connect(broker.url) as connection:
        yield connection


@pytest.fixture(scope="module")
def authority():
    return trustme.CA()


@pytest.fixture
def clock():
    return VirtualClock()


@pytest.fixture
def url():
    with jmsish.EmbeddedBroker() as broker:
        yield broker.url
