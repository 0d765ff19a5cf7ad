"""Health probes and Prometheus metrics over HTTP, for workers and the embedded broker."""

from jmsish.monitoring.server import MonitoringServer

__all__ = ["MonitoringServer"]
