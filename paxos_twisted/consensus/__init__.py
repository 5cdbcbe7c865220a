"""Consensus engines: deterministic state machines with no I/O, clocks, threads or global randomness."""
