"""TLS contexts built from certificate files, and a sans-I/O TLS codec.

Contexts built here require TLS 1.2 or later. A context supplied by the application is used unchanged.
"""

from __future__ import annotations

import logging
import ssl
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from typing import Any, Final

from jmsish.drivers.files import FileWatcher
from jmsish.drivers.piped_files import as_regular_file

ALPN: Final = "amqp"
"""The protocol name negotiated by ALPN (RFC 7301), which lets one port serve several protocols."""

STRICT_FAILURES: Final = frozenset({78, *range(80, 95)})
"""The values of ``X509_V_ERR_*`` that OpenSSL reports only under ``VERIFY_X509_STRICT``."""
STRICT_ADVICE: Final = (
    "only Python's strict X.509 check refuses that: reissue the certificate, pass the CA's file as tls_ca (--ca), or "
    "clear ssl.VERIFY_X509_STRICT in the verify_flags of your own ssl_context"
)


def client_context(
    *,
    ca: str | None = None,
    certificate: str | None = None,
    key: str | None = None,
    key_password: str | None = None,
    verify: bool = True,
    verify_host: bool = True,
    alpn: bool = True,
) -> ssl.SSLContext:
    """Build a client context. Raises ``ValueError`` naming the file or setting that is invalid."""
    with _file_errors("tls_ca", ca), as_regular_file(ca) if ca else nullcontext(ca) as ca_file:
        context = ssl.create_default_context(cafile=ca_file)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    if ca:
        # Python turns this on by default. It refuses the CAs that keytool and `openssl req` create by default.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if alpn:
        context.set_alpn_protocols([ALPN])
    if not verify or not verify_host:
        context.check_hostname = False
    if not verify:
        context.verify_mode = ssl.CERT_NONE
    if certificate is not None:
        _load_certificate(
            context,
            ("tls_certificate", certificate),
            ("tls_key", key),
            _PasswordCallback("tls_key_password", key_password),
        )
    elif key is not None:
        raise ValueError("tls_key requires tls_certificate")
    elif key_password is not None:
        raise ValueError("tls_key_password requires tls_certificate")
    return context


def server_context(
    certificate: str,
    key: str | None = None,
    *,
    key_password: str | None = None,
    client_ca: str | None = None,
    require_client_certificate: bool = False,
    alpn: bool = True,
) -> ssl.SSLContext:
    """Build a listener's context. Raises ``ValueError`` naming the file or setting that is invalid."""
    if require_client_certificate and client_ca is None:
        raise ValueError("require_client_certificate needs client_ca, the CA file that verifies client certificates")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    # OpenSSL before 3 lets a TLS 1.2 client renegotiate without limit, at ten times the cost to the server.
    context.options |= ssl.OP_NO_RENEGOTIATION
    if alpn:
        context.set_alpn_protocols([ALPN])
    _load_certificate(
        context, ("certificate", certificate), ("key", key), _PasswordCallback("key_password", key_password)
    )
    if client_ca is not None:
        with _file_errors("client_ca", client_ca), as_regular_file(client_ca) as ca_file:
            context.load_verify_locations(cafile=ca_file)
        context.verify_mode = ssl.CERT_REQUIRED if require_client_certificate else ssl.CERT_OPTIONAL
    return context


class _PasswordCallback:
    """Supplies a key's password. Without a callback, OpenSSL would prompt on the terminal and block."""

    def __init__(self, name: str, password: str | None) -> None:
        self.name = name
        self.was_called = False
        self._password = password

    def __call__(self) -> str:
        self.was_called = True
        if self._password is None:
            raise ValueError(f"the key is encrypted; set {self.name}")
        return self._password


def _load_certificate(
    context: ssl.SSLContext, certificate: tuple[str, str], key: tuple[str, str | None], password: _PasswordCallback
) -> None:
    """Load a certificate and its key, each given as ``(setting name, path)``."""
    with (
        _file_errors(*certificate, key[1], key[0], password),
        as_regular_file(certificate[1]) as certificate_file,
        nullcontext() if key[1] is None else as_regular_file(key[1]) as key_file,
    ):
        context.load_cert_chain(certificate_file, key_file, password)


