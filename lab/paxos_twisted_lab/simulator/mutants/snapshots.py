"""Mutants of snapshot installation."""

from typing import Any

from paxos_twisted.replica.catch_up.snapshot_sender import SnapshotSender
from paxos_twisted.server.clients.pending import PendingRequests
from paxos_twisted_lab.simulator.mutation import mutant


@mutant(
    "install-leaves-requests-pending",
    "A node that installs a snapshot reports an unknown outcome for its pending commands.",
    scenario="backlog-during-install",
    consequence="The commands get no reply, and the next membership change would report that they were not applied.",
    caught_by={"liveness"},
)
def _install_leaves_requests_pending(patch: Any) -> None:
    """Discard the decided commands that a snapshot includes without replying to their clients."""
    patch(PendingRequests, "abort_all", lambda self, *args: None)


@mutant(
    "unreadable-snapshot-not-rebuilt",
    "A node serves its state from memory if its snapshot is unreadable and no later slot is decided.",
    scenario="snapshot-unreadable",
    caught_by={"liveness"},
)
def _unreadable_snapshot_not_rebuilt(patch: Any) -> None:
    """Wait for a snapshot of a later slot."""
    patch(SnapshotSender, "rebuild_if_unreadable", lambda self, state: None)
