"""Options of a connection, and the URL they may come from."""

from jmsish.options.connection import (
    QPID_NAMES,
    WITHOUT_EFFECT,
    ConnectionOptions,
    ConnectionTarget,
    FailoverOptions,
    Proxy,
    make_options,
    parse_url,
    read_proxy,
)

__all__ = [
    "QPID_NAMES",
    "WITHOUT_EFFECT",
    "ConnectionOptions",
    "ConnectionTarget",
    "FailoverOptions",
    "Proxy",
    "make_options",
    "parse_url",
    "read_proxy",
]
