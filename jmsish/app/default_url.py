"""Settings of a worker, template or relay whose URL may come from the environment later."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from jmsish._api.environment import URL_VARIABLE, has_default_url, parse_url_or_default, read_default_url
from jmsish.app.settings import ConnectionSettings

# This URL is only parsed, to validate the keywords. It has failover and TLS, so that every keyword is allowed.
_PLACEHOLDER = "failover:(amqps://unset.invalid)"


def create_settings(url: str | None, timeout: float, keywords: Mapping[str, Any]) -> ConnectionSettings:
    """Return the settings of a worker or template. Pass them through ``require_url`` before connecting.

    A missing URL is no error yet, because tests import the modules that create these objects.
    """
    if url is not None:
        return ConnectionSettings(url, timeout, keywords)
    pending = _PendingSettings(timeout, keywords)
    return require_url(pending) if has_default_url() else pending


def require_url(settings: ConnectionSettings) -> ConnectionSettings:
    """Return settings that have a URL, or raise ``ValueError``."""
    if not isinstance(settings, _PendingSettings):
        return settings
    parse_url_or_default(None, **{name: value for name, value in settings.given.items() if name != "ssl_context"})
    return ConnectionSettings(read_default_url(), settings.timeout, settings.given)


def describe_url(settings: ConnectionSettings) -> str:
    """Return the URL without its credentials."""
    return f"${URL_VARIABLE}" if isinstance(settings, _PendingSettings) else settings.target.url


class _PendingSettings(ConnectionSettings):
    """Valid keywords that still lack a URL."""

    def __init__(self, timeout: float, keywords: Mapping[str, Any]) -> None:
        super().__init__(_PLACEHOLDER, timeout, keywords)
        del self.url  # so that nothing can connect to the placeholder
        self.given = dict(keywords)
