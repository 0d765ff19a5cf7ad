"""Reads and validates the ``JMSISH`` setting."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache
from typing import Any, NamedTuple

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.db import DEFAULT_DB_ALIAS
from django.dispatch import receiver

from jmsish._api.arguments import to_positive_seconds
from jmsish.app.sync.template import JMSTemplate
from jmsish.contrib.inbox import DEFAULT_RETENTION
from jmsish.options import parse_url

_DEFAULTS = {
    "URL": None,
    "OPTIONS": {},
    "DATABASE": DEFAULT_DB_ALIAS,
    "INBOX_RETENTION": DEFAULT_RETENTION,
    "RELAY": {},
    "MIDDLEWARE": (),
    "OBSERVERS": (),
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
    middleware: Sequence[Any]
    """Functions or their dotted paths, like ``observers``. They may need models, so they are imported later."""
    observers: Sequence[Any]

    @property
    def validates_names(self) -> bool:
        """The option ``validate_property_names``, which may also be in the URL."""
        return self.template._settings.target.options.validate_property_names


@cache
def read_settings() -> Settings:
    """Return the validated setting, or raise ``ImproperlyConfigured``."""
    given = getattr(settings, "JMSISH", None)
    if not isinstance(given, Mapping) or not isinstance(given.get("URL"), str):
        raise ImproperlyConfigured('the JMSISH setting needs the URL of a broker: JMSISH = {"URL": "amqp://HOST"}')
    for key in given.keys() - _DEFAULTS.keys():
        raise ImproperlyConfigured(f"unknown key {key!r} in JMSISH: expected one of {', '.join(_DEFAULTS)}")
    url, options, database, retention, relay, middleware, observers = ({**_DEFAULTS, **given}[key] for key in _DEFAULTS)
    if not isinstance(database, str):
        raise ImproperlyConfigured(f'JMSISH["DATABASE"] must be a key of DATABASES, not a {type(database).__name__}')
    if database not in settings.DATABASES:
        raise ImproperlyConfigured(f'JMSISH["DATABASE"] is {database!r}, which is not in DATABASES')
    if not settings.DATABASES[database].get("AUTOCOMMIT", True):  # atomic() would never commit
        raise ImproperlyConfigured(f"the outbox needs AUTOCOMMIT, Django's default, in database {database!r}")
    options, relay = _to_dict(options, "OPTIONS"), _to_dict(relay, "RELAY")
    middleware, observers = _to_list(middleware, "MIDDLEWARE"), _to_list(observers, "OBSERVERS")
    client_id = options.pop("client_id", None)
    with blame_key("INBOX_RETENTION"):
        retention = to_positive_seconds(retention, "the value")
    try:
        with blame_key("OPTIONS"):
            template = JMSTemplate(url, **options)
    except ImproperlyConfigured:
        with blame_key("URL"):  # checked only now, because a URL may be invalid without its options
            parse_url(url)
        raise
    return Settings(url, options, client_id, database, retention, relay, template, middleware, observers)


def _to_dict(value: Any, key: str) -> dict[str, Any]:
    try:
        return dict(value)
    except TypeError, ValueError:
        raise ImproperlyConfigured(f'JMSISH["{key}"] must be a dict, not {type(value).__name__}') from None


def _to_list(value: Any, key: str) -> list[Any]:
    if not isinstance(value, (list, tuple)):
        raise ImproperlyConfigured(f'JMSISH["{key}"] must be a list of dotted paths, not {type(value).__name__}')
    return list(value)


@contextmanager
def blame_key(key: str) -> Iterator[None]:
    """Report an invalid value in the block as a mistake in one key of the setting."""
    try:
        yield
    except (TypeError, ValueError, ImportError) as error:
        raise ImproperlyConfigured(f'invalid JMSISH["{key}"]: {error}') from None


@receiver(setting_changed)
def _forget_settings(setting: str, **_: Any) -> None:
    """Follow ``override_settings`` and pytest-django's ``settings`` fixture."""
    if setting == "JMSISH" and read_settings.cache_info().currsize:
        read_settings().template.close()
        read_settings.cache_clear()
