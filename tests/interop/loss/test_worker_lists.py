"""`list_size` on real brokers."""

import uuid

import pytest

import jmsish
from tests.interop.support import on_brokers, slow
from tests.support.app import blocking_api
from tests.support.scenarios.blame_scenarios import Site
from tests.support.scenarios.list_scenarios import ListScenarios, check_order_through_deployments


@pytest.fixture(params=["sync", *slow("aio")])
def app(request):
    with blocking_api(request.param) as api:
        yield api


@pytest.fixture
def site(server):
    with Site(server.url, *(server.create_queue() for _ in range(3))) as site:
        yield site


@on_brokers("artemis", "classic-defaults", "rabbitmq:quorum", *slow("rabbitmq:classic", "broker-j"))
class TestRealBrokers(ListScenarios):
    @pytest.mark.slow
    def test_only_the_message_that_crashes_the_process_is_dead_lettered(self, server, site, tmp_path):
        if server.name == "rabbitmq" and server.queue_type == "classic":
            pytest.skip("a classic queue does not count deliveries, so no listener can recognise a crash")
        super().test_only_the_message_that_crashes_the_process_is_dead_lettered(site, tmp_path)


@on_brokers("rabbitmq:quorum")
@pytest.mark.parametrize("is_cut", [False, True])
@pytest.mark.parametrize("error", [jmsish.DependencyDown, *slow(KeyError)])
def test_deployment_keeps_the_order_of_an_exclusive_queue(server, site, app, error, is_cut):
    site.source = f"exclusive.{uuid.uuid4().hex}"
    check_order_through_deployments(site, app, error, is_cut)
