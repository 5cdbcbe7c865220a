"""Clusters of local processes, for demos and tests."""
