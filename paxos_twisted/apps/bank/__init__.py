"""The replicated bank application."""
