"""Broker tests that use no sockets, threads or real time."""
