"""The Twisted services that make up a node, and their startup."""
