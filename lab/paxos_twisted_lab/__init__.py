"""Tools for testing real and simulated clusters under load and injected faults."""
