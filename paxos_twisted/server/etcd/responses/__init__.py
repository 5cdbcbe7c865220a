"""The production of large responses in short steps."""
