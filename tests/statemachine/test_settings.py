"""Tests for changing the state quota and session TTL through the log."""

from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.kv.state_machine import KeyValueStore, Put
from paxos_twisted.common.limits import LIMITS
from paxos_twisted.protocol.command import Barrier, Command, SettingsChange, UserChange
from paxos_twisted.statemachine.replicated_state import ReplicatedState, is_rejection, iter_snapshot_chunks
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from paxos_twisted.statemachine.users import make_session_id

both_orders = pytest.mark.parametrize("is_ordered", [True, False], ids=["total order", "generations"])


def make_state(is_ordered: bool, ttl_slots: int = 100, **limits: int) -> ReplicatedState:
    reduced_limits = msgspec.structs.replace(LIMITS, shards=1, shards_per_sweep=1, **limits)
    return ReplicatedState(KeyValueStore(), ttl_slots, is_ordered=is_ordered, limits=reduced_limits)


def put(seq: int, client: int = 1) -> Command[Put]:
    return Command(client, -1, seq, 1, Put(f"{client}/{seq}", bytes(1000)))


def apply(state: ReplicatedState, *commands: Any) -> list[str]:
    """Apply one run, and return "ok" or the rejection reason for each client command."""
    results = state.apply(state.applied + 1, commands)
    return [result.reason if is_rejection(result) else "ok" for result in results if result is not None]


def idle(state: ReplicatedState, slots: int) -> None:
    for _ in range(slots):
        apply(state, Barrier(state.sessions.oldest_generation) if state.needs_barrier else None)


def copy_state(source: ReplicatedState, target: ReplicatedState) -> ReplicatedState:
    chunks = list(iter_snapshot_chunks(source))
    target.install(source.applied, chunks, compute_snapshot_digest(source.applied, chunks))
    return target


@both_orders
def test_quota_applies_to_next_command_but_not_to_retries(is_ordered: bool) -> None:
    state = ReplicatedState(KeyValueStore(), 10**6, is_ordered=is_ordered)
    commands = put(1), SettingsChange("", 500), put(2), SettingsChange("", 10_000), put(3), put(2)
    assert apply(state, *commands) == ["ok", "quota", "ok", "quota"]


@both_orders
def test_default_user_quota_follows_state_quota(is_ordered: bool) -> None:
    state, ann = make_state(is_ordered), make_session_id(1, 1)
    apply(state, UserChange("", 1, "set", "ann", ("all",)), put(1, ann))
    assert apply(state, SettingsChange("", 2000), put(2, ann), put(1)) == ["quota", "ok"]
    assert not state.needs_usage_update
    assert apply(state, SettingsChange("", 20_000), put(3, ann)) == ["ok"]


@both_orders
@pytest.mark.parametrize(("before", "after", "outcome"), [(100, 10_000, "ok"), (10_000, 100, "expired")])
def test_ttl_applies_to_existing_sessions(is_ordered: bool, before: int, after: int, outcome: str) -> None:
    state = make_state(is_ordered, before)
    apply(state, put(1))
    idle(state, 99)
    apply(state, SettingsChange("", session_ttl_slots=after))
    idle(state, 3000)
    assert apply(state, put(2)) == [outcome]


@both_orders
def test_snapshot_carries_settings(is_ordered: bool) -> None:
    source = make_state(is_ordered)
    apply(source, SettingsChange("", state_quota_bytes=500), SettingsChange("", session_ttl_slots=10_000))
    restored = copy_state(source, make_state(is_ordered))
    apply(restored, put(1))
    idle(restored, 300)
    assert apply(restored, put(2)) == ["quota"]


def test_restored_replica_evicts_same_sessions_after_ttl_grows() -> None:
    """The sessions fit the size limit only while the older ones are packed."""
    source = make_state(True, session_bytes=100)
    for client in range(4):
        apply(source, put(1, client), None, None, None)
    apply(source, SettingsChange("", session_ttl_slots=10**7))
    restored = copy_state(source, make_state(True, session_bytes=100))
    for state in source, restored:
        idle(state, 2)
        assert len(state.sessions) == 4
