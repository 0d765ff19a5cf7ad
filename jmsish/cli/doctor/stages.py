"""Checks each layer of a connection in turn: name resolution, TCP, TLS, WebSocket and the AMQP header."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable
from errno import ECONNRESET, EPROTO
from time import perf_counter

from jmsish._api.connect import transport_layers
from jmsish._api.credentials import tls_context_for_retry
from jmsish.cli.doctor.findings import OK, SKIPPED, Finding, Report, StageError
from jmsish.cli.doctor.protocols import DEFAULT_ADVICE, advice_for, detect_protocol, identify_protocol
from jmsish.codec.frames import SASL_FRAME, SASL_HEADER, read_descriptor
from jmsish.codec.performatives import decode_list
from jmsish.drivers.transports.proxy import ProxyFailure, ProxyTunnel
from jmsish.drivers.transports.tcp import resolve_host
from jmsish.drivers.transports.tls import STRICT_ADVICE, STRICT_FAILURES, describe_tls_error
from jmsish.drivers.transports.websocket import WebSocketCodec, WebSocketFailure
from jmsish.drivers.waiting import call_interruptibly
from jmsish.options import ConnectionTarget

# OpenSSL certificate verification codes (X509_V_ERR_*).
_NAME_MISMATCH = (62, 63, 64)
_EXPIRED = 10
_UNKNOWN_ISSUER = (18, 19, 20, 21)


class ConnectionProbe:
    """Checks the layers of a connection to one broker address, opening a new connection for each.

    Each check, or *stage*, is a method that returns the text to show for its success, returns None if the layer is not
    used, or raises `StageError`.
    """

    def __init__(self, target: ConnectionTarget, context: ssl.SSLContext | None, timeout: float) -> None:
        assert target.host is not None and target.port is not None
        self.target = target
        self.host, self.port = target.host, target.port
        self.endpoint = f"{target.host}:{target.port}"
        self.context = context
        self._alpn_refused = False
        self.timeout = timeout
        self.websocket, self.proxy = transport_layers(target)
        self.addresses: list[tuple[int, tuple[object, ...]]] = []

    def run(self, report: Report) -> None:
        """Add a finding for each stage. Raises `StageError` at the first failure."""
        stages = [
            ("resolve", self.resolve),
            ("connect", self.connect),
            ("TLS", self.check_tls),
            ("protocol", self.check_protocol),
        ]
        if self.websocket is not None:
            stages.insert(3, ("WebSocket", self.check_websocket))
        for stage_name, stage in stages:
            try:
                result = call_interruptibly(stage)
            except StageError as error:
                report.add(Finding(stage_name, "failed", str(error), error.advice))
                raise
            report.add(Finding(stage_name, SKIPPED if result is None else OK, result or "not used"))

    def resolve(self) -> str:
        host, port = (self.host, self.port) if self.proxy is None else (self.proxy.host, self.proxy.port)
        try:
            result = resolve_host(host, port)
        except (socket.gaierror, UnicodeError) as error:
            reason = error.strerror if isinstance(error, OSError) else str(error)
            raise StageError(
                f"cannot resolve the {'host' if self.proxy is None else 'proxy host'} {host!r} ({reason})",
                "check the spelling, and this machine's DNS settings or hosts file",
            ) from None
        self.addresses = [(family, address) for family, _, _, _, address in result]
        resolved = ", ".join(dict.fromkeys(str(address[0]) for _, address in self.addresses))
        return resolved if self.proxy is None else f"{resolved} (proxy {host}:{port})"

    def _open_tcp(self) -> socket.socket:
        """Open a TCP connection, through the proxy if one is configured."""
        sock = self._open_socket()
        if self.proxy is not None:
            tunnel = ProxyTunnel(self.proxy, self.endpoint)
            try:
                sock.sendall(tunnel.request)
                while not tunnel.established:
                    response = sock.recv(4096)
                    if not response:
                        raise ConnectionResetError(ECONNRESET, "the proxy closed the connection")
                    tunnel.receive(response)
            except ProxyFailure as failure:
                sock.close()
                raise OSError(EPROTO, str(failure)) from failure
            except BaseException:
                sock.close()
                raise
        return sock

    def _open_socket(self) -> socket.socket:
        """Connect to the first address that accepts. Raises the last error if none does."""
        last_error: OSError | None = None
        for family, address in self.addresses:
            sock = socket.socket(family, socket.SOCK_STREAM)
            sock.settimeout(self.timeout)
            try:
                sock.connect(address)
                return sock
            except OSError as error:
                sock.close()
                last_error = error
        assert last_error is not None
        raise last_error

    def connect(self) -> str:
        started = perf_counter()
        try:
            with self._open_tcp() as sock:
                name = sock.getpeername()
        except ConnectionRefusedError:
            if self.proxy is not None:
                raise StageError(f"connection refused by the proxy {self.proxy.host}:{self.proxy.port}") from None
            raise StageError(
                f"connection refused by {self.endpoint}", f"is the broker running on this port? {DEFAULT_ADVICE}"
            ) from None
        except TimeoutError:
            raise StageError(
                f"no response from {self.endpoint} within {self.timeout:g} s",
                "the host may be down, or a firewall may be dropping the traffic",
            ) from None
        except OSError as error:
            raise StageError(f"{self.endpoint} cannot be reached: {error.strerror or error}") from None
        return f"{name[0]} port {name[1]} in {(perf_counter() - started) * 1000:.1f} ms"

    # -- TLS

    @property
    def is_secure(self) -> bool:
        return self.target.scheme in ("amqps", "amqpwss")

    @property
    def _server_name(self) -> str:
        """The name that the certificate must match."""
        return (self.target.options.tls_server_name or self.host).removesuffix(".")

    def check_tls(self) -> str | None:
        if not self.is_secure:
            return None
        assert self.context is not None
        name = self._server_name
        try:
            with self._open_tcp() as sock, self.context.wrap_socket(sock, server_hostname=name) as wrapped:
                cipher = wrapped.cipher()
                certificate = wrapped.getpeercert() or {}
                until = certificate.get("notAfter")
                verified = f"certificate valid until {until}" if until else "the certificate was not verified"
                return f"{wrapped.version()}, {cipher[0] if cipher else '?'}, {verified}"
        except ssl.SSLCertVerificationError as error:
            raise self._certificate_error(error, name) from None
        except TimeoutError:
            raise StageError(f"the TLS handshake timed out after {self.timeout:g} s", self._tls_advice()) from None
        except (ssl.SSLError, OSError) as error:
            if not self._alpn_refused and (context := tls_context_for_retry(self.target, None, error)):
                self.context, self._alpn_refused = context, True
                return f"{self.check_tls()}, without ALPN (the peer refuses the name amqp)"
            reason = describe_tls_error(error, b"") if isinstance(error, ssl.SSLError) else error.strerror or error
            raise StageError(f"the TLS handshake failed: {reason}", self._tls_advice()) from None

    def _raise_for_alert(self, error: Exception) -> None:
        """Raise `StageError` if ``error`` is a TLS alert from the broker.

        The stages after TLS need this: with TLS 1.3, the alert for a missing or rejected client certificate arrives
        only after the handshake.
        """
        if isinstance(error, ssl.SSLError) and "_ALERT_" in (error.reason or ""):
            if_rejected = "check that the broker trusts the certificate in --cert"
            if_missing = "the broker may require a client certificate: --cert FILE, --key FILE"
            advice = if_rejected if self.target.options.tls_certificate else if_missing
            raise StageError(
                f"{self.endpoint} closed the TLS connection: {describe_tls_error(error, b'')}", advice
            ) from None

    def _tls_advice(self) -> str:
        """Explain a failed TLS handshake by detecting the protocol on the port."""
        protocol = detect_protocol(self._open_tcp)
        if protocol == "AMQP 1.0":
            scheme = self.target.scheme
            return f"this port speaks AMQP 1.0 without TLS: use amqp:// instead of {scheme}://, or the TLS port"
        if protocol == "TLS":
            return "the broker rejected the TLS handshake; it may require a client certificate (--cert, --key)"
        if protocol:
            return f"this port speaks {protocol}; {advice_for(protocol)}"
        return f"this port does not respond to any known protocol; {DEFAULT_ADVICE}"

    def _certificate_error(self, error: ssl.SSLCertVerificationError, name: str) -> StageError:
        if error.verify_code in _NAME_MISMATCH:
            names = ", ".join(self._certificate_names()) or "other names"
            return StageError(
                f"the certificate is not for {name!r} but for {names}",
                "connect to a name in the certificate, or pass --option tls_server_name=NAME",
            )
        if error.verify_code == _EXPIRED:
            return StageError("the certificate has expired", "renew the broker's certificate, or check the local clock")
        if error.verify_code in _UNKNOWN_ISSUER:
            return StageError(
                f"the certificate's issuer is not trusted ({error.verify_message})",
                "pass the CA certificate, or the self-signed certificate itself, as --ca FILE",
            )
        if error.verify_code in STRICT_FAILURES:
            return StageError(f"certificate verification failed: {error.verify_message}", STRICT_ADVICE)
        return StageError(f"certificate verification failed: {error.verify_message}")

    def _certificate_names(self) -> list[str]:
        """Connect again without checking the host name, and return the certificate's subject alternative names."""
        assert self.context is not None
        saved_setting, self.context.check_hostname = self.context.check_hostname, False
        try:
            with self._open_tcp() as sock, self.context.wrap_socket(sock) as wrapped:
                certificate = wrapped.getpeercert() or {}
        except OSError:
            return []
        finally:
            self.context.check_hostname = saved_setting
        return [str(entry[1]) for entry in certificate.get("subjectAltName", ())]

    # -- WebSocket

    def check_websocket(self) -> str:
        try:
            with self._open_transport() as sock:
                self._websocket_handshake(sock)
        except WebSocketFailure as failure:
            raise StageError(f"{self.endpoint}: {failure}", self._websocket_advice(str(failure))) from None
        except TimeoutError:
            text = f"{self.endpoint} did not answer the handshake within {self.timeout:g} s"
            raise StageError(text, self._websocket_advice("")) from None
        except OSError as error:
            self._raise_for_alert(error)
            raise StageError(f"{self.endpoint}: {error.strerror or error}", self._websocket_advice("")) from None
        return f"the subprotocol amqp at {self.target.path}"

    def _websocket_handshake(self, sock: socket.socket) -> tuple[WebSocketCodec, bytes]:
        """Perform the WebSocket handshake. Return the codec and any AMQP bytes that arrived with the response."""
        codec, _ = transport_layers(self.target)
        assert codec is not None
        codec.start()
        sock.sendall(codec.take())
        buffered = b""
        while not codec.established:
            response = sock.recv(4096)
            if not response:
                raise WebSocketFailure("the peer closed the connection during the handshake")
            buffered += codec.receive(response)
        return codec, buffered

    def _websocket_advice(self, failure: str) -> str:
        secure = self.is_secure
        if "HTTP 4" in failure or "subprotocol" in failure:
            return "check the path in the URL; Azure Service Bus uses /$servicebus/websocket"
        protocol = "TLS" if "speaks TLS" in failure else detect_protocol(self._open_transport)
        if protocol == "AMQP 1.0":
            plain = "amqps" if secure else "amqp"
            return f"this port speaks AMQP 1.0 without WebSocket: use {plain}:// instead of {self.target.scheme}://"
        if protocol == "TLS" and not secure:
            return "use amqpwss:// instead of amqpws://"
        if protocol == "HTTP":
            return "this web server does not offer WebSocket at this path; check the port"
        return f"this port speaks {protocol}; {advice_for(protocol)}" if protocol else DEFAULT_ADVICE

    def _exchange_headers(self, sock: socket.socket) -> bytes:
        """Send the SASL header and return the response."""
        if self.websocket is None:
            sock.sendall(SASL_HEADER)
            return _read_first_frame(lambda: sock.recv(4096))
        codec, buffered = self._websocket_handshake(sock)
        codec.send(SASL_HEADER)
        sock.sendall(codec.take())

        def more() -> bytes:
            while (data := sock.recv(4096)) and not codec.ended:
                if payload := codec.receive(data):
                    return payload
            return b""

        return _read_first_frame(more, buffered)

    # -- AMQP

    def check_protocol(self) -> str:
        """Verify that the peer speaks AMQP 1.0 and list its SASL mechanisms."""
        try:
            with self._open_transport() as sock:
                response = self._exchange_headers(sock)
        except (OSError, WebSocketFailure) as error:
            self._raise_for_alert(error)
            response = b""
        name = identify_protocol(response)
        if name != "AMQP 1.0":
            raise self._protocol_error(name)
        mechanisms = _parse_mechanisms(response)
        return f"AMQP 1.0, SASL mechanisms: {', '.join(mechanisms)}" if mechanisms else "AMQP 1.0"

    def _open_transport(self) -> socket.socket:
        sock = self._open_tcp()
        if not self.is_secure:
            return sock
        assert self.context is not None
        return self.context.wrap_socket(sock, server_hostname=self._server_name)

    def _protocol_error(self, name: str) -> StageError:
        known = name or self.is_secure or self.websocket is not None
        protocol = name if known else detect_protocol(self._open_tcp)
        if not protocol:
            return StageError(
                f"{self.endpoint} accepted the connection but sent no recognizable response",
                f"the broker may still be starting, or a proxy may have no backend; {DEFAULT_ADVICE}",
            )
        advice = advice_for(protocol)
        return StageError(f"{self.endpoint} speaks {protocol}, not AMQP 1.0", advice)


def _read_first_frame(read: Callable[[], bytes], response: bytes = b"") -> bytes:
    """Read a protocol header and, if it is the SASL header, the frame that follows."""
    while True:
        size = int.from_bytes(response[8:12], "big") if len(response) >= 12 else 4
        if len(response) >= 8 and (not response.startswith(SASL_HEADER) or len(response) >= 8 + min(size, 4096)):
            return response
        try:
            more = read()
        except TimeoutError:
            return response
        if not more:
            return response
        response += more


def _parse_mechanisms(response: bytes) -> list[str]:
    """Return the mechanisms in the sasl-mechanisms frame that follows the header."""
    frame = response[8:]
    if len(frame) < 8 or frame[5] != SASL_FRAME:
        return []
    try:
        _, offset = read_descriptor(frame, frame[4] * 4)
        fields = decode_list(frame, offset, int.from_bytes(frame[:4], "big"), "sasl-mechanisms")
    except ValueError, IndexError:
        return []
    offered = fields[0] if fields else None
    return [str(offered)] if isinstance(offered, str) else [str(mechanism) for mechanism in offered or ()]
