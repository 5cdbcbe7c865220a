"""Non-voting catch-up for a new node: download a snapshot, then poll the members for new log entries.

A learner makes no promises. When it applies the reconfiguration that adds it, it has the initial state of the next
epoch. Just before that, `paxosctl member` has it stage a snapshot, so that only the epoch transition record remains to
be written while clients wait.

The code in this module blocks. It runs in the thread pool, one call at a time.
"""

import time
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from twisted.logger import Logger

from paxos_twisted.admin.admin_client import TIMEOUT_S, LearnerStatus, NodeApi, NodeError, NodeStatus
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.format_version import problem_of
from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId
from paxos_twisted.config.config import Shared
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.records import SnapshotPiece, SnapshotTaken
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.protocol.command import Seal, Seat
from paxos_twisted.replica.log_tail import RUN_BYTES, Place
from paxos_twisted.statemachine.replicated_state import Assembly, ReplicatedState, SnapshotError, replay
from paxos_twisted.statemachine.users import Users
from paxos_twisted.storage.archive import Passage, PassageError, open_passage
from paxos_twisted.storage.backup import Backup, BackupError, Head

FAILURES_MAX: Final = 3
"""Number of consecutive failed polls after which the learner discards its state."""

AGAIN_S: Final = 5.0
"""Minimum time between snapshot downloads, which are expensive for the source node."""

PIECES_AT_ONCE: Final = 16
"""Minimum number of snapshot chunks to produce between polls. Batches grow with the write rate."""

ROOM: Final = 3
"""A learner discards its snapshot once the commands after it exceed this multiple of `Limits.log_kept_bytes`."""

log = Logger()


