"""Key and value generation for workloads whose checkers identify a write by its value."""

from collections import Counter
from collections.abc import Iterable
from itertools import count
from random import Random
from typing import Final, TypeVar

from paxos_twisted_lab.maelstrom.workloads import FIRST_VALUE

Key = TypeVar("Key", int, str)

ACTIVE_KEYS: Final = 4

WRITES_PER_KEY: Final = 32
"""Number of writes after which a key is replaced. Programs may rely on this to keep a whole log in one message."""


class KeyPool:
    """A small, changing set of keys on which clients contend."""

    def __init__(self, rng: Random) -> None:
        self.active = list(range(ACTIVE_KEYS))
        self._rng = rng
        self._unused_keys = count(ACTIVE_KEYS)
        self._values = count(FIRST_VALUE)
        self._write_counts: Counter[int] = Counter()

    def generate_write(self) -> tuple[int, int]:
        """Return an active key and a unique value."""
        key = self._rng.choice(self.active)
        self._write_counts[key] += 1
        if self._write_counts[key] == WRITES_PER_KEY:
            del self._write_counts[key]
            self.active[self.active.index(key)] = next(self._unused_keys)
        return key, next(self._values)

    def generate_sole_write(self) -> tuple[int, int]:
        """Return a key that is never written again, and a unique value."""
        return next(self._unused_keys), next(self._values)


def batch_keys(keys: Iterable[Key]) -> list[list[Key]]:
    """Split the distinct keys into groups that are no larger than those of ordinary requests."""
    ordered = sorted(set(keys))
    return [ordered[start : start + ACTIVE_KEYS] for start in range(0, len(ordered), ACTIVE_KEYS)]
