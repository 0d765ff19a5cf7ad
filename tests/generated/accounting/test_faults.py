"""The model's full output queue and its liveness property, on the bundled broker. `tests/interop/loss` has more."""

import pytest

import jmsish
from tests.generated.accounting.changing_consumers import forward_through_changing_consumers
from tests.generated.accounting.features import FEATURES
from tests.generated.accounting.incidents import Incident
from tests.generated.accounting.liveness import FAULTS, Liveness
from tests.generated.accounting.session_batches import forward_batches
from tests.support.app import blocking_api

QUEUES = ("in", "out", "dead")


@pytest.fixture(params=["sync", "aio"])
def app(request):
    with blocking_api(request.param) as api:
        yield api


@pytest.fixture
def broker(profile):
    with jmsish.EmbeddedBroker(profile=profile) as broker:
        for name in QUEUES:
            broker.declare_queue(name)
        yield broker


@pytest.mark.parametrize("profile", [None, "rabbitmq"])
@pytest.mark.parametrize("concurrency", FEATURES["concurrency"])
@pytest.mark.parametrize("batch_size", FEATURES["batch_size"])
def test_restarts_beside_a_full_output_keep_each_groups_order(app, broker, batch_size, concurrency):
    broker.declare_queue("out", max_messages=4, overflow="reject")
    flow = {"batch_size": batch_size, "concurrency": concurrency}
    with Incident(broker.listen().url, QUEUES, app, flow, {}, is_real=False) as incident:
        incident.full_output()


@pytest.mark.parametrize("profile", ["artemis"])
@pytest.mark.parametrize("has_groups", [False, True])
def test_changing_consumers_forward_each_message_once_and_in_order(broker, has_groups):
    forward_through_changing_consumers(broker.listen().url, "in", "out", seed=1, has_groups=has_groups)


@pytest.mark.parametrize("profile", [None, "artemis"])
@pytest.mark.parametrize("sessions", [1, 2])
def test_sessions_that_take_batches_account_for_each_message(broker, sessions):
    forward_batches(broker.listen().url, *QUEUES, seed=1, sessions=sessions)


@pytest.mark.parametrize("profile", [None])
@pytest.mark.parametrize(
    ("mode", "url_kind"), [("TRANSACTED", "plain"), ("CLIENT", "failover"), ("AUTO", "few_attempts")]
)
@pytest.mark.parametrize("fault", FAULTS)
def test_session_listener_goes_on_or_its_program_is_told(app, broker, fault, mode, url_kind):
    with Liveness(broker.listen().url, QUEUES, app, {}, {}, fault, url_kind) as liveness:
        liveness.session_listener(mode)


@pytest.mark.parametrize("profile", [None, "rabbitmq"])
@pytest.mark.parametrize("fault", FAULTS)
def test_every_unit_of_a_worker_goes_on(app, broker, profile, fault):
    flow = {"batch_size": "shared", "concurrency": 3}
    with Liveness(broker.listen().url, QUEUES, app, flow, {}, fault, "failover") as liveness:
        liveness.worker(can_share_commits=profile is None)
