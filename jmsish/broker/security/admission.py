"""Connection admission: applies the virtual host policy when a connection opens.

The checks run in this order, and each can deny the connection::

    open.hostname -> virtual host -> user's group -> remote host -> connection limits (vhost, user, host)

A connection keeps its permissions until it closes, so policy changes affect only later connections. Connection
counts are kept by virtual host name, so they survive a change of its settings.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from typing import Any, Final, Protocol

from jmsish.broker.common.log_limiter import shortened
from jmsish.broker.common.names import check_text
from jmsish.broker.config import BrokerConfig, ConfigTable, ErrorCollector
from jmsish.broker.config.hostnames import HostnameIndex
from jmsish.broker.config.policy import POLICY_KEYS, read_policy
from jmsish.broker.config.settings import DEFAULT, IMPLICIT_GROUP, OPEN_VHOST, UNLIMITED, GroupSettings, VhostSettings
from jmsish.broker.config.suggestions import suggest_name
from jmsish.broker.config.vhosts import read_group, read_vhost
from jmsish.broker.security.login import SecurityContext
from jmsish.broker.security.permissions import Permissions
from jmsish.codec.conditions import RESOURCE_LIMIT_EXCEEDED
from jmsish.codec.states import AmqpError


class Peer(Protocol):
    """A broker or router connection, as admission sees it."""

    admitted: bool
    permissions: Permissions
    identity: str | None
    peer: str

    @property
    def host(self) -> str: ...

    @property
    def broker(self) -> SecurityContext: ...


@dataclass(slots=True)
class VhostDenials:
    """The policy counters of one virtual host.

    Attributes:
        connections_approved: Connections admitted.
        connections_denied: Connections denied.
        connections_current: Connections open now.
        sessions_denied: Sessions denied.
        senders_denied: Producer links denied.
        receivers_denied: Consumer links denied.
        max_message_size_denied: Oversized messages.
    """

    connections_approved: int = 0
    connections_denied: int = 0
    connections_current: int = 0
    sessions_denied: int = 0
    senders_denied: int = 0
    receivers_denied: int = 0
    max_message_size_denied: int = 0


@dataclass(slots=True)
class Denials:
    """The policy counters of a broker.

    Attributes:
        connections_processed: Connection attempts.
        connections_denied: Connections denied.
        connections_current: Connections that exist now.
        links_denied: Links denied.
        max_message_size_denied: Oversized messages.
        total_denials: Denied connections, sessions, links and messages together.
        vhosts: The counters of each virtual host, by name.
    """

    connections_processed: int = 0
    connections_denied: int = 0
    connections_current: int = 0
    links_denied: int = 0
    max_message_size_denied: int = 0
    total_denials: int = 0
    vhosts: dict[str, VhostDenials] = field(default_factory=dict)

    def vhost(self, name: str) -> VhostDenials:
        """Return the counters of a virtual host, creating them if necessary."""
        counters = self.vhosts.get(name)
        if counters is None:
            counters = self.vhosts[name] = VhostDenials()
        return counters

    def connection_denied(self, vhost: str | None) -> None:
        """Count a denied connection. ``vhost`` is None if no virtual host had been selected."""
        self.connections_denied += 1
        self.total_denials += 1
        if vhost is not None:
            self.vhost(vhost).connections_denied += 1

    def session_denied(self, vhost: str) -> None:
        """Count a denied session."""
        self.total_denials += 1
        self.vhost(vhost).sessions_denied += 1

    def link_denied(self, vhost: str, *, sender: bool) -> None:
        """Count a denied link. ``sender`` is true if the peer was the sender."""
        self.links_denied += 1
        self.total_denials += 1
        counters = self.vhost(vhost)
        if sender:
            counters.senders_denied += 1
        else:
            counters.receivers_denied += 1

    def message_size_denied(self, vhost: str) -> None:
        """Count an oversized message."""
        self.max_message_size_denied += 1
        self.total_denials += 1
        self.vhost(vhost).max_message_size_denied += 1

    def snapshot(self) -> Denials:
        """Return an independent copy."""
        return replace(self, vhosts={name: replace(counters) for name, counters in self.vhosts.items()})

    def reset(self) -> None:
        """Zero all counters except ``connections_current``."""
        all_counters: list[Denials | VhostDenials] = [self, *self.vhosts.values()]
        for counters in all_counters:
            for counter in fields(counters):
                if counter.name not in ("connections_current", "vhosts"):
                    setattr(counters, counter.name, 0)


CONNECTION_DISALLOWED: Final = "connection disallowed by local policy"
_log = logging.getLogger("jmsish.broker")


class ConnectionDenied(Exception):
    """The policy denies a connection. The reason is logged or given to in-process callers, but not sent to the peer."""

    def __init__(self, reason: str, vhost: str | None = None) -> None:
        super().__init__(reason)
        self.vhost = vhost
        """None if no virtual host matched."""
        self.error = AmqpError(RESOURCE_LIMIT_EXCEEDED, CONNECTION_DISALLOWED)
        """The error sent to the peer, which deliberately omits the reason."""


class ConnectionCounts:
    """The open connections of one virtual host, counted by user and by host."""

    __slots__ = ("hosts", "users")

    def __init__(self) -> None:
        self.users: Counter[str] = Counter()
        self.hosts: Counter[str] = Counter()

    @property
    def total(self) -> int:
        return self.users.total()


class Admission:
    """Holds the current policy, admits connections and counts them."""

    def __init__(self, config: BrokerConfig, denials: Denials) -> None:
        self.config = config
        """The broker's configuration. It is replaced when ``[policy]`` changes; the other sections never change."""
        self.denials = denials
        self.vhosts: Mapping[str, VhostSettings] = {}
        self._hostnames = HostnameIndex({})
        self._counts: dict[str, ConnectionCounts] = {}
        self._set_vhosts(config.vhosts or {config.default_vhost: OPEN_VHOST})

    def connection_counts(self, vhost: str) -> ConnectionCounts:
        """Return the connection counts of a virtual host."""
        return self._counts.get(vhost) or ConnectionCounts()

    @property
    def default_vhost(self) -> str | None:
        """The fallback virtual host, with aliases resolved. If None, unknown hostnames are denied."""
        return self._hostnames.find(self.config.default_vhost)

    # --- policy evaluation

    def evaluate(self, user: str, host: str, hostname: str | None) -> Permissions:
        """Return the permissions that a connection would get, or raise ConnectionDenied."""
        vhost = self._hostnames.find(hostname) or self.default_vhost
        if vhost is None:
            raise ConnectionDenied(f"there is no virtual host {hostname!r}, and no default one")
        settings = self.vhosts[vhost]
        name = settings.group_of(user)
        if name is None:
            raise ConnectionDenied(f"the user {user!r} is not in any group of the virtual host {vhost!r}", vhost)
        group = settings.groups[name]
        if host not in group.remote_hosts:
            raise ConnectionDenied(f"the group {name!r} of {vhost!r} does not allow the remote host {host!r}", vhost)
        self._check_limits(vhost, settings, group, user, host)
        return build_permissions(self.config, vhost, settings, name, user)

    def _check_limits(self, vhost: str, settings: VhostSettings, group: GroupSettings, user: str, host: str) -> None:
        counts = self.connection_counts(vhost)
        per_user, per_host = group.max_connections_per_user, group.max_connections_per_host
        for label, count, limit in (
            ("connections", counts.total, settings.max_connections),
            (
                f"connections of the user {user!r}",
                counts.users[user],
                settings.max_connections_per_user if per_user is None else per_user,
            ),
            (
                f"connections from the host {host!r}",
                counts.hosts[host],
                settings.max_connections_per_host if per_host is None else per_host,
            ),
        ):
            if count >= limit:
                raise ConnectionDenied(f"the virtual host {vhost!r} has {count} {label}; the limit is {limit}", vhost)

    # --- connection tracking

    def admit(self, connection: Peer, hostname: str | None) -> AmqpError | None:
        """Admit a connection and set its permissions, or return the error to close it with."""
        self.release(connection)  # it may have been admitted provisionally
        denials = self.denials
        user, host = connection.identity or "anonymous", connection.host
        try:
            permissions = self.evaluate(user, host, hostname)
        except ConnectionDenied as denied:
            suffix = connection.broker.log_limiter.admit("connection", connection.broker.network_timers.now())
            if suffix is not None:
                _log.warning("denied a connection from %s: %s%s", connection.peer, shortened(str(denied)), suffix)
            denials.connection_denied(denied.vhost)
            return denied.error
        self._count(connection, permissions)
        denials.vhost(permissions.vhost).connections_approved += 1
        return None

    def admit_provisionally(self, connection: Peer) -> bool:
        """Count a connection that has not sent ``open`` yet, and so has not named its virtual host.

        The connection counts toward the first virtual host that would admit it. Return False if none would.
        """
        for hostname in (None, *self.vhosts):
            try:
                permissions = self.evaluate(connection.identity or "anonymous", connection.host, hostname)
            except ConnectionDenied:
                continue
            self._count(connection, permissions)
            return True
        return False

    def _count(self, connection: Peer, permissions: Permissions) -> None:
        connection.permissions = permissions
        connection.admitted = True
        counts = self._counts.setdefault(permissions.vhost, ConnectionCounts())
        counts.users[permissions.user] += 1
        counts.hosts[connection.host] += 1
        self.denials.vhost(permissions.vhost).connections_current += 1

    def release(self, connection: Peer) -> None:
        """Stop counting a connection that has closed."""
        if not connection.admitted:
            return
        connection.admitted = False
        permissions, host = connection.permissions, connection.host
        counts = self._counts[permissions.vhost]
        for counter, key in ((counts.users, permissions.user), (counts.hosts, host)):
            counter[key] -= 1
            if not counter[key]:
                del counter[key]
        self.denials.vhost(permissions.vhost).connections_current -= 1
        if not counts.total:
            del self._counts[permissions.vhost]
            if permissions.vhost not in self.vhosts:
                self.denials.vhosts.pop(permissions.vhost, None)

    # --- policy changes

    def put_vhost(self, name: str, settings: Mapping[str, Any], *, create: bool | None = None) -> None:
        """Create a virtual host or merge settings into it. A ``groups`` key in ``settings`` replaces all its groups.

        ``create=True`` requires a new name and ``create=False`` an existing one; otherwise LookupError is raised. None
        allows both. Invalid settings raise ConfigurationError.
        """
        errors = ErrorCollector()
        with errors.collect():
            check_text(name, "a virtual host")
        errors.raise_if_any()
        previous = self._find_vhost(name, create)
        current = {} if previous is None else _describe(previous)
        parsed = read_vhost(ConfigTable(_merge(current, settings), f"[vhosts.{name}]", errors))
        errors.messages += HostnameIndex.validate({**self._aliases(), name: parsed.aliases})
        errors.raise_if_any()
        self._set_vhosts({**self.vhosts, name: parsed})
        if previous is None or _describe(parsed) != current:
            _warn_of_change(f"the virtual host {name!r}")

    def delete_vhost(self, name: str) -> None:
        """Delete a virtual host, leaving its connections open. Raise LookupError if it does not exist."""
        self._find_vhost(name, False)
        self._set_vhosts({key: vhost for key, vhost in self.vhosts.items() if key != name})
        if name not in self._counts:
            self.denials.vhosts.pop(name, None)
        _warn_of_change(f"the virtual host {name!r}")

    def put_group(self, vhost: str, name: str, settings: Mapping[str, Any], *, create: bool | None = None) -> None:
        """Create a group or merge settings into it, in the same way as :meth:`put_vhost`."""
        groups = self.groups_of(vhost)
        if create is not None and create == (name in groups):
            raise LookupError(_existence_message("group", name, create))
        current = {} if name not in groups else groups[name].to_mapping()
        for list_key, pattern_key in (("sources", "source_pattern"), ("targets", "target_pattern")):
            for key, other in ((list_key, pattern_key), (pattern_key, list_key)):
                if settings.get(key) is not None and other not in settings:
                    current.pop(other, None)  # a list replaces a pattern, and vice versa
        errors = ErrorCollector()
        changed = _merge(current, settings)
        read_group(ConfigTable(changed, f"[vhosts.{vhost}.groups.{name}]", errors))
        errors.raise_if_any()
        self.put_vhost(vhost, {"groups": {**_explicit_groups(self.vhosts[vhost]), name: changed}})

    def delete_group(self, vhost: str, name: str) -> None:
        """Delete a group. Raise LookupError if it does not exist.

        Raise ValueError for the group ``$default`` while ``allow_unknown_user`` is on. Unknown users belong to that
        group, and would be unrestricted without it.
        """
        if name not in self.groups_of(vhost):
            raise LookupError(_existence_message("group", name, False))
        if name == DEFAULT and self.vhosts[vhost].allow_unknown_user:
            raise ValueError(
                f"cannot delete the group {DEFAULT!r} of the virtual host {vhost!r}: unknown users would become "
                "unrestricted; turn off allow_unknown_user first"
            )
        groups = {key: group for key, group in _explicit_groups(self.vhosts[vhost]).items() if key != name}
        self.put_vhost(vhost, {"groups": groups})

    def groups_of(self, vhost: str) -> Mapping[str, GroupSettings]:
        """Return the groups of a virtual host. Raise LookupError if it does not exist."""
        settings = self._find_vhost(vhost, False)
        assert settings is not None
        return settings.groups

    def validate_changes(self, settings: Mapping[str, Any]) -> dict[str, Any]:
        """Validate changes to ``[policy]`` and return the resulting BrokerConfig fields, which the caller applies."""
        errors = ErrorCollector()
        table = ConfigTable(_merge(self.policy_settings(), settings), "[policy]", errors)
        parsed = read_policy(table)
        errors.raise_if_any()
        if any(value != getattr(self.config, name) for name, value in parsed.items()):
            _warn_of_change("[policy]")
        return parsed

    def policy_settings(self) -> dict[str, Any]:
        """Return the current ``[policy]`` section."""
        return {name: getattr(self.config, name) for name in POLICY_KEYS}

    def _find_vhost(self, name: str, create: bool | None) -> VhostSettings | None:
        settings = self.vhosts.get(name)
        if create is not None and create == (settings is not None):
            hint = "" if create else f"; {suggest_name(name, tuple(self.vhosts))}"
            raise LookupError(f"{_existence_message('virtual host', name, create)}{hint}")
        return settings

    def _aliases(self) -> dict[str, tuple[str, ...]]:
        return {name: vhost.aliases for name, vhost in self.vhosts.items()}

    def _set_vhosts(self, vhosts: Mapping[str, VhostSettings]) -> None:
        self._hostnames = HostnameIndex({name: vhost.aliases for name, vhost in vhosts.items()})
        self.vhosts = dict(vhosts)
        for name in vhosts:
            self.denials.vhost(name)


