"""Basic types and sentinel values shared by all layers."""

from enum import StrEnum
from typing import Final, Literal, NewType, get_args

NodeId = NewType("NodeId", int)
"""ID of a replica, from 1 to `NODE_ID_MAX`."""

ClientId = NewType("ClientId", int)
"""Random, never reused ID of a client session. It also encodes the session's user ID."""

Slot = int
"""Zero-based position in the log [Paxos Made Simple, section 3]."""

Round = int
"""Totally ordered round number. Each round belongs to one proposer [Paxos Made Simple, section 2.2]."""

NO_ROUND: Round = -1
"""Sentinel that is lower than every valid round."""

NO_SLOT: Slot = -1
"""Sentinel that precedes every slot: the `adu` of an empty log."""

NO_NODE = NodeId(-1)
"""Sentinel for the absence of a node, such as an unknown leader."""

NO_CLIENT = ClientId(-1)
"""Sentinel for the client of an internal command."""

EngineName = Literal["multipaxos", "epaxos", "primary-backup"]

ENGINE_NAMES: Final[tuple[str, ...]] = get_args(EngineName)
"""The keys of `consensus.registry.ENGINES`, for programs that have no other need to import the engines."""

LOG_LEVELS: Final = ("debug", "info", "warn", "error", "critical")


class Label(StrEnum):
    """Base class of roles, modes and causes. Logs, traces and the `repr` of an event show only the value."""

    def __repr__(self) -> str:
        return repr(self.value)


class Role(Label):
    """A node's role, as `/status` reports it."""

    LEADER = "leader"
    CANDIDATE = "candidate"
    FOLLOWER = "follower"
    REPLICA = "replica"
    """A member of a cluster that has no leader."""
    STARTING = "starting"
    """The node is reading its data directory."""
    JOINING = "joining"
    """The node waits for its peers to accept it."""
    FENCED = "fenced"
    """The node is excluded from consensus until it is readmitted."""


class StateStatus(Label):
    """How far a node's state can be trusted. The first status that applies is the node's status."""

    DIVERGED = "diverged"
    """A majority of the members agree on another state."""
    UNVERIFIED = "unverified"
    """A snapshot is being loaded, or the replay after a restart has not been compared with the stored checksum."""
    LOST = "lost"
    """The snapshot was unreadable, and nothing has replaced its contents."""
    UNREPLAYED = "unreplayed"
    """The node does not participate, so it has not applied the commands in its log."""
    EMPTY = "empty"
    """The node does not participate, and has no data."""
    DETACHED = "detached"
    """The node does not participate, but has applied everything in its data directory, as after its removal."""
    DISPUTED = "disputed"
    """The state differs from that of a connected peer, and no majority agrees with either."""
    INCOMPLETE = "incomplete"
    """The state is correct, but may lack decided commands that the data directory holds or held."""
    VERIFIED = "verified"
    """Nothing is known to be wrong or missing. The state may still lag behind the cluster."""


class ReconnectCause(Label):
    """The reason a client switches to another node."""

    REDIRECT = "redirect"
    TIMEOUT_DIAL = "timeout_dial"
    TIMEOUT_READ = "timeout_read"
    TIMEOUT_WRITE = "timeout_write"
    CLOSED = "closed"
    ERROR = "error"
    NO_LEADER = "no_leader"


class DiscoveryAction(Label):
    """A step in a client's search for the leader."""

    DIAL = "dial"
    WELCOME = "welcome"
    """The handshake is complete."""
    USE = "use"
    """An open connection is reused."""
    LEFT = "left"
    PAUSE = "pause"
    """The client backs off."""
    RESUME = "resume"
