"""The description of a simulated cluster and its workload."""
