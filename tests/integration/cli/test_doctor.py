"""The findings and advice of `jmsish doctor`."""

from __future__ import annotations

import json
import ssl
from collections.abc import Callable
from typing import Any

import pytest
import trustme

import jmsish
from jmsish.cli.main import main
from jmsish.testing import RouterNetwork
from tests.support.cli import servers
from tests.support.proxy import Proxy
from tests.support.relay import vacant_port

Diagnosis = tuple[int, dict[str, dict[str, str]], dict[str, Any]]
TRIALS = [
    "send", "receive", "transaction", "browse", "temporary queue", "delay", "selector", "subscription",
    "durable subscription",
]  # fmt: skip


@pytest.fixture
def doctor(capfd: pytest.CaptureFixture[str]) -> Callable[..., Diagnosis]:
    """Run doctor with --json and return its exit status, its findings by name, and the whole report."""

    def doctor(*arguments: str) -> Diagnosis:
        status = main(["doctor", *arguments, "--json"])
        out = capfd.readouterr().out
        report = json.loads(out)
        assert report["status"] == status
        return status, {finding["what"]: finding for finding in report["findings"]}, report

    return doctor


def server_context(authority: trustme.CA, name: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert(name).configure_cert(context)
    return context


# Reachable brokers


def test_bundled_broker_passes(capfd: pytest.CaptureFixture[str]) -> None:
    with jmsish.EmbeddedBroker() as broker:
        assert main(["doctor", broker.listen().url]) == 0
        left = [queue.name for queue in broker.queues() if queue.depth]
    lines = capfd.readouterr().out.splitlines()
    assert [line[5:26].strip() for line in lines if line.startswith("ok")] == [
        "resolve", "connect", "protocol", "open", "broker", "capabilities", *TRIALS,
    ]  # fmt: skip
    assert lines[-1] == "all supported features work"
    assert "AMQP 1.0, SASL mechanisms: PLAIN, ANONYMOUS" in "\n".join(lines)
    assert not left, "it cleans up"


def test_over_tls(doctor: Callable[..., Diagnosis], authority: trustme.CA, tmp_path: Any) -> None:
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    with jmsish.EmbeddedBroker() as broker:
        url = broker.listen(ssl_context=server_context(authority, "127.0.0.1")).url
        status, findings, _ = doctor(url, "--ca", str(tmp_path / "ca.pem"), "--no-trials")
    assert status == 0 and findings["TLS"]["result"] == "ok"
    assert findings["TLS"]["detail"].startswith("TLSv1.") and "valid until" in findings["TLS"]["detail"]
    assert "send" not in findings


def test_in_memory(doctor: Callable[..., Diagnosis]) -> None:
    with jmsish.EmbeddedBroker() as broker:
        status, findings, _ = doctor(broker.url, "--no-trials")
    assert status == 0 and set(findings) == {"open", "broker", "capabilities"}


def test_router_trials_require_queue(doctor: Callable[..., Diagnosis]) -> None:
    with jmsish.EmbeddedBroker() as broker, RouterNetwork("EA1", routes={"work.": ("EA1", broker.url)}) as network:
        status, findings, _ = doctor(network["EA1"].url)
        assert status == 0 and set(findings) == {"open", "broker", "capabilities", "trials"}
        assert findings["trials"]["detail"].startswith("EA1 is a router")
        status, findings, _ = doctor(network["EA1"].url, "--queue", "work.q")
    assert status == 0 and findings["transaction"]["result"] == "ok"
    for trial in ("temporary queue", "subscription", "durable subscription"):
        assert findings[trial]["result"] == "missing"


def test_unsupported_feature_is_not_a_failure(doctor: Callable[..., Diagnosis]) -> None:
    with jmsish.EmbeddedBroker(profile="rabbitmq") as broker:
        broker.declare_queue("scratch")
        status, findings, report = doctor(broker.listen().url, "--queue", "scratch")
    assert status == 0
    assert findings["broker"]["detail"] == "RabbitMQ 4.2.5, profile rabbitmq"
    assert findings["transaction"]["result"] == "missing"
    assert findings["transaction"]["detail"].startswith("RabbitMQ has no transactions over AMQP 1.0")
    assert findings["send"]["result"] == findings["receive"]["result"] == "ok"
    assert report["summary"].startswith("all supported features work; missing: transaction, browse, delay")


def test_service_bus_gets_a_note_on_locks_and_keeps_no_message(doctor):
    with jmsish.EmbeddedBroker(profile="servicebus") as broker:
        scratch = broker.declare_queue("scratch")
        status, findings, _ = doctor(broker.listen().url, "--queue", "scratch")
        assert (status, scratch.depth) == (0, 0)
    assert "a rolled-back message stays locked" in findings["settings"]["detail"]


@pytest.mark.parametrize(
    ("profile", "setting"),
    [("artemis", "dead-letter-address"), ("activemq", "every policyEntry"), ("dispatch", "prefetch=1")],
)
def test_names_the_settings_that_no_trial_can_observe(doctor, broker, profile, setting):
    broker.declare_queue("scratch")
    _, findings, _ = doctor(broker.url, "--queue", "scratch", "--option", f"profile={profile}")
    assert setting in findings["settings"]["detail"]
    assert "the manual has more" in findings["settings"]["detail"]


def test_fails_if_nothing_can_be_sent(doctor):
    with jmsish.EmbeddedBroker(config={"policy": {"auto_create": False}}) as broker:
        status, findings, report = doctor(broker.url)
    assert status == 1 and report["summary"].startswith("send, receive failed")
    assert "--queue" in findings["send"]["advice"]


def test_summary_mentions_skipped_trials(doctor, broker):
    assert "not tested" in doctor(broker.url, "--no-trials")[2]["summary"]


def test_failed_trial_exits_1(doctor: Callable[..., Diagnosis]) -> None:
    with jmsish.EmbeddedBroker(config={"queues": {"few": {"max_messages": 1}}}) as broker:
        status, findings, report = doctor(broker.listen().url, "--queue", "few", "--timeout", "2")
    assert status == 1 and findings["receive"]["result"] == "failed"
    assert "SendRejectedError" in findings["receive"]["detail"]
    assert report["summary"].startswith("receive")


# Connection failures


def test_unknown_host(doctor: Callable[..., Diagnosis]) -> None:
    status, findings, report = doctor("amqp://no.such.host.invalid")
    assert status == 3 and list(findings) == ["resolve"]
    assert "cannot resolve the host 'no.such.host.invalid'" in findings["resolve"]["detail"]
    assert "spelling" in findings["resolve"]["advice"]
    assert report["summary"] == "no connection: resolve failed"


def test_connection_refused(doctor: Callable[..., Diagnosis]) -> None:
    with vacant_port() as port:
        address = f"127.0.0.1:{port}"
        status, findings, _ = doctor(f"amqp://{address}")
    assert status == 3 and findings["connect"]["detail"] == f"connection refused by {address}"
    assert "is the broker running" in findings["connect"]["advice"]


@pytest.mark.parametrize(
    ("answer", "name", "advice"),
    [
        (servers.amqp_091, "AMQP 0-9-1", "rabbitmq_amqp1_0"),
        (servers.amqp_091_strict, "AMQP 0-9-1", "rabbitmq_amqp1_0"),
        (servers.amqp_010, "AMQP 0-10", "enable AMQP 1.0"),
        (servers.stomp, "STOMP", "STOMP port"),
        (servers.mqtt, "MQTT", "MQTT port"),
        (servers.http, "HTTP", "web server"),
        (servers.http_strict, "HTTP", "web server"),
        (servers.ssh, "SSH", "5672"),
    ],
)
def test_other_protocol_is_identified(
    doctor: Callable[..., Diagnosis], answer: servers.Responder, name: str, advice: str
) -> None:
    with servers.serving(answer) as address:
        status, findings, _ = doctor(f"amqp://{address}", "--timeout", "2")
    assert status == 3 and findings["protocol"]["result"] == "failed"
    assert findings["protocol"]["detail"] == f"{address} speaks {name}, not AMQP 1.0"
    assert advice in findings["protocol"]["advice"]


def test_plain_url_on_tls_port(doctor: Callable[..., Diagnosis], authority: trustme.CA) -> None:
    with servers.serving(servers.closing, server_context(authority, "localhost")) as address:
        status, findings, _ = doctor(f"amqp://{address}", "--timeout", "2")
    assert status == 3 and findings["protocol"]["detail"] == f"{address} speaks TLS, not AMQP 1.0"
    assert findings["protocol"]["advice"] == "use amqps:// instead of amqp://"


def test_tls_url_on_plain_port(doctor: Callable[..., Diagnosis]) -> None:
    with jmsish.EmbeddedBroker() as broker:
        address = broker.listen().url.partition("://")[2]
        status, findings, _ = doctor(f"amqps://{address}", "--timeout", "2")
    assert status == 3 and findings["TLS"]["result"] == "failed"
    assert "speaks AMQP 1.0 without TLS: use amqp:// instead of amqps://" in findings["TLS"]["advice"]


def test_tls_url_on_http_port(doctor: Callable[..., Diagnosis]) -> None:
    with servers.serving(servers.http) as address:
        _, findings, _ = doctor(f"amqps://{address}", "--timeout", "2")
    assert findings["TLS"]["advice"].startswith("this port speaks HTTP")


def test_https_port(doctor: Callable[..., Diagnosis], authority: trustme.CA) -> None:
    with servers.serving(servers.http, server_context(authority, "127.0.0.1")) as address:
        _, findings, _ = doctor(f"amqps://{address}", "--insecure", "--timeout", "2")
    assert findings["TLS"]["detail"].endswith("the certificate was not verified")
    assert findings["protocol"]["detail"] == f"{address} speaks HTTP, not AMQP 1.0"


def test_certificate_name_mismatch(doctor: Callable[..., Diagnosis], authority: trustme.CA, tmp_path: Any) -> None:
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    with servers.serving(servers.closing, server_context(authority, "broker.example.org")) as address:
        status, findings, _ = doctor(f"amqps://{address}", "--ca", str(tmp_path / "ca.pem"))
    assert status == 3
    assert findings["TLS"]["detail"] == "the certificate is not for '127.0.0.1' but for broker.example.org"
    assert "tls_server_name" in findings["TLS"]["advice"]


def test_untrusted_certificate(doctor: Callable[..., Diagnosis], authority: trustme.CA) -> None:
    with servers.serving(servers.closing, server_context(authority, "127.0.0.1")) as address:
        _, findings, _ = doctor(f"amqps://{address}")
    assert findings["TLS"]["detail"].startswith("the certificate's issuer is not trusted")
    assert "--ca FILE" in findings["TLS"]["advice"]


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("protocol", ["amqp", "ws"])
def test_client_certificate_required(
    doctor: Callable[..., Diagnosis], authority: trustme.CA, tmp_path: Any, protocol: str, version: ssl.TLSVersion
) -> None:
    """TLS 1.3 reports this after the handshake, which must not be mistaken for a silent broker."""
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    for name, issuer in (("alice", authority), ("stranger", trustme.CA())):
        issued = issuer.issue_cert(f"{name}@example.org", common_name=name)
        issued.private_key_and_cert_chain_pem.write_to_path(tmp_path / f"{name}.pem")
    context = server_context(authority, "127.0.0.1")
    authority.configure_trust(context)
    context.verify_mode = ssl.CERT_REQUIRED
    context.maximum_version = version
    stage = "WebSocket" if protocol == "ws" else "protocol"
    if version is ssl.TLSVersion.TLSv1_2:  # fails during the handshake
        stage = "TLS"
    with jmsish.EmbeddedBroker() as broker:
        url = broker.listen(ssl_context=context, protocol=protocol).url
        common = (url, "--ca", str(tmp_path / "ca.pem"), "--no-trials")
        status, findings, _ = doctor(*common)
        word = "certificate required" if stage != "TLS" else "handshake failure"
        assert status == 3 and word in findings[stage]["detail"]
        assert "--cert" in findings[stage]["advice"]
        _, findings, _ = doctor(*common, "--cert", str(tmp_path / "stranger.pem"))
        assert "the peer did not accept the certificate: unknown ca" in findings[stage]["detail"]
        status, findings, _ = doctor(*common, "--cert", str(tmp_path / "alice.pem"))
        assert status == 0 and "SASL mechanisms: EXTERNAL" in findings["protocol"]["detail"]


def test_silent_server(doctor: Callable[..., Diagnosis]) -> None:
    with servers.serving(servers.silent) as address:
        status, findings, _ = doctor(f"amqp://{address}", "--timeout", "0.2")
    assert status == 3 and "no recognizable response" in findings["protocol"]["detail"]


def test_server_closes_immediately(doctor: Callable[..., Diagnosis]) -> None:
    with servers.serving(servers.closing) as address:
        status, findings, _ = doctor(f"amqp://{address}", "--timeout", "2")
    assert status == 3 and "no recognizable response" in findings["protocol"]["detail"]


# Authentication


@pytest.fixture
def secured_url() -> Any:
    with jmsish.EmbeddedBroker(config={"users": {"alice": {"password": "secret"}}}) as broker:
        yield broker.listen().url


def test_no_common_mechanism(doctor: Callable[..., Diagnosis], secured_url: str) -> None:
    status, findings, report = doctor(secured_url)
    assert status == 4 and findings["open"]["result"] == "failed"
    assert "SCRAM-SHA-256" in findings["protocol"]["detail"]
    assert "--username" in findings["open"]["advice"] and report["summary"] == "no connection: open failed"


def test_wrong_password(doctor: Callable[..., Diagnosis], secured_url: str) -> None:
    status, findings, report = doctor(secured_url, "--username", "alice", "--password", "wrong-one")
    assert status == 4 and "--password" in findings["open"]["advice"]
    assert "wrong-one" not in json.dumps(report)


def test_correct_password(doctor: Callable[..., Diagnosis], secured_url: str) -> None:
    assert doctor(secured_url, "--username", "alice", "--password", "secret", "--no-trials")[0] == 0


# Failover lists


def test_failover_list_names_failing_host(capfd: pytest.CaptureFixture[str]) -> None:
    with jmsish.EmbeddedBroker() as broker:
        url = f"failover:(amqp://no.such.host.invalid:5672,{broker.listen().url})"
        assert main(["doctor", url, "--no-trials"]) == 1
    out = capfd.readouterr().out
    assert "amqp://no.such.host.invalid:5672" in out and "cannot resolve the host 'no.such.host.invalid'" in out
    assert "resolve failed" in out


def test_wrong_usage(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["doctor", "http://localhost"]) == 2
    assert "unknown scheme" in capsys.readouterr().err


# WebSocket and proxies


def test_websocket_stage(doctor: Callable[..., Diagnosis]) -> None:
    with jmsish.EmbeddedBroker() as broker:
        status, findings, report = doctor(broker.listen(protocol="ws").url, "--no-trials")
    assert status == 0 and findings["WebSocket"]["detail"] == "the subprotocol amqp at /"
    assert findings["protocol"]["detail"].startswith("AMQP 1.0, SASL mechanisms: ")
    order = [finding["what"] for finding in report["findings"]]
    assert order[:6] == ["resolve", "connect", "TLS", "WebSocket", "protocol", "open"]


@pytest.mark.parametrize(
    ("answer", "detail", "advice"),
    [
        (servers.amqp_091, "speaks AMQP without WebSocket", "speaks AMQP 0-9-1; "),
        (servers.stomp, "closed the connection", "speaks STOMP; "),
        (servers.ssh, "does not speak HTTP", "speaks SSH; "),
        (servers.http, "HTTP 400", "check the path"),
        (servers.silent, "did not answer the handshake within 0.3 s", "5672"),
    ],
)
def test_websocket_url_on_other_protocol(
    doctor: Callable[..., Diagnosis], answer: servers.Responder, detail: str, advice: str
) -> None:
    with servers.serving(answer) as address:
        status, findings, _ = doctor(f"amqpws://{address}", "--timeout", "0.3" if answer is servers.silent else "5")
    assert status == 3 and detail in findings["WebSocket"]["detail"] and advice in findings["WebSocket"]["advice"]
    assert "open" not in findings


def test_websocket_url_on_amqp_port(doctor: Callable[..., Diagnosis], authority: trustme.CA) -> None:
    with jmsish.EmbeddedBroker() as broker:
        plain = broker.listen().url.partition("://")[2]
        _, findings, _ = doctor(f"amqpws://{plain}")
        assert findings["WebSocket"]["advice"].endswith("use amqp:// instead of amqpws://")
        secure = broker.listen(ssl_context=server_context(authority, "127.0.0.1")).url.partition("://")[2]
        _, findings, _ = doctor(f"amqpwss://{secure}", "--insecure")
        assert findings["WebSocket"]["advice"].endswith("use amqps:// instead of amqpwss://")
        _, findings, _ = doctor(f"amqpws://{secure}")
        assert findings["WebSocket"]["advice"] == "use amqpwss:// instead of amqpws://"


@pytest.mark.parametrize("protocol", ["amqp", "ws"])
def test_connects_through_proxy(doctor: Callable[..., Diagnosis], protocol: str) -> None:
    proxy = Proxy()
    with jmsish.EmbeddedBroker() as broker:
        url = broker.listen(protocol=protocol).url
        status, findings, _ = doctor(url, "--option", f"proxy={proxy.url}", "--no-trials")
    assert status == 0 and "proxy" in findings["resolve"]["detail"] and "s3cret" not in str(findings)
    proxy.close()


def test_proxy_rejection_is_reported(doctor: Callable[..., Diagnosis]) -> None:
    proxy = Proxy(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
    status, findings, _ = doctor("amqp://broker.invalid", "--option", f"proxy={proxy.url}")
    assert status == 3 and "the proxy answered HTTP 407" in findings["connect"]["detail"]
    proxy.close()


def test_unreachable_host_is_logged_once(doctor: Callable[..., Diagnosis], caplog: pytest.LogCaptureFixture) -> None:
    with jmsish.EmbeddedBroker() as broker, vacant_port() as port:
        doctor(f"failover:(amqp://127.0.0.1:{port},{broker.listen().url})")
    assert sum(f":{port}" in message for message in caplog.messages) == 1
