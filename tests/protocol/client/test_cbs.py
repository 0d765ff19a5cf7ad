"""Claims-based security (Azure Service Bus): putting tokens to the $cbs node and renewing them."""

from __future__ import annotations

import asyncio
import logging
from typing import Any

import pytest

from jmsish._api.connect import engine_factory
from jmsish._api.secrets import Secrets
from jmsish.client.consumer import ClientConsumer
from jmsish.client.login.cbs import LIFETIME, CbsClient
from jmsish.client.producer import ClientProducer
from jmsish.codec import NULL, encode, encode_described, encode_list, encode_map, encode_string
from jmsish.codec.message.decoder import ReceivedMessage
from jmsish.codec.states import ACCEPTED, AmqpError
from jmsish.destination import Queue
from jmsish.errors import ConnectionLostError, JMSSecurityError
from jmsish.modes import AcknowledgeMode
from jmsish.options import parse_url
from jmsish.profiles.shared_access import AccessKey
from tests.support.protocol.peer import Peer

AUTO = AcknowledgeMode.AUTO


class CbsPeer(Peer):
    """A scripted broker with a $cbs node."""

    def __init__(self, **options: Any) -> None:
        self.put: list[dict[str, Any]] = []
        self.status: int | None = 202
        """The status of each response. None sends no response."""
        super().__init__(**options)
        self.core.engine.hostname = "ns.servicebus.windows.net"

    def with_key(self) -> CbsPeer:
        self.core.cbs = CbsClient(self.core, AccessKey("root", "secret").token)
        return self

    def _delivered(self, link: Any, delivery: Any) -> None:
        if getattr(link.remote_target, "address", None) != "$cbs":
            link.session.disposition(delivery, ACCEPTED, True)
            return
        request = ReceivedMessage(delivery.payload)
        self.put.append({**request.application_properties(), "token": request.body()[1]})
        if self.status is None:
            return
        properties = encode_list([NULL] * 5 + [encode_string(str(request.property(0)))])
        status = [encode_string("status-code"), encode(self.status)]
        status += [encode_string("status-description"), encode_string("test status")]
        responses = next(item for item in reversed(self.links) if item.remote_source.address == "$cbs")
        responses.send(
            encode_described(0x73, properties) + encode_described(0x74, encode_map(status))
            + encode_described(0x77, NULL)
        )  # fmt: skip


def consumer_of(peer: CbsPeer, name: str) -> ClientConsumer:
    consumer = ClientConsumer(peer.session(AUTO), Queue(name), prefetch=1)
    peer.run(consumer.session.add_consumer(consumer))
    return consumer


def test_token_is_put_before_the_attach() -> None:
    peer = CbsPeer().with_key()
    session = peer.session(AUTO)
    peer.frames.clear()
    peer.run(ClientProducer(session, Queue("orders")).attach())
    (put,) = peer.put
    assert (put["operation"], put["type"]) == ("put-token", "servicebus.windows.net:sastoken")
    assert put["name"] == "amqp://ns.servicebus.windows.net/orders"
    assert put["token"].startswith("SharedAccessSignature sr=amqp%3A%2F%2Fns.servicebus.windows.net%2Forders&sig=")
    targets = [str(f.fields["target"].address) for f in peer.frames if f.name == "attach" and f.fields.get("target")]
    assert targets[0] == "$cbs" and targets[-1] == "orders"


def test_one_token_per_address_over_one_link_pair() -> None:
    peer = CbsPeer().with_key()
    for name in ("a", "a", "b"):
        consumer_of(peer, name)
    assert [put["name"].rpartition("/")[2] for put in peer.put] == ["a", "b"]
    assert len([item for item in peer.links if item.remote_source.address == "$cbs"]) == 1


def test_rejected_token_raises_and_is_retried() -> None:
    peer = CbsPeer().with_key()
    peer.status = 401
    with pytest.raises(JMSSecurityError, match="rejected the token: test status"):
        consumer_of(peer, "a")
    peer.status = 200
    consumer_of(peer, "a")
    assert len(peer.put) == 2


