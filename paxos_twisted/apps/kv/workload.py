"""The reproducible benchmark workload for the key-value store."""

from bisect import bisect_right
from collections.abc import Mapping
from functools import lru_cache
from itertools import accumulate
from random import Random
from typing import Any, Final

from paxos_twisted.apps.kv.state_machine import CompareAndSet, Delete, Get, KvOp, List, Put
from paxos_twisted.apps.reserved import TEST_PREFIX

KINDS: Final = ("get", "put", "delete", "cas", "list")
UNIFORM: Final = "uniform"
ZIPF: Final = "zipf"
DISTRIBUTIONS: Final = (UNIFORM, ZIPF)

LIST_LIMIT: Final = 10
"""The page size of generated listings."""

BENCH_KEYS_MAX: Final = 1_000_000
"""Maximum size of the key space. At this size, the Zipf weights use about 36 MB."""

HOT_KEY: Final = "hot"
"""The key that all clients share when a conflict rate is set."""


class KvWorkload:
    """An infinite source of key-value operations.

    With the `conflicts` option, that percentage of operations uses one shared key and the rest use per-client keys, as
    in the EPaxos paper. Otherwise all clients use the same key space. Unless truncated by `value_size`, each value is
    unique and identifies its writer, which makes linearizability checks more sensitive. Keys start with
    `TEST_PREFIX`, unless the `real_data` option is set.
    """

    def __init__(self, seed: int, process: int, options: Mapping[str, Any]) -> None:
        """Create the workload for client `process`, with `options` from `KvCli.pop_workload_options`."""
        self._rng = Random(f"kv/{seed}/{process}")
        self._process = process
        self._prefix = "" if options.get("real_data") else TEST_PREFIX
        self._kinds, self._shares = zip(*options["mix"].items(), strict=True)
        self._value_size: int = options["value_size"]
        self._key_count: int = options["keys"]
        self._conflict_percent: float | None = options.get("conflicts")
        is_zipf = options.get("distribution") == ZIPF
        self._cumulative_weights = compute_zipf_weights(self._key_count, options["skew"]) if is_zipf else None
        self._write_count = 0
        self._last_write: tuple[str, bytes] | None = None

    def next(self) -> KvOp:
        (kind,) = self._rng.choices(self._kinds, self._shares)
        match kind:
            case "get":
                return Get(self._choose_key())
            case "put":
                key = self._choose_key()
                self._last_write = key, self._next_value()
                return Put(*self._last_write)
            case "delete":
                return Delete(self._choose_key())
            case "list":
                key = self._choose_key()
                return List(key[:-1] or key, limit=LIST_LIMIT)
        # Half of the comparisons expect this client's last write, so they succeed unless the key has changed since.
        if self._last_write is not None and self._rng.random() < 0.5:
            key, expected = self._last_write
            self._last_write = key, self._next_value()
            return CompareAndSet(key, expected, self._last_write[1])
        return CompareAndSet(self._choose_key(), None, self._next_value())

    def _choose_key(self) -> str:
        rng = self._rng
        if self._conflict_percent is not None:
            if rng.random() * 100 < self._conflict_percent:
                return self._prefix + HOT_KEY
            return f"{self._prefix}c{self._process}/{rng.randrange(self._key_count)}"
        if self._cumulative_weights is None:
            return f"{self._prefix}k{rng.randrange(self._key_count)}"
        return f"{self._prefix}k{bisect_right(self._cumulative_weights, rng.randrange(self._cumulative_weights[-1]))}"

    def _next_value(self) -> bytes:
        self._write_count += 1
        return f"{self._process}.{self._write_count} ".ljust(self._value_size, ".")[: self._value_size].encode()


@lru_cache(maxsize=4)
def compute_zipf_weights(keys: int, skew: float) -> tuple[int, ...]:
    """Return cumulative weights that select key `i` in proportion to `1 / (i + 1) ** skew`.

    The weights are integers, so that a seed selects the same keys on hosts with different floating-point rounding.
    """
    return tuple(accumulate(max(1, round(2**32 / rank**skew)) for rank in range(1, keys + 1)))
