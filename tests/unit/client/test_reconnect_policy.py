"""Where and when to reconnect: broker order, backoff, attempt limits, advertised hosts and redirects."""

from __future__ import annotations

import logging
from typing import Any

import pytest

from jmsish.client.failover import CONNECTED, GAVE_UP, MAX_REDIRECTS, FailoverPolicy
from jmsish.errors import ConnectionLostError, InvalidClientIDError, JMSError, JMSSecurityError
from jmsish.options import parse_url
from jmsish.types import Symbol, UShort

LOST = ConnectionLostError("gone", scope="connection")
THREE = "failover:(amqp://a,amqp://b,amqp://c)"


class Simulation:
    """Drives a reconnect policy with a simulated clock."""

    def __init__(self, url: str = THREE, **options: Any) -> None:
        self.policy = FailoverPolicy(parse_url(url, **options), shuffle=lambda targets: targets.reverse())
        self.now = 100.0

    def dial(self) -> tuple[str, float]:
        """Advance to the next attempt and return its host and the delay before it."""
        found = self.policy.next_attempt()
        assert found is not None
        endpoint, at = found
        waited, self.now = round(at - self.now, 6), max(at, self.now)
        self.policy.on_connecting()
        return str(endpoint.host), waited

    def fail(self, error: JMSError = LOST) -> None:
        self.policy.on_failed(self.now, error)

    def stay_connected(self, seconds: float = 60) -> None:
        self.policy.on_connected(self.now)
        self.now += seconds

    def fail_attempts(self, count: int) -> list[tuple[str, float]]:
        found = []
        for _ in range(count):
            found.append(self.dial())
            self.fail()
        return found

    def start(self) -> Simulation:
        """Connect to the first broker, then lose the connection."""
        self.policy.begin_outage(self.now)
        self.dial()
        self.stay_connected()
        self.policy.begin_outage(self.now, LOST)
        return self


def test_first_round_tries_brokers_in_order() -> None:
    sim = Simulation()
    sim.policy.begin_outage(sim.now)
    assert sim.fail_attempts(3) == [("a", 0), ("b", 0), ("c", 0)]


def test_round_after_loss_starts_at_the_next_broker() -> None:
    assert Simulation().start().fail_attempts(3) == [("b", 0), ("c", 0), ("a", 0)]


def test_delay_between_rounds_grows() -> None:
    sim = Simulation("failover:(amqp://a,amqp://b)", max_reconnect_delay=0.05).start()
    waits = [wait for _, wait in sim.fail_attempts(10)]
    assert waits == [0, 0, 0.01, 0, 0.02, 0, 0.04, 0, 0.05, 0]


def test_delay_is_constant_without_backoff() -> None:
    sim = Simulation("failover:(amqp://a)", use_reconnect_back_off=False, reconnect_delay=0.5).start()
    assert [wait for _, wait in sim.fail_attempts(4)] == [0, 0.5, 0.5, 0.5]


def test_backoff_multiplier() -> None:
    sim = Simulation("failover:(amqp://a)?failover.reconnectBackOffMultiplier=3&failover.reconnectDelay=100").start()
    assert [wait for _, wait in sim.fail_attempts(4)] == [0, 0.1, 0.3, 0.9]


def test_delay_is_capped() -> None:
    assert Simulation("failover:(amqp://a)").start().fail_attempts(1000)[-1] == ("a", 30)


def test_initial_reconnect_delay() -> None:
    assert Simulation("failover:(amqp://a)", initial_reconnect_delay=2).start().dial() == ("a", 2)


def test_stable_connection_resets_backoff() -> None:
    sim = Simulation("failover:(amqp://a)").start()
    sim.fail_attempts(5)
    sim.dial()
    sim.stay_connected()
    sim.policy.begin_outage(sim.now, LOST)
    assert sim.fail_attempts(2) == [("a", 0), ("a", 0.01)]


def test_immediate_loss_does_not_reset_backoff() -> None:
    """A broker that accepts and then closes must not be retried in a tight loop."""
    sim = Simulation("failover:(amqp://a)").start()
    sim.dial()
    sim.stay_connected(seconds=0)
    sim.policy.begin_outage(sim.now, LOST)
    assert sim.dial() == ("a", 0.01)


def test_randomize() -> None:
    sim = Simulation(randomize=True)
    sim.policy.begin_outage(sim.now)
    assert [host for host, _ in sim.fail_attempts(3)] == ["c", "b", "a"]


