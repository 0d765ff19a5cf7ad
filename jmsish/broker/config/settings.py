"""What virtual hosts and their groups were told: frozen settings, which say nothing of who is there now.

What a queue was told to do: its settings, frozen and checked.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, fields, replace
from difflib import get_close_matches
from math import log
from sys import float_info
from typing import Any, Final

from jmsish.broker.common.names import check_queue_name
from jmsish.broker.config.acl import Access, RemoteHosts

DEFAULT_DEAD_LETTER = "DLQ"
OVERFLOWS = ("reject", "drop-head", "block")
UNROUTABLE = ("discard", "reject", "release")
A_YEAR = 366 * 86_400.0
"""The longest delay of a redelivery where none is set."""
LARGEST_FLOAT = float_info.max
LARGEST_LONG = (1 << 63) - 1
"""What a count may be: what is asked for it is told as an AMQP long."""


def near_miss(name: str, known: tuple[str, ...]) -> str:
    """The end of an error's sentence: the known name that was probably meant, or all of them."""
    close = get_close_matches(name, known, n=1, cutoff=0.5)
    return f"did you mean {close[0]!r}?" if close else f"known: {', '.join(known) or 'none'}"


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueSettings:
    """The settings of one queue; 0 means no limit, and a message nobody wants goes to ``dead_letter`` ("" drops it)."""

    durable: bool = False
    max_delivery_attempts: int = 0
    dead_letter: str = DEFAULT_DEAD_LETTER
    expiry_address: str = ""
    redelivery_delay: float = 0.0
    redelivery_multiplier: float = 1.0
    max_redelivery_delay: float = 0.0
    message_groups: bool = True
    group_key: str = ""
    sticky_groups: bool = True
    group_window: int = 0
    exclusive_consumer: bool = False
    delayed_delivery: bool = True
    max_messages: int = 0
    max_octets: int = 0
    overflow: str = "reject"

    def __post_init__(self) -> None:
        for name in ("max_delivery_attempts", "group_window", "max_messages", "max_octets"):
            _check_count(name, getattr(self, name))
        for name in ("dead_letter", "expiry_address"):
            if not isinstance(getattr(self, name), str):
                raise TypeError(f"{name} must be the name of a queue, not {getattr(self, name)!r}")
            if getattr(self, name):
                check_queue_name(getattr(self, name), name)
        if not isinstance(self.group_key, str):
            raise TypeError(f"group_key must be the name of an application property, not {self.group_key!r}")
        for name in ("durable", "message_groups", "sticky_groups", "exclusive_consumer", "delayed_delivery"):
            if not isinstance(getattr(self, name), bool):
                raise TypeError(f"{name} must be true or false, not {getattr(self, name)!r}")
        for name in ("redelivery_delay", "max_redelivery_delay"):
            _check_number(name, getattr(self, name), 0, "seconds, 0 or more")
        _check_number("redelivery_multiplier", self.redelivery_multiplier, 1, "a number, 1 or more")
        for name in ("redelivery_delay", "max_redelivery_delay", "redelivery_multiplier"):
            object.__setattr__(self, name, float(getattr(self, name)))  # a whole one may be larger than a long
        if self.overflow not in OVERFLOWS:
            raise ValueError(f"overflow must be one of {', '.join(OVERFLOWS)}, not {self.overflow!r}")

    def delay_after(self, attempts: int) -> float:
        """Seconds until the redelivery of a message after so many failed attempts (one, at least)."""
        delay = float(self.redelivery_delay)
        if not delay:
            return 0.0
        longest = float(self.max_redelivery_delay) or A_YEAR
        rises = max(attempts - 1, 0)
        # Compared by logarithms: the power itself may be too large for a float.
        if delay >= longest or rises * log(self.redelivery_multiplier) >= log(longest / delay):
            return longest
        return float(delay * self.redelivery_multiplier**rises)

    @classmethod
    def from_mapping(cls, settings: Mapping[str, Any], where: str) -> QueueSettings:
        """Settings by name, as in the configuration and in ``declare_queue``; an unknown one names its near miss."""
        for name in settings:
            if name not in SETTING_NAMES:
                raise ValueError(f"unknown setting {name!r} of {where}: {near_miss(name, SETTING_NAMES)}")
        try:
            return cls(**settings)
        except (TypeError, ValueError) as error:
            raise type(error)(f"{where}: {error}") from None


@dataclass(frozen=True, slots=True, kw_only=True)
class ExchangeSettings:
    """The settings of one exchange. ``unroutable`` None is by type: reject for direct, discard for the others."""

    durable: bool = False
    auto_delete: bool = False
    alternate: str | None = None
    unroutable: str | None = None
    sequence: bool = False
    initial_value: bool = False

    def __post_init__(self) -> None:
        for name in ("durable", "auto_delete", "sequence", "initial_value"):
            if not isinstance(getattr(self, name), bool):
                raise TypeError(f"{name} must be true or false, not {getattr(self, name)!r}")
        if self.alternate is not None and not isinstance(self.alternate, str):
            raise TypeError(f"alternate must be the name of an exchange, not {self.alternate!r}")
        if self.alternate == "":
            raise ValueError("alternate must be the name of an exchange, which is not empty")
        if self.unroutable is not None and self.unroutable not in UNROUTABLE:
            raise ValueError(f"unroutable must be one of {', '.join(UNROUTABLE)}, not {self.unroutable!r}")

    @classmethod
    def from_mapping(
        cls, settings: Mapping[str, Any], where: str, before: ExchangeSettings | None = None
    ) -> ExchangeSettings:
        """Settings by name, as in the configuration and in ``declare_exchange``, over those there were before."""
        for name in settings:
            if name not in EXCHANGE_SETTING_NAMES:
                raise ValueError(f"unknown setting {name!r} of {where}: {near_miss(name, EXCHANGE_SETTING_NAMES)}")
        try:
            return replace(cls() if before is None else before, **settings)
        except (TypeError, ValueError) as error:
            raise type(error)(f"{where}: {error}") from None


