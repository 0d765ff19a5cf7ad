"""Extracts an identity from a verified client certificate, as returned by ``getpeercert``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from jmsish.broker.config.authentication import COMMON_NAME, SUBJECT
from jmsish.sasl.mechanisms import CONTROL_CHARACTERS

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
"""From RFC 4514, 3. Other attributes keep their OpenSSL names."""


def identity_of(certificate: Mapping[str, Any], field: str) -> str | None:
    """Return the identity in a certificate field, or None if it is missing or has control characters.

    If there are several common names, use the last, which is the most specific.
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
