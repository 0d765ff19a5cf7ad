"""The differences between RabbitMQ's releases that the manual names, unless another test already depends on them."""

import threading
import time
import uuid
from contextlib import nullcontext

import pytest

import jmsish
from jmsish.cli.main import main as run_command
from jmsish.client.errors import is_target_unavailable
from tests.interop.brokers import rabbitmq_release
from tests.interop.support import TIMEOUT, drain_queue, fill, on_brokers
from tests.interop.test_rabbitmq_declare import add_user
from tests.support.app import run_until, take_bodies, wait_for
from tests.support.live_sender import LiveSender
from tests.support.scenarios.rabbitmq_count_scenarios import release_one

pytestmark = [on_brokers("rabbitmq"), pytest.mark.extended]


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
def test_delayed_retry_hides_a_returned_message_from_the_purge_command(server, jms, name, by_policy, capsys):
    has_retry = rabbitmq_release.HAS_DELAYED_RETRY
    settings = {"delayed-retry-type": "all", "delayed-retry-min": 600_000}
    server.declare_queue(name, **{} if by_policy else settings)
    if by_policy and has_retry:  # An earlier release refuses the policy, and ignores the arguments.
        server.manage("PUT", f"policies/%2F/{name}", {"pattern": f"^{name}$", "definition": settings})
        wait_for(lambda: server.manage("GET", f"queues/%2F/{name}").get("policy") == name)
    fill(server.url, name, ["returned", "other"])
    release_one(server.url, name)
    assert jms.queue_info(name).available == (1 if has_retry else 2)
    assert run_command(["purge", server.url, name]) == 0
    assert capsys.readouterr().out.startswith(f"{1 if has_retry else 2} removed")
    assert jms.purge_queue(name) == (1 if has_retry else 0)


def send_delayed(server, name):
    """Send a message with a delay of ten minutes, as another client can."""
    pika = pytest.importorskip("pika")
    headers = {"x-opt-delivery-time": int(time.time() + 600) * 1000}
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", server.port)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish("", name, b"later", pika.BasicProperties(headers=headers))


@pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")
@pytest.mark.parametrize("ready", [0, 150])
def test_purge_command_leaves_delayed_and_held_messages(server, jms, name, ready, capsys):
    delayed = int(rabbitmq_release.HONOURS_DELIVERY_TIME)
    server.declare_queue(name, queue_type="quorum")
    jms.send(name, "held")
    with jmsish.connect(server.url) as connection:
        session = connection.create_session(acknowledge_mode=jmsish.AcknowledgeMode.CLIENT)
        assert session.create_consumer(name, prefetch=0).receive(TIMEOUT).body == "held"
        send_delayed(server, name)
        fill(server.url, name, [bytes(80_000)] * ready)
        assert run_command(["purge", server.url, name, "--option", "max_message_size=10000"]) == 0
        assert capsys.readouterr().out.startswith(f"{ready + 1 - delayed} removed")
    assert take_bodies(server.url, name) == ["held"]
    assert jms.queue_info(name).available == 0
    assert jms.purge_queue(name) == delayed


def test_purge_command_ends_beside_a_sender_and_removes_only_the_oldest(server, jms, name, capsys):
    server.declare_queue(name, queue_type="quorum")
    bodies = [str(number) for number in range(1000)]
    fill(server.url, name, bodies[:300])
    with LiveSender(server.url, name, jmsish.DeliveryMode.PERSISTENT) as sender:
        sender.start(bodies[300:])
        assert run_command(["purge", server.url, name]) == 0
        sender.wait()
    removed = int(capsys.readouterr().out.split()[0])
    assert removed >= 300
    assert drain_queue(server.url, name, 1000 - removed) == bodies[removed:]


