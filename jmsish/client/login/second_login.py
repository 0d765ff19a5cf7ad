"""Decides on a second login, for a URL whose empty password turns out to be a real one.

``amqps://NAME:@host`` is a common way to name the user of a client certificate, so the certificate goes first. SASL has
one exchange for each connection (Part 5, 5.3.2), so trying the password takes another connection.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from jmsish.errors import JMSSecurityError
from jmsish.options import ConnectionTarget


def is_refused_login(error: BaseException) -> bool:
    """Return whether the broker has refused the credentials. An error without a scope was raised in this process."""
    return isinstance(error, JMSSecurityError) and error.scope is not None


def find_second_login(
    target: ConnectionTarget, error: BaseException, fallback: Sequence[str]
) -> ConnectionTarget | None:
    """Return the target to try after a failed attempt, if any. ``fallback`` is that attempt's ``sasl_fallback``."""
    if not fallback or not is_refused_login(error):
        return None
    return replace(target, options=replace(target.options, sasl_mechanisms=tuple(fallback)))
