"""EPaxos messages.

`replica` and `slot` identify an instance, where `replica` is the command leader's index in the sorted member list.
`sender` is a node ID, which the transport verifies.

Ballot 0 belongs to the command leader. A recovering node uses `counter * ROUND_STRIDE + node ID`.
"""

from typing import Annotated

import msgspec
from msgspec import Meta

from paxos_twisted.common.limits import EPAXOS_FETCH_RANGES_MAX, NODES_MAX
from paxos_twisted.common.types import NodeId, Slot

ReplicaIndex = Annotated[int, Meta(ge=0, le=NODES_MAX - 1)]
SlotNumber = Annotated[Slot, Meta(ge=0, le=2**60)]
SlotOrNoSlot = Annotated[Slot, Meta(ge=-1, le=2**60)]
Deps = Annotated[tuple[SlotOrNoSlot, ...], Meta(min_length=1, max_length=NODES_MAX)]
"""For each replica, the highest slot depended on, or -1 for none. All lower slots are included [EP 4.3]."""
Seq = Annotated[int, Meta(ge=0, le=2**60)]
"""The sort key within a strongly connected component. Only no-ops use 0."""
Ballot = Annotated[int, Meta(ge=0, le=2**60)]
Count = Annotated[int, Meta(ge=1)]

NONE, PREACCEPTED, ACCEPTED, COMMITTED, EXECUTED = range(5)
"""Instance statuses, in the order in which they are reached."""

FetchRanges = Annotated[
    tuple[tuple[ReplicaIndex, SlotNumber, SlotNumber], ...], Meta(max_length=EPAXOS_FETCH_RANGES_MAX)
]


class PreAccept(msgspec.Struct, array_like=True, tag=40, frozen=True, gc=False):
    """The command leader's proposal, with the dependencies that it knows of [EP Fig. 2, phase 1]."""

    sender: NodeId
    replica: ReplicaIndex
    slot: SlotNumber
    deps: Deps
    seq: Seq
    body: bytes
    """Encoded commands, exactly as they arrived."""
    count: Count = 1


class PreAcceptReply(msgspec.Struct, array_like=True, tag=41, frozen=True, gc=False):
    """A pre-accept vote, with attributes raised to cover the sender's known conflicts. It never changes."""

    sender: NodeId
    replica: ReplicaIndex
    slot: SlotNumber
    deps: Deps
    seq: Seq


class Accept(msgspec.Struct, array_like=True, tag=42, frozen=True, gc=False):
    """A request to accept a value in `ballot` [EP Fig. 2, phase 2; EP* Fig. 3]."""

    sender: NodeId
    replica: ReplicaIndex
    slot: SlotNumber
    ballot: Ballot
    deps: Deps
    seq: Seq
    body: bytes | None = None
    """The encoded commands, or None if the receiver has pre-accepted them."""
    count: Count = 1


class AcceptReply(msgspec.Struct, array_like=True, tag=43, frozen=True, gc=False):
    """A vote for the value proposed in `ballot`."""

    sender: NodeId
    replica: ReplicaIndex
    slot: SlotNumber
    ballot: Ballot


class Commit(msgspec.Struct, array_like=True, tag=44, frozen=True, gc=False):
    """The committed value of an instance, which is valid regardless of ballot [rule 70]."""

    sender: NodeId
    replica: ReplicaIndex
    slot: SlotNumber
    deps: Deps
    seq: Seq
    body: bytes | None = None
    """The encoded commands, or None if the receiver has pre-accepted them."""
    count: Count = 1


class Prepare(msgspec.Struct, array_like=True, tag=45, frozen=True, gc=False):
    """A request to join a recovery ballot and report the instance's state [EP* Fig. 3, Recover]."""

    sender: NodeId
    replica: ReplicaIndex
    slot: SlotNumber
    ballot: Ballot


class PrepareReply(msgspec.Struct, array_like=True, tag=46, frozen=True, gc=False):
    """A promise for `ballot`, with the sender's state for the instance [EP* Fig. 3, RecoverOK]."""

    sender: NodeId
    replica: ReplicaIndex
    slot: SlotNumber
    ballot: Ballot
    status: Annotated[int, Meta(ge=NONE, le=COMMITTED)]
    vbal: Ballot
    """The ballot in which `(body, deps, seq)` was accepted, as opposed to the highest ballot joined."""
    deps: Deps
    seq: Seq
    body: bytes
    """The encoded commands, which are empty if the status is `NONE`."""
    count: Annotated[int, Meta(ge=0)]
    init_deps: Deps
    """The dependencies originally proposed or since validated. Only meaningful if the status is `PREACCEPTED`."""
    init_seq: Seq


