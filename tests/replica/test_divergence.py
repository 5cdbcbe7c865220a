"""Tests for the routine comparison of state hashes."""

import pytest
from msgspec.structs import replace

from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.common.limits import Limits
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.consensus.state_transfer import ProgressReport
from paxos_twisted.protocol.command import HashCheckpoint
from paxos_twisted.replica import divergence, peer_progress
from paxos_twisted.replica.divergence import DivergenceDetector
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted_lab.simulator import reduced_limits
from paxos_twisted_lab.simulator.swarm import SimConfig, run_seed
from tests.replica.fakes import TWO, make_config, make_deposit


class Replica:
    def __init__(self, accounts: int = 0) -> None:
        bank = Bank()
        bank.accounts.update(dict.fromkeys(range(accounts), 0))
        limits = Limits(hash_checkpoint_interval_ms=2000, chunk_bytes=100)
        self.state = ReplicatedState(bank, 10_000, limits=limits)
        self.detector = DivergenceDetector(make_config(limits=limits), self.state, lambda: "")
        self.state.on_hash_checkpoint = self.detector.on_checkpoint

    def run(self, *, busy_ms: int) -> list[int]:
        """Run for ten seconds, writing for the first `busy_ms`, and return the times of the checkpoints."""
        state, times = self.state, []
        for now_ms in range(0, 10_000, 20):
            if now_ms < busy_ms:
                state.apply(state.applied + 1, [None])
            if self.detector.on_tick(now_ms):
                times.append(now_ms)
                state.apply(state.applied + 1, [HashCheckpoint(str(now_ms))])
        return times

    def report(self) -> ProgressReport:
        return ProgressReport(TWO, 0, self.detector.slot, self.detector.digest, self.detector.executed_set_hash)


@pytest.mark.parametrize(("accounts", "busy_ms", "count"), [(0, 1900, 0), (0, 10_000, 4), (1000, 10_000, 1)])
def test_checkpoints_need_load_and_are_rarer_for_a_large_state(accounts: int, busy_ms: int, count: int) -> None:
    assert len(Replica(accounts).run(busy_ms=busy_ms)) == count


@pytest.mark.parametrize("busy_ms", [100, 10_000], ids=["idle", "busy"])
def test_mismatch_is_reported_once(busy_ms: int) -> None:
    local, peer = Replica(1), Replica(2)
    local.run(busy_ms=busy_ms)
    peer.run(busy_ms=busy_ms)
    assert [local.detector.detect_mismatch(peer.report()) for _ in range(2)] == [True, False]


def test_digest_excludes_commands_after_the_checkpoint() -> None:
    ahead, behind = Replica(), Replica()
    commands = [make_deposit(1)[1], HashCheckpoint("a"), make_deposit(2)[1]]
    ahead.state.apply(0, commands)
    behind.state.apply(0, commands[:1])
    behind.state.apply(1, commands[1:2])
    for now_ms in range(5):
        ahead.detector.on_tick(now_ms)
        behind.detector.on_tick(now_ms)
    assert not ahead.detector.detect_mismatch(behind.report())
    assert ahead.detector.comparisons == 1


@pytest.mark.long
@pytest.mark.simulation
@pytest.mark.parametrize("engine", ENGINES)
def test_faults_cause_no_false_alarm(engine: str, monkeypatch: pytest.MonkeyPatch) -> None:
    limits = replace(reduced_limits.REDUCED_LIMITS, hash_checkpoint_interval_ms=300)
    monkeypatch.setattr(reduced_limits, "REDUCED_LIMITS", limits)
    monkeypatch.setattr(divergence, "COOLDOWN_PER_CHUNK_MS", 0)
    monkeypatch.setattr(peer_progress, "PROGRESS_INTERVAL_MS", 100)
    detect_mismatch, checkpoints = DivergenceDetector.detect_mismatch, set()

    def check(detector: DivergenceDetector, report: ProgressReport) -> bool:
        before = detector.comparisons
        assert not detect_mismatch(detector, report), report
        if detector.comparisons > before and report.executed_set_hash.startswith("checkpoint"):
            checkpoints.add(report.executed_set_hash)
        return False

    monkeypatch.setattr(DivergenceDetector, "detect_mismatch", check)
    for seed in range(1, 4):
        assert run_seed(seed, config=SimConfig(engine, "bank")).error == ""
    assert checkpoints
