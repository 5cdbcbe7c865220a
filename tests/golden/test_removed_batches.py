"""Handling of the operation batches of version 0.3.0.

The fixture has a node's data directory for each engine, before and after a snapshot. Version 0.3.0 wrote them while
serving `bankclient --bench --batch 5 -n 3`. The snapshot caches a batch's results, and the log retains the batches.
"""

import tarfile
from pathlib import Path

import pytest

from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.cli.force_new_cluster import read_surviving_state
from paxos_twisted.config.config import load
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.epaxos.messages import Commit
from paxos_twisted.protocol.client import REMOVED_BATCH_MESSAGE, RequestRejected
from paxos_twisted.protocol.command import NOOP
from paxos_twisted.replica.learner import _replay_runs
from paxos_twisted.statemachine.replicated_state import (
    RemovedBatchError,
    ReplicatedState,
    compute_snapshot_digest,
    iter_snapshot_chunks,
    replay,
)
from tests.consensus.epaxos.test_inputs import NO_DEPS, start_cluster
from tests.golden import HERE, batch_log
from tests.server.helpers import ServerHarness, deposit_request, encode, read_handshake

BATCH = bytes.fromhex("96 0b 07 29 03 03 94 92 01 03 92 11 11 92 64 5a 92 00 12")
"""Request 3 of client 7, with two transactions."""


@pytest.fixture
def custom_application(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the bank stand in for an application that had its own batch type."""
    monkeypatch.delattr(Bank, "unpack_batch")


@pytest.fixture(params=["multipaxos", "primary-backup", "epaxos"])
def root(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    with tarfile.open(HERE / "unsupported/0.3.0-batches.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(tmp_path)
    return tmp_path / str(request.param)


def assert_recorded_state(root: Path, name: str) -> None:
    state = read_surviving_state(load(root / "cluster.yml"), 1, root / name).state
    assert compute_snapshot_digest(state.applied, [*iter_snapshot_chunks(state)]) == (root / "digest").read_text()


@pytest.mark.parametrize("name", ["before", "after"])
def test_bank_replays_its_batches(root: Path, name: str) -> None:
    assert_recorded_state(root, name)


@pytest.mark.parametrize(("is_ordered", "digest"), [(True, "5fda54130eea5c95"), (False, "81c19e9146b8a6f4")])
def test_batches_have_the_same_effects_as_on_an_old_peer(is_ordered: bool, digest: str) -> None:
    assert batch_log.compute_digest(is_ordered=is_ordered) == digest


@pytest.mark.usefixtures("custom_application")
def test_log_with_batches_needs_a_snapshot(root: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        assert_recorded_state(root, "before")
    assert "paxosctl snapshot all" in capsys.readouterr().err
    assert_recorded_state(root, "after")


@pytest.mark.usefixtures("custom_application")
def test_run_is_replayed_up_to_and_after_its_batch() -> None:
    state, run = ReplicatedState(Bank(), 1000), NOOP + BATCH + NOOP
    replay(state, 0, 3, run, last_slot=0)
    with pytest.raises(RemovedBatchError, match="slot 1 contains"):
        replay(state, 0, 3, run)
    state.install(1, [], compute_snapshot_digest(1, []))
    replay(state, 0, 3, run)
    assert state.applied == 2


@pytest.mark.usefixtures("custom_application")
def test_learner_reports_batch_as_reason_to_start_over() -> None:
    assert "operation batch" in _replay_runs(ReplicatedState(Bank(), 1000), [DecidedRun(0, 2, BATCH + NOOP)])


@pytest.mark.usefixtures("custom_application")
def test_epaxos_stops_instead_of_ignoring_a_committed_batch() -> None:
    commit = Commit(2, 2, 0, deps=NO_DEPS, seq=1, body=BATCH + NOOP, count=2)
    with pytest.raises(RemovedBatchError):
        start_cluster()[1].on_message(2, commit)


def test_client_gets_final_rejection_and_stays_connected() -> None:
    server = ServerHarness()
    client = server.accept_client()
    client.feed_frames(BATCH, deposit_request(4))
    server.end_turn()
    assert read_handshake(client).later_frames == [encode(RequestRejected(7, 3, "unsupported", REMOVED_BATCH_MESSAGE))]
    assert [command.seq for _, command in server.requests.submitted] == [4]
