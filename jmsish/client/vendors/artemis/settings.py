"""The settings of a queue on Artemis: those that ``createQueue`` takes, and how ``listQueues`` shows them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from jmsish.client.queue_settings import RequestedSettings, Value, to_text
from jmsish.errors import UnsupportedFeatureError

_EXCLUSIVE = "exclusive"
_FILTER = "filter-string"


class _Setting(NamedTuple):
    column: str | None
    """The key in a row of ``listQueues``, or None if Artemis does not show the setting."""
    choices: tuple[str, ...] = ()
    """The permitted values, where Artemis would not refuse another itself."""


_FLAG = ("true", "false")  # Artemis reads any other text as false.
_SETTINGS = {
    "auto-create-address": _Setting(None, _FLAG),
    "auto-delete": _Setting("autoDelete", _FLAG),
    "auto-delete-delay": _Setting(None),
    "auto-delete-message-count": _Setting(None),
    "consumers-before-dispatch": _Setting("consumersBeforeDispatch"),
    "delay-before-dispatch": _Setting("delayBeforeDispatch"),
    "durable": _Setting("durable", _FLAG),
    "enabled": _Setting("enabled", _FLAG),
    _EXCLUSIVE: _Setting("exclusive", _FLAG),
    _FILTER: _Setting("filter"),
    "group-buckets": _Setting("groupBuckets"),
    "group-first-key": _Setting("groupFirstKey"),
    "group-rebalance": _Setting("groupRebalance", _FLAG),
    "group-rebalance-pause-dispatch": _Setting("groupRebalancePauseDispatch", _FLAG),
    "last-value": _Setting("lastValue", _FLAG),
    "last-value-key": _Setting("lastValueKey"),
    "max-consumers": _Setting("maxConsumers"),
    "non-destructive": _Setting(None, _FLAG),
    "purge-on-no-consumers": _Setting("purgeOnNoConsumers", _FLAG),
    "ring-size": _Setting("ringSize"),
    "routing-type": _Setting("routingType", ("ANYCAST",)),  # A multicast queue is a subscription.
    "user": _Setting("user"),
}


class ArtemisSettings:
    """The requested settings of one queue.

    Raises:
        UnsupportedFeatureError: A name is unknown, so Artemis would silently ignore it.
        ValueError: Artemis would misread a value.
    """

    def __init__(self, name: str, requested: RequestedSettings) -> None:
        self._name = name
        self._requested = requested
        self.wanted = requested.translate(_EXCLUSIVE)
        for key, value in self.wanted.items():
            if key not in _SETTINGS:
                text = f"{key!r} is not among the settings for a queue on Artemis: {', '.join(_SETTINGS)}"
                raise UnsupportedFeatureError(f"cannot declare the queue {name!r}: {text}", scope="link")
            if (choices := _SETTINGS[key].choices) and to_text(value) not in choices:
                raise ValueError(f"the queue argument {key!r} must be {' or '.join(choices)}, not {value!r}")
        self._defaults: dict[str, Value] = {"routing-type": "ANYCAST", "durable": True, "auto-create-address": True}
        if not {"*", "#"}.isdisjoint(name.split(".")):  # It would get a copy of every matching address's messages.
            exact = self._defaults[_FILTER] = "AMQAddress = '{}'".format(name.replace("'", "''"))
            if _FILTER in self.wanted:
                self.wanted[_FILTER] = f"{exact} AND ({self.wanted[_FILTER]})" if self.wanted[_FILTER] else exact

    def to_configuration(self) -> dict[str, Value]:
        """Return the argument of ``createQueue``."""
        return {"name": self._name, "address": self._name, **self._defaults, **self.wanted}

    def check_existing(self, row: Mapping[str, str]) -> None:
        """Raise `IllegalStateError` if the queue's row shows that it lacks a requested setting."""
        shown = {key: row[column] for key in self.wanted if (column := _SETTINGS[key].column) and column in row}
        self._requested.check_existing(self._name, {key: self.wanted[key] for key in shown}, shown, _EXCLUSIVE)
