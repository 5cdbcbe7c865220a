"""Built-in experiment scripts: the demo, failover and soak tests, and the course assignments."""
