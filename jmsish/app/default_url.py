"""Takes the broker's URL from the environment, if the application gives none."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from jmsish.app.settings import ConnectionSettings
from jmsish.options import ConnectionTarget, parse_url

_VARIABLE = "JMSISH_URL"
# This URL is only parsed, to validate the keywords. It has failover and TLS, so that every keyword is allowed.
_PLACEHOLDER = "failover:(amqps://unset.invalid)"


def parse_url_or_default(url: str | None, **keywords: Any) -> ConnectionTarget:
    """Parse the URL, or else ``JMSISH_URL``."""
    if url is not None:
        return parse_url(url, **keywords)
    default = _read_default()
    try:
        return parse_url(default, **keywords)
    except ValueError as error:
        raise ValueError(f"{error} (the URL is from {_VARIABLE})") from None


def create_settings(url: str | None, timeout: float, keywords: Mapping[str, Any]) -> ConnectionSettings:
    """Return the settings of a worker or template. Pass them through ``require_url`` before connecting.

    A missing URL is no error yet, because tests import the modules that create these objects.
    """
    if url is not None:
        return ConnectionSettings(url, timeout, keywords)
    pending = _PendingSettings(timeout, keywords)
    return require_url(pending) if _is_set() else pending


def require_url(settings: ConnectionSettings) -> ConnectionSettings:
    """Return settings that have a URL, or raise ``ValueError``."""
    if not isinstance(settings, _PendingSettings):
        return settings
    parse_url_or_default(None, **{name: value for name, value in settings.given.items() if name != "ssl_context"})
    return ConnectionSettings(_read_default(), settings.timeout, settings.given)


def describe_url(settings: ConnectionSettings) -> str:
    """Return the URL without its credentials."""
    return f"${_VARIABLE}" if isinstance(settings, _PendingSettings) else settings.target.url


class _PendingSettings(ConnectionSettings):
    """Valid keywords that still lack a URL."""

    def __init__(self, timeout: float, keywords: Mapping[str, Any]) -> None:
        super().__init__(_PLACEHOLDER, timeout, keywords)
        del self.url  # so that nothing can connect to the placeholder
        self.given = dict(keywords)


def _is_set() -> bool:
    return bool(os.environ.get(_VARIABLE, "").strip())


def _read_default() -> str:
    if not _is_set():
        raise ValueError(f"no broker URL: pass one, or set the environment variable {_VARIABLE}, as in amqp://HOST")
    return os.environ[_VARIABLE]
