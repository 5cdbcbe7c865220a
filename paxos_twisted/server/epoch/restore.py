"""Conversion of a recovered log into the inputs of the engine and the driver. The simulator uses it too."""

import msgspec

from paxos_twisted.consensus.engine import Engine, StoredState
from paxos_twisted.replica.config import RecoveredState
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.recovery import RecoveryResult


def make_stored_state(recovered: RecoveryResult, state: ReplicatedState) -> StoredState:
    """Return the input of an engine, given the `state` that was restored from `recovered`.

    A removed node keeps the engine state of a snapshot only for the members, since its own engine has other peers.
    """
    return StoredState(
        recovered.records,
        recovered.lost_headers,
        recovered.floor,
        state.applied,
        engine_state=b"" if recovered.is_removed else state.engine_state,
        member_order=[member.node for member in recovered.metadata.members],
    )


def make_recovered_state(
    recovered: RecoveryResult, state: ReplicatedState, engine: Engine, file_id: str, *, is_epoch_transition: bool
) -> RecoveredState:
    """Return the input of `build_replica`, given the `state` and `engine` that were restored from `recovered`.

    The metadata names the application version, so that a new node records it when it joins, before its first vote.
    """
    return RecoveredState(
        engine=engine,
        snapshot=recovered.current_snapshot,
        floor=recovered.floor,
        last_record=recovered.last_seq,
        storage_id=recovered.storage_id,
        file_id=file_id,
        metadata=msgspec.structs.replace(recovered.metadata, application_version=state.application_version),
        is_epoch_transition=is_epoch_transition,
        replay_checksum=recovered.end_marker.replay_checksum,
        has_records=bool(recovered.records),
        has_lost_records=bool(recovered.lost_headers),
    )
