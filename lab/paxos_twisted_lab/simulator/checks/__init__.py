"""The invariants and reference models that hold for every engine. `adapters` has those of each engine."""