_OPENSSL_REASONS: Final = {
    "no start line": "no PEM certificate found",
    "no certificate or crl found": "no PEM certificate found",
    "key values mismatch": "the key does not match the certificate",
    "bad decrypt": "incorrect password for the key",
}


@contextmanager
def _file_errors(
    name: str, path: str | None, key: str | None = None, key_name: str = "", password: _PasswordCallback | None = None
) -> Iterator[None]:
    """Convert errors from loading a file into a ``ValueError`` that names the setting and path."""
    setting = f"{name}={path!r}" + (f", {key_name}={key!r}" if key is not None else "")
    try:
        yield
    except ssl.SSLError as error:
        reason = (error.reason or "").replace("_", " ").lower()
        detail = _OPENSSL_REASONS.get(reason, reason)
        if not reason or reason == "pem lib":  # OpenSSL gives no detail for unreadable input
            detail = f"no PEM certificate {'and key ' if key_name else ''}found"
            if password is not None and password.was_called:
                detail = "incorrect password for the key"
        raise ValueError(f"{setting}: {detail}") from error
    except OSError as error:
        raise ValueError(f"{setting}: {error.strerror or error}") from error
    except ValueError as error:
        raise ValueError(f"{setting}: {error}") from None


class TlsFailure(Exception):
    """A TLS handshake or record failed."""


