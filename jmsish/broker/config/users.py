"""The ``[users]`` section: passwords, salted keys and certificate identities."""

from __future__ import annotations

import re
from typing import Final

from jmsish.broker.common.names import check_text
from jmsish.broker.config.credentials import User
from jmsish.broker.config.reader import ConfigTable
from jmsish.sasl.scram import ScramKey, normalise

SCRAM_KEYS: Final = {"scram_sha_256": "SCRAM-SHA-256", "scram_sha_512": "SCRAM-SHA-512"}
USER_KEYS: Final = ("password", *SCRAM_KEYS, "certificate")

_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f]")


def read_users(config: ConfigTable) -> dict[str, User]:
    """Parse the ``[users]`` section."""
    users: dict[str, User] = {}
    logins: dict[str, str] = {}
    certificates: dict[str, str] = {}
    for name, table in config.subtables("users").items():
        user = _read_user(table)
        with config.errors.collect():
            _check_name(name)
            users[name] = user
            other = logins.setdefault(login_name(name), name)
            if other != name:
                config.errors.add(f"{table.location} is the same name as {other!r} after SASLprep; rename one of them")
        if user.certificate is not None and (other := certificates.setdefault(user.certificate, name)) != name:
            config.errors.add(f"{table.location} has the same certificate as {other!r}; each user needs their own")
    return users


def _check_name(name: object) -> None:
    check_text(name, "[users]: a user")
    if _CONTROL.search(str(name)):
        raise ValueError(f"[users]: invalid user name {name!r}: contains control characters")


def login_name(name: str) -> str:
    """Normalise a user name as SASL does (RFC 4616, 2; RFC 5802, 5.1)."""
    return name if name.isascii() else normalise(name) or name


def _read_user(table: ConfigTable) -> User:
    table.check_keys(USER_KEYS)
    if not table.values:
        table.errors.add(f"{table.location} needs a password or one of {', '.join(USER_KEYS[1:])}")
    keys = {}
    strings: dict[str, str] = {}
    for key in USER_KEYS:
        if key not in table:
            continue
        value = table.get(key)
        if not isinstance(value, str):
            # The value may be a secret, so show only its type.
            table.errors.add(f"{key} in {table.location} must be a string, not {type(value).__name__}")
        elif key in SCRAM_KEYS:
            try:
                keys[SCRAM_KEYS[key]] = ScramKey.parse(SCRAM_KEYS[key], value)
            except ValueError as error:
                table.errors.add(f"{key} in {table.location} {error}")
        elif not value:
            table.errors.add(f"{key} in {table.location} is empty")
        else:
            strings[key] = value
    return User(strings.get("password"), keys, strings.get("certificate"))
