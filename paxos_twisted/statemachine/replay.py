"""The replay of stored commands outside a running node, as from an archive or a peer's log."""

from paxos_twisted.common.types import Slot
from paxos_twisted.statemachine.effects import ReplayMismatchError
from paxos_twisted.statemachine.replicated_state import ReplicatedState


def replay(
    state: ReplicatedState,
    slot: Slot,
    count: int,
    body: bytes,
    last_slot: Slot | None = None,
    checksum: int | None = None,
) -> None:
    """Apply the unapplied part of a stored run, stopping after a reconfiguration or after `last_slot`.

    Raises:
        ReplayMismatchError: The whole run was applied, and its effects do not have the given `checksum`.
    """
    next_slot = Slot(state.applied + 1)
    previous_checksum = state.checksum
    if state.reconfiguration is None and slot + count > next_slot:
        assert slot <= next_slot, f"slot {next_slot} is missing"
        stop = None if last_slot is None else last_slot + 1 - slot
        commands = state.decode_run(slot, count, body)[next_slot - slot : stop]
        is_awaited = state.is_awaited
        state.is_awaited = lambda client: False  # Nobody needs the results of reads, which have no time limit here.
        try:
            state.apply(next_slot, commands)
        finally:
            state.is_awaited = is_awaited
        state.failures.clear()
        is_whole = (next_slot, state.applied) == (slot, slot + count - 1)
        if is_whole and checksum not in (None, state.checksum - previous_checksum):
            raise ReplayMismatchError(slot, state.applied)
