"""The `paxosctl` cluster administration tool."""
