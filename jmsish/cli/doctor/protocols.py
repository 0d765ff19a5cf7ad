"""Identifies the protocol on a port from the server's banner or its response to a probe.

Many servers close the connection silently on unexpected input, so each probe uses a new connection.
"""

from __future__ import annotations

import re
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress

from jmsish.codec.frames import SASL_HEADER, name_foreign_protocol

MAX_RESPONSE_BYTES = 4096

_AMQP_091 = b"AMQP\x00\x00\x09\x01"
_MQTT_CONNECT = b"\x10\x13\x00\x04MQTT\x04\x02\x00\x05\x00\x07jmsish?"
_STOMP_CONNECT = b"CONNECT\naccept-version:1.2\nhost:localhost\n\n\x00"
_HTTP_REQUEST = b"GET / HTTP/1.0\r\n\r\n"

_BY_BANNER: tuple[tuple[bytes, str], ...] = (
    (rb"SSH-", "SSH"),
    (rb"HTTP/|<!DOCTYPE|<html", "HTTP"),
    (rb"CONNECTED\n|ERROR\n|ERROR\r\n|CONNECTED\r\n", "STOMP"),
    (rb"\x20\x02", "MQTT"),
    (rb"-ERR|\+PONG|\+OK", "Redis"),
    (rb"INFO \{", "NATS"),
    (rb"220[ -]", "SMTP"),
    (rb"....\x00?.{0,4}ActiveMQ", "OpenWire (ActiveMQ's own protocol)"),
)
"""Protocol names by the first bytes of a response."""

ADVICE = {
    "AMQP 0-9-1": "enable AMQP 1.0 on the broker; RabbitMQ before 4.0 needs the rabbitmq_amqp1_0 plugin",
    "AMQP 0-10": "enable AMQP 1.0 on this port of the broker",
    "HTTP": "this is a web server, a broker console or a WebSocket port (amqpws://); AMQP usually uses port 5672",
    "STOMP": "this is the broker's STOMP port; AMQP usually uses port 5672",
    "MQTT": "this is the broker's MQTT port; AMQP usually uses port 5672",
    "TLS": "use amqps:// instead of amqp://",
}
DEFAULT_ADVICE = "AMQP 1.0 usually uses port 5672, or 5671 with TLS"


SocketFactory = Callable[[], socket.socket]
"""Opens a new connection to the port under test, with a timeout set."""


def advice_for(protocol: str) -> str:
    return ADVICE.get(protocol, DEFAULT_ADVICE)


def _read_response(sock: socket.socket) -> bytes:
    """Read the start of a response. Returns what has arrived if the connection closes or times out."""
    response = b""
    with suppress(OSError):
        # Eight bytes are enough to identify the protocol.
        while len(response) < 8 and (chunk := sock.recv(MAX_RESPONSE_BYTES - len(response))):
            response += chunk
    return response


def identify_protocol(response: bytes) -> str:
    """Return the name of the protocol that a response belongs to, or an empty string."""
    if response.startswith((b"AMQP\x03\x01\x00\x00", b"AMQP\x00\x01\x00\x00", b"AMQP\x02\x01\x00\x00")):
        return "AMQP 1.0"
    for pattern, name in _BY_BANNER:
        if re.match(pattern, response, re.DOTALL | re.IGNORECASE):
            return name
    return name_foreign_protocol(response) if response else ""


def _probe(open_socket: SocketFactory, request: bytes) -> bytes:
    """Send a request on a new connection and return the response."""
    try:
        with open_socket() as sock:
            sock.sendall(request)
            return _read_response(sock)
    except OSError:
        return b""


def detect_protocol(open_socket: SocketFactory) -> str:
    """Send each known protocol's opening request until the server responds, and return the protocol it speaks.

    Returns an empty string if it never responds.
    """
    if speaks_tls(open_socket):
        return "TLS"
    for request, protocol in (
        (SASL_HEADER, ""),
        (_AMQP_091, "AMQP 0-9-1"),
        (_STOMP_CONNECT, "STOMP"),
        (_MQTT_CONNECT, "MQTT"),
        (_HTTP_REQUEST, "HTTP"),
    ):
        response = _probe(open_socket, request)
        # An AMQP 0-9-1 server responds to its own header with a method frame on channel 0 (connection.start).
        if protocol == "AMQP 0-9-1" and response[:3] == b"\x01\x00\x00":
            return protocol
        if response:
            return identify_protocol(response)
    return ""


def speaks_tls(open_socket: SocketFactory) -> bool:
    """Return whether the server speaks TLS, without verifying its certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    try:
        with open_socket() as sock, context.wrap_socket(sock):
            return True
    except ssl.SSLError as error:
        # An alert, such as a demand for a certificate or a newer version, also proves that it speaks TLS.
        return "ALERT" in str(error).upper()
    except OSError:
        return False
