"""The outbox and inbox on PostgreSQL and real brokers."""
