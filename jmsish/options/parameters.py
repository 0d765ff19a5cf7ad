"""Translate URL query parameters, including those of Qpid JMS, into options."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from fnmatch import fnmatchcase
from typing import Any
from urllib.parse import unquote

from jmsish.options.connection import CONNECTION_FIELDS, OUTCOMES
from jmsish.options.failover import FAILOVER_FIELDS
from jmsish.options.suggestions import unknown_option
from jmsish.options.validators import FACTOR, FLAG, TEXT, count, seconds

_INTEGER = count(0)
_LIMIT = count(0, optional=True)
_TIMEOUT_MS = seconds(optional=True, per_second=1000)
_DELAY_MS = seconds(optional=False, per_second=1000)


def _read_outcome(name: str, text: str) -> str:
    """Read an outcome by name or by number, as Qpid JMS does."""
    return OUTCOMES[int(text) - 1] if text in ("1", "2", "3", "4", "5") else text.lower()


def _read_idle_timeout(name: str, text: str) -> Any:
    """Read milliseconds. As in Qpid JMS, any value that is not positive disables the idle timeout."""
    return max(_DELAY_MS.read(name, text), 0)


def _read_socket_timeout(name: str, text: str) -> Any:
    """Read milliseconds, where 0 means no limit, as it does for a socket in Qpid JMS."""
    return _TIMEOUT_MS.read(name, text) or None


QPID_NAMES: Mapping[str, tuple[str, Callable[[str, str], Any]]] = {
    "jms.prefetchPolicy.all": ("prefetch", _INTEGER.read),
    "jms.prefetchPolicy.queuePrefetch": ("queue_prefetch", _LIMIT.read),
    "jms.prefetchPolicy.topicPrefetch": ("topic_prefetch", _LIMIT.read),
    "jms.prefetchPolicy.durableTopicPrefetch": ("durable_topic_prefetch", _LIMIT.read),
    "jms.prefetchPolicy.queueBrowserPrefetch": ("browser_prefetch", _LIMIT.read),
    "jms.forceSyncSend": ("force_sync_send", FLAG.read),
    "jms.localMessageExpiry": ("local_message_expiry", FLAG.read),
    "jms.localMessagePriority": ("local_priority", FLAG.read),
    "jms.validatePropertyNames": ("validate_property_names", FLAG.read),
    "jms.connectTimeout": ("connect_timeout", _TIMEOUT_MS.read),
    "transport.connectTimeout": ("connect_timeout", _read_socket_timeout),
    "jms.requestTimeout": ("request_timeout", _TIMEOUT_MS.read),
    "jms.sendTimeout": ("send_timeout", _TIMEOUT_MS.read),
    "jms.closeTimeout": ("close_timeout", _TIMEOUT_MS.read),
    "amqp.idleTimeout": ("idle_timeout", _read_idle_timeout),
    "jms.redeliveryPolicy.maxRedeliveries": ("max_redeliveries", _LIMIT.read),
    "jms.redeliveryPolicy.outcome": ("redelivery_outcome", _read_outcome),
    "amqp.vhost": ("vhost", TEXT.read),
    "amqp.maxFrameSize": ("max_frame_size", _INTEGER.read),
    "amqp.saslMechanisms": ("sasl_mechanisms", TEXT.read),
    "sasl.options.protocol": ("kerberos_service", TEXT.read),
    "sasl.options.serverName": ("kerberos_server_name", TEXT.read),
    "transport.verifyHost": ("tls_verify_host", FLAG.read),
    "transport.trustAll": ("tls_verify", lambda name, text: not FLAG.read(name, text)),
    "jms.queuePrefix": ("queue_prefix", TEXT.read),
    "jms.topicPrefix": ("topic_prefix", TEXT.read),
    "jms.populateJMSXUserID": ("populate_user_id", FLAG.read),
    "jms.username": ("username", TEXT.read),
    "jms.password": ("password", TEXT.read),
    "jms.clientID": ("client_id", TEXT.read),
    "jms.client_id": ("client_id", TEXT.read),
    "jms.closeLinksThatFailOnReconnect": ("close_links_that_fail_on_reconnect", FLAG.read),
    "failover.initialReconnectDelay": ("initial_reconnect_delay", _DELAY_MS.read),
    "failover.reconnectDelay": ("reconnect_delay", _DELAY_MS.read),
    "failover.maxReconnectDelay": ("max_reconnect_delay", _DELAY_MS.read),
    "failover.useReconnectBackOff": ("use_reconnect_back_off", FLAG.read),
    "failover.reconnectBackOffMultiplier": ("reconnect_back_off_multiplier", FACTOR.read),
    "failover.maxReconnectAttempts": ("max_reconnect_attempts", _LIMIT.read),
    "failover.startupMaxReconnectAttempts": ("startup_max_reconnect_attempts", _LIMIT.read),
    "failover.warnAfterReconnectAttempts": ("warn_after_reconnect_attempts", _LIMIT.read),
    "failover.randomize": ("randomize", FLAG.read),
    "failover.amqpOpenServerListAction": ("amqp_open_server_list_action", lambda name, text: text.upper()),
}
"""Supported Qpid JMS options: for each name, the jmsish option and the function that parses its value."""

WITHOUT_EFFECT = frozenset(
    {
        "amqp.anonymousFallbackCacheSize",
        "amqp.anonymousFallbackCacheTimeout",
        "amqp.maxWriteBytesBeforeFlush",
        "amqp.sessionOutgoingWindow",
        "amqp.traceBytes",
        "amqp.traceFrames",
        "amqp.traceFramesPayloadLimit",
        "jms.connectionIDPrefix",
        "jms.clientIDPrefix",
        "jms.deserializationPolicy.allowList",
        "jms.deserializationPolicy.blackList",
        "jms.deserializationPolicy.denyList",
        "jms.deserializationPolicy.whiteList",
        "jms.forceAsyncAcks",
        "jms.useDaemonThread",
        "transport.receiveBufferSize",
        "transport.sendBufferSize",
        "transport.sharedEventLoopThreads",
        "transport.soLinger",
        "transport.soTimeout",
        "transport.tcpKeepAlive",
        "transport.tcpNoDelay",
        "transport.traceBytes",
        "transport.trafficClass",
        "transport.useEpoll",
        "transport.useKQueue",
        "transport.useOpenSSL",
    }
)
"""Qpid JMS options that only concern its Java implementation. They are accepted and ignored."""

_USE_PEM = "use jms.tls_ca, jms.tls_certificate and jms.tls_key with PEM files, or pass ssl_context"
_USE_CONTEXT = "configure an ssl.SSLContext and pass it as ssl_context"
_USE_TIMEOUT = "remove it and use the timeout argument of receive()"
_USE_ASYNC_SEND = "send with on_completion, in a transaction, or with DeliveryMode.NON_PERSISTENT"

QPID_UNSUPPORTED: Mapping[str, tuple[str | None, str]] = {
    "jms.awaitClientID": ("true", "set jms.clientID, or remove the option"),
    "jms.forceAsyncSend": ("false", _USE_ASYNC_SEND),
    # `QPID_NAMES` takes precedence. The key stays because this mapping is public.
    "jms.localMessageExpiry": ("true", "it is supported, as local_message_expiry"),
    "jms.messageIDPolicy.*": ("default", "message IDs are always strings; put other IDs in jms_correlation_id"),
    "jms.prefetchPolicy.maxPrefetchSize": (None, "set the prefetch itself with jms.prefetchPolicy.all"),
    "jms.presettlePolicy.*": ("false", f"consume with AcknowledgeMode.NONE; {_USE_ASYNC_SEND}"),
    "jms.receiveLocalOnly": ("false", _USE_TIMEOUT),
    "jms.receiveNoWaitLocalOnly": ("false", _USE_TIMEOUT),
    "jms.remoteURI": (None, "use its value as the URL"),
    "jms.tracing": ("noop", "call jmsish.otel.instrument(), or pass tracing as a keyword"),
    "jms.validateSelector": ("true", "selectors are always validated; use the standard JMS syntax"),
    "amqp.allowNonSecureRedirects": ("false", "list the non-TLS broker in a failover: URL"),
    "amqp.channelMax": (None, "limit the number of sessions on the broker"),
    "amqp.drainTimeout": ("60000", "use jms.requestTimeout, which also limits drains"),
    "amqp.saslLayer": ("true", "use amqp.saslMechanisms=ANONYMOUS to connect without credentials"),
    "transport.*Store*": (None, _USE_PEM),
    "transport.storeType": (None, _USE_PEM),
    "transport.keyAlias": (None, _USE_PEM),
    "transport.contextProtocol": ("tls", _USE_CONTEXT),
    "transport.*CipherSuites": (None, _USE_CONTEXT),
    "transport.*Protocols": (None, _USE_CONTEXT),
    "transport.default*Port": (None, "put the port in the URL"),
    "transport.local*": (None, "choose the source address with the operating system's routing table"),
    "transport.ws.*": (None, "authenticate with SASL, or add HTTP headers in a reverse proxy"),
    "sasl.options.*": (None, "JAAS is not used; get a ticket with kinit, or name a keytab in KRB5_CLIENT_KTNAME"),
    "discovery.*": (None, "list the brokers in a failover: URL"),
    "provider.*": (None, "it tunes Java threads; remove it"),
    "proxy.*": (None, "use jms.proxy=http://host:port"),
}
"""Unsupported Qpid JMS options, by glob pattern. Each has the one value that is accepted (its default in Qpid JMS, or
None if no value is), and the advice that the error gives for any other value.
"""

_FIELDS = CONNECTION_FIELDS | FAILOVER_FIELDS
_PARAMETERS = {
    f"{prefix}.{name}": (name, field.metadata["validator"].read)
    for prefix, fields in (("jms", CONNECTION_FIELDS), ("failover", FAILOVER_FIELDS))
    for name, field in fields.items()
} | dict(QPID_NAMES)


def find_named_options(url: str) -> set[str]:
    """Return the options that the query parameters of a valid URL set, even to their default values."""
    names = (unquote(name).removeprefix("failover.nested.") for name in re.findall("[?&]([^?&=]+)=", url))
    return {_PARAMETERS[name][0] for name in names if name in _PARAMETERS}


def read_parameter(name: str, text: str, *, hide_value: bool = False) -> dict[str, Any]:
    """Return the option that a query parameter sets, or an empty dict if the parameter has no effect."""
    if name in WITHOUT_EFFECT:
        return {}
    for pattern, (default, alternative) in QPID_UNSUPPORTED.items():
        if fnmatchcase(name, pattern) and name not in QPID_NAMES:
            if text.lower() == default:
                return {}
            accepted = f" except with the value {default}" if default else ""
            raise ValueError(f"the Qpid JMS option {name!r} is not supported{accepted}: {alternative}")
    if name not in _PARAMETERS:
        raise ValueError(unknown_option(name, _PARAMETERS))
    option, read = _PARAMETERS[name]
    try:
        value = read(name, text)
        return {option: _FIELDS[option].metadata["validator"].check(option, value) if option in _FIELDS else value}
    except ValueError as error:
        problem = str(error)
    # Raised outside the handler, because a chained exception would still carry the value.
    if hide_value and repr(text).lower() in problem.lower():
        problem = f"invalid value for {name} (not shown, because the URL contains credentials)"
    raise ValueError(problem)
