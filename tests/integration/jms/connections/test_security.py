"""Authentication and TLS as seen by a client application."""

from __future__ import annotations

import asyncio
import logging
import platform
import shutil
import ssl
import threading
from pathlib import Path
from typing import Any

import pytest
import trustme

import jmsish
from jmsish.broker import read_bearer, scram_key
from jmsish.broker.config.users import create_user, format_users
from jmsish.drivers import frame_trace
from jmsish.drivers.files import replace_file
from jmsish.drivers.transports.tls import client_context
from tests.support.jms.api import Api, tcp_only
from tests.support.jms.steps import expect, send

tcp_and_tls = pytest.mark.parametrize("transport", ["tcp", "tls"])
TIMEOUT = 20
SECRET = "hunter2"


@pytest.fixture(scope="session")
def authority() -> trustme.CA:
    return trustme.CA()


@pytest.fixture(scope="session")
def files(authority: trustme.CA, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create a directory with CA, server and client PEM files, plus a second CA and its server certificate."""
    directory = tmp_path_factory.mktemp("certificates")
    authority.cert_pem.write_to_path(directory / "ca.pem")
    authority.issue_cert("localhost", "127.0.0.1").private_key_and_cert_chain_pem.write_to_path(
        directory / "server.pem"
    )
    alice = authority.issue_cert("alice@example.org", common_name="alice")
    alice.private_key_and_cert_chain_pem.write_to_path(directory / "client.pem")
    other = trustme.CA()
    other.cert_pem.write_to_path(directory / "other-ca.pem")
    other.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(directory / "other.pem")
    return directory


class Endpoint:
    """A TCP or TLS listener and the client options needed to reach it."""

    def __init__(self, api: Api, transport: str, files: Path) -> None:
        self.api = api
        self.transport = transport
        self.files = files
        self.listener: Any = None

    def listen(self, **settings: Any) -> Endpoint:
        if self.transport == "tls":
            settings = {"certificate": str(self.files / "server.pem"), **settings}
        self.listener = self.api.broker.listen(**settings)
        return self

    async def connect(self, **options: Any) -> Any:
        if self.transport == "tls":
            options.setdefault("tls_ca", str(self.files / "ca.pem"))
        scheme = "amqps" if self.transport == "tls" else "amqp"
        return await self.api.connect(f"{scheme}://localhost:{self.listener.port}", **options)

    async def connect_error(self, error_type: type[Exception] = jmsish.JMSSecurityError, **options: Any) -> str:
        with pytest.raises(error_type) as caught:
            await self.connect(**options)
        assert SECRET not in str(caught.value) and SECRET not in repr(caught.value)
        return str(caught.value)

    def identities(self) -> list[str | None]:
        return [view.identity for view in self.api.broker.connections()]


@pytest.fixture
def endpoint(api: Api, transport: str, files: Path) -> Endpoint:
    return Endpoint(api, transport, files)


def authenticate(mechanism: str, response: bytes | None) -> str | None:
    bearer = read_bearer(mechanism, response)
    return bearer.user or "somebody" if bearer.token == "good" else None


# Tokens.


@tcp_only
@tcp_and_tls
@pytest.mark.parametrize("mechanism", ["OAUTHBEARER", "XOAUTH2"])
async def test_token_is_fetched_on_each_connect(api: Api, endpoint: Endpoint, mechanism: str) -> None:
    api.start_broker(authenticator=authenticate)
    endpoint.listen()
    tokens = iter(["good", "good", SECRET])
    options: dict[str, Any] = {"token": lambda: next(tokens), "sasl_mechanisms": (mechanism,)}
    await endpoint.connect(username="alice", **options)
    await endpoint.connect(**options)
    assert sorted(map(str, endpoint.identities())) == ["alice", "somebody"]
    text = await endpoint.connect_error(**options)
    assert mechanism in text and ("invalid_token" in text or "401" in text)


@pytest.mark.parametrize("api", ["aio-tcp"], indirect=True)
@tcp_and_tls
async def test_async_token_callback(api: Api, endpoint: Endpoint) -> None:
    async def fetch() -> str:
        await asyncio.sleep(0)
        return "good"

    api.start_broker(authenticator=authenticate)
    await endpoint.listen().connect(token=fetch)
    assert endpoint.identities() == ["somebody"]


@pytest.mark.parametrize("api", ["sync-tcp"], indirect=True)
@tcp_and_tls
async def test_sync_api_rejects_async_token_callback(api: Api, endpoint: Endpoint) -> None:
    async def fetch() -> str:
        return SECRET

    assert "jmsish.aio" in await endpoint.listen().connect_error(TypeError, token=fetch)


@tcp_only
@tcp_and_tls
async def test_token_errors_do_not_reveal_the_token(api: Api, endpoint: Endpoint) -> None:
    api.start_broker(authenticator=authenticate)
    endpoint.listen()

    def fails() -> str:
        raise LookupError(SECRET)

    assert "LookupError" in await endpoint.connect_error(token=fails)
    await endpoint.connect_error(ValueError, token=lambda: f"{SECRET} and more")
    await endpoint.connect_error(TypeError, token=lambda: SECRET.encode())
    await endpoint.connect_error(TypeError, token=lambda: None)


async def test_vm_transport_does_not_fetch_a_token(api: Api) -> None:
    if api.transport == "vm":
        api.start_broker(authenticator=authenticate)
        await send(await api.connect(token=lambda: pytest.fail("token was fetched")), "orders", "m1")


@tcp_only
@tcp_and_tls
async def test_slow_authenticator_does_not_block_others(api: Api, endpoint: Endpoint) -> None:
    started, proceed = threading.Event(), threading.Event()

    def slow(mechanism: str, response: bytes | None) -> str | None:
        if read_bearer(mechanism, response).token == "slow":
            started.set()
            assert proceed.wait(TIMEOUT)
        return "somebody"

    api.start_broker(authenticator=slow)
    endpoint.listen()
    established = await endpoint.connect(token=lambda: "quick")
    waiting = await api.spawn(endpoint.connect(token=lambda: "slow"))
    while not started.is_set():
        await api.yield_()
        started.wait(0.001)
    await send(established, "orders", "m1")
    await endpoint.connect(token=lambda: "quick")
    assert not waiting.done()
    proceed.set()
    await send(await waiting, "orders", "m2")


@tcp_only
@tcp_and_tls
async def test_authenticator_error_rejects_the_login(
    api: Api, endpoint: Endpoint, caplog: pytest.LogCaptureFixture
) -> None:
    def raises(mechanism: str, response: bytes | None) -> str | None:
        raise LookupError(f"no such token: {response!r}")

    api.start_broker(authenticator=raises)
    with caplog.at_level(logging.DEBUG):
        text = await endpoint.listen().connect_error(jmsish.JMSError, token=lambda: SECRET)
    assert "system error" in text and "LookupError" in caplog.text and SECRET not in caplog.text


# Passwords.


@tcp_only
@tcp_and_tls
@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
async def test_scram_keys_work_with_every_mechanism(api: Api, endpoint: Endpoint, mechanism: str) -> None:
    keys = {f"scram_sha_{bits}": scram_key(f"SCRAM-SHA-{bits}", "secret") for bits in (256, 512)}
    api.start_broker(config={"users": {"alice": keys}})
    endpoint.listen()
    await endpoint.connect(username="alice", password="secret", sasl_mechanisms=(mechanism,))
    await endpoint.connect_error(username="alice", password=SECRET, sasl_mechanisms=(mechanism,))


@tcp_only
async def test_cleartext_secrets_require_loopback(api: Api, files: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The client refuses to send them, and the broker does not offer the mechanisms."""
    api.start_broker(authenticator=lambda mechanism, response: "somebody")
    endpoint = Endpoint(api, "tcp", files).listen()
    sent: list[bytes] = []
    monkeypatch.setattr("jmsish._api.credentials.is_loopback", lambda host: False)
    monkeypatch.setattr("jmsish.sasl.mechanisms.PlainClient.start", lambda self: sent.append(b"!") or b"")
    for credentials in ({"username": "alice", "password": SECRET}, {"token": lambda: SECRET}):
        text = await endpoint.connect_error(**credentials)
        assert "was not sent" in text and "allow_cleartext=True" in text and not sent
    for secret in ({"username": "name", "password": "key"}, {"token": lambda: SECRET}):
        text = await endpoint.connect_error(cbs=True, **secret)
        assert "cbs" in text and "allow_cleartext" in text
    monkeypatch.setattr("jmsish.embedded.server.connection.is_loopback", lambda host: False)
    assert "the server offers none" in await endpoint.connect_error(token=lambda: SECRET, allow_cleartext=True)
    monkeypatch.setattr("jmsish.embedded.server.connection.is_loopback", lambda host: True)
    await endpoint.connect(token=lambda: "good", allow_cleartext=True)


@tcp_only
@tcp_and_tls
async def test_users_file_is_reloaded_on_change(
    api: Api, endpoint: Endpoint, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "users.toml"
    replace_file(str(path), "")
    api.start_broker(config={"authentication": {"users_file": str(path)}})
    endpoint.listen()
    alice = {"username": "alice", "password": "secret"}
    await endpoint.connect_error(**alice)
    replace_file(str(path), format_users({"alice": create_user("alice", "secret", iterations=4096)}))
    established = await endpoint.connect(**alice)
    replace_file(str(path), "not = [toml")
    await endpoint.connect(**alice)
    assert "keeping the previous users" in caplog.text
    replace_file(str(path), format_users({"bob": create_user("bob", "secret", iterations=4096)}))
    await endpoint.connect_error(**alice)
    await send(established, "orders", "m1")
    path.unlink()
    with pytest.raises(ValueError, match="users_file"):
        api.broker.reload()
    await endpoint.connect(username="bob", password="secret")


# Certificates.


@tcp_only
async def test_client_certificate_login(api: Api, files: Path) -> None:
    endpoint = Endpoint(api, "tls", files)
    endpoint.listen(client_ca=str(files / "ca.pem"), require_client_certificate=True)
    await endpoint.connect(tls_certificate=str(files / "client.pem"))
    context = client_context(ca=str(files / "ca.pem"), certificate=str(files / "client.pem"))
    await endpoint.connect(ssl_context=context, tls_ca=None)
    assert endpoint.identities() == ["alice", "alice"]
    # With TLS 1.3 the client may send data before the rejection arrives. It must still report the reason.
    text = await endpoint.connect_error(jmsish.ConnectionLostError)
    assert "localhost" in text and "TLS" in text and "certificate required" in text
    context = client_context(ca=str(files / "ca.pem"))
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    text = await endpoint.connect_error(jmsish.ConnectionLostError, ssl_context=context, tls_ca=None)
    assert "localhost" in text and "TLS" in text and "handshake failure" in text


@tcp_only
@pytest.mark.parametrize("form", ["amqps://{}@localhost:{}", "failover:(amqps://{}@localhost:{})"])
async def test_user_without_a_password_logs_in_by_certificate_or_else_empty_password(
    api: Api, files: Path, form: str, caplog: pytest.LogCaptureFixture
) -> None:
    def authenticate(mechanism: str, response: bytes) -> str | None:
        return "bob" if response == b"\0bob\0" else None

    api.start_broker(authenticator=authenticate)
    endpoint = Endpoint(api, "tls", files).listen(client_ca=str(files / "ca.pem"))
    tls = {"tls_ca": str(files / "ca.pem"), "tls_certificate": str(files / "client.pem")}
    for user in ("alice", "alice:", "bob:"):
        await api.connect(form.format(user, endpoint.listener.port), **tls)
    assert sorted(map(str, endpoint.identities())) == ["alice", "alice", "bob"]
    assert "could not connect" not in caplog.text
    with pytest.raises(jmsish.JMSSecurityError, match="EXTERNAL failed for user 'eve'"):
        await api.connect(form.format("eve:", endpoint.listener.port), **tls)


@tcp_only
async def test_password_takes_precedence_over_certificate(api: Api, files: Path) -> None:
    api.start_broker(config={"users": {"bob": {"password": "secret"}}})
    endpoint = Endpoint(api, "tls", files).listen(client_ca=str(files / "ca.pem"))
    certificate = str(files / "client.pem")
    await endpoint.connect(tls_certificate=certificate, username="bob", password="secret")
    await endpoint.connect(tls_certificate=certificate)
    assert sorted(map(str, endpoint.identities())) == ["alice", "bob"]


@tcp_only
@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"tls_ca": "other-ca.pem"}, "certificate was not accepted: "),
        ({"tls_ca": None}, "certificate was not accepted: "),
        ({"tls_server_name": "other.example"}, "certificate was not accepted: Hostname mismatch"),
    ],
)
async def test_untrusted_server_certificate(api: Api, files: Path, options: dict[str, Any], text: str) -> None:
    endpoint = Endpoint(api, "tls", files).listen()
    if options.get("tls_ca"):
        options = {"tls_ca": str(files / options["tls_ca"])}
    error = await endpoint.connect_error(jmsish.ConnectionLostError, **options)
    assert f"cannot connect to localhost:{endpoint.listener.port}: TLS: the {text}" in error


