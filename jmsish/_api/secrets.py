"""Fetches the password, access token and Kerberos ticket for a connection attempt.

All three can expire or rotate, so nothing is kept between attempts. Errors never quote an exception from the
application's function, because it may hold a secret.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any

from jmsish.drivers.kerberos import KerberosContext, import_gssapi
from jmsish.errors import JMSSecurityError
from jmsish.options import ConnectionTarget
from jmsish.profiles.shared_access import SAS_TOKEN, token_type
from jmsish.sasl.mechanisms import KerberosError, SecurityContext
from jmsish.sasl.negotiation import CLIENT_MECHANISMS
from jmsish.sasl.oauth import check_token

_log = logging.getLogger("jmsish.client")


@dataclass(frozen=True, slots=True)
class Secrets:
    """The secrets of one connection attempt."""

    password: str | None = field(default=None, repr=False)
    token: str | None = field(default=None, repr=False)
    kerberos: SecurityContext | None = field(default=None, repr=False)


def fetch_secrets(target: ConnectionTarget) -> Secrets:
    """Fetch the secrets for a threaded connection."""
    password = check_password(target, _not_awaitable("password", call_password_function(target)))
    return Secrets(password, fetch_token(target), fetch_ticket(target) if uses_kerberos(target) else None)


def fetch_token(target: ConnectionTarget) -> str | None:
    """Fetch a new token for a threaded connection."""
    if not uses_token(target):
        return None
    return check_access_token(target, _not_awaitable("token", call_token_function(target)))


def check_kerberos(target: ConnectionTarget) -> None:
    """Raise ImportError if Kerberos is the only way to log in and its package is missing."""
    if uses_kerberos(target) and not _has_other_mechanisms(target):
        import_gssapi()


def uses_token(target: ConnectionTarget) -> bool:
    return target.options.token is not None and (target.scheme != "vm" or target.options.cbs)


def uses_kerberos(target: ConnectionTarget) -> bool:
    options = target.options
    return "GSSAPI" in (options.sasl_mechanisms or ()) and target.scheme != "vm" and not options.cbs


def _has_other_mechanisms(target: ConnectionTarget) -> bool:
    listed = target.options.sasl_mechanisms or ()
    return any(mechanism.name in listed for mechanism in CLIENT_MECHANISMS if mechanism.name != "GSSAPI")


def fetch_ticket(target: ConnectionTarget) -> SecurityContext | None:
    """Get a ticket for the broker. If there is none, leave the login to any other mechanism that is listed."""
    options = target.options
    service = f"{options.kerberos_service or 'amqp'}@{options.kerberos_server_name or target.host}"
    try:
        return KerberosContext(service, target.username)
    except (ImportError, KerberosError) as error:
        if _has_other_mechanisms(target):
            _log.warning("connecting to %s without Kerberos: %s", target.peer, error)
            return None
        if isinstance(error, ImportError):
            raise
        raise unavailable(target, f"Kerberos ticket for {service}", str(error)) from None


def call_password_function(target: ConnectionTarget) -> Any:
    with function_errors(target, "password"):
        return target.password() if callable(target.password) else target.password


def call_token_function(target: ConnectionTarget) -> Any:
    assert target.options.token is not None
    with function_errors(target, "token"):
        return target.options.token()


def check_password(target: ConnectionTarget, password: object) -> str | None:
    if not callable(target.password):
        return target.password
    if not isinstance(password, str):
        raise TypeError(f"the password function must return a str, not {type(password).__name__}")
    replace(target, password=password)  # validates it
    return password


def check_access_token(target: ConnectionTarget, token: object) -> str:
    if target.options.cbs and isinstance(token, str) and token_type(token) == SAS_TOKEN:
        check_token(token.partition(" ")[2])  # unlike an OAuth token, a signature has a space after its prefix
        return token
    return check_token(token)


def _not_awaitable(secret: str, result: object) -> object:
    if inspect.isawaitable(result):
        if inspect.iscoroutine(result):
            result.close()
        raise TypeError(f"the {secret} function is async: use a plain function, or connect with jmsish.aio")
    return result


@contextmanager
def function_errors(target: ConnectionTarget, secret: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        raise unavailable(target, secret, f"the {secret} function raised {type(error).__name__}") from error


def unavailable(target: ConnectionTarget, secret: str, reason: str) -> JMSSecurityError:
    return JMSSecurityError(f"cannot connect to {target.peer}: no {secret} is available: {reason} (stage: SASL)")
