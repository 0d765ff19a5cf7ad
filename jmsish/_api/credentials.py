"""Turns connection options into TLS contexts and SASL settings."""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial

from jmsish._api.secrets import Secrets
from jmsish.client.connection import ClientConnection
from jmsish.client.login.cbs import CbsClient, TokenFactory
from jmsish.drivers.transports.tcp import is_loopback
from jmsish.drivers.transports.tls import client_context
from jmsish.errors import ConnectionLostError, JMSSecurityError
from jmsish.options import ConnectionOptions, ConnectionTarget
from jmsish.options.connection import TLS_OPTIONS
from jmsish.profiles.shared_access import AccessKey
from jmsish.sasl.negotiation import SaslClient


def tls_context(
    target: ConnectionTarget, ssl_context: ssl.SSLContext | None, *, alpn: bool = True
) -> ssl.SSLContext | None:
    """Return the TLS context for a broker, or None if its scheme has no TLS."""
    if not target.is_secure:
        return None
    options = target.options
    if ssl_context is not None:
        for name in TLS_OPTIONS:
            if name != "tls_server_name" and getattr(options, name) != getattr(_DEFAULTS, name):
                raise ValueError(f"{name} and ssl_context cannot be combined: configure the context instead")
        return ssl_context
    return client_context(
        ca=options.tls_ca,
        certificate=options.tls_certificate,
        key=options.tls_key,
        key_password=options.tls_key_password,
        verify=options.tls_verify,
        verify_host=options.tls_verify_host,
        alpn=alpn and not target.is_websocket,  # a WebSocket starts with HTTP, not AMQP
    )


_DEFAULTS = ConnectionOptions()


def tls_context_for_retry(
    target: ConnectionTarget, ssl_context: ssl.SSLContext | None, error: Exception
) -> ssl.SSLContext | None:
    """Return a context without ALPN if the peer refused our protocol name, and otherwise None.

    A TLS terminator that also serves HTTP may refuse every other name (RFC 7301, 3.2), yet forward a connection that
    names none. An application's own context is never changed.
    """
    if ssl_context is None and "no application protocol" in str(error):
        return tls_context(target, None, alpn=False)
    return None


def check_ssl_context(target: ConnectionTarget, ssl_context: ssl.SSLContext | None) -> None:
    """Reject an SSL context that would be ignored. In a failover list, one TLS broker is enough."""
    if ssl_context is None:
        return
    if not isinstance(ssl_context, ssl.SSLContext):
        raise TypeError(f"ssl_context must be an ssl.SSLContext, not {type(ssl_context).__name__}")
    if not any(broker.is_secure for broker in target.alternatives):
        raise ValueError(f"ssl_context requires an amqps:// or amqpwss:// URL, not {target.url}")


def sasl_client(target: ConnectionTarget, secrets: Secrets, ssl_context: ssl.SSLContext | None) -> SaslClient | None:
    """Return the SASL settings, or None for an anonymous ``vm://`` connection.

    EXTERNAL is allowed if it was requested, or if there is neither a password nor a token. An SSL context does not
    reveal whether it has a client certificate, but most brokers offer EXTERNAL only if they received one.
    """
    options = target.options
    if target.scheme == "vm" and target.username is None:
        return None
    layered, exposed = target.is_secure or target.is_websocket, _is_exposed(target)
    if options.cbs:  # authentication happens later, at the $cbs node
        return SaslClient(("ANONYMOUS",), exposed=exposed, uses_cbs=True, layered=layered)
    mechanisms = options.sasl_mechanisms
    has_certificate = target.is_secure and (options.tls_certificate is not None or ssl_context is not None)
    # Providers write a certificate's user as NAME@host, or as NAME:@host.
    has_password = target.password is not None if target.username is None else bool(target.password)
    no_other_credentials = not has_password and options.token is None
    password = secrets.password
    if target.scheme == "vm" and password is None:
        password = ""  # an in-process broker trusts the user name
    return SaslClient(
        mechanisms,
        target.username,
        password,
        has_certificate and (no_other_credentials or "EXTERNAL" in (mechanisms or ())),
        token=secrets.token,
        kerberos=secrets.kerberos,
        host=target.host,
        port=target.port,
        exposed=exposed,
        layered=layered,
    )


def _is_exposed(target: ConnectionTarget) -> bool:
    """Return whether credentials would cross the network unencrypted without ``allow_cleartext``."""
    options = target.options
    if target.scheme == "vm" or target.is_secure or options.allow_cleartext:
        return False
    by_proxy = options.proxy is not None and bool(options.proxy.host)  # an empty host disables the proxy
    return by_proxy or not is_loopback(target.host or "")


FetchToken = Callable[[ConnectionTarget], "str | None | Awaitable[str | None]"]
"""Calls the application's token function."""


def cbs_client(
    core: ClientConnection, target: ConnectionTarget, secrets: Secrets, fetch: FetchToken
) -> CbsClient | None:
    """Return the client for claims-based security (CBS), or None if the ``cbs`` option is off."""
    if not target.options.cbs:
        return None
    renew = partial(fetch, target) if target.options.token is not None else None
    return CbsClient(core, token_factory(target, secrets), renew)


def token_factory(target: ConnectionTarget, secrets: Secrets) -> TokenFactory | None:
    """Return the function that creates CBS tokens for a broker, or None if a token or key must be fetched first."""
    if (token := secrets.token) is not None:
        return lambda audience, expiry: token
    if target.options.token is not None:
        return None
    if target.username is None or target.password is None:
        raise ValueError("cbs requires token=, or a shared access key's name and value as username and password")
    return None if secrets.password is None else AccessKey(target.username, secrets.password).token


@contextmanager
def as_failed_attempt(broker: ConnectionTarget, stage: str) -> Iterator[None]:
    """Treat a bad secret or TLS file as one failed connection attempt: the next attempt may find a valid one."""
    try:
        yield
    except (TypeError, ValueError, ImportError) as error:
        error_class = JMSSecurityError if stage == "SASL" else ConnectionLostError
        raise error_class(f"cannot connect to {broker.peer}: {error} (stage: {stage})") from error
