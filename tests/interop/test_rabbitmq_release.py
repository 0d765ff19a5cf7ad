"""The differences between RabbitMQ's releases that the manual names, unless another test already depends on them."""

import uuid
from contextlib import nullcontext

import pytest

import jmsish
from jmsish.cli.main import main as run_command
from jmsish.client.errors import is_target_unavailable
from tests.interop.brokers import rabbitmq_release
from tests.interop.support import TIMEOUT, fill, on_brokers
from tests.interop.test_rabbitmq_declare import add_user
from tests.support.app import wait_for
from tests.support.scenarios.rabbitmq_count_scenarios import release_one

pytestmark = [on_brokers("rabbitmq"), pytest.mark.slow]


@pytest.fixture
def name():
    return f"r{uuid.uuid4().hex[:10]}"


@pytest.fixture
def jms(server):
    with jmsish.JMSTemplate(server.url, timeout=TIMEOUT) as jms:
        yield jms


def test_send_to_a_queue_that_fails_means_a_pause(server, jms, name):
    server.declare_queue(name, queue_type="classic")
    jms.send(name, "first")
    server.end_at_next_request(name, "shutdown")
    with pytest.raises(jmsish.SendRejectedError) as raised:
        jms.send(name, "second")
    assert is_target_unavailable(raised.value)


def test_look_up_needs_any_one_permission(server, name):
    server.declare_queue(name)
    with jmsish.JMSTemplate(server.url, **add_user(server, name, configure="^$", read="^$")) as writer:
        assert writer.queue_info(name).available == 0
    login = add_user(server, f"{name}.none", configure="^$", read="^$", write="^$")
    refusal = pytest.raises(jmsish.JMSSecurityError, match=f"read access to queue '{name}'")
    with jmsish.JMSTemplate(server.url, **login) as stranger:
        with refusal if rabbitmq_release.HIDES_QUEUES else nullcontext():
            stranger.queue_info(name)


@pytest.mark.parametrize(("read", "write"), [(".*", "^$"), ("^$", ".*")])
def test_permissions_for_an_exchange_with_an_alternate(server, name, read, write):
    refusal = pytest.raises(jmsish.JMSSecurityError, match="read access" if write == ".*" else "write access")
    with jmsish.JMSTemplate(server.url, **add_user(server, name, read=read, write=write)) as jms:
        with refusal if rabbitmq_release.CHECKS_ALTERNATES else nullcontext():
            jms.declare_exchange(name, "topic", arguments={"alternate-exchange": f"{name}.rest"})


@pytest.mark.parametrize("by_policy", [False, True], ids=["argument", "policy"])
def test_delayed_retry_hides_a_returned_message_and_a_purge_removes_it(server, jms, name, by_policy):
    has_retry = rabbitmq_release.HAS_DELAYED_RETRY
    settings = {"delayed-retry-type": "all", "delayed-retry-min": 600_000}
    server.declare_queue(name, **{} if by_policy else settings)
    if by_policy and has_retry:  # An earlier release refuses the policy, and ignores the arguments.
        server.manage("PUT", f"policies/%2F/{name}", {"pattern": f"^{name}$", "definition": settings})
        wait_for(lambda: server.manage("GET", f"queues/%2F/{name}").get("policy") == name)
    fill(server.url, name, ["returned", "other"])
    release_one(server.url, name)
    assert jms.queue_info(name).available == (1 if has_retry else 2)
    assert run_command(["purge", server.url, name]) == (0 if by_policy else 1)
    assert jms.purge_queue(name) == (0 if by_policy else 2)
