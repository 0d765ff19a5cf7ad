"""The ``[authentication]`` section: SASL mechanisms and the users file."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from jmsish.broker.config.reader import ConfigTable
from jmsish.broker.config.suggestions import suggest_name
from jmsish.sasl.oauth import TOKEN_MECHANISMS
from jmsish.sasl.scram import SCRAM_MECHANISMS

AUTHENTICATION_KEYS: Final = ("users_file", "mechanisms", "allow_cleartext", "certificate_identity")
MECHANISMS: Final = ("EXTERNAL", *TOKEN_MECHANISMS, *SCRAM_MECHANISMS, "PLAIN", "ANONYMOUS")

COMMON_NAME: Final = "common-name"
SUBJECT: Final = "subject"
IDENTITIES: Final = (COMMON_NAME, SUBJECT, "email", "dns", "uri")
"""The values of ``certificate_identity``. A user is identified by the certificate's common name, its whole subject
(RFC 4514), or its first subject alternative name of the given type.
"""


@dataclass(frozen=True, slots=True)
class AuthenticationConfig:
    """The ``[authentication]`` section."""

    users_file: str = ""
    """The path of a file written by ``jmsish user``. It is reloaded when it changes."""
    mechanisms: tuple[str, ...] | None = None
    """The mechanisms to offer, in order. None offers every mechanism that the users and the connection allow."""
    allow_cleartext: bool = False
    """Whether remote peers may send passwords and tokens without TLS."""
    certificate_identity: str = COMMON_NAME
    """The client certificate field that holds the user's identity."""


def read_authentication(config: ConfigTable) -> AuthenticationConfig:
    """Parse the ``[authentication]`` section."""
    table = config.subtable("authentication")
    table.check_keys(AUTHENTICATION_KEYS)
    names = table.strings("mechanisms", None)
    for name in names or ():
        if name not in MECHANISMS:
            table.errors.add(
                f"{table.location} mechanisms: unknown mechanism {name!r}: {suggest_name(name, MECHANISMS)}"
            )
    if names == ():
        table.errors.add(f"{table.location} mechanisms is empty: list at least one, or omit the key")
    return AuthenticationConfig(
        users_file=table.string("users_file", ""),
        mechanisms=names,
        allow_cleartext=table.flag("allow_cleartext"),
        certificate_identity=table.choice("certificate_identity", IDENTITIES, COMMON_NAME),
    )