def test_token_is_renewed_before_it_expires() -> None:
    peer = CbsPeer().with_key()
    consumer_of(peer, "a")
    due = peer.core.tick(1.0)
    assert due is not None and due == pytest.approx(0.8 * LIFETIME)
    peer.core.tick(due)
    peer.pump()
    assert len(peer.put) == 2 and peer.core.failure is None
    following = peer.core.tick(due + 1)
    assert following is not None and following > due


def test_rejected_renewal_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    peer = CbsPeer().with_key()
    consumer_of(peer, "a")
    peer.status = 401
    with caplog.at_level(logging.WARNING, "jmsish.client"):
        peer.core.tick(LIFETIME)
        peer.pump()
    assert "a token was not renewed" in caplog.text and "secret" not in caplog.text


def run_timers(peer: CbsPeer, until: float) -> list[float]:
    """Run each timer when it is due, as a driver does. Return the times at which a token was put."""
    times, now = [], peer.core.tick(peer.core.now)
    while now is not None and now < until:
        count, following = len(peer.put), peer.core.tick(now)
        peer.pump()
        times += [now] * (len(peer.put) - count)
        now = following
    return times


@pytest.mark.parametrize("status", [503, None], ids=["refused", "unanswered"])
def test_failed_renewal_is_repeated_until_it_succeeds(status: int | None) -> None:
    peer = CbsPeer().with_key()
    consumer_of(peer, "a")
    peer.status = status
    assert run_timers(peer, until=2900) == [2880, 2890]
    peer.status = 202
    assert run_timers(peer, until=6000) == [2900, 2900 + 2880]


@pytest.mark.parametrize("lifetime", [30, LIFETIME])
def test_failed_renewal_is_repeated_only_while_the_token_lasts(lifetime: int) -> None:
    def create_token(audience: str, expiry: int) -> str:
        return AccessKey("root", "secret").token(audience, expiry - LIFETIME + lifetime)

    peer = CbsPeer()
    peer.core.cbs = CbsClient(peer.core, create_token)
    consumer_of(peer, "a")
    peer.status = 503
    times = run_timers(peer, until=10 * LIFETIME)
    assert lifetime - 1 <= times[-1] < lifetime
    peer.status, count = 202, len(peer.put)
    consumer_of(peer, "a")
    assert len(peer.put) == count + 1, "a new link needs a new token"


def test_token_is_renewed_after_the_broker_has_ended_the_session_of_the_cbs_links() -> None:
    peer = CbsPeer().with_key()
    consumer_of(peer, "a")
    peer.links[0].session.end(AmqpError("amqp:internal-error", "restarting"))
    peer.pump()
    assert run_timers(peer, until=LIFETIME) == [2880]


def test_token_callback_runs_as_a_deferred_call() -> None:
    peer = CbsPeer()
    peer.core.cbs = CbsClient(peer.core, lambda audience, expiry: "first", lambda: "second")
    consumer_of(peer, "a")
    assert peer.put[0]["type"] == "jwt" and peer.put[0]["token"] == "first"
    peer.core.calls.clear()
    assert peer.core.tick(LIFETIME) is not None
    ((callback, arguments),) = peer.core.calls
    peer.core.tick(LIFETIME + 0.5)
    assert len(peer.core.calls) == 1 and len(peer.put) == 1, "the callback must be scheduled only once"
    callback(*arguments)
    peer.core.tick(LIFETIME + 1)
    peer.pump()
    assert peer.put[-1]["token"] == "second"


def test_failing_token_callback_is_retried_after_a_delay(caplog: pytest.LogCaptureFixture) -> None:
    def failing_callback() -> str:
        raise JMSSecurityError("token unavailable")

    peer = CbsPeer()
    peer.core.cbs = CbsClient(peer.core, lambda audience, expiry: "first", failing_callback)
    consumer_of(peer, "a")
    peer.core.calls.clear()
    peer.core.tick(LIFETIME)
    with caplog.at_level(logging.WARNING, "jmsish.client"):
        for number in range(1, 4):
            assert len(peer.core.calls) == number
            peer.core.calls[-1][0]()
            peer.core.tick(LIFETIME + number * 60)
            assert len(peer.core.calls) == number, "the retry must be delayed"
            peer.core.tick(LIFETIME + number * 60 + 30)
    assert caplog.text.count("token unavailable") == 1


