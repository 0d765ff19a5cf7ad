"""Validation of JMS client IDs."""

from __future__ import annotations

from jmsish.errors import InvalidClientIDError


def check_client_id(client_id: object) -> str:
    """Return `client_id` if it is valid.

    Raises:
        InvalidClientIDError: The ID is None, is empty or cannot be encoded.
        TypeError: The ID is not a string.
    """
    if client_id is not None and not isinstance(client_id, str):
        raise TypeError(f"client_id must be a str, not {type(client_id).__name__}")
    if not client_id:
        raise InvalidClientIDError(f"invalid client id {client_id!r}: expected at least one character")
    try:
        client_id.encode()
    except UnicodeEncodeError:
        raise InvalidClientIDError(f"invalid client id {client_id!r}: contains an unpaired surrogate") from None
    return client_id
