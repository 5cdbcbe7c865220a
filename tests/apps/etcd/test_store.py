"""Tests of revisions, transactions, compaction and recovery."""

from pathlib import Path
from random import Random
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from paxos_twisted.apps.etcd import errors
from paxos_twisted.apps.etcd.generator import EtcdOpGenerator
from paxos_twisted.apps.etcd.leases import Lease
from paxos_twisted.apps.etcd.operations import (
    EMPTY_STEP,
    Compact,
    Compare,
    DeleteRange,
    KeyValue,
    LeaseGrant,
    Nested,
    NestedTxn,
    Put,
    Range,
    ReadTxn,
    SortOrder,
    SortTarget,
    Sweep,
    Txn,
)
from paxos_twisted.apps.etcd.permissions import format_permission
from paxos_twisted.apps.generator import WorkloadProfile
from paxos_twisted.cli.export import export_rows, import_rows
from paxos_twisted.cli.point_in_time import ArchiveReplayer, RestoredState
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.config.config import ConfigError, load
from paxos_twisted.replica.catch_up.exported_state import make_initial_state, make_recovery_state
from paxos_twisted.statemachine.users import implies
from paxos_twisted.storage.backup import BackupHeader
from tests.apps.etcd.helpers import ALL_KEYS, Replica

CONFIG = """
cluster: local
application: etcd
security: plaintext
nodes: [{id: 1, address: "127.0.0.1:7101", etcd: "127.0.0.1:2379", data_dir: data}]
"""


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.stage("checks")
def test_history_reproduces_every_uncompacted_revision(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.apps.etcd.store.HISTORY_CHANGES_MAX", 12)
    replica, rng = Replica(), Random(seed)
    states: dict[int, dict[bytes, KeyValue]] = {1: {}}
    for step in range(250):
        replica.execute(EtcdOpGenerator().generate(rng.random, WorkloadProfile(transfer_share=0.4), 0))
        replica.execute(Sweep(0))
        if step % 50 == 0:
            replica = Replica(make_initial_state(replica.state))
        store = replica.store
        states.setdefault(store.revision, dict(store.keys.items()))
        assert not list(replica.etcd.find_invalid_rows())
        assert len(store.history) <= 12
        for revision in range(max(store.compact_revision, 2), store.revision + 1):
            old, new = states[revision - 1], states[revision]
            expected = [kv for key, kv in new.items() if b"key/1" <= key < b"key/6"]
            page = replica.execute(Range(b"key/1", b"key/6", limit=3, revision=revision))
            assert (list(page.kvs), page.count, page.more) == (expected[:3], len(expected), len(expected) > 3)
            positions = range(store.find_position(revision), store.find_position(revision + 1))
            assert list(map(replica.get_event, positions)) == [
                (new.get(key, KeyValue(key, 0, revision)), old.get(key))
                for key in sorted(old | new)
                if old.get(key) != new.get(key)
            ]
    assert replica.execute(Range(b"a", revision=store.compact_revision - 1)) == errors.COMPACTED


@pytest.mark.parametrize(
    ("op", "failure"),
    [
        (Put(b""), errors.EMPTY_KEY),
        (Put(b"k" * 40_000), errors.KEY_TOO_LARGE),
        (Put(b"a", b"x", ignore_value=True), errors.VALUE_PROVIDED),
        (Put(b"b", ignore_lease=True), errors.KEY_NOT_FOUND),
        (Range(b"a", sort_target=5), errors.INVALID_SORT_OPTION),
        (Compact(3), errors.FUTURE_REVISION),
        (LeaseGrant(1, 2**62), errors.LEASE_TTL_TOO_LARGE),
        (Txn((), (Put(b"b"), Put(b"c", lease=1))), errors.LEASE_NOT_FOUND),
        (Txn((), (Put(b"b"), Range(b"b", revision=3))), errors.FUTURE_REVISION),
        (Txn((), (), (Put(b"b"), DeleteRange(b"a", b"c"))), errors.DUPLICATE_KEY),
        (Txn((), (DeleteRange(b"a", b"\0"), Put(b"b"), Put(b"a", ignore_value=True))), errors.KEY_NOT_FOUND),
        (Txn((Compare(b"a"),) * 129), errors.TOO_MANY_OPS),
        (Txn((), (Put(b"b"),), (), (NestedTxn(),) * 2000), errors.TOO_MANY_OPS),
        (Txn((), (Nested(0),), (), (NestedTxn((), (Nested(0),)),)), errors.MALFORMED_TXN),
        (Txn((), (EMPTY_STEP, Put(b""))), errors.KEY_NOT_FOUND),
        (Txn((), (Put(b""), EMPTY_STEP)), errors.EMPTY_KEY),
        (ReadTxn((), (Put(b"b"),)), errors.MALFORMED_TXN),
    ],
)
def test_failure_changes_nothing(op: Any, failure: Any) -> None:
    replica = Replica()
    replica.execute(Put(b"a"))
    before = replica.dump(), replica.execute(ALL_KEYS), replica.etcd.size()
    assert replica.execute(op) == failure
    assert (replica.dump(), replica.execute(ALL_KEYS), replica.etcd.size()) == before


def test_nested_comparison_sees_the_state_before_the_transaction() -> None:
    if_absent = NestedTxn((Compare(b"a"),), (Range(b"a"),))
    result = Replica().execute(Txn((), (Put(b"a"), Nested(0)), (), (if_absent,)))
    assert result.nested[0].responses[0].kvs == (KeyValue(b"a", 2, 2, 1),)


def test_quirks_of_etcd_are_reproduced() -> None:
    replica = Replica()
    replica.execute(LeaseGrant(1, 5))
    for key in b"c", b"b", b"a":
        replica.execute(Put(key, b"x", 1))
    assert replica.execute(Range(b"c", keys_only=True)).kvs == (KeyValue(b"c", 2, 2, 1),)
    for order, first in (SortOrder.NONE, b"b"), (SortOrder.ASCEND, b"c"):
        assert replica.execute(Range(b"a", b"z", 1, 0, order, SortTarget.MOD)).kvs[0].key == first
    replica.execute(Txn((), (DeleteRange(b"c", b"\0"), Put(b"c"))))
    assert replica.get_event(3) == (KeyValue(b"c", 0, 5), KeyValue(b"c", 2, 2, 1, b"x", 1))
    assert replica.get_event(4) == (KeyValue(b"c", 5, 5, 1), None)


KEYS = st.lists(st.sampled_from(b"\0*ab\xff"), max_size=3).map(bytes)


@example(key=b"a", range_end=b"b", prefix="a*")
@given(key=KEYS, range_end=KEYS, prefix=st.text("*ab", max_size=2))
def test_permission_never_covers_keys_outside_its_prefix(key: bytes, range_end: bytes, prefix: str) -> None:
    if implies(f"read {prefix}*", format_permission("read", key, range_end)) and prefix:
        assert key.startswith(prefix.encode())
        assert b"\0" != range_end <= prefix[:-1].encode() + bytes([ord(prefix[-1]) + 1])


def test_revisions_advance_each_time_that_a_backup_is_restored() -> None:
    replica, time_ms = Replica(), 1_800_000_000_000
    replica.fill(3)
    for _ in range(2):  # The second backup is of a restored cluster.
        backup, kvs = make_recovery_state(replica.state), replica.execute(ALL_KEYS).kvs
        for _ in range(2):
            replica.fill(100)
            issued, replica, time_ms = replica.store.revision, Replica(backup), time_ms + 3
            replica.state.enter_incarnation(f"{time_ms}-0")
            replica.run_due()
            assert replica.execute(ALL_KEYS).kvs == kvs
            assert issued + 1 < replica.store.compact_revision < replica.execute(Put(b"a")).revision < 10**14
    issued = replica.store.revision
    replica.etcd.on_recovery(time_ms - 10**9)
    assert replica.store.revision > issued + 10**9


def test_revisions_that_count_microseconds_keep_doing_so() -> None:
    replica, time_ms = Replica(), 1_800_000_000_000
    replica.store.revision = (time_ms - 10**10) * 1000
    replica.etcd.on_recovery(time_ms)
    assert replica.store.revision == time_ms * 1000


@pytest.mark.parametrize("omitted", ["", "history", "counters", "leases", "renewals", "tombstones"])
def test_export_is_imported_only_if_consistent(tmp_path: Path, omitted: str) -> None:
    replica = Replica()
    replica.add_users("ann")
    replica.execute(LeaseGrant(1, 5), 1)
    replica.fill(300, b"\xff", 1)
    replica.execute(DeleteRange(b"k000005", b"l"))
    replica.fill(2)
    snapshot, chunks, *_ = make_initial_state(replica.state)
    header = BackupHeader(LATEST_FORMAT, "", "local", "multipaxos", "etcd", snapshot.slot, 0, session_ttl_slots=3000)
    lines = export_rows(RestoredState(header, snapshot.slot, list(chunks), snapshot.digest))
    file, config = tmp_path / "all.jsonl", tmp_path / "cluster.yml"
    _, *rows, _ = lines  # With the first and the last line, the missing rows would be noticed by their number.
    file.write_bytes(b"\n".join(line for line in rows if f'"table":"{omitted}"'.encode() not in line))
    config.write_text(CONFIG)
    if omitted:
        with pytest.raises(SystemExit):
            import_rows(file, load(config))
    else:
        imported = ArchiveReplayer(import_rows(file, load(config))).state
        replica.etcd.leases.table[1] = Lease(5, owner=0, renewal=1)  # Another user may get Ann's ID.
        assert Replica(make_initial_state(imported)).dump() == replica.dump()


def test_epaxos_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "cluster.yml").write_text(f"{CONFIG}engine: epaxos\n")
    with pytest.raises(ConfigError, match="requires an engine with a leader"):
        load(tmp_path / "cluster.yml")


def test_purges_are_proposed_no_faster_than_they_are_applied() -> None:
    replica = Replica()
    replica.fill(3000)
    replica.execute(DeleteRange(b"k", b"l"))
    in_flight = replica.etcd.due_operations(0)
    replica.execute(in_flight[0])
    assert len(set(replica.etcd.due_operations(0)) - set(in_flight)) == 1
