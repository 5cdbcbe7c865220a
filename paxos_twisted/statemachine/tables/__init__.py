"""Replicated tables, with their types, indexes and access checks."""