@tcp_only
@pytest.mark.parametrize("options", [{"tls_verify": False}, {"tls_verify_host": False}])
async def test_verification_can_be_disabled(api: Api, files: Path, options: dict[str, Any]) -> None:
    endpoint = Endpoint(api, "tls", files).listen()
    await endpoint.connect(tls_server_name="other.example", **options)


@tcp_only
@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"tls_ca": "none.pem"}, "tls_ca='.*none.pem': No such file"),
        ({"tls_certificate": "ca.pem"}, "tls_certificate='.*ca.pem': no PEM certificate and key"),
        ({"tls_key": "client.pem"}, "tls_key requires tls_certificate"),
        ({"tls_key_password": "client.pem"}, "tls_key_password requires tls_certificate"),
    ],
)
async def test_invalid_tls_files_are_named(api: Api, files: Path, options: dict[str, str], text: str) -> None:
    endpoint = Endpoint(api, "tls", files).listen()
    with pytest.raises(ValueError, match=text):
        await endpoint.connect(**{name: str(files / value) for name, value in options.items()})
    context = client_context(ca=str(files / "ca.pem"))
    with pytest.raises(ValueError, match="tls_ca.*ssl_context"):
        await endpoint.connect(ssl_context=context)


@tcp_only
@pytest.mark.parametrize("template", ["{}", "failover:({})", "failover:({0},{0})"])
async def test_ssl_context_requires_a_tls_url(api: Api, files: Path, template: str) -> None:
    """Ignoring the context would silently drop encryption. One TLS URL in a failover list is enough."""
    plain, secure = api.broker.listen(), Endpoint(api, "tls", files).listen().listener
    context = client_context(ca=str(files / "ca.pem"))
    for url in (template.format(plain.url), template.format(api.broker.url)):
        with pytest.raises(ValueError, match="ssl_context.*amqps://"):
            await api.connect(url, ssl_context=context)
    with pytest.raises(TypeError, match="ssl_context.*SSLContext.*bool"):
        await api.connect(template.format(f"amqps://localhost:{secure.port}"), ssl_context=True)
    await api.connect(f"failover:({plain.url},amqps://localhost:{secure.port})", ssl_context=context)


