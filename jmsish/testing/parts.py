"""Points an application's workers, relays and templates, its *parts*, at a test's broker, and back again."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from copy import copy
from dataclasses import replace
from typing import Any

from jmsish import aio, sync
from jmsish.app.default_url import require_url
from jmsish.app.settings import ConnectionSettings
from jmsish.options.connection import CONNECTION_FIELDS, TLS_OPTIONS
lazy from jmsish.testing.connections import Connection

WORKERS = (sync.Worker, aio.Worker)
TEMPLATES = (sync.JMSTemplate, aio.JMSTemplate)

# These say how to reach and address the production broker. All other options are part of the application's behaviour.
_PRODUCTION_OPTIONS = {
    *TLS_OPTIONS, "allow_cleartext", "cbs", "kerberos_server_name", "kerberos_service", "sasl_mechanisms", "token",
    "clock", "profile", "proxy", "queue_prefix", "topic_prefix", "vhost",
}  # fmt: skip
_RECONNECT_SECONDS = 0.002


def is_relay(part: object) -> bool:
    """Recognise a relay, whose class belongs to a higher layer."""
    return hasattr(type(part), "_launch") and hasattr(part, "_open_storage")


def _is_proxy(part: object) -> bool:
    return hasattr(type(part), "_find_template")


def resolve_template(part: Any) -> Any:
    """Return the template that Django's ``template`` stands for at present, and any other object as it is."""
    return part._find_template() if _is_proxy(part) else part


def list_connections(part: Any) -> list[Connection]:
    """Return the present connections of a worker or template. A connection stands for itself."""
    shared: list[Any]
    if isinstance(part, WORKERS):
        shared = [] if part._supervisor is None else [part._supervisor.connection]
    elif isinstance(part, TEMPLATES):
        in_use: list[Any] = list(part._by_scope.values())
        shared = [resources.connection for resources in in_use]
    else:
        return [part]
    return [each._connection for each in shared if each._connection is not None]


class Redirection:
    """Points a part at ``url`` until ``restore`` is called. ``overrides`` replace options of its own."""

    def __init__(self, part: Any, url: str, overrides: Mapping[str, Any]) -> None:
        self.part = part
        changes: dict[str, Any]
        if _is_proxy(part):  # it gets a template of its own, which a change of Django's settings does not replace
            template = copy(resolve_template(part))
            Redirection(template, url, overrides)
            changes = {"_override": template}
        elif is_relay(part):
            connection = _redirect(part._settings.connection, url, overrides)
            changes = {"_settings": replace(part._settings, connection=connection)}
        else:
            changes = {"_settings": _redirect(part._settings, url, overrides)}
            if isinstance(part, TEMPLATES):  # a connection that it already has leads elsewhere
                changes |= {"_by_scope": {}, "_closed": False}
        self._saved = {name: getattr(part, name) for name in changes}
        self._settings = changes.get("_settings")
        vars(part).update(changes)

    def restore(self) -> None:
        # After start(jms_worker(worker)), that fixture may have put the production settings back already.
        if not isinstance(self.part, WORKERS) or self.part._settings is self._settings:
            vars(self.part).update(self._saved)


def _redirect(settings: ConnectionSettings, url: str, overrides: Mapping[str, Any]) -> ConnectionSettings:
    has_failover = False
    with suppress(ValueError):  # a test needs no JMSISH_URL
        settings = require_url(settings)
        has_failover = settings.target.failover is not None
    broker = settings.target.alternatives[0]
    keywords = {
        name: value
        for name, field in CONNECTION_FIELDS.items()
        if name not in _PRODUCTION_OPTIONS and (value := getattr(broker.options, name)) is not field.default
    }
    keywords["client_id"] = settings.target.client_id or broker.client_id
    if has_failover:  # such a connection recovers in another way, which the test should exercise
        url = f"failover:({url})"
        keywords |= {"reconnect_delay": _RECONNECT_SECONDS, "max_reconnect_delay": _RECONNECT_SECONDS}
    return ConnectionSettings(url, settings.timeout, keywords | dict(overrides))
