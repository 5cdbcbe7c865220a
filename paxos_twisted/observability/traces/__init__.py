"""Message traces for people to read, as in `paxosctl watch`."""
