import pytest

from tests.interop.support import extended
from tests.support.app import blocking_api
from tests.support.scenarios.blame_scenarios import Site


@pytest.fixture(params=["sync", *extended("aio")])
def app(request):
    with blocking_api(request.param) as api:
        yield api


@pytest.fixture
def site(server):
    with Site(server.url, *(server.create_queue() for _ in range(3))) as site:
        yield site
