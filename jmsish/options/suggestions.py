"""Suggest a replacement for a misspelled name, or for an option name from another library."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from difflib import get_close_matches

_MAX_LISTED = 20

# Synonyms are normalised: lower case, without underscores.
_SYNONYMS = {
    "username": "user login userid",
    "password": "pass passwd passcode pwd",
    "client_id": "containerid clientname connectionname",
    "idle_timeout": "heartbeat heartbeats keepalive",
    "connect_timeout": "connectiontimeout sockettimeout",
    "prefetch": "prefetchcount prefetchsize credit qos",
    "vhost": "virtualhost",
    "sasl_mechanisms": "allowedmechs mechanism mechanisms",
    "tls_ca": "ca cafile cacert cacerts cacertfile",
    "tls_certificate": "cert certfile",
    "tls_key": "key keyfile",
    "tls_verify": "verify verifyssl",
    "tls_server_name": "sni serverhostname",
}
_ADVICE = {
    "reconnect autoreconnect failover retry": "to reconnect automatically, use a URL such as failover:(amqp://host)",
    "retries maxretries maxattempts connectionattempts": (
        "use max_reconnect_attempts with a failover: URL for connections, or max_redeliveries for messages"
    ),
    "timeout": "use connect_timeout, send_timeout, request_timeout or close_timeout",
    "ssl tls usessl usetls": "for TLS, use an amqps:// URL, with tls_ca or ssl_context if necessary",
    "host hostname port": "put the address in the URL, as in amqp://host:port",
}


def _normalize(name: str) -> str:
    return name.rpartition(".")[2].replace("_", "").replace("-", "").lower()


def closest_name(name: str, known: Collection[str]) -> str | None:
    """Return the most similar known name, preferring one that differs only in prefix, case or underscores."""
    matches = [candidate for candidate in known if _normalize(candidate) == _normalize(name)]
    return next(iter(get_close_matches(name, matches or known, n=1, cutoff=0 if matches else 0.5)), None)


def unknown_name(label: str, name: str, known: Iterable[str]) -> str:
    """Return an error message that suggests the closest known name, or else lists the names if they are few."""
    known = sorted(known)
    if suggestion := closest_name(name, known):
        return f"unknown {label} {name!r}: did you mean {suggestion!r}?"
    if len(known) > _MAX_LISTED:
        return f"unknown {label} {name!r}: see the options reference in the manual"
    return f"unknown {label} {name!r}: expected one of {', '.join(known)}"


def unknown_option(name: str, known: Collection[str]) -> str:
    """Return the error message for an unknown connection option, taking synonyms into account."""
    key = _normalize(name)
    for option, synonyms in _SYNONYMS.items():
        if key in synonyms.split():
            return f"unknown option {name!r}: did you mean {closest_name(option, known)!r}?"
    for synonyms, advice in _ADVICE.items():
        if key in synonyms.split():
            return f"unknown option {name!r}: {advice}"
    return unknown_name("option", name, known)
