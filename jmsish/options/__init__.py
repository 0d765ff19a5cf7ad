"""Connection options and URL parsing.

Pass an option as a keyword argument (``prefetch=100``) or in the URL (``?jms.prefetch=100``); the keyword takes
precedence. URLs also accept the option names of Qpid JMS, whose durations are in milliseconds.
"""

from jmsish.options.connection import ConnectionOptions, make_options
from jmsish.options.failover import FailoverOptions
from jmsish.options.keywords import OptionKeywords
from jmsish.options.parameters import QPID_NAMES, QPID_UNSUPPORTED, WITHOUT_EFFECT
from jmsish.options.proxy import Proxy, read_proxy
from jmsish.options.url import ConnectionTarget, parse_url

__all__ = [
    "QPID_NAMES",
    "QPID_UNSUPPORTED",
    "WITHOUT_EFFECT",
    "ConnectionOptions",
    "ConnectionTarget",
    "FailoverOptions",
    "OptionKeywords",
    "Proxy",
    "make_options",
    "parse_url",
    "read_proxy",
]
