"""Runs a Windows build of CPython under Wine: ``python -m tests.compatibility.wine``."""
