"""An index that finds the watched ranges that contain a key."""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from paxos_twisted.apps.etcd.permissions import find_covering_prefix

PREFIX_BYTES_MAX: Final = 128
"""Maximum length of an indexed prefix, which bounds the number of lookups per key."""


class RangeIndex[Value]:
    """A map from key ranges to values.

    Nearly all watches are for a key or a prefix. Each range is therefore stored under a prefix that all of its keys
    share, and a search takes one dictionary lookup per distinct prefix length.
    """

    def __init__(self) -> None:
        self.values: dict[tuple[bytes, bytes], Value] = {}
        """The values by (key, range end). Use `add` and `remove` to change them."""
        self._by_prefix: dict[bytes, dict[Value, None]] = {}
        self._lengths: Counter[int] = Counter()

    @property
    def lookup_count(self) -> int:
        """The number of dictionary lookups per search."""
        return 1 + len(self._lengths)

    def add(self, key: bytes, range_end: bytes, value: Value) -> None:
        """Add a range that is not in the index."""
        self.values[key, range_end] = value
        if range_end:
            prefix = find_covering_prefix(key[:PREFIX_BYTES_MAX], range_end)
            self._by_prefix.setdefault(prefix, {})[value] = None
            self._lengths[len(prefix)] += 1

    def remove(self, key: bytes, range_end: bytes) -> None:
        """Remove a range that is in the index."""
        value = self.values.pop((key, range_end))
        if range_end:
            prefix = find_covering_prefix(key[:PREFIX_BYTES_MAX], range_end)
            del self._by_prefix[prefix][value]
            if not self._by_prefix[prefix]:
                del self._by_prefix[prefix]
            self._lengths[len(prefix)] -= 1
            if not self._lengths[len(prefix)]:
                del self._lengths[len(prefix)]

    def find_candidates(self, key: bytes) -> Sequence[Value]:
        """Return the values of all ranges that contain `key`, and possibly of others, without duplicates."""
        exact = self.values.get((key, b""))
        candidates = [] if exact is None else [exact]
        for length in self._lengths:
            if length <= len(key) and (bucket := self._by_prefix.get(key[:length])):
                candidates += bucket
        return candidates
