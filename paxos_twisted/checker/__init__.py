"""Checkers for recorded client histories: linearizability, result validity and failover timing."""
