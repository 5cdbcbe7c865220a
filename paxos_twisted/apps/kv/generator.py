"""Random key-value operations for tests."""

from collections.abc import Callable

from paxos_twisted.apps.generator import OpGenerator, WorkloadProfile
from paxos_twisted.apps.kv.state_machine import CompareAndSet, Delete, Get, Increment, KvOp, List, Put
from paxos_twisted.apps.reserved import TEST_PREFIX


class KvOpGenerator(OpGenerator):
    """A generator of all key-value operations. `transfer_share` sets the fraction of listings."""

    def generate(self, rand: Callable[[], float], profile: WorkloadProfile, client: int) -> KvOp:
        """Generate an operation, using few distinct values so that some comparisons succeed."""
        prefix = TEST_PREFIX if profile.preserves_data else ""
        is_private = rand() < profile.private_key_share
        key = f"{prefix}own/{client}" if is_private else f"{prefix}key/{int(rand() * profile.accounts)}"
        value = b"%d" % (rand() * 4)
        choice = rand()
        if choice < profile.transfer_share and not is_private:
            return List(f"{prefix}key/" if rand() < 0.5 or prefix else "", limit=1 + int(rand() * 5))
        if 0.38 <= choice < 0.45:
            return Increment(key, int(value) - 1)
        if choice < 0.45:
            return Put(key, value)
        if choice < 0.65:
            return Get(key)
        if choice < 0.75:
            return Delete(key)
        return CompareAndSet(key, None if rand() < 0.3 else b"%d" % (rand() * 4), value)

    def make_final_reads(self, keys: int) -> list[List]:
        """Return a single listing, since all generated keys fit in one page."""
        return [List()]

    def make_reserved_reads(self, keys: int) -> list[List]:
        return [List(f"{TEST_PREFIX}key/")]  # The benchmark's keys, which are many, have other names.
