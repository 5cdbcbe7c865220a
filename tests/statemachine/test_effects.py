"""Tests for the checksum of a command's effects."""

from collections.abc import Callable
from decimal import Decimal
from typing import Any

import pytest

from paxos_twisted.statemachine.effects import checksum_effects
from paxos_twisted.statemachine.tables.table import Table

Rows = Table[str, Any]


def checksum(*writes: Callable[[Rows], object], outcome: Any = "ok", seed: int = 1) -> int:
    table: Rows = Table("rows", str, int, validate=False)
    table.update(a=0, b=0)
    table.undo_log = []
    for write in writes:
        write(table)
    return checksum_effects(seed, outcome, table.undo_log)


def put(key: str, value: Any) -> Callable[[Rows], object]:
    return lambda table: table.update({key: value})


def delete(key: str) -> Callable[[Rows], object]:
    return lambda table: table.pop(key)


def test_every_result_and_row_counts() -> None:
    checksums = [
        checksum(),
        checksum(outcome="failed"),
        checksum(seed=2),
        checksum(put("a", 1)),
        checksum(put("a", 2)),
        checksum(put("b", 1)),
        checksum(put("a", None)),
        checksum(delete("a")),
        checksum(put("a", 1), put("b", 1)),
    ]
    assert len(set(checksums)) == len(checksums)


@pytest.mark.parametrize(
    "writes",
    [
        pytest.param([put("b", 2), put("a", 1)], id="reordered"),
        pytest.param([put("a", 7), put("a", 1), put("b", 2), put("b", 2)], id="overwritten"),
        pytest.param([put("c", 1), put("a", 1), put("b", 2), delete("c")], id="temporary row"),
    ],
)
def test_only_the_net_effect_counts(writes: list[Callable[[Rows], object]]) -> None:
    assert checksum(*writes) == checksum(put("a", 1), put("b", 2))


@pytest.mark.parametrize(
    ("row_type", "row"),
    [
        pytest.param(tuple[int, ...], [1], id="list that a snapshot restores as a tuple"),
        pytest.param(tuple[float], (float("nan"),), id="NaN, which equals only itself"),
        pytest.param(Decimal, Decimal("sNaN"), id="signaling NaN, whose comparison raises"),
    ],
)
def test_rewriting_a_row_has_no_effect_before_or_after_a_snapshot(row_type: Any, row: Any) -> None:
    original: Rows = Table("rows", str, row_type, validate=False)
    original["a"] = row
    restored = original.make_empty()
    restored.load(next(original.freeze()))
    for table in original, restored:
        table.undo_log = []
        table["a"] = row
        assert checksum_effects(1, "ok", table.undo_log) == checksum()


def test_value_that_cannot_be_encoded_does_not_stop_the_node() -> None:
    assert checksum(put("a", 2**64)) == checksum(outcome=object()) == 0


def test_algorithm_matches_stored_checksums() -> None:
    assert checksum(put("a", 1), delete("b"), seed=2**64 + 5) == 3113907790
