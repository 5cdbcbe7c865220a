"""The Prometheus metrics. `catalog` lists those of a node."""
