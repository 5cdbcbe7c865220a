"""The page on which people watch a cluster, break it, and play with one that is simulated."""
