"""Reconnection and recovery."""
