"""The replicated chat application."""
