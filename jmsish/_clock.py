"""Marks deadlines that a test clock must not advance. Deadlines are monotonic times in seconds."""

from __future__ import annotations


class RealTimeDeadline(float):
    """A deadline that expires only in real time, so that advancing a test clock does not time out a broker request."""

    __slots__ = ()
