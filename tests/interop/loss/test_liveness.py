"""The accounting model's liveness property and its full output queue, on real brokers."""

import pytest

from tests.generated.accounting.features import FEATURES
from tests.generated.accounting.incidents import Incident
from tests.generated.accounting.liveness import FAULTS, MODES, URLS, Liveness
from tests.interop.support import RABBITMQ, on_brokers

pytestmark = pytest.mark.extended
BROKERS = ("artemis", "classic-defaults", "rabbitmq:quorum")


def create_queues(server, target="plain"):
    return [server.create_queue(behaviour).name for behaviour in ("plain", target, "plain")]


@on_brokers("artemis", "classic", *RABBITMQ)
@pytest.mark.parametrize("concurrency", FEATURES["concurrency"])
@pytest.mark.parametrize("batch_size", FEATURES["batch_size"])
def test_restarts_beside_a_full_output_keep_each_groups_order(server, app, batch_size, concurrency):
    if server.name == "classic" and concurrency > 1:
        pytest.skip("Classic keeps the order of returned messages only for a queue's last consumer")
    flow = {"batch_size": batch_size, "concurrency": concurrency}
    with Incident(server.url, create_queues(server, "full"), app, flow, {}, is_real=True) as incident:
        incident.full_output()


@on_brokers(*BROKERS)
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("url_kind", URLS)
@pytest.mark.parametrize("fault", FAULTS)
def test_session_listener_goes_on_or_its_program_is_told(server, app, fault, url_kind, mode):
    if mode == "TRANSACTED" and not server.transactions:
        pytest.skip("the broker has no transactions")
    with Liveness(server.url, create_queues(server), app, {}, {}, fault, url_kind) as liveness:
        liveness.session_listener(mode)


@on_brokers(*BROKERS)
@pytest.mark.parametrize(("batch_size", "concurrency"), [(1, 1), (1, 3), ("shared", 3)])
@pytest.mark.parametrize("url_kind", URLS)
@pytest.mark.parametrize("fault", FAULTS)
def test_every_unit_of_a_worker_goes_on(server, app, fault, url_kind, batch_size, concurrency):
    flow = {"batch_size": batch_size, "concurrency": concurrency}
    with Liveness(server.url, create_queues(server), app, flow, {}, fault, url_kind) as liveness:
        liveness.worker(can_share_commits=server.name == "artemis")
