"""A transaction must not commit after a router has silently dropped one of its messages.

The broker owns the transaction and never sees the dropped post. The router therefore forces a rollback by closing the
client's connection or, for a neighbour, the session that carries that client's messages.
"""

from __future__ import annotations

from typing import Any

import pytest

from jmsish.broker.router.link_routes import RelayConnector
from jmsish.codec.states import Rejected, TransactionalState
from tests.support.broker.world import Peer, in_transaction, message
from tests.support.router.network import Network

LIMIT = 30_000
LARGE = "x" * LIMIT
FORCED, EXCEEDED = "amqp:connection:forced", "amqp:link:message-size-exceeded"
LINK = {"policy": {"max_message_size": LIMIT, "on_oversize": "link"}}


class LimitedNetwork(Network):
    """A network whose edge closes only the link on an oversized message."""

    def _config(self, name: str, mode: str | None) -> dict[str, Any]:
        return {**super()._config(name, mode), **(LINK if name == "EA1" else {})}


class Scenario:
    """An edge client that has posted one message in a transaction at the remote broker."""

    def __init__(self) -> None:
        self.net = LimitedNetwork("EA1-INT.A", routes={"work.": ("INT.A", "broker")})
        self.broker = self.net.brokers["broker"]
        self.peer: Peer = self.net.connect("EA1")
        self.sender = self.peer.sender("work.q")
        other = self.peer.sender("work.other")
        self.controller = self.peer.controller()
        self.txn = self.controller.declare()
        self.state = in_transaction(self.txn)
        other.send("beside", state=self.state, settled=True)

    def post(self, body: str = "m", **options: Any) -> Any:
        return self.sender.send(body, state=self.state, **options)

    def deliver(self, data: bytes) -> None:
        self.peer.connection.receive(data)
        self.net.run()

    def is_rolled_back(self) -> bool:
        return not self.broker.transactions() and self.broker.queue("work.other").depth == 0

    def closed_with(self) -> list[str]:
        return [str(error.condition) for error in self.peer.closed if error is not None]


def test_oversized_presettled_post_closes_connection() -> None:
    scenario = Scenario()
    scenario.post(LARGE, settled=True)
    assert scenario.sender.error is not None and scenario.sender.error.condition == EXCEEDED
    assert scenario.closed_with() == [FORCED] and scenario.is_rolled_back()
    assert scenario.net["EA1"].denials.max_message_size_denied == 1


def test_oversized_unsettled_post_allows_commit_of_rest() -> None:
    scenario = Scenario()
    (responses,) = scenario.post(LARGE)
    assert isinstance(responses[0], TransactionalState) and isinstance(responses[0].outcome, Rejected)
    assert scenario.controller.commit(scenario.txn) is None and not scenario.peer.closed
    assert scenario.broker.queue("work.other").depth == 1 and scenario.broker.queue("work.q").depth == 0


@pytest.mark.parametrize("settled", [True, False], ids=["settled", "unsettled"])
@pytest.mark.parametrize("together", [True, False], ids=["same read", "later"])
def test_post_after_oversized_post_rolls_back(together: bool, settled: bool) -> None:
    scenario = Scenario()
    output = []
    for body in (LARGE, "m"):
        scenario.post(body, settled=settled and body == "m", run=False)
        output.append(scenario.peer.engine.take_output())
    if not together:
        scenario.deliver(output.pop(0))
        assert scenario.sender.detached
    scenario.deliver(b"".join(output))
    assert scenario.closed_with() == [FORCED] and scenario.is_rolled_back()


@pytest.mark.parametrize("settled", [True, False], ids=["settled", "unsettled"])
def test_post_racing_with_broker_detach_rolls_back(settled: bool) -> None:
    scenario = Scenario()
    scenario.broker.delete_queue("work.q")
    scenario.post(settled=settled, run=False)
    scenario.net.run()
    assert scenario.is_rolled_back() or scenario.controller.commit(scenario.txn) == "amqp:transaction:rollback"


def test_post_on_detached_link_rolls_back() -> None:
    scenario = Scenario()
    scenario.post(settled=True, run=False)
    output = scenario.peer.engine.take_output()
    scenario.broker.delete_queue("work.q")
    scenario.net.run()
    assert scenario.sender.detached
    scenario.deliver(output)
    assert scenario.closed_with() == [FORCED] and scenario.is_rolled_back()


def test_broker_detach_during_post_rolls_back() -> None:
    scenario = Scenario()
    scenario.sender.transfer(message(LARGE[:25_000]), state=scenario.state, settled=True)
    output = scenario.peer.engine.take_output()
    scenario.deliver(output[:-20])
    scenario.broker.delete_queue("work.q")
    scenario.net.run()
    scenario.deliver(output[-20:])
    assert scenario.is_rolled_back() or scenario.controller.commit(scenario.txn) == "amqp:transaction:rollback"


def test_broker_detach_with_queued_posts_rolls_back() -> None:
    scenario = with_queued_post()
    scenario.broker.delete_queue("work.q")
    scenario.net.run()
    assert scenario.closed_with() == [FORCED] and scenario.is_rolled_back()


def test_oversized_post_with_queued_posts_rolls_back() -> None:
    scenario = with_queued_post(LARGE)
    assert scenario.sender.error is not None and scenario.sender.error.condition == EXCEEDED
    assert scenario.closed_with() == [FORCED] and scenario.is_rolled_back()


def test_client_detach_with_queued_posts_rolls_back() -> None:
    scenario = with_queued_post()
    scenario.sender.detach()
    assert scenario.closed_with() == [FORCED] and scenario.is_rolled_back()


def with_queued_post(*later: str) -> Scenario:
    """Leave a post queued at the edge, after the broker has revoked credit for a full queue."""
    scenario = Scenario()
    scenario.broker.declare_queue("work.q", max_messages=5, overflow="block")
    output = []
    for body in ("first", "second", *later):
        scenario.post(body, run=False, settled=body not in later)
        output.append(scenario.peer.engine.take_output())
    scenario.net.connect("EA1").sender("work.q").send(*"abcde")
    for data in output[:2]:
        scenario.deliver(data)
    (transaction,) = scenario.broker.transactions()
    assert transaction.posts == 2, "the second post must not reach the broker"
    for data in output[2:]:
        scenario.deliver(data)
    return scenario


def test_post_before_client_detach_commits() -> None:
    scenario = Scenario()
    scenario.post(settled=True, run=False)
    scenario.sender.link.detach(closed=True)
    scenario.net.run()
    assert scenario.controller.commit(scenario.txn) is None
    assert scenario.broker.queue("work.q").depth == 1 and scenario.broker.queue("work.other").depth == 1


def test_dropped_acquisition_does_not_roll_back() -> None:
    """A transactional delivery to a closed consumer is not a post."""
    scenario = Scenario()
    (connection,) = [each for each in scenario.net["INT.A"]._connections if isinstance(each.connector, RelayConnector)]
    for session in connection.sessions:
        connection.record_dropped(session, "its link", scenario.state)
    assert scenario.controller.commit(scenario.txn) is None and not connection.ended