def build_permissions(config: BrokerConfig, vhost: str, settings: VhostSettings, name: str, user: str) -> Permissions:
    """Build the permissions of a user in the group ``name``.

    ``max_message_size`` is the group's, or if that is unset the virtual host's, or else the broker's. A value of 0 at
    the first level that sets it means no limit.
    """
    group = settings.groups[name]
    sizes = (group.max_message_size, settings.max_message_size, config.max_message_size)
    return Permissions(
        user=user,
        vhost=vhost,
        group=name,
        max_message_size=next(size for size in sizes if size is not None),
        on_oversize=config.on_oversize,
        max_frame_size=group.max_frame_size,
        max_sessions=group.max_sessions,
        max_session_window=group.max_session_window,
        max_senders=None if group.max_senders >= UNLIMITED else group.max_senders,
        max_receivers=None if group.max_receivers >= UNLIMITED else group.max_receivers,
        allow_anonymous_sender=group.allow_anonymous_sender,
        allow_dynamic_source=group.allow_dynamic_source,
        allow_user_id_proxy=group.allow_user_id_proxy,
        may_create=group.may_create,
        may_delete=group.may_delete,
        may_bind=group.may_bind,
        may_freeze=group.may_freeze,
        may_purge=group.may_purge,
        may_manage=group.may_manage is not False,
        may_administer=group.may_manage is True,
        sources=group.sources.predicate_for(user),
        targets=group.targets.predicate_for(user),
    )


def _merge(previous: Mapping[str, Any], settings: Mapping[str, Any]) -> dict[str, Any]:
    """Merge changes into settings. None resets a setting to its default."""
    return {name: value for name, value in {**previous, **settings}.items() if value is not None}


def _warn_of_change(subject: str) -> None:
    _log.warning(
        "%s was changed at run time; a restart will undo that, and restore any access that it revoked, "
        "unless you change the configuration too",
        subject,
    )


def _describe(settings: VhostSettings) -> dict[str, Any]:
    """Return a virtual host and its groups in configuration format."""
    return {**settings.to_mapping(), "groups": _explicit_groups(settings)}


def _explicit_groups(settings: VhostSettings) -> dict[str, dict[str, Any]]:
    """Return the groups in configuration format, omitting the implicit default group."""
    return {name: group.to_mapping() for name, group in settings.groups.items() if group is not IMPLICIT_GROUP}


def _existence_message(label: str, name: str, exists: bool) -> str:
    return f"the {label} {name!r} already exists" if exists else f"there is no {label} {name!r}"
