"""Adapters for the systems under test. `registry` lists them by name."""
