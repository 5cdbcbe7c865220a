"""The replicated key-value store application."""
