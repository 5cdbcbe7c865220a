"""Random key-value operations for tests."""

from collections.abc import Callable

from paxos_twisted.apps.generator import OpGenerator, WorkloadProfile
from paxos_twisted.apps.kv.state_machine import CompareAndSet, Delete, Get, Increment, KvOp, List, Put


class KvOpGenerator(OpGenerator):
    """A generator of all key-value operations. `transfer_share` sets the fraction of listings."""

    def generate(self, rand: Callable[[], float], profile: WorkloadProfile, client: int) -> KvOp:
        """Generate an operation, using few distinct values so that some comparisons succeed."""
        is_private = rand() < profile.private_key_share
        key = f"own/{client}" if is_private else f"key/{int(rand() * profile.accounts)}"
        value = b"%d" % (rand() * 4)
        choice = rand()
        if choice < profile.transfer_share and not is_private:
            return List("key/" if rand() < 0.5 else "", limit=1 + int(rand() * 5))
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
