"""Reproducible benchmarks. Production code does not import this package."""
