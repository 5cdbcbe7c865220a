"""Tests for idempotency keys in the replicated state, with and without a total order."""

from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, WITHDRAW, Bank, BankOp
from paxos_twisted.apps.chat.operations import Post
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.cli.export import export_rows, import_rows
from paxos_twisted.cli.point_in_time import ArchiveReplayer, RestoredState
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.limits import Limits
from paxos_twisted.config.config import load
from paxos_twisted.consensus.epaxos.interference import make_footprint_decoder
from paxos_twisted.protocol.command import Barrier, KeyedCommand, SettingsChange, UserChange
from paxos_twisted.statemachine.clients.idempotency import compute_fingerprint
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from paxos_twisted.statemachine.users import make_session_id
from paxos_twisted.storage.backup import BackupHeader
from tests.apps.helpers import stamp
from tests.cli.test_export import CONFIG

PAY = BankOp(DEPOSIT, 1, 100)
GENERATION_SLOTS = 4

both_orders = pytest.mark.parametrize("is_ordered", [True, False])


class Replica:
    """A state with the users ann and bob, in which every call comes from a new session."""

    def __init__(self, is_ordered: bool = True, application: str = "bank", **limits: int) -> None:
        self.state = ReplicatedState(
            APPLICATIONS[application].state_machine(),
            10**6,
            is_ordered=is_ordered,
            limits=Limits(shards=GENERATION_SLOTS, shard_rows=8, **limits),
        )
        self._clients = count(1)
        self.grant("ann", "all")
        self.grant("bob", "all")

    def apply(self, command: Any) -> Any:
        slot = self.state.applied + 1
        return self.state.apply(slot, self.state.decode_run(slot, 1, msgspec.msgpack.encode(command)))[0]

    def grant(self, user: str, *permissions: str) -> None:
        self.apply(UserChange("", 0, "set", user, permissions))

    def call(self, key: str, op: Any = PAY, user: str = "ann", time_ms: int = 0) -> Any:
        if self.state.needs_barrier:
            self.apply(Barrier())
        client = make_session_id(self.state.users.get_user_id(user or "operator"), next(self._clients))
        command = KeyedCommand(client, self.state.session_start, 1, 1, op, key)
        return self.apply(stamp(command, time_ms) if time_ms else command)

    def snapshot(self) -> tuple[int, list[bytes], str]:
        chunks = list(iter_snapshot_chunks(self.state))
        return self.state.applied, chunks, compute_snapshot_digest(self.state.applied, chunks)


@both_orders
def test_key_takes_effect_once_per_user(is_ordered: bool) -> None:
    replica = Replica(is_ordered)
    assert [replica.call("k", user=user).balance for user in ("ann", "bob", "") * 2] == [100, 200, 300] * 2
    assert replica.call("k", BankOp(DEPOSIT, 1, 101)).reason == "key-reused"
    assert replica.call("k", BankOp(BALANCE, 1)).balance == 300, "reads ignore the key"


def test_declined_operation_stays_declined() -> None:
    replica, withdraw = Replica(), BankOp(WITHDRAW, 1, 50)
    assert replica.call("k", withdraw).error == "funds"
    replica.call("deposit")
    assert replica.call("k", withdraw).error == "funds"


def test_replay_uses_current_permissions_and_denial_stores_no_key() -> None:
    replica, withdraw = Replica(), BankOp(WITHDRAW, 1, 10)
    assert (replica.call("in").balance, replica.call("out", withdraw).balance) == (100, 90)
    replica.grant("ann")
    assert replica.call("in").balance is None
    assert replica.call("out", withdraw).reason == replica.call("new", withdraw).reason == "forbidden"
    replica.grant("ann", "all")
    assert (replica.call("out", withdraw).balance, replica.call("new", withdraw).balance) == (90, 80)


def test_comparison_ignores_timestamp_and_dictionary_order() -> None:
    replica = Replica(application="chat")
    first = replica.call("k", Post("room", bytes(16), "ann", "hello"), time_ms=1000)
    assert replica.call("k", Post("room", bytes(16), "ann", "hello"), time_ms=2000).position == first.position
    assert compute_fingerprint({"a": 1, "b": 2}) == compute_fingerprint({"b": 2, "a": 1})
    assert compute_fingerprint({1: 1, "b": 2}) != compute_fingerprint({1: 2, "b": 2})