class TlsCodec:
    """Encrypts and decrypts one connection's bytes. It implements ``layers.Layer``.

    One thread may read while another writes. OpenSSL does not allow that, so a lock guards the SSL object. No other
    lock is taken while it is held.
    """

    ended = False
    """Whether the peer has sent ``close_notify``. Later input is ignored (RFC 8446, 6.1)."""
    is_secure = True
    unread = False
    """Whether input is left for a later ``receive``. Always false: each call decodes every complete record."""

    def __init__(
        self, context: ssl.SSLContext, *, server_side: bool = False, server_hostname: str | None = None
    ) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        # Neither certificates nor SNI include a trailing dot (RFC 6066, 3).
        name = server_hostname.removesuffix(".") if server_hostname is not None else None
        self._ssl = context.wrap_bio(self._incoming, self._outgoing, server_side, name)
        self._lock = threading.Lock()
        self._first_read = True
        self.established = False

    def start(self) -> None:
        """Queue the client's first handshake message."""
        self.receive(b"")

    def receive(self, data: bytes) -> bytes:
        """Decrypt input and return the plaintext that is complete."""
        try:
            with self._lock:
                if data:
                    self._incoming.write(data)
                return self._read() if self.established or self._handshake() else b""
        except ssl.SSLError as error:
            raise TlsFailure(describe_tls_error(error, data if self._first_read else b"")) from error
        finally:
            self._first_read = self._first_read and not data

    def _handshake(self) -> bool:
        try:
            self._ssl.do_handshake()
        except ssl.SSLWantReadError:
            return False
        self.established = True
        return True

    def _read(self) -> bytes:
        parts = []
        while True:
            try:
                part = self._ssl.read(1 << 16)
            except ssl.SSLWantReadError:
                break
            except ssl.SSLZeroReturnError:
                part = b""
            if not part:
                self.ended = True
                break
            parts.append(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def send(self, data: bytes) -> None:
        """Encrypt data for ``take`` to return."""
        try:
            with self._lock:
                sent = self._ssl.write(data)
                while sent < len(data):
                    sent += self._ssl.write(memoryview(data)[sent:])
        except ssl.SSLError as error:
            raise TlsFailure(describe_tls_error(error, b"")) from error

    def close(self) -> None:
        """Queue ``close_notify`` without waiting for the peer's."""
        with self._lock:
            try:
                self._ssl.unwrap()
            except ssl.SSLError, ValueError:
                pass  # the peer has not replied yet, or the handshake never finished

    def take(self) -> bytes:
        """Return the bytes to write to the socket."""
        with self._lock:
            return self._outgoing.read()

    @property
    def has_output(self) -> bool:
        return self._outgoing.pending > 0

    def peer_certificate(self) -> Mapping[str, Any] | None:
        """Return the peer's verified certificate, if it presented one."""
        return self._ssl.getpeercert() or None


def describe_tls_error(error: ssl.SSLError, first: bytes) -> str:
    """Explain a TLS error.

    ``first`` holds the first bytes received from the peer, if they caused the error. They show whether the peer speaks
    another protocol, which OpenSSL reports only as a wrong version.
    """
    if first.startswith(b"AMQP"):
        return "the peer speaks AMQP without TLS; check the URL's scheme and port"
    if first.startswith((b"HTTP/", b"GET ", b"POST ", b"PUT ", b"HEAD ", b"OPTIONS ", b"CONNECT ")):
        return "the peer speaks HTTP without TLS"
    if first and first[0] not in (0x14, 0x15, 0x16, 0x17):  # the content types of TLS records (RFC 8446, 5.1)
        return "the peer does not speak TLS"
    if isinstance(error, ssl.SSLCertVerificationError):
        advice = f"; {STRICT_ADVICE}" if error.verify_code in STRICT_FAILURES else ""
        return f"the certificate was not accepted: {error.verify_message}{advice}"
    _, alert, detail = (error.reason or "").partition("_ALERT_")
    if alert:
        text = detail.replace("_", " ").lower()
        return (
            f"the peer {'did not accept the certificate' if detail in _CERTIFICATE_ALERTS else 'sent an alert'}: {text}"
        )
    return (error.reason or str(error)).replace("_", " ").lower()


_CERTIFICATE_ALERTS: Final = frozenset({
    "BAD_CERTIFICATE", "UNSUPPORTED_CERTIFICATE", "CERTIFICATE_REVOKED", "CERTIFICATE_EXPIRED", "CERTIFICATE_UNKNOWN",
    "UNKNOWN_CA", "CERTIFICATE_REQUIRED",
})  # fmt: skip
"""Alerts by which a peer reports a rejected or missing certificate (RFC 8446, 6.2)."""


_log = logging.getLogger("jmsish.broker")


class ServerCertificates:
    """Provides a listener's TLS context and rebuilds it when the files change. Open connections are unaffected."""

    def __init__(
        self,
        certificate: str,
        key: str | None = None,
        *,
        key_password: str | None = None,
        client_ca: str | None = None,
        require_client_certificate: bool = False,
        alpn: bool = True,
    ) -> None:
        self.certificate = certificate
        self.requires_certificate = require_client_certificate
        self._key = key
        self._key_password = key_password
        self._client_ca = client_ca
        self._alpn = alpn
        self._watcher = FileWatcher(certificate, key, client_ca)
        self._context = self._load()

    def _load(self) -> ssl.SSLContext:
        return server_context(
            self.certificate,
            self._key,
            key_password=self._key_password,
            client_ca=self._client_ca,
            require_client_certificate=self.requires_certificate,
            alpn=self._alpn,
        )

    def __call__(self) -> ssl.SSLContext:
        """Return the context for a new connection.

        If the files are invalid, log a warning and keep the previous context. This happens routinely while a
        certificate and its key are replaced one after the other.
        """
        if self._watcher.changed():
            try:
                self._context = self._load()
            except ValueError as error:
                _log.warning("keeping the previous certificate because the new one is invalid: %s", error)
            else:
                _log.info("reloaded the certificate %s", self.certificate)
        return self._context

    def reload(self) -> None:
        """Reload the files now. If they are invalid, raise ``ValueError`` and keep the previous context."""
        self._watcher.changed()
        self._context = self._load()
