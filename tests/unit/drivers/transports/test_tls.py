"""TLS handshakes and error reporting on the client and the broker."""

from __future__ import annotations

import logging
import socket
import ssl
import threading
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from jmsish.drivers.transports import tls as tls_contexts
from jmsish.drivers.transports.tcp import connect_tcp
from jmsish.drivers.transports.tls import TlsCodec, TlsFailure
from jmsish.errors import ConnectionLostError
from tests.support.drivers.server import TIMEOUT, ToyServer, authority, client_context, server_context


def codecs(server: ssl.SSLContext, client: ssl.SSLContext) -> tuple[TlsCodec, TlsCodec]:
    return TlsCodec(server, server_side=True), TlsCodec(client, server_hostname="localhost")


def handshake(server: TlsCodec, client: TlsCodec) -> None:
    client.start()
    while not (server.established and client.established):
        server.receive(client.take())
        client.receive(server.take())


# The codec: no socket.


def test_round_trip() -> None:
    server, client = codecs(server_context(), client_context())
    handshake(server, client)
    server.receive(client.take())
    client.send(b"x" * 100_000)
    assert client.has_output
    encoded = client.take()
    assert b"xxxx" not in encoded and not client.has_output
    assert server.receive(encoded[:50_000]) + server.receive(encoded[50_000:]) == b"x" * 100_000
    server.send(b"answer")
    assert client.receive(server.take()) == b"answer"
    client.close()
    assert server.receive(client.take()) == b""
    assert server.peer_certificate() is None


@pytest.mark.parametrize("size", [1, 7])
def test_fragmented_handshake(size: int) -> None:
    server, client = codecs(server_context(), client_context())
    client.start()
    for _ in range(10):
        for source, target in ((client, server), (server, client)):
            encoded = source.take()
            for start in range(0, len(encoded), size):
                target.receive(encoded[start : start + size])
    assert server.established and client.established


def test_trailing_dot_is_stripped_from_host_name() -> None:
    """RFC 6066, section 3."""
    server = TlsCodec(server_context(), server_side=True)
    client = TlsCodec(client_context(), server_hostname="localhost.")
    handshake(server, client)
    assert client.peer_certificate() is not None


def test_concurrent_send_and_receive() -> None:
    server, client = codecs(server_context(), client_context())
    handshake(server, client)
    server.receive(client.take())
    ciphertext = []
    for _ in range(500):
        server.send(b"y" * 1000)
        ciphertext.append(server.take())
    read: list[bytes] = []
    reader = threading.Thread(target=lambda: read.extend(client.receive(part) for part in ciphertext))
    reader.start()
    sent = b""
    for _ in range(500):
        client.send(b"z" * 1000)
        sent += client.take()
    reader.join(TIMEOUT)
    assert b"".join(read) == b"y" * 500_000
    assert server.receive(sent) == b"z" * 500_000


def test_close_notify_ends_input_only() -> None:
    server, client = codecs(server_context(), client_context())
    handshake(server, client)
    server.send(b"last")
    assert not client.ended
    server.close()
    assert client.receive(server.take()) == b"last" and client.ended
    assert client.receive(b"more, which is ignored") == b""
    client.send(b"our side is open")
    assert server.receive(client.take()) == b"our side is open" and not server.ended


def test_damaged_record() -> None:
    server, client = codecs(server_context(), client_context())
    handshake(server, client)
    server.receive(client.take())
    client.send(b"data")
    encoded = bytearray(client.take())
    encoded[-1] ^= 1
    with pytest.raises(TlsFailure, match="bad record mac|decryption failed|record layer failure"):
        server.receive(bytes(encoded))


@pytest.mark.parametrize(
    ("first", "expected"),
    [
        (b"AMQP\x00\x01\x00\x00", "the peer speaks AMQP without TLS"),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "the peer speaks HTTP without TLS"),
        (b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", "the peer speaks HTTP without TLS"),
        (b"\x00\x01\x02\x03\x04\x05\x06\x07", "the peer does not speak TLS"),
    ],
)
@pytest.mark.parametrize("server_side", [True, False])
def test_peer_without_tls(first: bytes, expected: str, server_side: bool) -> None:
    server, client = codecs(server_context(), client_context())
    side = server if server_side else client
    if not server_side:
        client.start()
    with pytest.raises(TlsFailure, match=expected):
        side.receive(first)


# The client.


def test_untrusted_certificate(tls: ToyServer) -> None:
    expected = rf"^cannot connect to 127\.0\.0\.1:{tls.port}: TLS: the certificate was not accepted: "
    with pytest.raises(ConnectionLostError, match=expected):
        connect_tcp("127.0.0.1", tls.port, timeout=TIMEOUT, ssl_context=ssl.create_default_context())
    tls.connect()


