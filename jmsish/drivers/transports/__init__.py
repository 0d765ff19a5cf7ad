"""Byte streams beneath AMQP: TCP, TLS, WebSocket, HTTP proxies and in-memory pipes."""

from jmsish import _lazy

_lazy.install(__name__)
