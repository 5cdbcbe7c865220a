"""The configuration of a cluster: its file, its checks, and where programs look for it."""
