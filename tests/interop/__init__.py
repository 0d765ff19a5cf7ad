"""Tests against third-party clients and brokers. See README.md in this folder."""
