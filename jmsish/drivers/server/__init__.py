"""The broker driver, its listeners, and fair scheduling between connections."""

from jmsish import _lazy

_lazy.install(__name__)