@tcp_only
async def test_server_certificate_is_reloaded_on_change(
    api: Api, files: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    certificate = tmp_path / "server.pem"
    shutil.copy(files / "server.pem", certificate)
    endpoint = Endpoint(api, "tls", files).listen(certificate=str(certificate))
    established = await endpoint.connect()
    replace_file(str(certificate), (files / "other.pem").read_text())
    await endpoint.connect_error(jmsish.ConnectionLostError)
    await endpoint.connect(tls_ca=str(files / "other-ca.pem"))
    replace_file(str(certificate), "half a file")
    await endpoint.connect(tls_ca=str(files / "other-ca.pem"))
    assert "keeping the previous certificate" in caplog.text
    with pytest.raises(ValueError, match="certificate"):
        api.broker.reload()
    replace_file(str(certificate), (files / "server.pem").read_text())
    api.broker.reload()
    await endpoint.connect()
    await send(established, "orders", "m1")
    session = await established.create_session()
    await expect(await session.create_consumer(session.create_queue("orders")), "m1 none")


@tcp_only
async def test_alpn_and_client_tls_defaults(api: Api, files: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    negotiated: list[Any] = []
    endpoint = Endpoint(api, "tls", files).listen()
    context = ssl.create_default_context(cafile=str(files / "ca.pem"))
    context.set_alpn_protocols(["http/1.1", "amqp"])
    for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
        context.minimum_version = context.maximum_version = version
        await (await api.spawn(negotiate_alpn(context, endpoint.listener.port, negotiated)))
    assert negotiated == ["amqp", "amqp"]
    default_context = client_context()
    assert default_context.minimum_version == ssl.TLSVersion.TLSv1_2 and default_context.check_hostname
    assert default_context.verify_mode == ssl.CERT_REQUIRED


async def negotiate_alpn(context: ssl.SSLContext, port: int, negotiated: list[Any]) -> None:
    import socket

    with socket.create_connection(("localhost", port), timeout=TIMEOUT) as plain:
        plain.settimeout(TIMEOUT)
        with context.wrap_socket(plain, server_hostname="localhost") as secured:
            negotiated.append(secured.selected_alpn_protocol())


# Public listeners


@pytest.mark.parametrize("api", ["sync-vm"], indirect=True)
@pytest.mark.parametrize("host", ["0.0.0.0", "::", "", *["*"] * (platform.libc_ver()[0] == "glibc")])
@pytest.mark.usefixtures("bind_to_loopback")
async def test_public_listener_requires_tls_and_login(api: Api, files: Path, host: str) -> None:
    pattern = r"refused.*no authentication.*no TLS.*allow_insecure"
    with pytest.raises(ValueError, match=pattern):
        api.broker.listen(host)
    server, authority = str(files / "server.pem"), str(files / "ca.pem")
    with pytest.raises(ValueError, match="no authentication") as caught:
        api.broker.listen(host, certificate=server)
    assert "no TLS" not in str(caught.value)
    if host == "0.0.0.0":
        certified = {"certificate": server, "client_ca": authority}
        api.broker.listen(host, **certified, require_client_certificate=True)
        with pytest.raises(ValueError, match="no authentication"):
            api.broker.listen(host, **certified)
        api.broker.listen(host, allow_insecure=True)


@pytest.mark.parametrize("api", ["sync-vm"], indirect=True)
@pytest.mark.usefixtures("bind_to_loopback")
async def test_public_listener_with_login_still_requires_tls(api: Api, files: Path) -> None:
    api.start_broker(config={"users": {"alice": {"password": "secret"}}})
    with pytest.raises(ValueError, match="refused.*no TLS") as caught:
        api.broker.listen("0.0.0.0")
    assert "no authentication" not in str(caught.value)
    api.broker.listen("0.0.0.0", certificate=str(files / "server.pem"))
    with jmsish.EmbeddedBroker(authenticator=authenticate) as other:
        other.listen("0.0.0.0", certificate=str(files / "server.pem"))


@pytest.mark.parametrize("api", ["sync-vm"], indirect=True)
@pytest.mark.usefixtures("bind_to_loopback")
async def test_public_listener_in_configuration_file(api: Api, files: Path, tmp_path: Path) -> None:
    shutil.copy(files / "server.pem", tmp_path / "server.pem")
    config = tmp_path / "broker.toml"
    listener = '[[listeners]]\nhost = "0.0.0.0"\nport = 0\n'
    config.write_text(listener)
    with pytest.raises(ValueError, match="refused"):
        jmsish.EmbeddedBroker(config=config).start()
    replace_file(str(tmp_path / "users.toml"), format_users({"u": create_user("u", "p", iterations=4096)}))
    config.write_text(f'[authentication]\nusers_file = "users.toml"\n{listener}certificate = "server.pem"\n')
    with jmsish.EmbeddedBroker(config=config) as broker:
        assert broker.listeners[0].url.startswith("amqps://0.0.0.0:")
    config.write_text(f"{listener}allow_insecure = true\n")
    with jmsish.EmbeddedBroker(config=config) as broker:
        assert broker.listeners[0].url.startswith("amqp://0.0.0.0:")


@pytest.mark.parametrize("api", ["sync-vm"], indirect=True)
@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"key": "x"}, "require certificate"),
        ({"certificate": "none.pem"}, "No such file"),
        ({"certificate": "ca.pem"}, "no PEM certificate and key"),
        ({"certificate": "server.pem", "require_client_certificate": True}, "needs client_ca"),
        ({"certificate": "server.pem", "ssl_context": ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)}, "both given"),
    ],
)
async def test_invalid_listener_tls_settings(api: Api, files: Path, settings: dict[str, Any], text: str) -> None:
    named = {name: str(files / each) if isinstance(each, str) else each for name, each in settings.items()}
    with pytest.raises(ValueError, match=text):
        api.broker.listen(**named)


