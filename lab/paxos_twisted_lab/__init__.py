"""Where clusters are tried: simulated ones and real ones, under load and faults, and judged."""
