"""Microsoft's azure-servicebus SDK against the `servicebus` emulation. This shows nothing about the real service."""

import uuid

import pytest

import jmsish
from tests.interop.support import TIMEOUT, drain_queue, fill

# The SDK catches the exception with which the default method interrupts a test, and would then wait for ever.
pytestmark = pytest.mark.timeout(3 * TIMEOUT, method="thread")


@pytest.fixture
def sdk():
    return pytest.importorskip("azure.servicebus", reason="azure-servicebus is not installed (see the peers extra)")


@pytest.fixture
def broker(request, tmp_path):
    store = tmp_path if getattr(request, "param", None) == "stored" else None
    with jmsish.EmbeddedBroker(profile="servicebus", store=store) as broker:
        broker.declare_queue("orders")
        yield broker


@pytest.fixture
def connection_string(broker):
    endpoint = f"Endpoint=sb://127.0.0.1:{broker.listen().port}"
    return f"{endpoint};SharedAccessKeyName=test;SharedAccessKey=test;UseDevelopmentEmulator=true"


@pytest.fixture
def client(sdk, connection_string):
    with sdk.ServiceBusClient.from_connection_string(connection_string, retry_total=0) as client:
        yield client


def receive(receiver):
    (message,) = receiver.receive_messages(max_wait_time=TIMEOUT)
    return message


@pytest.mark.parametrize("broker", ["memory", "stored"], indirect=True)
def test_send_receive_and_complete(sdk, client, broker):
    with client.get_queue_sender("orders") as sender:
        sender.send_messages(sdk.ServiceBusMessage("order", application_properties={"amount": 7}))
    with client.get_queue_receiver("orders") as receiver:
        message = receive(receiver)
        assert (str(message), message.application_properties[b"amount"]) == ("order", 7)
        assert isinstance(message.lock_token, uuid.UUID) and message.locked_until_utc is not None
        receiver.complete_message(message)
    assert broker.queue("orders").depth == 0


def test_text_from_jmsish_has_a_data_body(client, connection_string):
    """The Java and .NET SDKs can read only this body type in the ordinary way."""
    fill(connection_string, jmsish.Queue("orders"), ["Zürich"])
    with client.get_queue_receiver("orders") as receiver:
        message = receive(receiver)
        assert (message.body_type.value, b"".join(message.body)) == ("data", "Zürich".encode())


def test_multi_frame_messages(sdk, client):
    bodies = [letter * 200_000 for letter in "ab"]
    with client.get_queue_sender("orders") as sender:
        for body in bodies:
            sender.send_messages(sdk.ServiceBusMessage(body))
    with client.get_queue_receiver("orders") as receiver:
        for body in bodies:
            message = receive(receiver)
            assert str(message) == body
            receiver.complete_message(message)


def test_batch_reaches_jmsish_through_the_same_connection_string(sdk, client, connection_string):
    with client.get_queue_sender("orders") as sender:
        sender.send_messages([sdk.ServiceBusMessage(body) for body in "abc"])
    assert drain_queue(connection_string, jmsish.Queue("orders"), 3) == [b"a", b"b", b"c"]


def test_batch_that_does_not_fit_is_refused_whole(sdk, client, broker):
    broker.declare_queue("small", max_messages=2)
    with client.get_queue_sender("small") as sender, pytest.raises(sdk.exceptions.ServiceBusQuotaExceededError):
        sender.send_messages([sdk.ServiceBusMessage(body) for body in "abc"])
    assert broker.queue("small").depth == 0


def test_send_to_a_full_queue(sdk, client, broker):
    broker.declare_queue("small", max_messages=1)
    fill(broker.url, jmsish.Queue("small"), ["first"])
    with client.get_queue_sender("small") as sender, pytest.raises(sdk.exceptions.ServiceBusQuotaExceededError):
        sender.send_messages(sdk.ServiceBusMessage("second"))


@pytest.mark.parametrize("broker", ["memory", "stored"], indirect=True)
def test_abandon_and_dead_letter(client, broker):
    fill(broker.url, jmsish.Queue("orders"), [b"order"])
    with client.get_queue_receiver("orders", sub_queue="deadletter", receive_mode="receiveanddelete") as dead_letters:
        with client.get_queue_receiver("orders") as receiver:
            receiver.abandon_message(receive(receiver))
            message = receive(receiver)
            assert message.delivery_count == 1
            receiver.dead_letter_message(message, reason="invalid")
        message = receive(dead_letters)
        assert (str(message), message.dead_letter_reason) == ("order", "invalid")
    assert [queue.depth for queue in broker.queues()] == [0, 0]


def test_topic_and_subscription(sdk, client, broker):
    broker.declare_queue("prices/Subscriptions/audit")
    broker.declare_exchange("prices", "fanout").bind("prices/Subscriptions/audit")
    with client.get_topic_sender("prices") as sender:
        sender.send_messages(sdk.ServiceBusMessage("price"))
    with client.get_subscription_receiver("prices", "audit") as receiver:
        assert str(receive(receiver)) == "price"
    with pytest.raises(sdk.exceptions.ServiceBusError, match="no subscription"):
        receive(client.get_subscription_receiver("prices", "undeclared"))


@pytest.mark.parametrize(
    ("feature", "action"),
    [
        ("peek-message", lambda receiver: receiver.peek_messages()),
        ("renew-lock", lambda receiver: receiver.renew_message_lock(receive(receiver))),
        ("deferral", lambda receiver: receiver.defer_message(receive(receiver))),
    ],
)
def test_unsupported_operation_is_refused_by_name(sdk, client, broker, feature, action):
    fill(broker.url, jmsish.Queue("orders"), [b"order"])
    with client.get_queue_receiver("orders") as receiver, pytest.raises(sdk.exceptions.ServiceBusError, match=feature):
        action(receiver)
    assert drain_queue(broker.url, jmsish.Queue("orders"), 1) == [b"order"]


def test_session_receiver_is_refused_by_name(sdk, client):
    with pytest.raises(sdk.exceptions.ServiceBusError, match="does not support sessions"):
        receive(client.get_queue_receiver("orders", session_id="a"))
