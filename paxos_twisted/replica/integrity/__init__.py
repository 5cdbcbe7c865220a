"""The checks of the replicated state, and the guard that keeps a doubtful state from leaving the node."""
