"""The management entity types for the broker's ``[policy]`` settings, its virtual hosts and their user groups.

Their attributes are the keys of the configuration file, plus counters. Changes affect only connections opened
afterwards. Making a change requires ``may_manage = true``, because a user who can edit groups can obtain any
permission.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, fields
from typing import Any, Final, Protocol

from jmsish.broker.config import BrokerConfig
from jmsish.broker.config.bindings import with_ulongs
from jmsish.broker.config.policy import POLICY_KEYS
from jmsish.broker.config.settings import PERMISSION_KEYS, GroupSettings, VhostSettings
from jmsish.broker.config.vhosts import GROUP_KEYS, VHOST_KEYS
from jmsish.broker.management.entities import coerce
from jmsish.broker.management.request import (
    BAD_REQUEST,
    CONFLICT,
    NOT_FOUND,
    EntityType,
    ManagementError,
    bad_request_on,
    parse_json_string,
)
from jmsish.broker.security.admission import Denials, VhostDenials
lazy from jmsish.broker.security.admission import Admission

_GLOBAL_COUNTERS: Final = tuple(item.name for item in fields(Denials) if item.name != "vhosts")
_COUNTERS: Final = tuple(item.name for item in fields(VhostDenials))
_ADMIN_OPERATIONS: Final = dict.fromkeys(("CREATE", "UPDATE", "DELETE", "RESET"), "may_administer")
_STRUCTURED: Final = frozenset({
    "aliases", "groups", "users", "remote_hosts", "sources", "targets", "source_pattern", "target_pattern",
})  # fmt: skip
"""The attributes whose values are lists or maps. Clients that cannot nest values in a body send JSON strings."""
_PATTERNS: Final = ("source_pattern", "target_pattern")
"""List attributes that also accept a single pattern as a plain string."""
_ATTRIBUTE_TYPES: Final[dict[str, type]] = {
    **dict.fromkeys((*VHOST_KEYS, *GROUP_KEYS), int),  # for limits whose default is None
    **{
        key: type(getattr(defaults, key))
        for defaults in (BrokerConfig(), VhostSettings(), GroupSettings())
        for key in (*POLICY_KEYS, *VHOST_KEYS, *GROUP_KEYS)
        if getattr(defaults, key, None) is not None
    },
    **dict.fromkeys(PERMISSION_KEYS, bool),
}
"""The type of each attribute, used to convert values sent as strings."""


class PolicyOwner(Protocol):
    """A broker or router whose policy can be managed."""

    name: str
    admission: Admission
    denials: Denials

    def change_policy(self, settings: Mapping[str, Any]) -> None:
        """Change the given settings of the configuration's ``[policy]`` section."""


class PolicyEntity(EntityType[PolicyOwner]):
    """The broker-wide policy. The name in a request is ignored."""

    name = "policy"
    is_singleton = True
    operations = ("READ", "UPDATE", "RESET")
    attributes = ("name", "identity", "type", *POLICY_KEYS, *_GLOBAL_COUNTERS)
    settings = frozenset(POLICY_KEYS)
    permissions = _ADMIN_OPERATIONS

    def update(self, broker: PolicyOwner, name: str, attributes: Mapping[str, Any]) -> dict[str, Any]:
        broker.change_policy(_to_config(attributes))
        return self.describe(broker)

    def entities(self, broker: PolicyOwner) -> Iterable[PolicyOwner]:
        return (broker,)

    def describe(self, entity: PolicyOwner) -> dict[str, Any]:
        identity = self.identify(entity.name)
        counters = {name: getattr(entity.denials, name) for name in _GLOBAL_COUNTERS}
        return {**identity, **with_ulongs(entity.admission.policy_settings()), **counters}


class VhostEntity(EntityType[PolicyOwner]):
    """Virtual hosts and their connection counts."""

    name = "vhost"
    operations = ("CREATE", "READ", "UPDATE", "DELETE")
    attributes = ("name", "identity", "type", *VHOST_KEYS, *_COUNTERS, "per_user", "per_host")
    settings = frozenset(VHOST_KEYS)
    permissions = _ADMIN_OPERATIONS

    def create(self, broker: PolicyOwner, name: str, attributes: Mapping[str, Any]) -> dict[str, Any]:
        return self._put(broker, name, attributes, create=True)

    def update(self, broker: PolicyOwner, name: str, attributes: Mapping[str, Any]) -> dict[str, Any]:
        return self._put(broker, name, attributes, create=False)

    def _put(self, broker: PolicyOwner, name: str, attributes: Mapping[str, Any], *, create: bool) -> dict[str, Any]:
        with _lookup_errors_as(CONFLICT if create else NOT_FOUND):
            broker.admission.put_vhost(name, _to_config(attributes), create=create)
        return self.describe((broker, name))

    def read(self, broker: PolicyOwner, name: str) -> dict[str, Any]:
        if name not in broker.admission.vhosts:
            raise ManagementError(NOT_FOUND, f"there is no virtual host {name!r}")
        return self.describe((broker, name))

    def delete(self, broker: PolicyOwner, name: str) -> None:
        with _lookup_errors_as(NOT_FOUND):
            broker.admission.delete_vhost(name)

    def entities(self, broker: PolicyOwner) -> Iterable[tuple[PolicyOwner, str]]:
        return ((broker, name) for name in broker.admission.vhosts)

    def describe(self, entity: tuple[PolicyOwner, str]) -> dict[str, Any]:
        broker, name = entity
        vhost, counts = broker.admission.vhosts[name], broker.admission.connection_counts(name)
        return {
            **self.identify(name),
            **with_ulongs(vhost.to_mapping()),
            "groups": {key: with_ulongs(item.to_mapping()) for key, item in vhost.groups.items()},
            **asdict(broker.denials.vhost(name)),
            "per_user": dict(counts.users),
            "per_host": dict(counts.hosts),
        }


