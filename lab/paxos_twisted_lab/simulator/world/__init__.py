"""A simulated cluster, which runs the production code of its nodes and clients. Start with `cluster`."""
