"""Random etcd requests over few keys and leases, so that they collide and reach the error paths."""

import random
from collections.abc import Iterator
from typing import Any, Final

Fields = dict[str, Any]

KEYS: Final = (b"\0", b"a", b"a/1", b"a/2", b"a0", b"b", b"b\0", b"c", b"\xff")
"""At most 12 keys, above which etcd's sort leaves ties in an unspecified order."""

VALUES: Final = (b"", b"\0", b"x", b"xy", b"y", b"\xff", b"z" * 600)
LEASES: Final = (1, 2, 2**63 - 1, -7)
LEASE_TTL_S: Final = 1_000_000
FUTURE_REVISIONS_MAX: Final = 3


def _walk_steps(txn: Fields, branches: tuple[str, ...] = ("success", "failure")) -> Iterator[Fields]:
    for branch in branches:
        for step in txn[branch]:
            yield from _walk_steps(step["request_txn"]) if "request_txn" in step else [step]


def _avoid_reusing_deleted_keys(txn: Fields) -> Fields:
    """Clear `ignore_value` and `ignore_lease` after an open-ended delete, because etcd 3.7.4 would crash."""
    for branch in ("success", "failure"):
        has_deleted = False
        for step in _walk_steps(txn, (branch,)):
            has_deleted |= step.get("request_delete_range", {}).get("range_end") == b"\0"
            if has_deleted and "request_put" in step:
                step["request_put"].update(ignore_value=False, ignore_lease=False)
    return txn


class RequestGenerator:
    """A seeded source of request fields. The caller keeps the revision attributes up to date."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.revision = 1
        self.compact_revision = 0
        self.rewriting_revisions: set[int] = set()
        """The revisions that changed a key twice. A compaction at one of them can make etcd 3.7.4 crash."""

    def make_request(self) -> tuple[str, Fields]:
        """Return a method name and the fields of its request."""
        mix = {
            "Put": (25, self._make_put),
            "Range": (28, self._make_range),
            "DeleteRange": (4, self._make_delete),
            "Txn": (32, lambda: _avoid_reusing_deleted_keys(self._make_txn())),
            "LeaseGrant": (5, lambda: self._make_lease() | {"TTL": LEASE_TTL_S} | self._maybe(0.05, TTL=2**40)),
            "LeaseRevoke": (1, self._make_lease),
            "LeaseKeepAlive": (1, self._make_lease),
            "LeaseTimeToLive": (3, lambda: self._make_lease() | self._maybe(0.8, keys=True)),
            "LeaseLeases": (1, dict),
        }
        (name,) = self.rng.choices(list(mix), [weight for weight, _ in mix.values()])
        return name, mix[name][1]()

    def make_compaction(self) -> Fields:
        revision = self._choose_revision()
        while revision in self.rewriting_revisions:
            revision -= 1
        return {"revision": revision, "physical": True}

    def make_watch(self) -> Fields:
        # A watcher that may be compacted gets no explicit ID, because only etcd would keep that ID reserved.
        start = self._maybe(0.6, start_revision=self._choose_revision())
        return (
            self._make_span(0.7)
            | (start or self._maybe(0.5, watch_id=self.rng.choice((100, 101))))
            | self._maybe(0.6, prev_kv=True)
            | self._maybe(0.3, filters=self.rng.choices((0, 1), k=self.rng.randint(1, 2)))
        )

    def _maybe(self, probability: float, **fields: object) -> Fields:
        return fields if self.rng.random() < probability else {}

    def _choose_key(self) -> bytes:
        return self.rng.choice(KEYS) if self.rng.random() < 0.995 else b""

    def _choose_revision(self) -> int:
        recent = self.revision + self.rng.randint(-20, FUTURE_REVISIONS_MAX)
        boundary = self.compact_revision + self.rng.randint(-1, 1)
        return self.rng.choices((recent, boundary, 0, -1), (14, 4, 1, 1))[0]

    def _make_lease(self) -> Fields:
        return {"ID": self.rng.choice(LEASES)}

    def _make_span(self, range_probability: float) -> Fields:
        key = self._choose_key()
        larger = self.rng.choice([b"\0", *(end for end in KEYS if end > key)])
        end = larger if self.rng.random() < 0.8 else self._choose_key()
        return {"key": key} | self._maybe(range_probability, range_end=end)

    def _make_put(self) -> Fields:
        return (
            {"key": self._choose_key(), "value": self.rng.choice(VALUES)}
            | self._maybe(0.2, lease=self.rng.choice(LEASES))
            | self._maybe(0.5, prev_kv=True)
            | self._maybe(0.04, ignore_value=True, **self._maybe(0.8, value=b""))
            | self._maybe(0.04, ignore_lease=True)
        )

    def _make_delete(self) -> Fields:
        return self._make_span(0.3) | self._maybe(0.5, prev_kv=True)

    def _make_range(self) -> Fields:
        fields = (
            self._make_span(0.7)
            | self._maybe(0.4, limit=self.rng.randint(-1, 4))
            | self._maybe(0.25, revision=self._choose_revision())
            | self._maybe(0.4, sort_order=self.rng.randrange(3), sort_target=self.rng.randrange(5))
            | self._maybe(0.004, **{self.rng.choice(("sort_order", "sort_target")): 9})
        )
        for flag in ("keys_only", "count_only", "serializable"):
            fields |= self._maybe(0.12, **{flag: True})
        for bound in ("min_mod", "max_mod", "min_create", "max_create"):
            fields |= self._maybe(0.06, **{f"{bound}_revision": self._choose_revision()})
        return fields

    def _make_compare(self) -> Fields:
        operands = (
            {"version": self.rng.randrange(3)},
            {"create_revision": self._choose_revision()},
            {"mod_revision": self._choose_revision()},
            {"value": self.rng.choice(VALUES)},
            {"lease": self.rng.choice((0, *LEASES))},
            {},
        )
        target = self.rng.randrange(5)
        operand = operands[target] if self.rng.random() < 0.95 else self.rng.choice(operands)
        return self._make_span(0.3) | {"target": target, "result": self.rng.randrange(4)} | operand

    def _make_txn(self, depth: int = 0) -> Fields:
        steps = (
            lambda: {"request_put": self._make_put()},
            lambda: {"request_range": self._make_range()},
            lambda: {"request_delete_range": self._make_delete()},
            lambda: {"request_txn": self._make_txn(depth + 1)},
            dict,
        )
        return {"compare": [self._make_compare() for _ in range(self.rng.randrange(3))]} | {
            branch: [make() for make in self.rng.choices(steps, (4, 4, 1, depth < 2, 0.01), k=self.rng.randrange(4))]
            for branch in ("success", "failure")
        }
