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
from tests.golden import HERE
from tests.server.helpers import ServerHarness, deposit_request, encode, read_handshake

BATCH = bytes.fromhex("96 0b 07 29 03 03 94 92 01 03 92 11 11 92 64 5a 92 00 12")
"""Request 3 of client 7, with two transactions."""


@pytest.mark.parametrize("engine", ["multipaxos", "primary-backup", "epaxos"])
def test_log_with_batches_needs_a_snapshot(engine: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with tarfile.open(HERE / "unsupported/0.3.0-batches.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(tmp_path)
    root = tmp_path / engine
    config = load(root / "cluster.yml")
    with pytest.raises(SystemExit):
        read_surviving_state(config, 1, root / "before")
    assert "paxosctl snapshot all" in capsys.readouterr().err
    state = read_surviving_state(config, 1, root / "after").state
    assert compute_snapshot_digest(state.applied, [*iter_snapshot_chunks(state)]) == (root / "digest").read_text()


def test_run_is_replayed_up_to_and_after_its_batch() -> None:
    state, run = ReplicatedState(Bank(), 1000), NOOP + BATCH + NOOP
    replay(state, 0, 3, run, last_slot=0)
    with pytest.raises(RemovedBatchError, match="slot 1 contains"):
        replay(state, 0, 3, run)
    state.install(1, [], compute_snapshot_digest(1, []))
    replay(state, 0, 3, run)
    assert state.applied == 2


def test_learner_reports_batch_as_reason_to_start_over() -> None:
    assert "operation batch" in _replay_runs(ReplicatedState(Bank(), 1000), [DecidedRun(0, 2, BATCH + NOOP)])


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
