"""SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802, RFC 7677): mutual authentication without sending the password.

The scramp library, imported on demand, handles the messages and SASLprep. This module adds user lookup and limits
on the work that a peer can demand.

Channel binding is not offered, because a client cannot know whether a proxy terminates TLS in front of the broker.
The server signature belongs in the outcome, but the client also accepts it in a challenge, as some brokers send it.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from jmsish.codec.conditions import UNAUTHORIZED_ACCESS, ProtocolError
from jmsish.sasl.mechanisms import ClientMechanism, Credentials, ServerMechanism, StepResult, Verdict

SCRAM_MECHANISMS: Final = {"SCRAM-SHA-512": 64, "SCRAM-SHA-256": 32}
"""The supported mechanisms, strongest first, each with its key length in bytes."""

DEFAULT_ITERATIONS: Final = 4096
"""Hash iterations for deriving a key: the minimum in RFC 7677. Precomputed keys may use more."""
MAX_ITERATIONS: Final = 1_000_000
"""Most hash iterations that a server may request. A million block the client's event loop for about a second."""
MIN_SALT_SIZE: Final = 12
MAX_TEXT_LENGTH: Final = 512
"""Most characters in a user name or password. SASLprep normalisation can expand one character to eighteen."""
MAX_MESSAGE_SIZE: Final = 2048
"""Largest SCRAM message that the server accepts from a client, in bytes."""


def load_scram_library() -> None:
    """Import scramp ahead of an exchange, which runs under a driver's lock. Only a login by name needs it."""
    import scramp.core  # noqa: F401


def normalise(name: str) -> str | None:
    """Apply SASLprep to a user name or password. Return None if it is too long or has forbidden characters.

    The length limit protects servers from unauthenticated clients: 16,000 characters would take 0.1 s.
    """
    import scramp.core

    if len(name) > MAX_TEXT_LENGTH:
        return None
    try:
        return str(scramp.core.saslprep(name))
    except scramp.ScramException:
        return None


@dataclass(frozen=True, slots=True)
class ScramKey:
    """A stored credential, which can verify a client's proof but cannot produce one."""

    iterations: int
    salt: bytes = field(repr=False)
    stored_key: bytes = field(repr=False)
    server_key: bytes = field(repr=False)

    @classmethod
    def derive(cls, mechanism: str, password: str, *, salt: bytes, iterations: int = DEFAULT_ITERATIONS) -> ScramKey:
        """Derive a key. Raise ValueError if the password is too long or has forbidden characters."""
        import scramp

        if len(password) > MAX_TEXT_LENGTH:
            raise ValueError(
                f"cannot derive a {mechanism} key from {len(password)} characters; the limit is {MAX_TEXT_LENGTH}"
            )
        try:
            info = scramp.ScramMechanism(mechanism).make_auth_info(password, iteration_count=iterations, salt=salt)
        except scramp.ScramException as error:
            raise ValueError(f"cannot derive a {mechanism} key: {error}") from None
        salt, stored_key, server_key, iterations = info
        return cls(iterations, salt, stored_key, server_key)

    @classmethod
    def parse(cls, mechanism: str, text: str) -> ScramKey:
        """Parse ``iterations:salt:stored-key:server-key``. A ValueError never includes the text."""
        parts = text.split(":")
        if len(parts) != 4:
            raise ValueError("must be iterations:salt:stored-key:server-key, the last three in base64")
        if not (parts[0].isascii() and parts[0].isdigit()) or len(parts[0]) > 8:
            raise ValueError("must begin with the number of iterations")
        iterations = int(parts[0])
        if not DEFAULT_ITERATIONS <= iterations <= MAX_ITERATIONS:
            raise ValueError(f"must have {DEFAULT_ITERATIONS} to {MAX_ITERATIONS} iterations")
        try:
            salt, stored_key, server_key = (b64decode(part, validate=True) for part in parts[1:])
        except ValueError:
            raise ValueError("must have salt, stored key and server key in base64") from None
        if len(salt) < MIN_SALT_SIZE:
            raise ValueError(f"must have a salt of {MIN_SALT_SIZE} bytes or more")
        length = SCRAM_MECHANISMS[mechanism]
        if len(stored_key) != length or len(server_key) != length:
            raise ValueError(f"must have keys of {length} bytes for {mechanism}")
        return cls(iterations, salt, stored_key, server_key)

    def text(self) -> str:
        """Return the key in the format that :meth:`parse` reads."""
        data = (self.salt, self.stored_key, self.server_key)
        return ":".join([str(self.iterations), *(b64encode(part).decode() for part in data)])


