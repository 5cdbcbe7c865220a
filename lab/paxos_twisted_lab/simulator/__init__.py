"""A deterministic simulator that runs production cluster code in virtual time and checks its invariants."""
