"""Traces and metrics, checked with OpenTelemetry's in-memory exporters."""