@pytest.mark.parametrize(
    "error", [JMSSecurityError("token unavailable"), TypeError("None"), ValueError("empty")], ids=repr
)
def test_token_callback_is_retried_after_any_error(error: Exception) -> None:
    results: list[Any] = [error, "second"]

    def fetch() -> str:
        result = results.pop(0)
        if isinstance(result, Exception):
            raise result
        return str(result)

    peer = CbsPeer()
    peer.core.cbs = CbsClient(peer.core, lambda audience, expiry: "first", fetch)
    consumer_of(peer, "a")
    peer.core.calls.clear()
    for delay in (0, 60, 120, 180):
        peer.core.tick(LIFETIME + delay)
        for callback, arguments in peer.core.calls:
            callback(*arguments)
        peer.core.calls.clear()
    peer.pump()
    assert peer.put[-1]["token"] == "second"


def test_token_callback_may_be_a_coroutine_function() -> None:
    async def fetch() -> str:
        return "second"

    peer = CbsPeer()
    peer.core.cbs = CbsClient(peer.core, lambda audience, expiry: "first", fetch)
    consumer_of(peer, "a")
    peer.core.calls.clear()
    peer.core.tick(LIFETIME)
    asyncio.run(peer.core.calls[0][0]())
    peer.core.tick(LIFETIME + 1)
    peer.pump()
    assert peer.put[-1]["token"] == "second"


def test_token_survives_an_idle_detach_of_the_cbs_links() -> None:
    peer = CbsPeer().with_key()
    consumer_of(peer, "a")
    for link in [item for item in peer.links if "$cbs" in (item.remote_source.address, item.remote_target.address)]:
        link.detach(closed=True, error=AmqpError("amqp:link:detach-forced", "idle"))
    peer.pump()
    consumer_of(peer, "a")
    assert len(peer.put) == 1, "the token is still valid"
    peer.core.tick(LIFETIME)
    peer.pump()
    assert len(peer.put) == 2 and peer.core.failure is None


def test_reconnect_uses_a_fresh_token() -> None:
    """The previous token may have expired while the client was disconnected."""
    target = parse_url("failover:(amqps://ns.servicebus.windows.net)", cbs=True, token=lambda: "asked").targets[0]
    peer = CbsPeer()
    peer.core.cbs = CbsClient(peer.core, lambda audience, expiry: "old")
    engine_factory(peer.core, target, Secrets(token="new"), None)("container")
    consumer_of(peer, "a")
    assert peer.put[0]["token"] == "new"


def test_connection_loss_fails_a_pending_token_request() -> None:
    peer = CbsPeer().with_key()
    session = peer.session(AUTO)
    steps = ClientProducer(session, Queue("a")).attach()
    peer.begin(steps)
    peer.core.fail(ConnectionLostError("cut"))
    with pytest.raises(ConnectionLostError):
        peer.run(steps)


def test_no_token_is_put_by_default() -> None:
    peer = CbsPeer()
    consumer_of(peer, "a")
    assert peer.put == []


def test_all_tokens_are_put_again_after_reconnect() -> None:
    peer = CbsPeer().with_key()
    consumer_of(peer, "a")
    consumer_of(peer, "b")
    peer.run(peer.core.cbs.restore(["a", "b"]))
    assert [put["name"].rpartition("/")[2] for put in peer.put] == ["a", "b", "a", "b"]


def test_response_link_does_not_run_out_of_credit():
    peer = CbsPeer().with_key()
    peer.run(peer.core.authorise("first"))
    requests = next(link for link in peer.links[0].session.links.values() if not link.is_sender)
    requests.flow(200)
    for number in range(150):
        peer.run(peer.core.authorise(f"q{number}"))
    assert len(peer.put) == 151
