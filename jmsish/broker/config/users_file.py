"""The format of the users file, in which ``jmsish user`` stores salted keys.

It is TOML shaped like the ``[users]`` section, without the ``users.`` prefix::

    [alice]
    scram_sha_256 = "65536:SALT:STORED-KEY:SERVER-KEY"
    scram_sha_512 = "65536:SALT:STORED-KEY:SERVER-KEY"
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from secrets import token_bytes
from typing import Final

from jmsish._textio import parse_toml
from jmsish.broker.config.credentials import SALT_LENGTH, User
from jmsish.broker.config.reader import ConfigTable, ErrorCollector
from jmsish.broker.config.users import SCRAM_KEYS, read_users
from jmsish.sasl.scram import DEFAULT_ITERATIONS, MAX_ITERATIONS, MAX_TEXT_LENGTH, ScramKey, normalise

ITERATIONS: Final = 65_536
"""Makes each offline password guess, and each login, take 0.03 to 0.1 s."""

_BARE_KEY: Final = re.compile(r"[A-Za-z0-9_-]+")

_HEADER: Final = """\
# Users of a jmsish broker, written by `jmsish user`. These keys allow offline password guessing,
# so make this file readable only by the broker.
"""


def parse_users(text: str) -> dict[str, User]:
    """Parse a users file. Raise ValueError, without showing any key, if it is invalid."""
    try:
        tables = parse_toml(text.removeprefix("\ufeff"))  # some editors add a byte order mark
    except ValueError as error:
        raise ValueError(f"invalid TOML: {error}") from None
    errors = ErrorCollector()
    users = read_users(ConfigTable({"users": tables}, "the file", errors))
    errors.raise_if_any()
    return users


def format_users(users: Mapping[str, User]) -> str:
    """Return the text of a users file, sorted by user name."""
    parts = [_HEADER]
    for name in sorted(users):
        user = users[name]
        lines = [f"[{name if _BARE_KEY.fullmatch(name) else _quote(name)}]"]
        if user.password is not None:
            lines.append(f"password = {_quote(user.password)}")
        lines += [
            f"{key} = {_quote(user.keys[mechanism].text())}"
            for key, mechanism in SCRAM_KEYS.items()
            if mechanism in user.keys
        ]
        if user.certificate is not None:
            lines.append(f"certificate = {_quote(user.certificate)}")
        parts.append("\n".join(lines) + "\n")
    return "\n".join(parts)


def _quote(text: str) -> str:
    """Format text as a TOML basic string."""
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return '"' + "".join(f"\\u{ord(char):04x}" if char < " " or char == "\x7f" else char for char in escaped) + '"'


def create_user(name: str, password: str, *, iterations: int = ITERATIONS) -> User:
    """Create a user with salted keys for every SCRAM mechanism; raise ValueError for an invalid argument."""
    if not name or not name.isprintable() or normalise(name) is None:
        raise ValueError(f"invalid user name {name!r}: expected printable characters that SASLprep allows")
    if not password:
        raise ValueError("the password is empty")
    if len(password) > MAX_TEXT_LENGTH:
        raise ValueError(f"the password has {len(password)} characters; the limit is {MAX_TEXT_LENGTH}")
    if not normalise(password):
        raise ValueError("the password has characters that SCRAM forbids (SASLprep), such as control characters")
    if not DEFAULT_ITERATIONS <= iterations <= MAX_ITERATIONS:
        raise ValueError(f"iterations must be from {DEFAULT_ITERATIONS} to {MAX_ITERATIONS}, not {iterations}")
    return User(
        None,
        {
            mechanism: ScramKey.derive(mechanism, password, salt=token_bytes(SALT_LENGTH), iterations=iterations)
            for mechanism in SCRAM_KEYS.values()
        },
    )
