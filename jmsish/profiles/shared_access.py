"""Azure Service Bus connection strings and shared access signature (SAS) tokens.

A connection string has the form ``Endpoint=sb://HOST/;SharedAccessKeyName=NAME;SharedAccessKey=KEY``. A token signed
with the key grants access to one address until it expires.
"""

from __future__ import annotations

import base64
import binascii
import hmac
import json
import re
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any
from urllib.parse import parse_qs, quote_plus

__all__ = [
    "AccessKey",
    "ConnectionString",
    "token_expiry",
    "is_connection_string",
    "read_connection_string",
    "token_type",
]

SAS_TOKEN = "servicebus.windows.net:sastoken"
WEB_TOKEN = "jwt"
"""The token types that the ``$cbs`` node accepts."""

_SIGNATURE = "SharedAccessSignature "
_ENDPOINT = re.compile(r"\w+://(?P<authority>([\w.-]+|\[[0-9A-Fa-f:.]+\])(:\d+)?)(/.*)?")


@dataclass(frozen=True, slots=True)
class AccessKey:
    """A named shared access key."""

    name: str
    key: str = field(repr=False)

    def token(self, audience: str, expiry: int) -> str:
        """Sign a token for an audience such as ``amqp://HOST/QUEUE``. `expiry` is in seconds since the epoch."""
        resource = quote_plus(audience)
        digest = hmac.new(self.key.encode(), f"{resource}\n{expiry}".encode(), sha256).digest()
        signature = quote_plus(base64.b64encode(digest))
        return f"{_SIGNATURE}sr={resource}&sig={signature}&se={expiry}&skn={quote_plus(self.name)}"


def token_type(token: str) -> str:
    """Return the token type: a shared access signature, or otherwise a JSON Web Token."""
    return SAS_TOKEN if token.startswith(_SIGNATURE) else WEB_TOKEN


def token_expiry(token: str) -> int | None:
    """Return a token's expiry time in seconds since the epoch, or None if it has none."""
    if token.startswith(_SIGNATURE):
        values = parse_qs(token.removeprefix(_SIGNATURE)).get("se")
        return int(values[0]) if values and values[0].isascii() and values[0].isdigit() else None
    parts = token.split(".")
    if len(parts) != 3:  # noqa: PLR2004  # header, claims, signature
        return None
    try:
        claims = json.loads(base64.urlsafe_b64decode(parts[1] + "=" * (-len(parts[1]) % 4)))
    except ValueError, binascii.Error:
        return None
    expiry = claims.get("exp") if isinstance(claims, dict) else None
    return int(expiry) if isinstance(expiry, (int, float)) and not isinstance(expiry, bool) else None


@dataclass(frozen=True, slots=True)
class ConnectionString:
    """The URL, credentials and connection options that a connection string stands for."""

    url: str
    key_name: str | None
    key: str | None = field(repr=False)
    options: dict[str, Any]


def is_connection_string(text: str) -> bool:
    """Return whether `text` starts with a connection string field rather than a URL scheme."""
    name = text.partition("=")[0].strip().lower()
    return name in ("endpoint", "entitypath", "usedevelopmentemulator") or name.startswith("sharedaccess")


def read_connection_string(text: str) -> ConnectionString:
    """Parse a connection string.

    Raises:
        ValueError: A field is missing or invalid. The message never includes a field's value.
    """
    fields: dict[str, str] = {}
    for part in filter(None, text.split(";")):
        name, _, value = part.partition("=")
        fields[name.strip().lower()] = value.strip()
    signature = fields.get("sharedaccesssignature")
    if signature and fields.get("sharedaccesskey"):
        raise ValueError("the connection string has both SharedAccessKey and SharedAccessSignature: remove one")
    for required in ("Endpoint",) if signature else ("Endpoint", "SharedAccessKeyName", "SharedAccessKey"):
        if not fields.get(required.lower()):
            raise ValueError(f"the connection string has no {required}")
    endpoint = _ENDPOINT.fullmatch(fields["endpoint"])
    if endpoint is None:
        raise ValueError("invalid Endpoint in the connection string: expected sb://HOST/ or sb://HOST:PORT/")
    scheme = "amqps"
    options: dict[str, Any] = {}
    if fields.get("usedevelopmentemulator", "").lower() == "true":
        # The emulator has no TLS, and its host name does not identify it as Service Bus.
        scheme = "amqp"
        options.update(profile="servicebus", cbs=True)
    if signature:
        options.update(cbs=True, token=lambda: signature)
    url = f"{scheme}://{endpoint['authority'].lower()}"
    return ConnectionString(url, fields.get("sharedaccesskeyname"), fields.get("sharedaccesskey"), options)
