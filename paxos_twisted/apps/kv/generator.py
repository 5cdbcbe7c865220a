"""Users of the key-value store."""

from collections.abc import Callable

from paxos_twisted.apps.generator import Habits, Users
from paxos_twisted.apps.kv.state_machine import CompareAndSet, Delete, Get, KvOp, List, Put


class KvUsers(Users):
    """Puts, gets, deletes, compare-and-sets, and lists where the bank has transfers."""

    def draw(self, rand: Callable[[], float], habits: Habits, client: int) -> KvOp:
        """An operation. Few different values, so that some comparisons succeed."""
        is_own = rand() < habits.own_share
        key = f"own/{client}" if is_own else f"key/{int(rand() * habits.accounts)}"
        value, choice = b"%d" % (rand() * 4), rand()
        if choice < habits.transfer_share and not is_own:
            return List("key/" if rand() < 0.5 else "", limit=1 + int(rand() * 5))
        if choice < 0.45:
            return Put(key, value)
        if choice < 0.65:
            return Get(key)
        if choice < 0.75:
            return Delete(key)
        return CompareAndSet(key, None if rand() < 0.3 else b"%d" % (rand() * 4), value)

    def readings(self, keys: int) -> list[List]:
        """All keys fit one page."""
        return [List()]
