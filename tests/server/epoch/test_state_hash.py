"""Tests for the CPU limit on state hashing."""

from typing import Any, cast

import pytest
from twisted.internet.task import Clock

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp
from paxos_twisted.common.types import Slot
from paxos_twisted.server.epoch.state_hash import COOLDOWN_FACTOR, WAIT_TIMEOUT_S, StateHasher
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.snapshot_format import SnapshotBuilder

CHUNK_S = 0.004


def run_hasher(monkeypatch: pytest.MonkeyPatch, chunk_s: float, *, is_busy: bool) -> tuple[int, list[float]]:
    """Hash a large state at `chunk_s` per chunk, and return the chunk count and the pauses between steps."""
    bank, clock, next_chunk = Bank(), Clock(), SnapshotBuilder.next_chunk
    for account in range(1, 100_000):
        bank.apply(BankOp(DEPOSIT, account, 100), 0)
    state, chunks, pauses = ReplicatedState(bank, 1000), list[bytes | None](), []

    def slow_next_chunk(builder: SnapshotBuilder) -> bytes | None:
        clock.rightNow += chunk_s
        state.applied = Slot(state.applied + is_busy)
        chunks.append(next_chunk(builder))
        return chunks[-1]

    monkeypatch.setattr(SnapshotBuilder, "next_chunk", slow_next_chunk)
    StateHasher(cast(Any, clock), state).get()
    while calls := clock.getDelayedCalls():
        pauses.append(calls[0].getTime() - clock.seconds())
        clock.advance(pauses[-1])
    assert chunks[-1] is None
    return len(chunks), pauses


@pytest.mark.parametrize(("is_busy", "cpu_share"), [(False, 1), (True, 1 / (1 + COOLDOWN_FACTOR))])
@pytest.mark.stage("checks")
def test_hasher_pauses_only_while_commands_are_applied(
    monkeypatch: pytest.MonkeyPatch, is_busy: bool, cpu_share: float
) -> None:
    chunks, pauses = run_hasher(monkeypatch, CHUNK_S, is_busy=is_busy)
    assert chunks * CHUNK_S / (chunks * CHUNK_S + sum(pauses)) == pytest.approx(cpu_share, rel=0.2)


def test_process_stall_does_not_inflate_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    _, pauses = run_hasher(monkeypatch, 60, is_busy=True)
    assert max(pauses) <= WAIT_TIMEOUT_S


def test_caller_gets_the_previous_hash_if_the_state_is_discarded() -> None:
    clock, state, hashes = Clock(), ReplicatedState(Bank(), 1000), []
    StateHasher(cast(Any, clock), state).get().addCallback(hashes.append)
    state.discard()
    clock.advance(0)
    assert [state_hash.digest for state_hash in hashes] == [""]