@pytest.mark.parametrize(("url", "tries"), [(THREE, 6), ("failover:(amqp://a)", 2)])
def test_attempt_limit_counts_rounds(url: str, tries: int) -> None:
    sim = Simulation(url, max_reconnect_attempts=2).start()
    sim.fail_attempts(tries)
    assert sim.policy.next_attempt() is None and sim.policy.state == GAVE_UP
    assert isinstance(sim.policy.final_error(), ConnectionLostError)


def test_startup_limit_defaults_to_reconnect_limit() -> None:
    sim = Simulation("failover:(amqp://a)", max_reconnect_attempts=2)
    sim.policy.begin_outage(sim.now)
    sim.fail_attempts(2)
    assert sim.policy.state == GAVE_UP
    sim = Simulation("failover:(amqp://a)", max_reconnect_attempts=2, startup_max_reconnect_attempts=1)
    sim.policy.begin_outage(sim.now)
    sim.fail_attempts(1)
    assert sim.policy.state == GAVE_UP


def test_zero_attempts_allows_only_the_first_connect(caplog: pytest.LogCaptureFixture) -> None:
    sim = Simulation("failover:(amqp://a)", max_reconnect_attempts=0)
    sim.policy.begin_outage(sim.now)
    sim.dial()
    sim.stay_connected()
    sim.policy.begin_outage(sim.now, LOST)
    assert sim.policy.state == GAVE_UP and sim.policy.final_error() is LOST
    assert "reconnecting" not in caplog.text


def test_final_error_lists_each_broker_and_cause() -> None:
    sim = Simulation(startup_max_reconnect_attempts=1)
    sim.policy.begin_outage(sim.now)
    for text in ("connection refused", "no such host", "no answer within 15 s"):
        sim.dial()
        sim.fail(ConnectionLostError(text))
    output = str(sim.policy.final_error())
    assert "amqp://a:5672: connection refused" in output and "amqp://b:5672: no such host" in output
    assert "in 1 attempt:" in output and "amqp://c:5672: no answer within 15 s" in output


def test_broker_that_rejects_login_is_skipped() -> None:
    sim = Simulation("failover:(amqp://a,amqp://b)")
    sim.policy.begin_outage(sim.now)
    sim.dial()
    sim.fail(JMSSecurityError("no", scope="connection"))
    assert [host for host, _ in sim.fail_attempts(3)] == ["b", "b", "b"]


def test_gives_up_when_all_brokers_reject_login() -> None:
    sim = Simulation("failover:(amqp://a,amqp://b)")
    sim.policy.begin_outage(sim.now)
    for _ in range(2):
        sim.dial()
        sim.fail(JMSSecurityError("the credentials were refused", scope="connection"))
    assert sim.policy.next_attempt() is None
    assert isinstance(sim.policy.final_error(), JMSSecurityError)


def test_rejected_login_is_retried_in_the_next_outage() -> None:
    sim = Simulation("failover:(amqp://a,amqp://b)").start()
    sim.dial()
    sim.fail(JMSSecurityError("no", scope="connection"))
    sim.dial()
    sim.stay_connected()
    sim.policy.begin_outage(sim.now, LOST)
    assert [host for host, _ in sim.fail_attempts(2)] == ["b", "a"]


def test_client_id_in_use_is_retried_only_on_reconnect() -> None:
    """After a loss, the broker may still hold the client's own previous connection."""
    sim = Simulation("failover:(amqp://a)")
    sim.policy.begin_outage(sim.now)
    sim.dial()
    sim.fail(InvalidClientIDError("in use"))
    assert sim.policy.state == GAVE_UP and isinstance(sim.policy.final_error(), InvalidClientIDError)
    sim = Simulation("failover:(amqp://a)").start()
    sim.dial()
    sim.fail(InvalidClientIDError("in use"))
    assert sim.dial() == ("a", 0.01)


# Advertised hosts and redirects


def entry(host: str, **more: Any) -> dict[Any, Any]:
    return {Symbol(key.replace("_", "-")): value for key, value in {"network_host": host, **more}.items()}


LIST: dict[Any, Any] = {Symbol("failover-server-list"): [entry("x", port=UShort(1)), entry("y", port=2)]}


