"""The replicated auction application."""
