"""Queues, topics, subscriptions and exchanges."""
