"""The ``[vhosts]`` section: virtual hosts, user groups and their permissions."""

from __future__ import annotations

from typing import Final

from jmsish.broker.common.names import check_text
from jmsish.broker.config.acl import AccessList, check_item, check_pattern
from jmsish.broker.config.hostnames import HostnameIndex
from jmsish.broker.config.limits import MAX_CHANNEL, MAX_UINT
from jmsish.broker.config.policy import MAX_ULONG
from jmsish.broker.config.reader import ConfigTable
from jmsish.broker.config.remote_hosts import RemoteHosts, parse_ranges
from jmsish.broker.config.settings import (
    DEFAULT,
    IMPLICIT_GROUP,
    MAX_CONNECTIONS,
    MAX_LONG,
    PERMISSION_KEYS,
    UNLIMITED,
    WILDCARD,
    GroupSettings,
    VhostSettings,
    duplicate_members,
)
from jmsish.codec.frames import MIN_MAX_FRAME_SIZE

VHOST_KEYS: Final = (
    "aliases", "max_message_size", "max_connections", "max_connections_per_user", "max_connections_per_host",
    "allow_unknown_user", "groups",
)  # fmt: skip
GROUP_KEYS: Final = (
    "users", "remote_hosts", "max_message_size", "max_connections_per_user", "max_connections_per_host",
    "max_frame_size", "max_sessions", "max_session_window", "max_senders", "max_receivers", "sources", "targets",
    "source_pattern", "target_pattern", "allow_anonymous_sender", "allow_dynamic_source", "allow_user_id_proxy",
    *PERMISSION_KEYS,
)  # fmt: skip


def read_vhosts(config: ConfigTable) -> dict[str, VhostSettings]:
    """Parse the ``[vhosts]`` section."""
    tables = config.subtables("vhosts")
    for name in filter(None, tables):  # the hostname check below reports an empty name
        with config.errors.collect():
            check_text(name, "[vhosts]: a virtual host")
    vhosts = {name: read_vhost(table) for name, table in tables.items()}
    config.errors.messages += HostnameIndex.validate({name: vhost.aliases for name, vhost in vhosts.items()})
    return vhosts


def read_vhost(table: ConfigTable) -> VhostSettings:
    """Parse one ``[vhosts.NAME]`` table."""
    table.check_keys(VHOST_KEYS)
    tables = table.subtables("groups")
    groups = {name: read_group(group) for name, group in tables.items()}
    for name in groups:
        with table.errors.collect():
            check_text(name, f"{table.location}: a group")
    for user, first, second in duplicate_members(groups):
        member = "the wildcard '*'" if user == WILDCARD else f"the user {user!r}"
        where = f"{tables[second].location} users"
        table.errors.add(f"{where}: {member} must be in one group only, but is in {first!r} and {second!r}")
    allow_unknown_user = table.flag("allow_unknown_user")
    if allow_unknown_user and DEFAULT not in groups:
        groups[DEFAULT] = IMPLICIT_GROUP
    return VhostSettings(
        aliases=table.strings("aliases"),
        max_message_size=table.integer("max_message_size", None, maximum=MAX_ULONG),
        max_connections=table.integer("max_connections", MAX_CONNECTIONS, maximum=MAX_LONG),
        max_connections_per_user=table.integer("max_connections_per_user", MAX_CONNECTIONS, maximum=MAX_LONG),
        max_connections_per_host=table.integer("max_connections_per_host", MAX_CONNECTIONS, maximum=MAX_LONG),
        allow_unknown_user=allow_unknown_user,
        groups=groups,
    )


def read_group(table: ConfigTable) -> GroupSettings:
    """Parse one ``[vhosts.NAME.groups.NAME]`` table."""
    table.check_keys(GROUP_KEYS)
    frame_size = table.integer("max_frame_size", 0, maximum=MAX_UINT)
    if 0 < frame_size < MIN_MAX_FRAME_SIZE:
        table.report_invalid("max_frame_size", f"0, or at least {MIN_MAX_FRAME_SIZE} bytes")
        frame_size = 0
    users = table.strings("users")
    if "" in users:
        table.errors.add(f"{table.location} users contains an empty name")
    return GroupSettings(
        users=users,
        remote_hosts=_read_remote_hosts(table),
        max_message_size=table.integer("max_message_size", None, maximum=MAX_ULONG),
        max_connections_per_user=table.integer("max_connections_per_user", None, maximum=MAX_LONG),
        max_connections_per_host=table.integer("max_connections_per_host", None, maximum=MAX_LONG),
        max_frame_size=frame_size,
        max_sessions=table.integer("max_sessions", 0, maximum=MAX_CHANNEL + 1),
        max_session_window=table.integer("max_session_window", 0, maximum=MAX_LONG),
        max_senders=table.integer("max_senders", UNLIMITED, maximum=MAX_LONG),
        max_receivers=table.integer("max_receivers", UNLIMITED, maximum=MAX_LONG),
        sources=_read_access(table, "source"),
        targets=_read_access(table, "target"),
        allow_anonymous_sender=table.flag("allow_anonymous_sender"),
        allow_dynamic_source=table.flag("allow_dynamic_source"),
        allow_user_id_proxy=table.flag("allow_user_id_proxy"),
        may_create=table.flag("may_create", True),
        may_delete=table.flag("may_delete", True),
        may_bind=table.flag("may_bind", True),
        may_freeze=table.flag("may_freeze", True),
        may_purge=table.flag("may_purge", True),
        may_manage=table.flag("may_manage", None),
    )


def _read_remote_hosts(table: ConfigTable) -> RemoteHosts:
    valid = []
    for text in table.strings("remote_hosts"):
        with table.errors.collect(f"{table.location} remote_hosts"):
            if text != WILDCARD:
                parse_ranges(text)
            valid.append(text)
    return RemoteHosts.read(valid)


def _read_access(table: ConfigTable, role: str) -> AccessList:
    list_key, pattern_key = f"{role}s", f"{role}_pattern"
    if list_key in table and pattern_key in table:
        table.errors.add(f"{table.location}: {list_key} and {pattern_key} are mutually exclusive; use one of them")
    items, patterns = table.strings(list_key), table.strings(pattern_key, allow_single=True)
    for key, check, texts in ((list_key, check_item, items), (pattern_key, check_pattern, patterns)):
        for text in texts:
            with table.errors.collect(f"{table.location} {key}"):
                check(text)
    return AccessList(patterns=patterns) if pattern_key in table else AccessList(items=items)
