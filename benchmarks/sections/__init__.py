"""The sections of the benchmark. Each takes a `Runner` and records measurements with it."""
