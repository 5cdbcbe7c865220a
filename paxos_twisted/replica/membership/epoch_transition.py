"""The switch to the next epoch on a node that has applied a reconfiguration.

A single atomic write changes the data directory::

    snapshot + log of the epoch   ──>   snapshot + commands up to the reconfiguration + empty log

The state stays in memory, and the next snapshot is taken while clients are served. A learner has no snapshot yet, so it
stages the chunks beforehand and commits them with this write.
"""

from collections.abc import Sequence

import msgspec

from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.consensus.engine import DecidedRun, LinkState
from paxos_twisted.consensus.node_metadata import NodeMetadata, select_initial_quorum
from paxos_twisted.consensus.records import EpochTransitionRecord
from paxos_twisted.protocol.command import ApplicationVersion
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.membership.non_voter import StagedSnapshot
from paxos_twisted.statemachine.replicated_state import ReplicatedState

FIRST_SNAPSHOT_DELAY_MS = 250
"""Delay before an epoch's first snapshot, so that its writes do not hold up the first votes."""


def switch_epoch(
    driver: Driver,
    metadata: NodeMetadata,
    formats: tuple[int, int] | None = None,
    previous_version: ApplicationVersion | None = None,
) -> NodeMetadata | None:
    """Submit the epoch transition record as the driver's final write.

    Args:
        driver: A driver that has applied the reconfiguration and receives no further input.
        metadata: The node metadata for the next epoch.
        formats: The cluster format versions before and after the transition.
        previous_version: The application version before the transition.

    Returns:
        The metadata as written. None if the stored snapshot and the log tail cannot reproduce the state, in which case
        the caller must write a full snapshot.
    """
    base = driver.snapshots.base_slot
    start_slot = driver.state.applied
    # The transition record deletes the old log, so a restart has only the stored snapshot and the record's commands.
    # Suppose that the snapshot is for slot 100, and that the log tail has evicted the slots up to 150. A record with
    # the remaining commands would lose slots 101 to 150, so the caller must write a full snapshot instead. The same
    # holds if the stored snapshot is unreadable or is being replaced.
    if base is None or base >= start_slot:
        return None
    if (runs := driver.tail.get_runs_after(base)) is None:
        return None
    assert base == driver.access.unchecked_state.checksum_base.slot
    return _write_transition(
        driver,
        driver.access.unchecked_state,
        runs,
        msgspec.structs.replace(metadata, epoch_base_slot=start_slot),
        formats,
        previous_version,
    )


def switch_epoch_as_learner(
    driver: Driver, state: ReplicatedState, staged: StagedSnapshot, metadata: NodeMetadata
) -> NodeMetadata:
    """Commit a learner's staged snapshot together with the epoch transition record.

    `metadata` must give the epoch's starting slot. Until this write is durable, a restart finds an empty data
    directory, so the staged state can never bootstrap a cluster.
    """
    snapshot = staged.completion_record
    formats = (staged.format_version, state.application.format)
    assert snapshot is not None
    driver.writes.add(snapshot)
    state.set_checksum_base(snapshot.slot, snapshot.digest, staged.checksum)
    return _write_transition(driver, state, staged.runs, metadata, formats, staged.application_version)


def _write_transition(
    driver: Driver,
    state: ReplicatedState,
    runs: Sequence[DecidedRun],
    metadata: NodeMetadata,
    formats: tuple[int, int] | None,
    previous_version: ApplicationVersion | None,
) -> NodeMetadata:
    metadata = msgspec.structs.replace(metadata, file_id=metadata.file_id or driver.join_guard.file_id)
    base = state.checksum_base
    driver.writes.add(
        EpochTransitionRecord(
            base.slot,
            tuple((run.slot, run.count, run.body) for run in runs),
            metadata,
            formats,
            previous_version,
            base.subtract_from(state.checksum),
        )
    )
    driver.writes.submit((), 0)
    return metadata


def start_epoch(driver: Driver, previous_metadata: NodeMetadata, leader: NodeId, now_ms: int) -> None:
    """Start the first driver of an epoch, waiting only for the members of its initial quorum.

    `leader` is the node named by the reconfiguration if this process applied it, and otherwise `NO_NODE`.
    """
    driver.snapshots.postpone(now_ms + FIRST_SNAPSHOT_DELAY_MS)
    join_guard = driver.join_guard
    if not join_guard.is_participating:
        return
    if (driver.node, join_guard.storage_id) in previous_metadata.initial_members:
        initial_quorum = select_initial_quorum(previous_metadata.initial_members, join_guard.metadata.members)
        for node, _ in join_guard.metadata.initial_members:
            if node not in initial_quorum:
                driver.engine.on_link(node, LinkState.REFUSED)
    # The designated leader skips phase 1, which is safe only once. If it were designated again after a restart, it
    # could have forgotten a proposal that its followers voted for, and propose another value in the same slot and
    # round. This is why the designation is passed in memory and never read from the new log [rule 33].
    if leader != NO_NODE:
        driver.engine.set_initial_leader(leader)
    driver.on_tick(now_ms)
