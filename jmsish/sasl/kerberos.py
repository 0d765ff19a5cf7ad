"""The GSSAPI mechanism, which authenticates with Kerberos (RFC 4752).

The ticket is obtained before connecting, because that can wait for the KDC. The steps here only sign and verify.
"""

from __future__ import annotations

from jmsish.codec.conditions import UNAUTHORIZED_ACCESS, ProtocolError
from jmsish.sasl.mechanisms import ClientMechanism, Credentials, KerberosError, SecurityContext

_NO_SECURITY_LAYER = 1
_OFFER_SIZE = 4
"""One byte of security layer flags, and three of the maximum buffer size (RFC 4752, 3.1)."""


class GssapiClient(ClientMechanism):
    """Authenticates both sides. It selects no security layer: AMQP leaves encryption to TLS."""

    name = "GSSAPI"

    def __init__(self, credentials: Credentials) -> None:
        super().__init__(credentials)
        assert credentials.kerberos is not None
        self._context: SecurityContext = credentials.kerberos

    @classmethod
    def usable(cls, credentials: Credentials) -> bool:
        return credentials.kerberos is not None

    def start(self) -> bytes:
        return self._context.initial_token

    def respond(self, challenge: bytes) -> bytes:
        try:
            if not self._context.complete:
                return self._context.step(challenge)
            offer = self._context.unwrap(challenge)
            if len(offer) != _OFFER_SIZE:
                raise KerberosError(f"the server's security layer offer has {len(offer)} bytes, not {_OFFER_SIZE}")
            if not offer[0] & _NO_SECURITY_LAYER:
                raise KerberosError("the server requires a SASL security layer; disable that, and use amqps://")
            return self._context.wrap(bytes([_NO_SECURITY_LAYER, 0, 0, 0]))
        except KerberosError as error:
            raise ProtocolError(UNAUTHORIZED_ACCESS, f"SASL GSSAPI failed: {error}") from None

    def finish(self, additional: bytes | None) -> None:
        if not self._context.complete:
            raise ProtocolError(UNAUTHORIZED_ACCESS, "SASL GSSAPI failed: the server did not prove its identity")