@pytest.mark.parametrize(
    ("action", "hosts"),
    [("REPLACE", ["x:1", "y:2", "a:5672"]), ("ADD", ["x:1", "y:2", "a:5672"]), ("IGNORE", ["a:5672"])],
)
def test_server_list_action(action: str, hosts: list[str]) -> None:
    policy = FailoverPolicy(parse_url("failover:(amqp://a)", amqp_open_server_list_action=action))
    policy.update_server_list(LIST)
    assert [f"{endpoint.host}:{endpoint.port}" for endpoint in policy.targets] == hosts


@pytest.mark.parametrize(
    "named",
    [
        None, "x", [], [None], [{}], [entry("x", port=0)], [entry("x", port="1")], [entry("x", scheme="ws")],
        [entry("")], [entry("x\0y")], [entry("x\ny")], [entry("x y")],
    ],
)  # fmt: skip
def test_invalid_server_list_is_ignored(named: Any) -> None:
    policy = FailoverPolicy(parse_url("failover:(amqp://a)"))
    policy.update_server_list({Symbol("failover-server-list"): named})
    assert [endpoint.host for endpoint in policy.targets] == ["a"]


def test_advertised_host_inherits_login_and_options() -> None:
    policy = FailoverPolicy(parse_url("failover:(amqps://u:p@a?jms.prefetch=3)"))
    policy.update_server_list({"failover-server-list": [entry("x", hostname="shop")]})
    endpoint, _ = policy.targets
    assert (endpoint.url, endpoint.username, endpoint.password, endpoint.options.prefetch) == (
        "amqps://x:5671",
        "u",
        "p",
        3,
    )
    assert endpoint.options.vhost == "shop"


def redirect(host: str, **more: Any) -> ConnectionLostError:
    return ConnectionLostError("over there", condition="amqp:connection:redirect", info=entry(host, **more))


def test_redirect_is_followed_immediately() -> None:
    sim = Simulation(initial_reconnect_delay=5)
    sim.policy.begin_outage(sim.now)
    sim.dial()
    sim.fail(redirect("z", port=9))
    assert sim.dial() == ("z", 0)
    sim.stay_connected()
    assert sim.policy.current.url == "amqp://z:9" and sim.policy.state == CONNECTED
    sim.policy.begin_outage(sim.now, redirect("w"))
    assert sim.dial() == ("w", 0)


@pytest.mark.parametrize("url", ["amqps://a", "amqpwss://a"])
def test_redirect_cannot_drop_tls(url: str) -> None:
    sim = Simulation(f"failover:({url})")
    sim.policy.begin_outage(sim.now)
    sim.dial()
    sim.fail(redirect("z", scheme="amqp"))
    assert sim.dial()[0] == "a"


def test_redirect_is_followed_however_long_its_target_is_down() -> None:
    sim = Simulation("failover:(amqp://a)").start()
    for _ in range(3 * MAX_REDIRECTS):
        assert sim.dial()[0] == "a"
        sim.fail(redirect("z"))
        assert sim.dial() == ("z", 0)
        sim.fail()


def test_redirect_does_not_repeat_a_refused_login() -> None:
    sim = Simulation("failover:(amqp://a)").start()
    for error in (redirect("z"), JMSSecurityError("no", scope="connection"), redirect("z")):
        sim.dial()
        sim.fail(error)
    assert sim.dial()[0] == "a"


def test_redirect_loop_is_bounded() -> None:
    sim = Simulation("failover:(amqp://a)", max_reconnect_attempts=1).start()
    for _ in range(MAX_REDIRECTS + 1):
        sim.dial()
        sim.fail(redirect("z"))
    assert sim.policy.state == GAVE_UP


# Logging


def test_logs_once_per_broker_and_every_ten_attempts(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING, "jmsish.client")
    sim = Simulation("failover:(amqp://a,amqp://b)").start()
    caplog.clear()
    sim.fail_attempts(50)
    output = [record.getMessage() for record in caplog.records]
    assert sum("could not connect" in line for line in output) == 2
    assert [line.split(":")[0] for line in output if "attempts" in line] == [
        "10 attempts to connect have failed",
        "20 attempts to connect have failed",
    ]


def test_password_is_not_logged(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, "jmsish.client")
    sim = Simulation("failover:(amqp://u:secret@a,amqp://b)", password="secret", username="u").start()
    sim.fail_attempts(30)
    sim.policy.update_server_list(LIST)
    assert "secret" not in caplog.text and "secret" not in str(sim.policy.final_error())
