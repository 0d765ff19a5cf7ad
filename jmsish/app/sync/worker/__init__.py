# Generated from jmsish/app/aio/worker/__init__.py by python -m tests.support.generate_sync. Do not edit.
"""Internal: the parts of the worker that wait or do I/O. Start with ``unit``; its rules are in ``jmsish.app``."""

from jmsish.app.sync.worker.api import Worker

__all__ = ["Worker"]
