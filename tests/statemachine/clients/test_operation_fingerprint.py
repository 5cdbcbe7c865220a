"""Fingerprints of the operations that are stored under idempotency keys."""

from typing import Any

import msgspec
import pytest

from paxos_twisted.statemachine.clients.idempotency import compute_fingerprint


class Pay(msgspec.Struct, array_like=True, tag=1):
    details: Any


class PayWithLabels(Pay, tag=1):
    labels: list[str] = msgspec.field(default_factory=list)


# 0 and 8 collide in a small set, so its iteration order varies as that of strings does between processes.
@pytest.mark.parametrize(
    ("first", "reordered", "different"),
    [
        ({1: 5, 2: 6}, {2: 6, 1: 5}, {1: 6, 2: 5}),
        ({1: {0, 8}}, {1: {8, 0}}, {1: {0, 9}}),
        ([Pay({0, 8} | {None})], [Pay({8, 0} | {None})], [Pay({0, None})]),
    ],
)
def test_order_of_unsortable_collections_is_ignored(first: Any, reordered: Any, different: Any) -> None:
    assert compute_fingerprint(Pay(first)) == compute_fingerprint(Pay(reordered))
    assert compute_fingerprint(Pay(first)) != compute_fingerprint(Pay(different))


def test_retry_matches_after_a_version_adds_an_empty_collection() -> None:
    assert compute_fingerprint(Pay(1)) == compute_fingerprint(PayWithLabels(1))
    assert compute_fingerprint(Pay(1)) != compute_fingerprint(PayWithLabels(1, ["urgent"]))
