"""Internal: the parts of the worker that wait or do I/O. Start with ``unit``; its rules are in ``jmsish.app``."""

from jmsish.app.aio.worker.api import Worker

__all__ = ["Worker"]