def _check_count(name: str, value: object) -> None:
    if isinstance(value, bool) or not isinstance(value, int):
        raise TypeError(f"{name} must be a whole number, not {value!r}")
    if value < 0:
        raise ValueError(f"{name} must be 0 (no limit) or more, not {value}")
    if value > LARGEST_LONG:
        raise ValueError(f"{name} must be {LARGEST_LONG} at most, not {value}")


def _check_number(name: str, value: Any, least: int, wanted: str) -> None:
    if not is_number(value) or value < least:
        raise ValueError(f"{name} must be {wanted}, not {value!r}")


def is_number(value: object) -> bool:
    """Whether it is a number that a float can be: neither infinite nor none, nor a whole one that is too large."""
    return isinstance(value, (int, float)) and not isinstance(value, bool) and -LARGEST_FLOAT <= value <= LARGEST_FLOAT


SETTING_NAMES = tuple(field.name for field in fields(QueueSettings))
DEFAULT_SETTINGS = QueueSettings()
EXCHANGE_SETTING_NAMES = tuple(field.name for field in fields(ExchangeSettings))


DEFAULT: Final = "$default"
"""The virtual host of who names none that there is, and the group of who is in no other."""
EVERYBODY: Final = "*"
"""A user of a group: whoever is in no group by name."""
MAX_CONNECTIONS: Final = 65_535
UNLIMITED: Final = 2_147_483_647
"""Links: as good as no limit."""
RIGHTS: Final = ("may_create", "may_delete", "may_bind", "may_freeze", "may_purge", "may_manage")


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupSettings:
    """A group of users: from where they may come, how much they may have, and what they may do."""

    users: tuple[str, ...] = ()
    remote_hosts: RemoteHosts = RemoteHosts()
    max_message_size: int | None = None
    max_connections_per_user: int | None = None
    max_connections_per_host: int | None = None
    max_frame_size: int = 0
    max_sessions: int = 0
    max_session_window: int = 0
    max_senders: int = UNLIMITED
    max_receivers: int = UNLIMITED
    sources: Access = Access()
    targets: Access = Access()
    allow_anonymous_sender: bool = False
    allow_dynamic_source: bool = False
    allow_user_id_proxy: bool = False
    may_create: bool = True
    may_delete: bool = True
    may_bind: bool = True
    may_freeze: bool = True
    may_purge: bool = True
    may_manage: bool | None = None
    """None: where the lists of addresses have the management node in them."""

    def described(self) -> dict[str, Any]:
        """As in the configuration."""
        found: dict[str, Any] = {"users": list(self.users), "remote_hosts": list(self.remote_hosts.texts)}
        for name, access in (("source", self.sources), ("target", self.targets)):
            if access.patterns:
                found[f"{name}_pattern"] = list(access.patterns)
            else:
                found[f"{name}s"] = list(access.items)
        plain = (each for each in self.__slots__ if each not in ("users", "remote_hosts", "sources", "targets"))
        found.update((name, value) for name in plain if (value := getattr(self, name)) is not None)
        return found


OPEN_GROUP: Final = GroupSettings(
    remote_hosts=RemoteHosts.read(["*"]),
    sources=Access(("*",)),
    targets=Access(("*",)),
    allow_anonymous_sender=True,
    allow_dynamic_source=True,
    allow_user_id_proxy=True,
    may_manage=True,
)
"""Where nothing is restricted."""
IMPLIED_GROUP: Final = replace(OPEN_GROUP, may_manage=None)
"""Of unknown users, where they are allowed and there is no group for them: all is open but the policy itself."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VhostSettings:
    """A virtual host: by what it is called, how many may be there, and its groups."""

    aliases: tuple[str, ...] = ()
    max_message_size: int | None = None
    max_connections: int = MAX_CONNECTIONS
    max_connections_per_user: int = MAX_CONNECTIONS
    max_connections_per_host: int = MAX_CONNECTIONS
    allow_unknown_user: bool = False
    groups: Mapping[str, GroupSettings] = field(default_factory=dict)

    def group_of(self, user: str) -> str | None:
        """The group of a user: the one that names it, else the one for everybody, else ``$default`` if unknown users
        are allowed; None where it has none."""
        everybody = None
        for name, group in self.groups.items():
            if user in group.users and user != EVERYBODY:
                return name
            if EVERYBODY in group.users:
                everybody = name
        if everybody is None and self.allow_unknown_user:
            return DEFAULT
        return everybody

    def described(self) -> dict[str, Any]:
        """As in the configuration, without the groups."""
        found: dict[str, Any] = {"aliases": list(self.aliases)}
        plain = (each for each in self.__slots__ if each not in ("aliases", "groups"))
        found.update((name, value) for name in plain if (value := getattr(self, name)) is not None)
        return found


OPEN_VHOST: Final = VhostSettings(allow_unknown_user=True, groups={DEFAULT: OPEN_GROUP})
"""What holds where no virtual host is configured (W12)."""


def memberships(groups: Mapping[str, GroupSettings]) -> Iterator[tuple[str, str, str]]:
    """Users that are in two groups: user, first and second group."""
    known: dict[str, str] = {}
    for name, group in groups.items():
        for user in dict.fromkeys(group.users):
            if user in known:
                yield user, known[user], name
            known.setdefault(user, name)
