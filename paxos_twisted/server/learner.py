"""A new node catches up without a vote: it fetches the state, and then follows the log as an archive does.

It promises nothing. When it applies a seal that names it, it has the state with which the next epoch begins. Shortly
before, `paxosctl members` orders a snapshot: then only a bridge is left to write while clients wait.

Everything here blocks, and runs in one thread at a time.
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
"""When so often in a row nobody can tell what comes next, the state is given up."""

AGAIN_S: Final = 5.0
"""The whole state is fetched so often at most: it costs the member that gives it."""

PIECES_AT_ONCE: Final = 16
"""After so many pieces of its snapshot a learner looks what is new; after more, if clients write more meanwhile."""

ROOM: Final = 3
"""A learner discards its snapshot once the commands after it exceed this multiple of `Limits.log_kept_bytes`."""

log = Logger()


class Draft:
    """A snapshot that does not count yet, and the commands behind it."""

    def __init__(self, state: ReplicatedState, limits: Limits) -> None:
        self.format = state.application.format
        self.taken: SnapshotTaken | None = None
        """Once all pieces were given out."""
        self.runs: list[DecidedRun] = []
        """Commands applied after the snapshot, for the transition record."""
        self._limits = limits
        self._picture = state.photograph()
        self._pieces = 0
        self._room_bytes = ROOM * limits.log_kept_bytes
        self._runs_bytes = 0  # Added since the last call to `next_pieces`.

    def add(self, run: DecidedRun) -> bool:
        """The next commands. False: there are so many now that a new snapshot is better."""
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
    """What a learner has behind the seal that names it."""

    state: ReplicatedState
    draft: Draft | None


class Learner:
    """The state of a cluster at a node that is no member.

    Args:
        node: this node.
        apis_at: the pages of other nodes, by their ids; those of these seats are among them.
    """

    def __init__(
        self,
        node: NodeId,
        shared: Shared,
        apis_at: Callable[[Sequence[Seat]], dict[NodeId, NodeApi]],
        limits: Limits = LIMITS,
    ) -> None:
        self.status = LearnerStatus()
        """For other threads."""
        self.users = Users()
        """As it has heard of them last; for other threads, too."""
        self.is_stopped = False
        """Set by another thread."""
        self.wants_snapshot = False
        """Set by another thread."""
        self.draft: Draft | None = None
        """Of this state, in this epoch."""
        self.rescue = ""
        """Which rescue the cluster has come from."""
        self.seats: tuple[Seat, ...] = ()
        """The members of the epoch that it follows."""
        self._node = node
        self._shared = shared
        self._limits = limits
        self._apis_at = apis_at
        self._state: ReplicatedState | None = None
        self._place: Place = ("", NO_SLOT)
        self._sources: list[NodeApi] = []  # the one that has answered last is the first
        self._failures = 0
        self._fetched_s = float("-inf")

    @property
    def has_state(self) -> bool:
        """It can follow."""
        return self._state is not None

    @property
    def is_following(self) -> bool:
        """Whether the learner has a state and its last poll succeeded."""
        return self._state is not None and not self._failures

    def begin(self, statuses: Sequence[NodeStatus], identity: str) -> None:
        """Fetch the state from a member that serves, if there is one. Rather not from the leader: it has most to do."""
        serving = [one for one in statuses if one.ready and one.cluster == self._shared.cluster]
        if not serving or time.monotonic() - self._fetched_s < AGAIN_S:
            return
        source = max(serving, key=lambda one: (one.epoch, one.role != "leader"))
        if identity in [seat.identity for seat in source.seats]:
            return  # the seal has passed
        if source.settings and source.settings != self._shared.digest_without_members():
            self.forget(f"node {source.node} has other settings: give both the same cluster file")
            return  # the members would refuse it, and might have no majority without it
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
        state.is_awaited = lambda client: False  # nobody: reads are not executed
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
            `identity` a member, the state, which the caller then owns.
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
        """Some more of the snapshot that was ordered."""
        if self.wants_snapshot and self._state is not None:
            self.draft = Draft(self._state, self._limits)
            self.wants_snapshot = False
        return [] if self.draft is None else self.draft.next_pieces()

    def _next(self) -> Passage | None:
        """Ask one member after the other. A frozen one is soon passed over; if none answers, all may just be busy."""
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
        """Give the state up."""
        if trouble and trouble != self.status.trouble:
            log.warn("this node cannot follow the cluster: {trouble}", trouble=trouble)
        self._state, self.draft, self.status = None, None, LearnerStatus(trouble=trouble)


def passage_behind(api: NodeApi, place: Place, learner: NodeId = NO_NODE) -> Passage:
    """What a node has applied behind a place, or the beginning of that. For a `learner` it keeps the rest.

    Raises:
        NodeError, PassageError: it does not tell.
    """
    log_name, slot = place
    with api.long_order("archive", {"log": log_name, "slot": slot, "learner": learner, "wait": False}) as answer:
        return open_passage(answer.read())
