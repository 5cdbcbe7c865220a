"""The part of the built-in applications' state that is reserved for test load.

Benchmarks and failover tests run on clusters with real data, so they write only to names with `TEST_PREFIX`, or to the
bank's test ledger. This is a convention of the load generators. The state machines treat that data like any other, so
it needs no cluster format and holds on nodes of any release.
"""

from typing import Final

TEST_PREFIX: Final = "paxos-test/"
"""The prefix of the keys, rooms and auctions that test load writes."""

ISOLATING_APPS: Final = frozenset({"bank", "kv", "chat", "auction", "etcd"})
"""The applications whose load stays in the reserved part. Nothing is known about the arguments of any other."""