def test_purge_command_needs_a_single_active_consumer_to_stop_if_messages_can_be_delayed(server, jms, name, capsys):
    jms.declare_queue(name, exclusive_consumer=True)
    jms.send(name, "ready")
    with jmsish.connect(server.url) as connection:
        connection.create_session().create_consumer(name, prefetch=0)
        status = run_command(["purge", server.url, name])
    assert status == rabbitmq_release.HAS_DELAYED_RETRY
    assert ("stop its single active consumer" in capsys.readouterr().err) == bool(status)
    assert wait_for(lambda: (info := jms.queue_info(name)).consumer_count == 0 and info).available == status
    assert run_command(["purge", server.url, name]) == 0
    assert jms.queue_info(name).available == 0


def test_purge_command_needs_only_the_permission_to_read(server, jms, name):
    server.declare_queue(name, queue_type="quorum")
    jms.send(name, "ready")
    login = add_user(server, name, configure="^$", write="^$")
    url = f"amqp://{login['username']}:{login['password']}@127.0.0.1:{server.port}"
    assert run_command(["purge", url, name]) == 0
    assert jms.queue_info(name).available == 0


def test_workers_with_one_client_id_run_side_by_side(server, jms, name):
    """From 4.4, RabbitMQ refuses the second if either asks to be the only connection with its ID."""
    both = threading.Barrier(2)
    workers = [jmsish.Worker(server.url, client_id=name, declare=True) for _ in range(2)]
    for worker in workers:
        worker.listener(name, prefetch=0)(lambda message: both.wait(TIMEOUT) and None)
    with workers[0], workers[1]:
        wait_for(lambda: all(worker.health.healthy for worker in workers))
        fill(server.url, name, "ab")
        wait_for(lambda: [worker.health.processed for worker in workers] == [1, 1])


def test_client_is_not_taken_for_one_of_the_commercial_jms_plugin(server, name):
    """From 4.4, RabbitMQ would look for that plugin at each send, and refuse these two without it."""
    with jmsish.connect(server.url) as connection:
        session, topic = connection.create_session(), jmsish.Topic(name)
        server.declare_queue(name)
        server.manage("POST", f"bindings/%2F/e/amq.topic/q/{name}", {"routing_key": name})
        session.create_producer(topic).send("named")
        session.create_producer().send("anonymous", destination=topic)
    assert take_bodies(server.url, name, 2) == ["named", "anonymous"]


def test_properties_are_limited_to_128_kib(server, jms, name):
    server.declare_queue(name)
    refusal = pytest.raises(jmsish.JMSError, match="amqp:decode-error")
    with refusal if rabbitmq_release.LIMITS_SECTIONS else nullcontext():
        jms.send(name, "above", properties={"trace": "x" * 131_072})


def test_failing_message_whose_properties_nearly_reach_that_limit_is_dead_lettered(server, jms, name):
    worker = jmsish.Worker(server.url, declare=True)
    worker.listener(name, max_attempts=1)(lambda message: 1 / (message.body == "good") and None)
    jms.declare_queue(name)
    jms.send(name, "bad", properties={"trace": "x" * 131_000})
    jms.send(name, "good")
    run_until(worker, processed=1, dead_lettered=1)
    assert take_bodies(server.url, f"{name}.dead") == ["bad"]


def test_subscription_takes_at_most_two_wildcards_for_many_words(server, name):
    refusal = pytest.raises(jmsish.JMSError, match="#")
    with jmsish.connect(server.url, declare=True) as connection:
        session = connection.create_session()
        session.create_consumer(jmsish.Topic(f"#.{name}.#"))
        with refusal if rabbitmq_release.LIMITS_WILDCARDS else nullcontext():
            session.create_consumer(jmsish.Topic(f"#.{name}.#.eu.#"))


def test_worker_goes_on_after_a_change_of_its_permissions(server, jms, name):
    """From 4.3.9 and 4.4.2, RabbitMQ closes the user's connections."""
    jms.declare_queue(name)
    worker, bodies = jmsish.Worker(server.url, **add_user(server, name)), []
    worker.listener(name)(lambda message: bodies.append(message.body))
    with worker:
        wait_for(lambda: worker.health.healthy)
        server.manage("PUT", f"permissions/%2F/{name}", {"configure": "^$", "read": ".*", "write": ".*"})
        jms.send(name, "after")
        wait_for(lambda: "after" in bodies)
