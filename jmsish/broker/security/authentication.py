"""Selects the SASL mechanisms to offer to a connection and checks its credentials.

======================  ====================================================================
Situation               Mechanisms
======================  ====================================================================
in-process (``vm://``)  PLAIN and ANONYMOUS; any user name is accepted
nothing configured      the same, but only EXTERNAL if the client presented a certificate
users                   PLAIN and the SCRAM mechanisms that all users support
an authenticator        OAUTHBEARER, XOAUTH2 and PLAIN
======================  ====================================================================

EXTERNAL is offered whenever the transport has established an identity. PLAIN, OAUTHBEARER and XOAUTH2 transmit the
secret, so remote peers without TLS are offered them only with ``allow_cleartext``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from jmsish.broker.config.authentication import COMMON_NAME, SUBJECT, AuthenticationConfig
from jmsish.broker.config.credentials import User, UserDirectory
from jmsish.sasl.mechanisms import CONTROL_CHARACTERS
from jmsish.sasl.negotiation import SaslServer
from jmsish.sasl.oauth import TOKEN_MECHANISMS, TokenAuthenticator

ANONYMOUS: Final = "anonymous"
"""The user name of unauthenticated connections."""


class Authentication:
    """Holds a broker's users and creates the SASL server for each connection."""

    def __init__(
        self, config: AuthenticationConfig, users: Mapping[str, User], authenticator: TokenAuthenticator | None = None
    ) -> None:
        self.config = config
        self._configured = users
        self._users = UserDirectory(users)
        self._seed: bytes | None = None
        """The seed of the made-up SCRAM salts for unknown user names. It is kept so that a reload leaves them alone."""
        self._authenticator = authenticator
        self.is_required = bool(users or config.users_file or authenticator)
        """Whether clients must authenticate. An empty users file denies all logins."""

    def set_file_users(self, users: Mapping[str, User]) -> None:
        """Replace the users from the users file. Users in the configuration take precedence."""
        self._users = UserDirectory({**users, **self._configured}, self._seed)

    def create_sasl_server(
        self,
        *,
        trusted: bool,
        identity: str | None = None,
        certificate: Mapping[str, Any] | None = None,
        exposed: bool = False,
    ) -> SaslServer:
        """Create the SASL server for a new connection.

        Args:
            trusted: The connection is in-process.
            identity: A user name that the transport has already established.
            certificate: The verified client certificate, from ``ssl.SSLSocket.getpeercert``.
            exposed: The connection is remote and unencrypted.
        """
        users = self._users
        self._seed = users.seed
        if certificate:
            identity = users.user_for_certificate(identity_of(certificate, self.config.certificate_identity))
        open_to_all = trusted or not (self.is_required or certificate)
        offered = ["EXTERNAL"] if identity is not None else []
        if open_to_all:
            offered += ["PLAIN", "ANONYMOUS"]
        else:
            forbid_cleartext = exposed and not self.config.allow_cleartext
            offered += [
                name
                for name in self._credential_mechanisms(users)
                if not (forbid_cleartext and name in _CLEARTEXT_MECHANISMS)
            ]
        if self.config.mechanisms is not None and not trusted:
            offered = [name for name in self.config.mechanisms if name in offered]
        return SaslServer(
            offered,
            _CredentialChecker(users, identity, open_to_all).authenticate,
            token=self._authenticator,
            token_plain=not (open_to_all or users),
            scram=users.find,
            prepare=users.prepare,
            allow_no_sasl=open_to_all and (self.config.mechanisms is None or trusted),
            defer_verdict=True,
        )

    def _credential_mechanisms(self, users: UserDirectory) -> list[str]:
        """Return the mechanisms for which credentials can be verified."""
        if not self.is_required:
            return []
        mechanisms = [*users.mechanisms]
        if self._authenticator is not None:
            mechanisms += TOKEN_MECHANISMS
        if users or self._authenticator is not None:
            mechanisms.append("PLAIN")
        return mechanisms


_CLEARTEXT_MECHANISMS: Final = frozenset(("PLAIN", *TOKEN_MECHANISMS))


@dataclass(frozen=True, slots=True)
class _CredentialChecker:
    """Checks the credentials of one connection."""

    users: UserDirectory
    identity: str | None
    open_to_all: bool

    def authenticate(
        self, mechanism: str, username: str | None, password: str | None
    ) -> str | Callable[[], str | None] | None:
        """Return the user's identity, or None to reject. For a slow check, return a function that gives that result."""
        if mechanism == "EXTERNAL":
            return self.identity if username in (None, self.identity) else None
        if mechanism == "ANONYMOUS":
            return ANONYMOUS if self.open_to_all else None
        if self.open_to_all:
            # Accept any name that is safe to print to logs and terminals.
            return None if CONTROL_CHARACTERS.search(username or "") else username or ANONYMOUS
        return self.users.check(username or "", password or "")


_ALT_NAME_TYPES: Final = {"email": "email", "dns": "DNS", "uri": "URI"}

_SHORT_NAMES: Final = {
    "commonName": "CN",
    "countryName": "C",
    "domainComponent": "DC",
    "localityName": "L",
    "organizationName": "O",
    "organizationalUnitName": "OU",
    "stateOrProvinceName": "ST",
    "streetAddress": "STREET",
    "userId": "UID",
}
"""Abbreviations of the attribute names in a certificate's subject (RFC 4514, 3). Others keep their OpenSSL names."""


def identity_of(certificate: Mapping[str, Any], field: str) -> str | None:
    """Return the identity in a certificate field, or None if it is missing or has control characters.

    ``field`` is the ``certificate_identity`` setting: the subject, the common name or a type of alternative name. If
    there are several common names, use the last, which is the most specific.
    """
    if field == SUBJECT:
        identity = subject_text(certificate)
    elif field == COMMON_NAME:
        parts = [value for part in certificate.get("subject", ()) for key, value in part if key == "commonName"]
        identity = parts[-1] if parts else ""
    else:
        name_type = _ALT_NAME_TYPES[field]
        identity = next((value for key, value in certificate.get("subjectAltName", ()) if key == name_type), "")
    return identity if identity and not CONTROL_CHARACTERS.search(identity) else None


def subject_text(certificate: Mapping[str, Any]) -> str:
    """Format the subject per RFC 4514, most specific part first: ``CN=alice,OU=Sales,O=Example,C=DE``."""
    parts = [
        "+".join(f"{_SHORT_NAMES.get(key, key)}={_escape(value)}" for key, value in part)
        for part in certificate.get("subject", ())
    ]
    return ",".join(reversed(parts))


def _escape(value: str) -> str:
    """Escape an attribute value per RFC 4514, 2.4."""
    text = "".join(f"\\{char}" if char in '"+,;<>\\' else char for char in value)
    if text.startswith(("#", " ")):
        text = "\\" + text
    if text.endswith(" ") and len(value) > 1:
        text = text[:-1] + "\\ "
    return text
