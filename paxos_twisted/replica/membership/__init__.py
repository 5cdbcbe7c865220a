"""The move of a node from one membership epoch to the next."""
