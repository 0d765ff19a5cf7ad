"""Behaviour specific to one broker product: RabbitMQ, and Azure Service Bus with its claims-based security."""