class GroupEntity(EntityType[PolicyOwner]):
    """User groups, identified as ``vhost/group``."""

    name = "group"
    operations = ("CREATE", "READ", "UPDATE", "DELETE")
    attributes = ("name", "identity", "type", "vhost", *GROUP_KEYS)
    settings = frozenset(GROUP_KEYS)
    permissions = _ADMIN_OPERATIONS

    def create(self, broker: PolicyOwner, name: str, attributes: Mapping[str, Any]) -> dict[str, Any]:
        return self._put(broker, name, attributes, create=True)

    def update(self, broker: PolicyOwner, name: str, attributes: Mapping[str, Any]) -> dict[str, Any]:
        return self._put(broker, name, attributes, create=False)

    def _put(self, broker: PolicyOwner, name: str, attributes: Mapping[str, Any], *, create: bool) -> dict[str, Any]:
        vhost, group = self._split_name(broker, name)
        with _lookup_errors_as(CONFLICT if create else NOT_FOUND):
            broker.admission.put_group(vhost, group, _to_config(attributes), create=create)
        return self.describe((broker, vhost, group))

    def read(self, broker: PolicyOwner, name: str) -> dict[str, Any]:
        vhost, group = self._split_name(broker, name)
        if group not in broker.admission.vhosts[vhost].groups:
            raise ManagementError(NOT_FOUND, f"there is no group {group!r} in the virtual host {vhost!r}")
        return self.describe((broker, vhost, group))

    def delete(self, broker: PolicyOwner, name: str) -> None:
        vhost, group = self._split_name(broker, name)
        with _lookup_errors_as(NOT_FOUND), bad_request_on(ValueError):
            broker.admission.delete_group(vhost, group)

    def entities(self, broker: PolicyOwner) -> Iterable[tuple[PolicyOwner, str, str]]:
        vhosts = broker.admission.vhosts
        return ((broker, name, group) for name, vhost in vhosts.items() for group in vhost.groups)

    def describe(self, entity: tuple[PolicyOwner, str, str]) -> dict[str, Any]:
        broker, vhost, group = entity
        name = f"{vhost}/{group}"
        settings = broker.admission.vhosts[vhost].groups[group]
        return {**self.identify(name), "vhost": vhost, **with_ulongs(settings.to_mapping())}

    def _split_name(self, broker: PolicyOwner, name: str) -> tuple[str, str]:
        """Split ``vhost/group``, where either part may contain slashes.

        Prefer a split that names an existing group, then the longest existing virtual host name.
        """
        vhosts = broker.admission.vhosts
        splits = [index for index, char in enumerate(name) if char == "/" and name[:index] in vhosts]
        existing = [index for index in splits if name[index + 1 :] in vhosts[name[:index]].groups]
        if splits:
            index = (existing or splits)[-1]
            return name[:index], name[index + 1 :]
        if "/" not in name:
            raise ManagementError(BAD_REQUEST, f"a group name must have the form vhost/group, not {name!r}")
        raise ManagementError(NOT_FOUND, f"there is no virtual host {name.partition('/')[0]!r}")


@contextmanager
def _lookup_errors_as(status: int) -> Iterator[None]:
    try:
        yield
    except KeyError, IndexError:
        raise  # a bug: the policy reports a missing name with LookupError itself
    except LookupError as error:
        raise ManagementError(status, str(error.args[0])) from None


def _to_config(attributes: Mapping[str, Any]) -> dict[str, Any]:
    """Convert AMQP attribute values to the plain Python types of a configuration."""
    decoded = {
        key: parse_json_string(value, key) if _may_be_json(key, value) else value for key, value in attributes.items()
    }
    values = {str(key): _plain_value(value) for key, value in decoded.items()}
    return {
        key: coerce(value, _ATTRIBUTE_TYPES[key]) if key in _ATTRIBUTE_TYPES else value for key, value in values.items()
    }


def _may_be_json(key: str, value: Any) -> bool:
    if key in _PATTERNS and isinstance(value, str):
        return value.lstrip().startswith("[")
    return key in _STRUCTURED


def _plain_value(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {key if not isinstance(key, str) else str(key): _plain_value(item) for key, item in value.items()}
    if isinstance(value, str):
        return str(value)
    if isinstance(value, (list, tuple)):
        return [_plain_value(item) for item in value]
    return int(value) if isinstance(value, int) and not isinstance(value, bool) else value
