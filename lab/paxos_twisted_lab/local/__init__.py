"""Clusters of local processes, for demos and tests, and the base of all backends whose nodes are real processes."""
