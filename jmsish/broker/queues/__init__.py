"""Queues: message order, dispatch to consumers, expiry, settlement and dead-lettering."""