def test_comparison_survives_a_new_field_with_a_default() -> None:
    old = msgspec.defstruct("Add", ["name"], array_like=True, tag=True)
    new = msgspec.defstruct("Add", ["name", ("by", int, 1)], array_like=True, tag=True)
    other = msgspec.defstruct("Reset", ["name"], array_like=True, tag=True)
    assert compute_fingerprint(old("a")) == compute_fingerprint(new("a"))
    assert len({compute_fingerprint(op) for op in (old("a"), new("a", 2), other("a"))}) == 3


@both_orders
@pytest.mark.parametrize("limit", [{"idempotency_keys": 10}, {"idempotency_bytes": 1100}])
def test_retention_is_guaranteed_bounded_and_per_user(is_ordered: bool, limit: dict[str, int]) -> None:
    replica = Replica(is_ordered, **limit)
    quiet = replica.call("k", user="bob")
    results = []
    for number in range(60):
        results.append(replica.call(f"{number:03}"))
        oldest = max(number - 9, 0)
        assert replica.call(f"{oldest:03}") == results[oldest]
        assert len(replica.state.idempotency.records) <= 1 + 10 + 2 * GENERATION_SLOTS
    assert replica.call("k", user="bob") == quiet
    assert replica.call("000").balance == 6200


@both_orders
def test_full_store_rejects_new_keys_until_a_user_is_deleted(is_ordered: bool) -> None:
    replica = Replica(is_ordered, idempotency_keys=30, idempotency_total_bytes=3200)
    replica.apply(SettingsChange("", state_quota_bytes=1000))
    replica.call("old", user="bob")
    replica.apply(SettingsChange("", state_quota_bytes=10**6))
    for number in range(40):
        replica.call(str(number))
    replica.apply(SettingsChange("", state_quota_bytes=1000))
    assert replica.call("new", user="bob").reason == "keys-full"
    assert replica.call("old", user="bob").balance == 100
    assert replica.call("new").balance == 4200, "a user at the limit replaces their own keys"
    replica.apply(UserChange("", 0, "delete", "ann"))
    assert [key for key, _ in replica.state.idempotency.records.items()] == [("bob", "old")]
    assert replica.call("new", user="bob").balance == 4300


@both_orders
def test_snapshots_do_not_affect_eviction(is_ordered: bool) -> None:
    steady, restarted = (Replica(is_ordered, idempotency_keys=5) for _ in range(2))
    rng = Random(1)
    for _ in range(80):
        key, user = str(rng.randrange(20)), rng.choice(("ann", "bob"))
        assert steady.call(key, user=user) == restarted.call(key, user=user)
        snapshot = restarted.snapshot()
        assert steady.snapshot() == snapshot
        restarted.state = Replica(is_ordered, idempotency_keys=5).state
        restarted.state.install(*snapshot)


def test_eviction_is_independent_of_order_between_barriers() -> None:
    digests = set()
    for seed in range(5):
        replica = Replica(False, idempotency_keys=10)
        for first in range(1, 36, 7):
            for number in Random(seed).sample(range(first, first + 7), 7):
                replica.apply(KeyedCommand(number, 0, 1, 1, BankOp(DEPOSIT, number, 1), str(number)))
            replica.apply(Barrier())
        assert len(replica.state.idempotency.records) == 14
        digests.add(replica.snapshot()[2])
    assert len(digests) == 1


@pytest.mark.parametrize(("user_id", "key", "interferes"), [(1, "k", True), (1, "other", False), (2, "k", False)])
def test_commuting_operations_interfere_only_under_the_same_key(user_id: int, key: str, interferes: bool) -> None:
    commands = (
        KeyedCommand(make_session_id(1, 1), 0, 1, 1, PAY, "k"),
        KeyedCommand(make_session_id(user_id, 2), 0, 1, 1, BankOp(DEPOSIT, 2, 5), key),
    )
    first, second = make_footprint_decoder(Bank())(b"".join(map(msgspec.msgpack.encode, commands)), 2)
    assert bool(first.writes & second.writes) is interferes


def test_exported_keys_follow_the_user_name(tmp_path: Path) -> None:
    replica = Replica()
    replica.call("k", user="bob")
    header = BackupHeader(LATEST_FORMAT, "", "local", "multipaxos", "bank", replica.state.applied, 0)
    (tmp_path / "all.jsonl").write_bytes(b"\n".join(export_rows(RestoredState(header, *replica.snapshot()))))
    (tmp_path / "cluster.yml").write_text(CONFIG.format("bank"))
    replica.state = ArchiveReplayer(import_rows(tmp_path / "all.jsonl", load(tmp_path / "cluster.yml"))).state
    replica.grant("bob", "all")
    replica.grant("ann", "all")
    assert (replica.call("k").balance, replica.call("k", user="bob").balance) == (200, 100)
