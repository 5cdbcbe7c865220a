"""The faults and hostile workloads of the swarm."""
