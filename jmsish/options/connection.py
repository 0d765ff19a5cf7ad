"""The options of a single connection: flow control, timeouts, addressing, authentication and TLS."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from jmsish.options.failover import FAILOVER_FIELDS
from jmsish.options.proxy import PROXY, Proxy
from jmsish.options.suggestions import unknown_option
from jmsish.options.validators import (
    CALLABLE,
    FLAG,
    NAMES,
    NON_EMPTY,
    OBJECT,
    TELEMETRY,
    TEXT,
    VHOST,
    ValidatedOptions,
    choice,
    choice_or_count,
    count,
    option,
    optional,
    seconds,
)
from jmsish.profiles import NAMES as PROFILE_NAMES

_TIMEOUT = seconds(optional=True)
OUTCOMES = ("accepted", "rejected", "released", "modified_failed", "modified_failed_undeliverable")


class _DefaultPrefetch(int):
    """Marks a prefetch that the application did not set, so that a broker profile may lower it."""


@dataclass(frozen=True, kw_only=True)
class ConnectionOptions(ValidatedOptions):
    """Immutable connection options. Give durations in seconds or as a ``timedelta``.

    Raises:
        TypeError: A value has the wrong type.
        ValueError: A value is out of range.
    """

    prefetch: int = option(_DefaultPrefetch(1000), count(0, 0xFFFF))
    """Number of messages that the broker may send to a consumer ahead of ``receive``, up to 65535. With 0, each
    message is requested separately. A broker profile may lower the default.
    """
    queue_prefetch: int | None = option(None, count(0, 0xFFFF, optional=True))
    """Prefetch for queue consumers. None uses ``prefetch``."""
    topic_prefetch: int | None = option(None, count(0, 0xFFFF, optional=True))
    """Prefetch for non-durable topic consumers. None uses ``prefetch``."""
    durable_topic_prefetch: int | None = option(None, count(0, 0xFFFF, optional=True))
    """Prefetch for durable topic consumers. None uses ``prefetch``."""
    browser_prefetch: int | None = option(None, count(0, 0xFFFF, optional=True))
    """Prefetch for queue browsers. None uses ``prefetch``."""
    prefetch_bytes: int | None = option(16 << 20, count(1, (1 << 63) - 1, optional=True))
    """Approximate number of bytes that each consumer may prefetch. None limits only the message count."""
    force_sync_send: bool = option(False, FLAG)
    """Whether non-persistent and transacted sends also wait for the broker to accept the message."""
    rabbitmq_stream_offset: str | int = option("next", choice_or_count("first", "last", "next"))
    """Where a new consumer of a RabbitMQ stream starts: the ``"first"`` message, the ``"last"`` chunk, the
    ``"next"`` message, or a numeric offset."""
    cancel_on_commit: str = option("auto", choice("auto", "always", "never"))
    """Whether a commit releases unread prefetched messages: ``"always"``, ``"never"``, or ``"auto"`` to release them
    when the session has another consumer on the same queue.
    """
    local_priority: bool = option(False, FLAG)
    """Whether a consumer reorders its prefetched messages by priority."""
    connect_timeout: float | None = option(15, _TIMEOUT)
    """Seconds allowed for connecting, including all handshakes. None means no limit."""
    request_timeout: float | None = option(60, _TIMEOUT)
    """Seconds allowed for a call that waits for the broker, other than a send, receive or close; for example a commit.
    None means no limit."""
    send_timeout: float | None = option(None, _TIMEOUT)
    """Seconds allowed for a send, including any wait for link credit. None means no limit."""
    close_timeout: float | None = option(60, _TIMEOUT)
    """Seconds allowed for a whole close, including the wait for running listeners and callbacks. None means no limit.
    """
    idle_timeout: float = option(60, seconds(optional=False))
    """Seconds of silence from the broker after which the connection is considered lost; 0 disables the check. The
    client advertises half this value (AMQP 2.4.5), and Qpid Broker-J rejects an advertised value below one second.
    """
    resend_in_flight: bool = option(False, FLAG)
    """Whether to resend messages whose outcome is unknown after reconnecting. This can create duplicates."""
    close_links_that_fail_on_reconnect: bool = option(False, FLAG)
    """Whether a consumer or producer that cannot be restored after reconnecting is closed on its own. Otherwise the
    whole connection fails.
    """
    reattach_idle_links: bool | None = option(None, optional(FLAG))
    """Whether to reattach a consumer or producer that the broker detached for being idle
    (``amqp:link:detach-forced``). None enables this for brokers known to detach idle links, such as Azure Service Bus.
    """
    max_redeliveries: int | None = option(None, count(0, optional=True))
    """Number of redeliveries after which a consumer settles a message with ``redelivery_outcome`` instead of
    delivering it. None leaves the limit to the broker.
    """
    redelivery_outcome: str = option("modified_failed_undeliverable", choice(*OUTCOMES))
    """Outcome for a message that exceeds ``max_redeliveries``: ``"accepted"`` (which discards it), ``"rejected"``,
    ``"released"``, ``"modified_failed"`` or ``"modified_failed_undeliverable"``.
    """
    vhost: str | None = option(None, VHOST)
    """Virtual host to request. None sends the URL's host name; an empty string sends no host name."""
    max_frame_size: int = option(1 << 20, count(512, (1 << 32) - 1))
    """Largest frame that the broker may send, in bytes; at least 512."""
    clock: Any = option(None, OBJECT)
    """A test clock from ``jmsish.testing``, used for timestamps and waits. None uses real time. Keyword only."""
    profile: str | None = option(None, optional(choice(*PROFILE_NAMES)))
    """Name of the broker profile, such as ``"artemis"`` or ``"rabbitmq"``. None detects it when connecting."""
    engine: str | None = option(None, optional(choice("native", "proton")))
    """AMQP engine: ``"native"``, or ``"proton"``, which needs the ``proton`` extra. None uses the ``JMSISH_ENGINE``
    environment variable, or else the native engine.
    """
    queue_prefix: str | None = option(None, TEXT)
    """Prefix that turns a queue name into an address. None takes it from the broker or its profile."""
    topic_prefix: str | None = option(None, TEXT)
    """Prefix that turns a topic name into an address. None takes it from the broker or its profile."""
    stream_threshold: int | None = option(None, count(1, optional=True))
    """Size in bytes above which a ``BytesMessage`` is delivered while still arriving, to be read with
    ``message.open()``. Setting it reduces frame and window sizes. None delivers only complete messages.
    """
    proxy: Proxy | None = option(None, PROXY)
    """HTTP proxy, as ``http://[user:password@]host:port``. With None, WebSocket connections follow ``HTTPS_PROXY``,
    ``HTTP_PROXY`` and ``NO_PROXY`` and others connect directly. An empty string always connects directly.
    """
    tracing: Any = option(None, TELEMETRY)
    """A ``jmsish.otel.Telemetry`` that records traces and metrics, or False to disable them. None follows
    ``jmsish.otel.instrument``. Keyword only.
    """
    max_message_size: int | None = option(None, count(1, (1 << 64) - 1, optional=True))
    """Largest message that consumers accept, in bytes; None means no limit. The limit is advertised to the broker.
    If a larger message arrives anyway, it is not buffered and the consumer fails.
    """
    populate_user_id: bool = option(False, FLAG)
    """Whether sent messages carry the user name as ``JMSXUserID``."""
    jms_annotations: bool = option(True, FLAG)
    """Whether sent messages carry the annotations of the JMS mapping, such as ``x-opt-jms-msg-type``. Set it to False
    for plain AMQP peers. Receivers then infer the message class, and cannot tell a topic from a queue in
    ``jms_reply_to``.
    """
    validate_property_names: bool = option(True, FLAG)
    """Whether property names must be JMS identifiers. Set it to False to send names such as ``x-request-id``."""

    sasl_mechanisms: tuple[str, ...] | None = option(None, NAMES)
    """Allowed SASL mechanisms, in order of preference. None allows all that suit the credentials, except
    ``"GSSAPI"`` (Kerberos), which must be listed and needs the ``kerberos`` extra."""
    kerberos_service: str | None = option(None, NON_EMPTY)
    """Service part of the broker's Kerberos principal, ``SERVICE/HOST``. None uses ``"amqp"``."""
    kerberos_server_name: str | None = option(None, NON_EMPTY)
    """Host part of the broker's Kerberos principal. None uses the URL's host."""
    cbs: bool = option(False, FLAG)
    """Whether to use the claims-based security of Azure Service Bus: connect anonymously, then send a token for each
    address to ``$cbs``. The ``token`` option supplies it; otherwise it is signed with the password as the shared access
    key and the user name as the key's name."""
    token: Callable[[], Any] | None = option(None, CALLABLE, secret=True)
    """Function that returns an OAuth access token as a string. It is called on every connection attempt, and may be a
    coroutine function with ``jmsish.aio``. Keyword only."""
    allow_cleartext: bool = option(False, FLAG)
    """Whether a PLAIN password or a token may be sent to another machine without TLS."""
    tls_ca: str | None = option(None, NON_EMPTY)
    """Path of a PEM file of trusted CA certificates. None uses the system's trust store."""
    tls_certificate: str | None = option(None, NON_EMPTY)
    """Path of a PEM client certificate, for mutual TLS."""
    tls_key: str | None = option(None, NON_EMPTY)
    """Path of the client certificate's private key. None reads it from the certificate file."""
    tls_key_password: str | None = option(None, TEXT, secret=True)
    """Password of the private key, if it is encrypted."""
    tls_server_name: str | None = option(None, NON_EMPTY)
    """Host name used for SNI and certificate verification. None uses the URL's host."""
    tls_verify: bool = option(True, FLAG)
    """Whether to verify the broker's certificate. Disabling this lets an attacker impersonate the broker."""
    tls_verify_host: bool = option(True, FLAG)
    """Whether the broker's certificate must match the URL's host, or ``tls_server_name`` if that is set."""

    def prefetch_for(
        self, *, topic: bool = False, durable: bool = False, browser: bool = False, default: int | None = None
    ) -> int:
        """Return the number of messages that a consumer may prefetch.

        Args:
            topic: Whether the consumer receives from a topic.
            durable: Whether the topic subscription is durable.
            browser: Whether the consumer is a queue browser.
            default: The value to use if no applicable prefetch option is set.
        """
        specific = self.queue_prefetch
        if browser:
            specific = self.browser_prefetch
        elif topic:
            specific = self.durable_topic_prefetch if durable else self.topic_prefetch
        if specific is not None:
            return specific
        return default if default is not None and isinstance(self.prefetch, _DefaultPrefetch) else int(self.prefetch)


CONNECTION_FIELDS = {field.name: field for field in dataclasses.fields(ConnectionOptions)}
TLS_OPTIONS = tuple(name for name in CONNECTION_FIELDS if name.startswith("tls_"))
CREDENTIALS = ("username", "password", "client_id")


def make_options(options: Mapping[str, Any]) -> ConnectionOptions:
    """Create connection options from a mapping.

    Args:
        options: Values by option name.

    Raises:
        TypeError: A value has the wrong type.
        ValueError: A value is out of range, or a name is unknown. The error suggests an alternative.
    """
    for name in options:
        if name not in CONNECTION_FIELDS:
            known = {*CONNECTION_FIELDS, *FAILOVER_FIELDS, *CREDENTIALS, "ssl_context"} - {name}
            raise ValueError(unknown_option(name, known))
    return ConnectionOptions(**options)