# Secrets


@tcp_only
@tcp_and_tls
@pytest.mark.parametrize("trace", ["frm", "raw"])
async def test_no_secret_in_logs_traces_errors_or_reprs(
    api: Api,
    endpoint: Endpoint,
    trace: str,
    request: pytest.FixtureRequest,
    caplog: pytest.LogCaptureFixture,
    capfd: pytest.CaptureFixture[str],
) -> None:
    frame_trace.begin(trace)
    request.addfinalizer(frame_trace.end)
    config = {"users": {"alice": {"password": SECRET}}}

    def authenticate_secret(mechanism: str, response: bytes | None) -> str | None:
        return "somebody" if read_bearer(mechanism, response).token == SECRET else None

    broker = api.start_broker(config=config, authenticator=authenticate_secret)
    endpoint.listen()
    outputs: list[str] = [repr(broker), str(broker), repr(endpoint.listener)]
    with caplog.at_level(logging.DEBUG):
        for mechanism in ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"):
            options: dict[str, Any] = {"username": "alice", "sasl_mechanisms": (mechanism,)}
            connection = await endpoint.connect(password=SECRET, **options)
            outputs += [repr(connection), repr(vars(connection._core)), repr(connection.metadata)]
            outputs.append(await endpoint.connect_error(password=f"{SECRET}x", **options))
        for mechanism in ("OAUTHBEARER", "XOAUTH2"):
            options = {"sasl_mechanisms": (mechanism,)}
            await endpoint.connect(token=lambda: SECRET, **options)
            outputs.append(await endpoint.connect_error(token=lambda: f"{SECRET}x", **options))
    factory = jmsish.ConnectionFactory("amqp://localhost", username="alice", password=SECRET)
    frame_trace.flush()
    outputs += [repr(factory), str(factory), caplog.text, *capfd.readouterr()]
    for text in outputs:
        assert SECRET not in text and SECRET.encode().hex() not in text
    assert any("sasl-init" in text for text in outputs), "tracing was not enabled"
