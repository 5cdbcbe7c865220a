"""State machine replication on Twisted, with tools for observability and fault injection."""

__version__ = "0.6.0.dev0"