def test_certificate_for_another_host(tls: ToyServer) -> None:
    with pytest.raises(ConnectionLostError, match="the certificate was not accepted: Hostname mismatch.*other.example"):
        connect_tcp(
            "127.0.0.1", tls.port, timeout=TIMEOUT, ssl_context=client_context(), server_hostname="other.example"
        )


def test_server_hostname_override(tls: ToyServer) -> None:
    transport = connect_tcp(
        "127.0.0.1", tls.port, timeout=TIMEOUT, ssl_context=client_context(), server_hostname="localhost"
    )
    assert transport.recv(TIMEOUT) == b"hello\n" and repr(transport).endswith("TLS>")
    transport.close()


def test_tls_to_a_plain_port(tcp: ToyServer) -> None:
    expected = rf"^cannot connect to 127\.0\.0\.1:{tcp.port}: TLS: the peer does not speak TLS"
    with pytest.raises(ConnectionLostError, match=expected):
        connect_tcp("127.0.0.1", tcp.port, timeout=TIMEOUT, ssl_context=client_context())


def test_handshake_timeout(silent: socket.socket) -> None:
    port = silent.getsockname()[1]
    expected = rf"^cannot connect to 127\.0\.0\.1:{port}: TLS: no answer within 0\.5 s; if the port has no TLS"
    with pytest.raises(ConnectionLostError, match=expected):
        connect_tcp("127.0.0.1", port, timeout=0.5, ssl_context=client_context())


def test_server_disconnects_during_handshake(silent: socket.socket) -> None:
    def leave() -> None:
        peer, _ = silent.accept()
        peer.recv(10_000)
        peer.close()

    leaving = threading.Thread(target=leave)
    leaving.start()
    with pytest.raises(ConnectionLostError, match="ended the connection during the handshake"):
        connect_tcp("127.0.0.1", silent.getsockname()[1], timeout=TIMEOUT, ssl_context=client_context())
    leaving.join()


# The broker.


def read_to_eof(client: socket.socket) -> bytes:
    data = b""
    while part := client.recv(1 << 16):
        data += part
    return data


