"""Durable storage for the bundled broker."""