class Validate(msgspec.Struct, array_like=True, tag=47, frozen=True, gc=False):
    """A request for conflicts that could rule out a fast-path commit of this value [EP* Fig. 3]."""

    sender: NodeId
    replica: ReplicaIndex
    slot: SlotNumber
    ballot: Ballot
    deps: Deps
    seq: Seq
    body: bytes
    count: Count = 1


class Conflict(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """An instance that interferes with the one being validated, with no known dependency either way."""

    replica: ReplicaIndex
    slot: SlotNumber
    committed: bool


class ValidateReply(msgspec.Struct, array_like=True, tag=48, frozen=True, gc=False):
    """All conflicts that the sender knows of for the validated value."""

    sender: NodeId
    replica: ReplicaIndex
    slot: SlotNumber
    ballot: Ballot
    conflicts: tuple[Conflict, ...]


class Waiting(msgspec.Struct, array_like=True, tag=49, frozen=True, gc=False):
    """A notice that a recovery is blocked, and that `votes` replicas pre-accepted its value unchanged [EP* Fig. 3]."""

    sender: NodeId
    replica: ReplicaIndex
    slot: SlotNumber
    votes: Annotated[int, Meta(ge=0, le=NODES_MAX)]


class Preempted(msgspec.Struct, array_like=True, tag=50, frozen=True, gc=False):
    """A hint that `ballot` is lower than the one that the sender has `joined`. It never counts as a vote."""

    sender: NodeId
    replica: ReplicaIndex
    slot: SlotNumber
    ballot: Ballot
    joined: Ballot


class Heartbeat(msgspec.Struct, array_like=True, tag=51, frozen=True, gc=False):
    """A liveness probe that carries the sender's progress vectors."""

    sender: NodeId
    stamp: int
    """The sender's engine time (ms), echoed in the reply."""
    executed: Deps
    """The end of the sender's durably executed prefix in each log."""
    settled: Deps
    """The minimum dependencies of the sender's new instances. See `paxos_twisted.consensus.epaxos.conflicts`."""
    promised: Deps
    """The minimum dependencies that the sender pre-accepts unchanged."""
    highest: Deps
    """The highest slot that the sender has seen in each log."""
    lag_ms: int
    """With `is_eligible`, `write_ms`, `quorum_ms` and `is_loading`, this is the sender's `Health`."""
    is_congested: bool = False
    """Whether bulk data is queued on the sender's link to any voter, which may delay its instances."""
    is_eligible: bool = True
    write_ms: int = 0
    quorum_ms: int | None = None
    is_loading: bool = False


class HeartbeatReply(msgspec.Struct, array_like=True, tag=52, frozen=True, gc=False):
    """A heartbeat acknowledgment, which proves that the link works in both directions."""

    sender: NodeId
    stamp: int


class FetchCommits(msgspec.Struct, array_like=True, tag=53, frozen=True, gc=False):
    """A request for the commits in `ranges`. The reply is a series of Commits or a snapshot offer."""

    sender: NodeId
    ranges: FetchRanges
    """Tuples of `(replica, start, stop)`, where `stop` is exclusive."""
    executed: Deps
    """The sender's highest executed slot in each log, which any offered snapshot must cover."""


class Compacted(msgspec.Struct, array_like=True, tag=54, frozen=True, gc=False):
    """A notice that an instance is executed and compacted. It must never be reported as unseen [rule 77]."""

    sender: NodeId
    replica: ReplicaIndex
    slot: SlotNumber


Message = (
    PreAccept
    | PreAcceptReply
    | Accept
    | AcceptReply
    | Commit
    | Prepare
    | PrepareReply
    | Validate
    | ValidateReply
    | Waiting
    | Preempted
    | Heartbeat
    | HeartbeatReply
    | FetchCommits
    | Compacted
)

IMMEDIATE_TYPES = frozenset({
    # A proposal is not a vote, and its ballot was durable before the PreAccept or Prepare was sent.
    Accept,
    # A commit rests on a quorum of durable votes, or on the command leader's durable fast-path commit.
    Commit, FetchCommits,
    # An instance is compacted only after a snapshot that covers it is durable.
    Compacted,
    # The executed and promised vectors are already durable. Heartbeats must get through while a disk is stuck.
    Heartbeat, HeartbeatReply,
})  # fmt: skip
"""The messages that need not wait for the sender's earlier writes. All others do [rule 49]."""
