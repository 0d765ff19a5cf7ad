"""Acknowledgement, transactions, listeners and redelivery."""
