"""Connections between nodes, and message fault injection."""
