"""Metrics, logs, events and traces."""
