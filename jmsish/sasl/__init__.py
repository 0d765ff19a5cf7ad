"""SASL authentication mechanisms and their negotiation. The engine exchanges the frames."""

from jmsish import _lazy

_lazy.install(__name__)
