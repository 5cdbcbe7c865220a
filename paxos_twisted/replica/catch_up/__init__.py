"""Snapshots and log tails, with which a lagging or new node catches up."""