@pytest.mark.parametrize(
    ("first", "expected"),
    [
        (b"AMQP\x00\x01\x00\x00", "AMQP without TLS"),
        (b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", "HTTP without TLS"),
        (bytes(100), "does not speak TLS"),
    ],
)
def test_plaintext_on_tls_port(tls: ToyServer, first: bytes, expected: str, caplog: pytest.LogCaptureFixture) -> None:
    """The broker logs the cause and closes only that connection."""
    good = tls.connect()
    with (
        caplog.at_level(logging.INFO, "jmsish.broker"),
        socket.create_connection(("127.0.0.1", tls.port), timeout=TIMEOUT) as client,
    ):
        client.sendall(first)
        response = read_to_eof(client)
    assert response[:1] in (b"\x15", b"")
    assert expected in caplog.text and "127.0.0.1" in caplog.text
    good.send(b"echo well\n")
    assert good.recv(TIMEOUT) == b"well\n"
    assert len(tls.broker.connections) == 1


def test_silent_client_times_out(tls: ToyServer) -> None:
    tls.reactor.handshake_timeout = 0.02
    with socket.create_connection(("127.0.0.1", tls.port), timeout=TIMEOUT) as client:
        assert read_to_eof(client) == b""


def test_close_notify_closes_broker_connection(tls: ToyServer) -> None:
    """The client may keep its socket open until the broker responds."""
    codec = TlsCodec(client_context(), server_hostname="localhost")
    with socket.create_connection(("127.0.0.1", tls.port), timeout=TIMEOUT) as client:
        codec.start()
        received = b""
        while not received:
            client.sendall(codec.take())
            received = codec.receive(client.recv(4096))
        codec.close()
        client.sendall(codec.take())
        read_to_eof(client)


def test_client_disconnects_during_handshake(tls: ToyServer) -> None:
    for first in (b"", b"\x16\x03\x01"):
        client = socket.create_connection(("127.0.0.1", tls.port), timeout=TIMEOUT)
        client.sendall(first)
        client.shutdown(socket.SHUT_WR)
        assert read_to_eof(client) == b""
        client.close()
    tls.connect()


def test_corrupt_record_closes_broker_connection(tls: ToyServer) -> None:
    transport = tls.connect()
    transport._socket.send(b"\x17\x03\x03\x00\x20" + bytes(32))
    with pytest.raises(ConnectionLostError, match="TLS"):
        while transport.recv(TIMEOUT):
            pass
    other = tls.connect()
    while not tls.broker.connections[0].eof:
        other.send(b"echo turn\n")
        assert other.recv(TIMEOUT) == b"turn\n"


def test_broker_receives_client_certificate() -> None:
    server, client = server_context(), client_context()
    authority().configure_trust(server)
    server.verify_mode = ssl.CERT_REQUIRED
    authority().issue_cert("alice@example.org", common_name="alice").configure_cert(client)
    toy = ToyServer("pipe")
    listener = toy.reactor.listen("127.0.0.1", 0, server)
    transport = connect_tcp("127.0.0.1", listener.port, timeout=TIMEOUT, ssl_context=client)
    assert transport.recv(TIMEOUT) == b"hello\n"
    [connection] = toy.broker.connections
    assert connection.certificate is not None and not connection.exposed
    assert ("email", "alice@example.org") in connection.certificate["subjectAltName"]
    transport.close()
    toy.stop()


def test_missing_client_certificate() -> None:
    server = server_context()
    trustme.CA().configure_trust(server)
    server.verify_mode = ssl.CERT_REQUIRED
    toy = ToyServer("pipe")
    listener = toy.reactor.listen("127.0.0.1", 0, server)
    # In TLS 1.3 the client finishes the handshake first, so the alert arrives on the first read.
    transport = connect_tcp("127.0.0.1", listener.port, timeout=TIMEOUT, ssl_context=client_context())
    with pytest.raises(ConnectionLostError, match="TLS: .*certificate required"):
        transport.recv(TIMEOUT)
    transport.close()
    assert not toy.broker.connections
    toy.stop()


@pytest.mark.parametrize("password", [None, "wrong", "opens-it"])
def test_encrypted_key_never_prompts(tmp_path: Path, password: str | None) -> None:
    issued = authority().issue_cert("localhost")
    key = serialization.load_pem_private_key(issued.private_key_pem.bytes(), None)
    encoding, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    locked = key.private_bytes(encoding, form, serialization.BestAvailableEncryption(b"opens-it"))
    (tmp_path / "both.pem").write_bytes(locked + issued.cert_chain_pems[0].bytes())
    file = str(tmp_path / "both.pem")
    expected = {None: "the key is encrypted; set .*key_password", "wrong": "incorrect password for the key"}
    for make in (
        lambda: tls_contexts.server_context(file, key_password=password),
        lambda: tls_contexts.client_context(certificate=file, key_password=password),
    ):
        if password == "opens-it":
            make()
            continue
        with pytest.raises(ValueError, match=f"certificate='.*both.pem': {expected[password]}") as caught:
            make()
        assert "wrong" not in str(caught.value)


def test_renegotiation_is_disabled(tmp_path: Path) -> None:
    """OpenSSL before 3 allows it in TLS 1.2, and it costs the server far more than the client."""
    file = tmp_path / "server.pem"
    authority().issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(str(file))
    context = tls_contexts.server_context(str(file))
    assert context.options & ssl.OP_NO_RENEGOTIATION and context.minimum_version == ssl.TLSVersion.TLSv1_2


# A private CA without the key usage extension, as `keytool` and `openssl req -x509` create it.


def create_plain_authority(path: Path) -> ssl.SSLContext:
    """Write the CA's certificate to the path, and return a server context with a certificate that it has issued."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name.from_rfc4514_string("CN=Plain CA")
    now = datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(days=1), now + timedelta(days=1))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )
    encoding = serialization.Encoding.PEM
    path.write_bytes(certificate.public_bytes(encoding))
    key_text = key.private_bytes(encoding, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    trustme.CA.from_pem(path.read_bytes(), key_text).issue_cert("localhost").configure_cert(context)
    return context


def test_plain_authority_is_accepted_as_tls_ca(tmp_path: Path) -> None:
    server = create_plain_authority(tmp_path / "ca.pem")
    server_codec, client_codec = codecs(server, tls_contexts.client_context(ca=str(tmp_path / "ca.pem")))
    handshake(server_codec, client_codec)
    assert client_codec.established


@pytest.mark.parametrize(("trusted", "host"), [("other.pem", "localhost"), ("ca.pem", "elsewhere.example")])
def test_plain_authority_vouches_only_for_its_own_certificates(tmp_path: Path, trusted: str, host: str) -> None:
    server = TlsCodec(create_plain_authority(tmp_path / "ca.pem"), server_side=True)
    create_plain_authority(tmp_path / "other.pem")
    client = TlsCodec(tls_contexts.client_context(ca=str(tmp_path / trusted)), server_hostname=host)
    with pytest.raises(TlsFailure, match="the certificate was not accepted") as failure:
        handshake(server, client)
    assert "strict" not in str(failure.value)


def test_strict_check_of_the_systems_authorities_names_cures_that_work(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = create_plain_authority(tmp_path / "ca.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    context = tls_contexts.client_context()
    with pytest.raises(TlsFailure, match=r"key usage extension; .*tls_ca.*VERIFY_X509_STRICT"):
        handshake(*codecs(server, context))
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    handshake(*codecs(server, context))
