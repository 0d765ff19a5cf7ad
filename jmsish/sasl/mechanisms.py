"""Base classes for SASL mechanisms, and the PLAIN, ANONYMOUS and EXTERNAL mechanisms."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import ClassVar, Final, Protocol

CONTROL_CHARACTERS: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")
"""Characters forbidden in any identity.

They could make other software truncate the name, or forge log and terminal output.
"""

AUTH_FAILED, SYSTEM_ERROR, TEMPORARY_ERROR = 1, 2, 4
"""The SASL failure codes ``auth``, ``sys`` and ``sys-temp`` (Part 5, 5.3.3)."""


class KerberosError(Exception):
    """A Kerberos operation failed."""


class SecurityContext(Protocol):
    """The client's side of a GSS-API security context (RFC 2743). Its methods raise `KerberosError`."""

    initial_token: bytes
    complete: bool
    """Whether the server has proved its identity."""

    def step(self, token: bytes) -> bytes: ...

    def unwrap(self, message: bytes) -> bytes: ...

    def wrap(self, message: bytes) -> bytes: ...


@dataclass(frozen=True, slots=True)
class Credentials:
    """A client's credentials. ``external`` means that it presented a TLS certificate."""

    username: str | None = None
    password: str | None = field(default=None, repr=False)
    external: bool = False
    token: str | None = field(default=None, repr=False)
    """An OAuth access token."""
    host: str | None = None
    """The server's host name, which OAUTHBEARER sends (RFC 7628, 3.1)."""
    port: int | None = None
    kerberos: SecurityContext | None = field(default=None, repr=False)


# Client mechanisms


class ClientMechanism:
    """The client side of one SASL exchange."""

    name: ClassVar[str]
    sends_secret = False
    """Whether the password or token is sent as is, and so needs TLS."""
    failure_detail = ""
    """The reason for a rejection, if the server gave one in a challenge before its sasl-outcome frame."""

    def __init__(self, credentials: Credentials) -> None:
        self.credentials = credentials

    @classmethod
    def usable(cls, credentials: Credentials) -> bool:
        """Return whether the credentials are sufficient for this mechanism."""
        raise NotImplementedError

    def start(self) -> bytes:
        """Return the initial response."""
        raise NotImplementedError

    def respond(self, challenge: bytes) -> bytes:
        """Return the response to a challenge. A single-step mechanism repeats its initial response."""
        return self.start()

    def finish(self, additional: bytes | None) -> None:
        """Check the additional data of a successful outcome. Raise ProtocolError if it fails to verify the server."""


class ExternalClient(ClientMechanism):
    """Authentication by TLS certificate. A user name, if given, is the authorization identity."""

    name = "EXTERNAL"

    @classmethod
    def usable(cls, credentials: Credentials) -> bool:
        return credentials.external

    def start(self) -> bytes:
        return (self.credentials.username or "").encode()


class PlainClient(ClientMechanism):
    """User name and password in the clear (RFC 4616)."""

    name = "PLAIN"
    sends_secret = True

    @classmethod
    def usable(cls, credentials: Credentials) -> bool:
        return credentials.username is not None and credentials.password is not None

    def start(self) -> bytes:
        return f"\0{self.credentials.username}\0{self.credentials.password}".encode()


class AnonymousClient(ClientMechanism):
    """Unauthenticated access (RFC 4505)."""

    name = "ANONYMOUS"

    @classmethod
    def usable(cls, credentials: Credentials) -> bool:
        return True

    def start(self) -> bytes:
        return (self.credentials.username or "anonymous").encode()


# Server mechanisms


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of authenticating a client. ``identity`` is None if it was rejected."""

    identity: str | None
    additional: bytes | None = field(default=None, repr=False)
    """Additional data for a successful outcome, such as the SCRAM server signature."""
    error_challenge: bytes | None = field(default=None, repr=False)
    """A final challenge that explains a rejection. The client's response is ignored (RFC 7628, 3.2.3)."""
    code: int = AUTH_FAILED
    """The SASL code of a rejection."""
    reason: str = "the credentials were refused"
    """The reason for a rejection, for the local log. The peer receives only the code."""


DeferredStep = Callable[[], "bytes | Verdict"]
"""A step that is slow or runs application code, and must be called without a lock. Returns a challenge or verdict."""

StepResult = bytes | Verdict | DeferredStep

Authenticate = Callable[[str, "str | None", "str | None"], "str | Callable[[], str | None] | None"]
"""Takes the mechanism, user name and password. Returns the identity, None to reject, or, if the check is slow, a
function that returns one of those.
"""


def _to_verdict(identity: str | Callable[[], str | None] | None) -> Verdict | DeferredStep:
    return (lambda: Verdict(identity())) if callable(identity) else Verdict(identity)


class ServerMechanism:
    """The server side of one SASL exchange."""

    name: ClassVar[str]

    def __init__(self, authenticate: Authenticate) -> None:
        self.authenticate = authenticate

    def step(self, response: bytes | None) -> StepResult:
        """Handle the client's response and return a challenge, verdict or deferred step.

        ``response`` is None if the client sent no initial response.
        """
        raise NotImplementedError


class PlainServer(ServerMechanism):
    """User name and password in the clear (RFC 4616)."""

    name = "PLAIN"

    def step(self, response: bytes | None) -> StepResult:
        if response is None:
            return b""
        parts = response.split(b"\0")
        if len(parts) != 3:
            return Verdict(None)
        try:
            authorization_id, username, password = (part.decode() for part in parts)
        except UnicodeDecodeError:
            return Verdict(None)
        if authorization_id and authorization_id != username:
            return Verdict(None)  # Impersonation is not supported.
        return _to_verdict(self.authenticate(self.name, username, password))


class AnonymousServer(ServerMechanism):
    """Unauthenticated access (RFC 4505). The client's trace information is ignored."""

    name = "ANONYMOUS"

    def step(self, response: bytes | None) -> StepResult:
        return _to_verdict(self.authenticate(self.name, None, None))


class ExternalServer(ServerMechanism):
    """Authentication by TLS certificate. The response may hold an authorization identity."""

    name = "EXTERNAL"

    def step(self, response: bytes | None) -> StepResult:
        if response is None:
            return b""
        return _to_verdict(self.authenticate(self.name, response.decode("utf-8", "replace") or None, None))
