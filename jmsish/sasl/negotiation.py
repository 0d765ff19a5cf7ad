"""Selects a SASL mechanism, for clients and servers (Part 5, 5.3).

The client uses the strongest mechanism that the server offers and that its credentials and options allow. To add a
mechanism, write its class and list it in ``CLIENT_MECHANISMS`` or ``SERVER_MECHANISMS``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from jmsish.codec.conditions import UNAUTHORIZED_ACCESS, ProtocolError
from jmsish.sasl.kerberos import GssapiClient
from jmsish.sasl.mechanisms import (
    AnonymousClient,
    AnonymousServer,
    Authenticate,
    ClientMechanism,
    Credentials,
    DeferredStep,
    ExternalClient,
    ExternalServer,
    PlainClient,
    PlainServer,
    SecurityContext,
    ServerMechanism,
    StepResult,
    Verdict,
)
from jmsish.sasl.oauth import OAuthBearerClient, TokenAuthenticator, TokenServer, XOAuth2Client
from jmsish.sasl.scram import (
    SCRAM_MECHANISMS,
    KeyLookup,
    KeyPreparation,
    ScramServer,
    ScramSha256Client,
    ScramSha512Client,
)

__all__ = [
    "CLIENT_MECHANISMS",
    "SERVER_MECHANISMS",
    "StepResult",
    "ClientMechanism",
    "Credentials",
    "DeferredStep",
    "SaslClient",
    "SaslServer",
    "ServerMechanism",
    "Verdict",
]

CLIENT_MECHANISMS: Final[tuple[type[ClientMechanism], ...]] = (
    ExternalClient,
    GssapiClient,
    OAuthBearerClient,
    XOAuth2Client,
    ScramSha512Client,
    ScramSha256Client,
    PlainClient,
    AnonymousClient,
)
"""In order of preference. A certificate, ticket or token is a deliberate choice, so it precedes a password."""

_BY_NAME: Final = {mechanism.name: mechanism for mechanism in CLIENT_MECHANISMS}


class SaslClient:
    """A client's SASL credentials and mechanism preferences.

    Args:
        mechanisms: Allowed mechanisms, in order of preference. Unknown names are ignored.
        exposed: The connection can be overheard, so mechanisms that send the secret are not used.
        uses_cbs: A token will be sent to the ``$cbs`` node after SASL, so ``choose`` fails if ``exposed`` is set.
        layered: The connection runs over TLS or WebSocket, so handshake errors do not suggest trying TLS.

    Raises:
        ValueError: None of ``mechanisms`` is supported.
    """

    def __init__(
        self,
        mechanisms: Sequence[str] | None = None,
        username: str | None = None,
        password: str | None = None,
        external: bool = False,
        *,
        token: str | None = None,
        kerberos: SecurityContext | None = None,
        host: str | None = None,
        port: int | None = None,
        exposed: bool = False,
        uses_cbs: bool = False,
        layered: bool = False,
    ) -> None:
        self.credentials = Credentials(username, password, external, token, host, port, kerberos)
        self.exposed = exposed
        self.uses_cbs = uses_cbs
        self.layered = layered
        self._explicit = mechanisms is not None
        self._candidates = CLIENT_MECHANISMS
        if mechanisms is not None:
            self._candidates = tuple(_BY_NAME[name] for name in dict.fromkeys(mechanisms) if name in _BY_NAME)
            if not self._candidates:
                known = ", ".join(_BY_NAME)
                raise ValueError(f"no such SASL mechanism: {', '.join(mechanisms)}; supported: {known}")
        self.mechanism: ClientMechanism | None = None
        self.fallback: tuple[str, ...] = ()
        """The mechanisms for another connection, if the server refuses the chosen one."""

    def usable(self) -> list[type[ClientMechanism]]:
        """Return the mechanisms that the credentials and options allow, in order of preference."""
        return [
            mechanism
            for mechanism in self._candidates
            if self._has_credentials(mechanism) and not (self.exposed and mechanism.sends_secret)
        ]

    def _has_credentials(self, mechanism: type[ClientMechanism]) -> bool:
        credentials = self.credentials
        # A client with a user name or token falls back to ANONYMOUS only if that was listed explicitly.
        if (
            mechanism is AnonymousClient
            and (credentials.username is not None or credentials.token is not None)
            and not self._explicit
        ):
            return False
        return mechanism.usable(credentials)

    def choose(self, offered: Sequence[str]) -> ClientMechanism:
        """Select the best of the offered mechanisms, or raise a ProtocolError that explains why none is usable."""
        if self.exposed and self.uses_cbs:
            raise _cleartext_error("cbs")
        if common := [mechanism for mechanism in self.usable() if mechanism.name in offered]:
            # Beside a certificate, an empty password probably stands for none. But it may be the user's real one.
            if common[0] is ExternalClient and self.credentials.password == "" and not self._explicit:
                self.fallback = tuple(mechanism.name for mechanism in common[1:])
            self.mechanism = common[0](self.credentials)
            return self.mechanism
        unsafe = [
            mechanism.name
            for mechanism in self._candidates
            if mechanism.name in offered and mechanism.sends_secret and self._has_credentials(mechanism)
        ]
        if unsafe:
            raise _cleartext_error(" and ".join(unsafe))
        usable = ", ".join(mechanism.name for mechanism in self.usable()) or "none"
        hint = self._password_hint(offered)
        if GssapiClient.name in offered and not self._explicit:
            hint += ' (for Kerberos, set sasl_mechanisms="GSSAPI")'
        raise ProtocolError(
            UNAUTHORIZED_ACCESS,
            f"no SASL mechanism in common: the server offers {', '.join(offered) or 'none'}; "
            f"usable with the credentials given: {usable}{hint}",
        )

    def _password_hint(self, offered: Sequence[str]) -> str:
        """Explain why the server's password mechanisms are unusable, if it offers any."""
        credentials = self.credentials
        password_mechanisms = [name for name in offered if name == "PLAIN" or name.startswith("SCRAM-")]
        if not password_mechanisms or credentials.token is not None:
            return ""
        if credentials.username and credentials.password:
            scrams = [
                mechanism
                for mechanism in self._candidates
                if mechanism.name in password_mechanisms and mechanism.name != "PLAIN"
            ]
            if not scrams or any(mechanism.usable(credentials) for mechanism in scrams):
                return ""
            return " (the user name or password contains characters that SCRAM forbids; see SASLprep, RFC 4013)"
        missing = "password" if credentials.username else "username"
        return f" (the server needs a username and a password, and no {missing} was given)"


