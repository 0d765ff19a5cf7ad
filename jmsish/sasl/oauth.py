"""Bearer token mechanisms: OAUTHBEARER (RFC 7628) and XOAUTH2.

The token is sent as is, so these need TLS. A server rejects a token with a JSON challenge, the client sends a dummy
response, and the failed outcome follows (RFC 7628, 3.2.3).
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from jmsish.codec.conditions import UNAUTHORIZED_ACCESS, ProtocolError
from jmsish.sasl.mechanisms import (
    CONTROL_CHARACTERS,
    SYSTEM_ERROR,
    ClientMechanism,
    Credentials,
    ServerMechanism,
    StepResult,
    Verdict,
)

OAUTHBEARER: Final = "OAUTHBEARER"
XOAUTH2: Final = "XOAUTH2"
TOKEN_MECHANISMS: Final = (OAUTHBEARER, XOAUTH2)

_KVSEP = "\x01"
_TOKEN = re.compile(r"[\x21-\x7e]+")  # More lenient than RFC 6750, but excludes every field separator.
_MAX_STATUS_LENGTH = 80


def check_token(token: object) -> str:
    """Validate and return a token. The TypeError or ValueError for an invalid one never includes the token."""
    if not isinstance(token, str):
        raise TypeError(f"the token must be a str, not {type(token).__name__}")
    if not _TOKEN.fullmatch(token):
        raise ValueError("the token is empty or contains characters other than visible ASCII")
    return token


class Bearer(NamedTuple):
    """The contents of an OAUTHBEARER or XOAUTH2 initial response."""

    user: str
    """The requested user, or an empty string if the token determines it."""
    token: str

    def __repr__(self) -> str:
        return f"Bearer(user={self.user!r}, token=…)"


def read_bearer(mechanism: str, response: bytes | None) -> Bearer:
    """Parse the initial response of a bearer token mechanism.

    Args:
        mechanism: ``"OAUTHBEARER"`` or ``"XOAUTH2"``.
        response: The client's initial response.

    Returns:
        The user name and token.

    Raises:
        ValueError: The response is malformed. The error text never includes the response.
    """
    error = ValueError(f"malformed {mechanism} response")
    try:
        head, *pairs = (response or b"").decode().split(_KVSEP)
    except UnicodeDecodeError:
        raise error from None
    if pairs[-2:] != ["", ""] or not all("=" in pair for pair in pairs[:-2]):
        raise error
    if mechanism == OAUTHBEARER:
        # RFC 7628, 3.1: gs2-header kvsep *kvpair kvsep. Channel binding is not offered, so the flag is "n" or "y".
        match = re.fullmatch(r"[ny],(?:a=([^,]+))?,", head)
        user = _unescape(match[1] or "") if match else None
    else:
        user = head[5:] if head.startswith("user=") else None
    tokens = [pair[12:] for pair in pairs[:-2] if pair[:12].lower() == "auth=bearer "]
    if user is None or len(tokens) != 1 or not _TOKEN.fullmatch(tokens[0]):
        raise error
    return Bearer(user, tokens[0])


def _escape(name: str) -> str:
    return name.replace("=", "=3D").replace(",", "=2C")


def _unescape(name: str) -> str | None:
    """Decode a saslname (RFC 5801, 4). Return None if it contains an invalid escape."""
    if re.search(r"=(?!2C|3D)", name):
        return None
    return name.replace("=2C", ",").replace("=3D", "=")


class _TokenClient(ClientMechanism):
    """Sends a token and records the server's reason if it is rejected."""

    sends_secret = True
    _dummy_response = b""

    def __init__(self, credentials: Credentials) -> None:
        super().__init__(credentials)
        self._rejected = False

    @classmethod
    def usable(cls, credentials: Credentials) -> bool:
        return credentials.token is not None

    def respond(self, challenge: bytes) -> bytes:
        if not challenge and not self._rejected:
            return self.start()
        if self._rejected:
            raise ProtocolError(
                UNAUTHORIZED_ACCESS, f"{self.name}: the server sent another challenge after rejecting the token"
            )
        self._rejected = True
        self.failure_detail = _status(challenge)
        return self._dummy_response


def _status(challenge: bytes) -> str:
    """Extract the status from an error challenge (RFC 7628, 3.2.2)."""
    try:
        document = json.loads(challenge)
    except ValueError:  # not UTF-8, or not JSON
        return ""
    status = document.get("status") if isinstance(document, dict) else None
    return status[:_MAX_STATUS_LENGTH] if isinstance(status, str) and status.isprintable() else ""


class OAuthBearerClient(_TokenClient):
    """The standard bearer token mechanism (RFC 7628)."""

    name = OAUTHBEARER
    _dummy_response = _KVSEP.encode()

    def start(self) -> bytes:
        credentials = self.credentials
        user = f"a={_escape(credentials.username)}" if credentials.username else ""
        address = [f"host={credentials.host}"] if credentials.host else []
        address += [f"port={credentials.port}"] if credentials.port else []
        return _KVSEP.join([f"n,{user},", *address, f"auth=Bearer {credentials.token}", "", ""]).encode()


class XOAuth2Client(_TokenClient):
    """The bearer token mechanism that preceded RFC 7628."""

    name = XOAUTH2

    def start(self) -> bytes:
        credentials = self.credentials
        return f"user={credentials.username or ''}{_KVSEP}auth=Bearer {credentials.token}{_KVSEP}{_KVSEP}".encode()


TokenAuthenticator = Callable[[str, "bytes | None"], Any]
"""Takes the mechanism and initial response. Returns the identity, or None to reject; anything else is an error."""

_ERROR_CHALLENGES = {
    OAUTHBEARER: b'{"status":"invalid_token"}',
    XOAUTH2: b'{"status":"401","schemes":"bearer"}',
}


class TokenServer(ServerMechanism):
    """A single-response mechanism that is verified by the application's authenticator."""

    def __init__(self, mechanism: str, authenticator: TokenAuthenticator) -> None:
        super().__init__(lambda mechanism, username, password: None)
        self.mechanism = mechanism
        self._authenticator = authenticator

    def step(self, response: bytes | None) -> StepResult:
        if response is None:
            return b""  # An empty challenge requests the missing initial response (RFC 4422, 5).
        if self.mechanism in TOKEN_MECHANISMS:
            try:
                read_bearer(self.mechanism, response)
            except ValueError:
                return Verdict(None, reason=f"malformed {self.mechanism} response")
        return lambda: self._verify(response)

    def _verify(self, response: bytes) -> Verdict:
        identity = self._authenticator(self.mechanism, response)
        if (error := _describe_invalid(identity)) is not None:
            return Verdict(None, code=SYSTEM_ERROR, reason=f"the authenticator returned {error}, not a name or None")
        return Verdict(
            identity, error_challenge=None if identity is not None else _ERROR_CHALLENGES.get(self.mechanism)
        )


def _describe_invalid(identity: Any) -> str | None:
    """Describe an invalid authenticator result. Return None if the result is valid."""
    if identity is None:
        return None
    if not isinstance(identity, str):
        return type(identity).__name__
    if not identity:
        return "an empty name"
    return "a name with control characters" if CONTROL_CHARACTERS.search(identity) else None
