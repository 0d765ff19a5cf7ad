"""Reads and validates the ``JMSISH`` setting."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any, NamedTuple

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.db import DEFAULT_DB_ALIAS
from django.dispatch import receiver

from jmsish._api.arguments import to_positive_seconds
from jmsish.contrib.inbox import DEFAULT_RETENTION
from jmsish.sync.template import JMSTemplate

_DEFAULTS = {
    "URL": None,
    "OPTIONS": {},
    "DATABASE": DEFAULT_DB_ALIAS,
    "INBOX_RETENTION": DEFAULT_RETENTION,
    "RELAY": {},
}


class Settings(NamedTuple):
    url: str
    options: Mapping[str, Any]
    client_id: str | None
    """Only for the worker, because a broker allows one connection per client ID."""
    database: str
    inbox_retention: float
    relay: Mapping[str, Any]
    template: JMSTemplate


@cache
def read_settings() -> Settings:
    """Return the validated setting, or raise ``ImproperlyConfigured``."""
    given = getattr(settings, "JMSISH", None)
    if not isinstance(given, Mapping) or not isinstance(given.get("URL"), str):
        raise ImproperlyConfigured('the JMSISH setting needs the URL of a broker: JMSISH = {"URL": "amqp://HOST"}')
    for key in given.keys() - _DEFAULTS.keys():
        raise ImproperlyConfigured(f"unknown key {key!r} in JMSISH: expected one of {', '.join(_DEFAULTS)}")
    url, options, database, retention, relay = ({**_DEFAULTS, **given}[key] for key in _DEFAULTS)
    if database not in settings.DATABASES:
        raise ImproperlyConfigured(f'JMSISH["DATABASE"] is {database!r}, which is not in DATABASES')
    if not settings.DATABASES[database].get("AUTOCOMMIT", True):  # atomic() would never commit
        raise ImproperlyConfigured(f"the outbox needs AUTOCOMMIT, Django's default, in database {database!r}")
    try:
        options = dict(options)
        client_id = options.pop("client_id", None)
        retention = to_positive_seconds(retention, "INBOX_RETENTION")
        return Settings(url, options, client_id, database, retention, dict(relay), JMSTemplate(url, **options))
    except (TypeError, ValueError) as error:
        raise ImproperlyConfigured(f"invalid JMSISH setting: {error}") from None


@receiver(setting_changed)
def _forget_settings(setting: str, **_: Any) -> None:
    """Follow ``override_settings`` and pytest-django's ``settings`` fixture."""
    if setting == "JMSISH" and read_settings.cache_info().currsize:
        read_settings().template.close()
        read_settings.cache_clear()