class Draft:
    """A snapshot that is written ahead of a learner's promotion, and the commands applied since."""

    def __init__(self, state: ReplicatedState, limits: Limits) -> None:
        self.format = state.application.format
        self.taken: SnapshotTaken | None = None
        """The record that completes the snapshot, or None until all chunks have been produced."""
        self.runs: list[DecidedRun] = []
        """Commands applied after the snapshot, for the transition record."""
        self._limits = limits
        self._picture = state.photograph()
        self._pieces = 0
        self._room_bytes = ROOM * limits.log_kept_bytes
        self._runs_bytes = 0  # Added since the last call to `next_chunks`.

    def add(self, run: DecidedRun) -> bool:
        """Append a run of commands, and return False if so many have accumulated that the snapshot is stale."""
        self.runs.append(run)
        self._runs_bytes += len(run.body)
        self._room_bytes -= len(run.body) + RUN_BYTES
        return self._room_bytes > 0

    def next_pieces(self) -> list[SnapshotPiece]:
        """Return the next snapshot chunks, in the order in which they must be written."""
        picture, pieces = self._picture, list[SnapshotPiece]()
        count = max(PIECES_AT_ONCE, min(self._runs_bytes, self._limits.window_bytes) // self._limits.piece_bytes)
        while self.taken is None and len(pieces) < count:
            if (data := picture.next_piece()) is None:
                self.taken = SnapshotTaken(picture.slot, self._pieces, picture.digest())
            else:
                pieces.append(SnapshotPiece(picture.slot, self._pieces, data))
                self._pieces += 1
        self._runs_bytes = 0
        return pieces


class Learned(NamedTuple):
    """A learner's state and staged snapshot after it applied the reconfiguration that adds it."""

    state: ReplicatedState
    draft: Draft | None


class Learner:
    """A non-voting replica of the cluster state.

    Args:
        node: This node's ID.
        shared_config: The cluster-wide settings.
        make_admin_clients: Returns admin clients by node ID for the other nodes, including the given members.
        limits: The size limits for snapshots and the log.
    """

    def __init__(
        self,
        node: NodeId,
        shared: Shared,
        apis_at: Callable[[Sequence[Seat]], dict[NodeId, NodeApi]],
        limits: Limits = LIMITS,
    ) -> None:
        self.status = LearnerStatus()
        """Replication progress. It is read from the reactor thread."""
        self.users = Users()
        """The latest known user table. It is read from the reactor thread."""
        self.is_stopped = False
        """Flag that the reactor thread sets to interrupt replication."""
        self.wants_snapshot = False
        """Flag that the reactor thread sets to start a staged snapshot."""
        self.draft: Draft | None = None
        """The snapshot staged in the current epoch, if any."""
        self.rescue = ""
        """ID of the cluster's last forced recovery, or an empty string."""
        self.seats: tuple[Seat, ...] = ()
        """The members of the epoch being replicated."""
        self._node = node
        self._shared = shared
        self._limits = limits
        self._apis_at = apis_at
        self._state: ReplicatedState | None = None
        self._place: Place = ("", NO_SLOT)
        self._sources: list[NodeApi] = []  # The source that responded most recently comes first.
        self._failures = 0
        self._fetched_s = float("-inf")

    @property
    def has_state(self) -> bool:
        """Whether a snapshot has been loaded."""
        return self._state is not None

    @property
    def is_following(self) -> bool:
        """Whether the learner has a state and its last poll succeeded."""
        return self._state is not None and not self._failures

    def begin(self, statuses: Sequence[NodeStatus], identity: str) -> None:
        """Download a snapshot from a ready member, if there is one, preferring a follower to the busier leader."""
        serving = [one for one in statuses if one.ready and one.cluster == self._shared.cluster]
        if not serving or time.monotonic() - self._fetched_s < AGAIN_S:
            return
        source = max(serving, key=lambda one: (one.epoch, one.role != "leader"))
        if identity in [seat.identity for seat in source.seats]:
            return  # This node is already a member.
        if source.settings and source.settings != self._shared.digest_without_members():
            self.forget(f"node {source.node} has other settings: give both the same cluster file")
            return  # After promotion, the members would reject this node and could lose their quorum.
        self._sources = sorted(self._apis_at(source.seats).values(), key=lambda api: api.node != source.node)
        self.rescue, self.seats, self._failures = source.rescue, source.seats, 0
        try:
            with self._sources[0].long_order("backup", {"stale": True, "learner": self._node}) as answer:
                backup = Backup(answer)
                if backup.head.epoch == source.epoch:
                    self._install(backup)
        except (NodeError, BackupError, SnapshotError) as error:
            self.forget(f"node {source.node} cannot give its state: {error}")
        self._fetched_s = time.monotonic()

    def _empty_state(self, head: Head) -> ReplicatedState:
        application = APPLICATIONS[head.application].state_machine()
        application.format = head.format
        is_ordered = ENGINES[head.engine].is_ordered
        return ReplicatedState(application, head.session_expiry, is_ordered=is_ordered, state_mib=head.state_mib)

    def _install(self, backup: Backup) -> None:
        head, shared = backup.head, self._shared
        if (head.engine, head.application) != (shared.engine, shared.application):
            raise BackupError(f"it runs {head.engine} and {head.application}")
        state = self._empty_state(head)
        state.is_awaited = lambda client: False  # A learner has no clients, so reads can be skipped.
        assembly = Assembly(state, head.slot)
        for piece in backup:
            if self.is_stopped:
                return
            assembly.add(piece)
        assembly.check(backup.digest)
        state.take_over(assembly)
        state.begin(head.epoch)
        self.users = state.users
        self._state, self._place, self.status = state, (head.log, head.slot), LearnerStatus(head.slot)
        log.info("this node has the state after slot {slot}, and follows without a vote", slot=head.slot)

    def follow(self, identity: str) -> tuple[Seal, Learned | None] | None:
        """Fetch and apply new commands, stopping at a reconfiguration.

        Returns:
            None if no reconfiguration was applied. Otherwise the command and, if it makes the data directory
            `storage_id` a member, the state, which the caller then owns.
        """
        state = self._state
        assert state is not None
        while not self.is_stopped and (passage := self._next()) is not None:
            for _, run in passage.runs:
                replay(state, run.slot, run.count, run.body)
                if (draft := self.draft) is not None and not draft.add(run):
                    self.draft = None
            self._place, self.status = passage.end, LearnerStatus(state.applied, passage.is_all)
            if (seal := state.seal) is not None:
                if problem := problem_of(seal.format):
                    self.forget(f"the cluster {problem}")
                    return None
                state.pass_seal(seal)
                state.begin(seal.epoch + 1)
                self.seats, members = seal.members, [seat.node for seat in seal.members]
                self._sources = sorted(self._apis_at(seal.members).values(), key=lambda api: api.node not in members)
                learned, self.draft = Learned(state, self.draft), None
                if identity not in [seat.identity for seat in seal.members]:
                    return seal, None
                self._state = None
                return seal, learned
            if passage.is_all:
                break
        return None

    def next_pieces(self) -> list[SnapshotPiece]:
        """Return the next chunks of the staged snapshot, starting one if it was requested."""
        if self.wants_snapshot and self._state is not None:
            self.draft = Draft(self._state, self._limits)
            self.wants_snapshot = False
        return [] if self.draft is None else self.draft.next_pieces()

    def _next(self) -> Passage | None:
        """Fetch the next log segment from the first source that responds, or return None.

        The timeout starts short, to skip a stalled node, and doubles after each failed round in case all are busy.
        """
        troubles, timeout_s = [], TIMEOUT_S * 2**self._failures
        for api in self._sources:
            try:
                passage = passage_behind(api.with_timeout(timeout_s), self._place, self._node)
            except (NodeError, PassageError) as error:
                troubles.append(f"node {api.node}: {error}")
            else:
                self._sources, self._failures = [api, *(other for other in self._sources if other is not api)], 0
                return passage
        self._failures += 1
        if self._failures >= FAILURES_MAX:
            self.forget("; ".join(troubles))
        return None

    def forget(self, trouble: str = "") -> None:
        """Discard the replicated state, and report `reason` in the status and the log."""
        if trouble and trouble != self.status.trouble:
            log.warn("this node cannot follow the cluster: {trouble}", trouble=trouble)
        self._state, self.draft, self.status = None, None, LearnerStatus(trouble=trouble)


def passage_behind(api: NodeApi, place: Place, learner: NodeId = NO_NODE) -> Passage:
    """Fetch the next commands that a node has applied after `position`.

    If `learner` is given, the node retains the remaining log for that learner.

    Raises:
        NodeError: The request failed.
        PassageError: The response is corrupt.
    """
    log_name, slot = place
    with api.long_order("archive", {"log": log_name, "slot": slot, "learner": learner, "wait": False}) as answer:
        return open_passage(answer.read())
