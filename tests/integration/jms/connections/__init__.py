"""Connecting, authentication, policy and closing."""