def _cleartext_error(mechanism: str) -> ProtocolError:
    return ProtocolError(
        UNAUTHORIZED_ACCESS,
        f"{mechanism} would send the password or token in the clear to a remote broker, so it was not sent; "
        "use amqps://, or set allow_cleartext=True to send it without TLS",
    )


SERVER_MECHANISMS: dict[str, type[ServerMechanism]] = {
    mechanism.name: mechanism for mechanism in (PlainServer, AnonymousServer, ExternalServer)
}


class SaslServer:
    """The SASL mechanisms that a server offers and the callbacks that verify credentials.

    Args:
        authenticate: Verifies PLAIN, ANONYMOUS and EXTERNAL.
        token: Verifies the initial response of other mechanisms, such as OAUTHBEARER. Called without a lock.
        token_plain: Use ``token`` for PLAIN too.
        scram: Looks up a user's SCRAM key.
        prepare: Returns a slow function that derives the missing SCRAM keys, or None if none are missing.
        allow_no_sasl: Accept clients that skip SASL.
        defer_verdict: Report verdicts as ``SASL_DECIDED`` events, so that the broker decides when to send them.
    """

    def __init__(
        self,
        mechanisms: Sequence[str],
        authenticate: Authenticate,
        *,
        token: TokenAuthenticator | None = None,
        token_plain: bool = False,
        scram: KeyLookup | None = None,
        prepare: KeyPreparation | None = None,
        allow_no_sasl: bool = False,
        defer_verdict: bool = False,
    ) -> None:
        self.mechanisms = tuple(mechanisms)
        self.authenticate = authenticate
        self.token = token
        self.token_plain = token_plain
        self.scram = scram
        self.prepare = prepare
        self.allow_no_sasl = allow_no_sasl
        self.defer_verdict = defer_verdict
        unknown = [name for name in self.mechanisms if name not in SERVER_MECHANISMS and not self._supports_scram(name)]
        if unknown and token is None:
            raise ValueError(f"no such SASL mechanism: {', '.join(unknown)}")

    def begin(self, name: str) -> ServerMechanism | None:
        """Start an exchange for the client's mechanism. Return None if it was not offered."""
        if name not in self.mechanisms:
            return None
        if self.scram is not None and self._supports_scram(name):
            return ScramServer(name, self.scram, self.prepare)
        mechanism = SERVER_MECHANISMS.get(name)
        if mechanism is not None and not (mechanism is PlainServer and self.token_plain):
            return mechanism(self.authenticate)
        return TokenServer(name, self.token) if self.token is not None else None

    def _supports_scram(self, name: str) -> bool:
        return self.scram is not None and name in SCRAM_MECHANISMS
