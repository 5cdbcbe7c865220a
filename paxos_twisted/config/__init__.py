"""Discovery, parsing and validation of the cluster configuration."""
