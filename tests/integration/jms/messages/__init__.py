"""Sending, receiving and message contents."""
