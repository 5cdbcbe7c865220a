"""The `paxoscluster` command-line interface."""