class _ScramClient(ClientMechanism):
    """Sends the user name, then a proof that it knows the password, and verifies the server's signature."""

    def __init__(self, credentials: Credentials) -> None:
        super().__init__(credentials)
        self._exchange: Any = None
        self._proof_sent = False
        self._server_verified = False

    @classmethod
    def usable(cls, credentials: Credentials) -> bool:
        if not credentials.username or credentials.password is None:
            return False
        return bool(normalise(credentials.username)) and normalise(credentials.password) is not None

    def start(self) -> bytes:
        import scramp

        self._exchange = scramp.ScramClient([self.name], self.credentials.username, self.credentials.password)
        return str(self._exchange.get_client_first()).encode()

    def respond(self, challenge: bytes) -> bytes:
        if self._proof_sent:
            self._verify_server(challenge)
            return b""
        self._process(self._exchange.set_server_first, challenge)
        iterations = int(self._exchange.iterations)
        if iterations > MAX_ITERATIONS:
            raise ProtocolError(
                UNAUTHORIZED_ACCESS, f"{self.name}: the server asks for {iterations} iterations, which is too many"
            )
        self._proof_sent = True
        return str(self._exchange.get_client_final()).encode()

    def finish(self, additional: bytes | None) -> None:
        # Without this check, an impostor could pose as the broker just by reporting success.
        if self._server_verified and not additional:
            return
        if not additional:
            raise ProtocolError(UNAUTHORIZED_ACCESS, f"{self.name}: the server did not prove that it knows the user")
        self._verify_server(additional)

    def _verify_server(self, proof: bytes) -> None:
        self._process(self._exchange.set_server_final, proof)
        self._server_verified = True

    def _process(self, step: Callable[[str], None], data: bytes) -> None:
        import scramp

        try:
            step(data.decode())
        except UnicodeDecodeError:
            raise ProtocolError(UNAUTHORIZED_ACCESS, f"{self.name}: the server's message is not UTF-8") from None
        except scramp.ScramException as error:
            raise ProtocolError(UNAUTHORIZED_ACCESS, f"{self.name}: the server's message is invalid: {error}") from None


class ScramSha256Client(_ScramClient):
    """SCRAM with SHA-256 (RFC 7677)."""

    name = "SCRAM-SHA-256"


class ScramSha512Client(_ScramClient):
    """SCRAM with SHA-512."""

    name = "SCRAM-SHA-512"


KeyLookup = Callable[[str, str], "tuple[ScramKey, str | None]"]
"""Takes the mechanism and normalized user name, and returns the key and identity. To prevent user enumeration, an
unknown user gets a stable fake key and no identity.
"""

KeyPreparation = Callable[[str], "Callable[[], None] | None"]
"""Takes the mechanism. Returns the slow work that must run before keys can be looked up, if any."""


class _UserLookup:
    """The key lookup callback for scramp. It is separate from ScramServer to avoid a reference cycle."""

    def __init__(self, mechanism: str, find: KeyLookup) -> None:
        self._mechanism = mechanism
        self._find = find
        self.identity: str | None = None

    def key(self, username: str) -> tuple[bytes, bytes, bytes, int]:
        key, self.identity = self._find(self._mechanism, username)
        return key.salt, key.stored_key, key.server_key, key.iterations


class ScramServer(ServerMechanism):
    """The server side of a SCRAM exchange. An unknown user is indistinguishable from a wrong password."""

    def __init__(self, mechanism: str, find: KeyLookup, prepare: KeyPreparation | None = None) -> None:
        import scramp

        super().__init__(lambda mechanism, username, password: None)
        self.mechanism = mechanism
        self._prepare = prepare
        self._user = _UserLookup(mechanism, find)
        self._exchange: Any = scramp.ScramMechanism(mechanism).make_server(self._user.key)
        self._started = False
        self._scram_error = scramp.ScramException

    def step(self, response: bytes | None) -> StepResult:
        if response is None:
            return b""  # SCRAM begins with the client; an empty challenge asks for its first message.
        prepare, self._prepare = self._prepare, None
        work = prepare(self.mechanism) if prepare is not None else None
        if work is None:
            return self._process(response)

        def deferred() -> bytes | Verdict:
            work()
            return self._process(response)

        return deferred

    def _process(self, response: bytes) -> bytes | Verdict:
        if len(response) > MAX_MESSAGE_SIZE:
            return Verdict(None)
        try:
            return (self._final if self._started else self._first)(response.decode())
        except self._scram_error, UnicodeDecodeError:
            # A failed outcome cannot carry SCRAM's reason, and "unknown-user" would reveal too much anyway.
            return Verdict(None)

    def _first(self, message: str) -> bytes | Verdict:
        self._exchange.set_client_first(message)
        self._started = True
        return str(self._exchange.get_server_first()).encode()

    def _final(self, message: str) -> bytes | Verdict:
        self._exchange.set_client_final(message)
        return Verdict(self._user.identity, str(self._exchange.get_server_final()).encode())
