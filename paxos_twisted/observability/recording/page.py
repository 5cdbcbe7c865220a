"""Message-level recordings of a cluster, rendered as self-contained HTML pages that replay them.

The player (see `webui/`) is engine-agnostic, so a recording includes its own message descriptions. Times are in
milliseconds. Data is stored in columns, with delta-encoded timestamps: 10,000 messages compress to about 100 KB.
"""

from collections.abc import Iterable, Mapping, Sequence
from importlib import resources
from typing import Any, Final

import msgspec

from paxos_twisted.common.types import NO_NODE, Label, NodeId, Role
from paxos_twisted.consensus.engine import Engine
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.observability.recording.instance_recorder import InstanceChange
from paxos_twisted.observability.recording.protocol_state import ProtocolState

COLUMNS: Final = ("sent", "latency", "src", "dst", "kind", "slot", "count", "rnd", "a", "cause", "lost")

UNLISTED_EVENTS: Final = ("link_up", "link_lost", "joined")
"""The node events that are left out of the event list, because the diagrams already show them."""

LIVE_UI_CSP: Final = (
    "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; font-src data:; connect-src 'self'"
)
"""The Content-Security-Policy of the live web UI."""


class RecordedMessage(msgspec.Struct):
    """A message from one sender to one receiver."""

    sent_ms: int
    src: int
    dst: int
    kind: str
    family: str
    text: str
    """The human-readable description."""
    slot: int = -1
    count: int = 0
    rnd: int = -1
    cause: int = -1
    """Index of the message that caused this one, or -1."""
    latency_ms: int = -1
    """Time in transit, or -1 if the message never arrived."""
    is_lost: bool = True


class RecordedVote(msgspec.Struct):
    """A durable vote by one node for a run of slots."""

    time_ms: int
    node: int
    slot: int
    count: int
    rnd: int


class ProcessState(Label):
    """What a recording shows for a node that has no role, or whose role is unknown."""

    UP = "up"
    DOWN = "down"
    PAUSED = "paused"
    DIVERGED = "diverged"
    """The node was on the losing side of a split brain, and no longer replicates."""


class RecordedState(msgspec.Struct, array_like=True):
    """A node's role and progress from `time_ms` until its next state."""

    time_ms: int
    node: int
    role: Role | ProcessState
    leader: int
    rnd: int
    adu: int
    applied: int


class RecordedTimer(msgspec.Struct, array_like=True):
    """The next timer of a node's failure detector to expire. It keeps running until the node's next entry."""

    time_ms: int
    node: int
    peer: int = NO_NODE
    """The peer that has been silent for longest without being suspected, or `NO_NODE` if no timer is running."""
    silence_ms: int = 0
    timeout_ms: int = 0


class EventStatus(Label):
    """What the event of a real node says about the node that it concerns."""

    DOWN = "down"
    """It refused a connection."""
    CONNECTED = "connected"
    SUSPECTED = "suspected"
    """It stopped answering heartbeats. The fault may be at either end of the link."""
    REACHABLE = "reachable"
    """It answers heartbeats again."""
    STARTED = "started"
    RESUMED = "resumed"
    """It had been paused or stalled for `duration_ms`."""


class RecordedEvent(msgspec.Struct, omit_defaults=True):
    """An entry in the event list. The player highlights the kinds "fault" and "recovery"."""

    t: int
    node: int
    kind: str
    text: str
    """The sentence to list, or "" if the event only changes a status."""
    status: str = ""
    """An `EventStatus`, or "". Only real nodes set it."""
    id: int = 0
    """The monotonic time of a real node's event. Unlike `t`, it is the same in every response."""
    duration_ms: int = 0


class RecordedCall(msgspec.Struct):
    """A client request. `ended_ms` is None if it received no reply."""

    client: int
    seq: int
    description: str
    started_ms: int
    ended_ms: int | None
    slot: int


class Recording(msgspec.Struct):
    """The messages, votes, states, events and requests of a cluster, each in chronological order."""

    title: str
    engine: str
    application: str
    nodes: Sequence[int]
    clients: int
    start_ms: int = 0
    end_ms: int = 0
    messages: list[RecordedMessage] = []
    votes: list[RecordedVote] = []
    states: list[RecordedState] = []
    timers: list[RecordedTimer] = []
    """Only simulations record these."""
    events: list[RecordedEvent] = []
    calls: list[RecordedCall] = []
    links: list[tuple[int, int, int, bool]] = []
    """Link changes, as (time, node, peer, whether the node receives from the peer)."""
    members: list[tuple[int, int, tuple[int, ...]]] = []
    """Changes of the members that a node knows, as (time, node, members). Until the first, these are all nodes."""
    faults: list[tuple[int, int, str]] = []
    """The faults that a user injected, as (time, node, action), where "" heals."""
    instances: list[InstanceChange] = []
    """Changes to EPaxos instances."""
    protocol: list[tuple[int, int, ProtocolState]] = []
    """Changes of protocol variables, as (time, node, state)."""
    values: list[str] = []
    """Descriptions of the commands that `protocol` refers to."""

    def render_html(self) -> str:
        """Render a self-contained HTML page that replays this recording offline."""
        return render_player(self.pack())

    def render_live_html(
        self, nodes: Mapping[NodeId, str], grafana_url: str | None, *, has_buttons: bool = False
    ) -> str:
        """Render a player that polls each node for updates at its URL in `nodes`."""
        return render_player({**self.pack(), "live": nodes, "grafana": grafana_url, "buttons": has_buttons})

    def pack(self) -> dict[str, Any]:
        """Convert the recording to the columnar format that the player reads."""
        texts: dict[str, int] = {}
        kinds: dict[str, int] = {}
        families: list[tuple[str, str, str]] = []
        rows = []
        sent_ms = 0
        for index, message in enumerate(self.messages):
            if message.kind not in kinds:
                kinds[message.kind] = len(kinds)
                families.append((message.kind, message.family, "{a}"))
            rows.append(
                (
                    message.sent_ms - sent_ms,
                    message.latency_ms,
                    message.src,
                    message.dst,
                    kinds[message.kind],
                    message.slot,
                    message.count,
                    message.rnd,
                    texts.setdefault(message.text, len(texts)),
                    index - message.cause if message.cause >= 0 else 0,
                    int(message.is_lost),
                )
            )
            sent_ms = message.sent_ms
        roles = list(dict.fromkeys(state.role for state in self.states))
        return {
            "title": self.title,
            "engine": self.engine,
            "application": self.application,
            "nodes": self.nodes,
            "clients": self.clients,
            "quorum": len(self.nodes) // 2 + 1,
            "leaderless": self.engine in ENGINES and not ENGINES[self.engine].is_totally_ordered,
            "start": self.start_ms,
            "end": self.end_ms,
            "kinds": families,
            "texts": list(texts),
            "roles": roles,
            "messages": dict(zip(COLUMNS, _transpose(rows, len(COLUMNS)), strict=True)),
            "votes": [
                _delta_encode(vote.time_ms for vote in self.votes),
                *_transpose([(vote.node, vote.slot, vote.count, vote.rnd) for vote in self.votes], 4),
            ],
            "states": [msgspec.structs.replace(state, role=roles.index(state.role)) for state in self.states],
            "timers": self.timers,
            "instances": self.instances,
            "protocol": self.protocol,
            "values": self.values,
            "events": self.events,
            "links": self.links,
            "members": self.members,
            "faults": self.faults,
            "calls": [
                {
                    "client": call.client, "seq": call.seq, "description": call.description, "t": call.started_ms,
                    "to": call.ended_ms, "slot": call.slot,
                }
                for call in self.calls
            ],
        }  # fmt: skip

    def render_captured_html(self, updates: Mapping[NodeId, Any]) -> str:
        """Render a player for real nodes, given each one's clock offset in microseconds and its `RecordingUpdate`."""
        return render_player({**self.pack(), "live": dict.fromkeys(self.nodes, ""), "updates": updates})


def get_role(engine: Engine, node: NodeId) -> Role | ProcessState:
    """Return the node's role as shown in recordings: leader, candidate, follower or diverged."""
    role = Role.LEADER if engine.leader == node else getattr(engine, "role", Role.FOLLOWER)
    if role == ProcessState.DIVERGED:
        return ProcessState.DIVERGED
    return Role(role) if role in (Role.LEADER, Role.CANDIDATE) else Role.FOLLOWER


def render_player(data: Any) -> str:
    """Render the player with `data` embedded as JSON."""
    template = resources.files(__package__).joinpath("player.html").read_text(encoding="utf-8")
    # Both "</script" and "<!--" change where an HTML parser ends the element.
    return template.replace("{}", msgspec.json.encode(data).decode().replace("<", "\\u003c"), 1)


def _transpose(rows: Sequence[Sequence[int]], width: int) -> list[list[int]]:
    return [list(column) for column in zip(*rows, strict=True)] or [[] for _ in range(width)]


def _delta_encode(times: Iterable[int]) -> list[int]:
    deltas = []
    previous = 0
    for time in times:
        deltas.append(time - previous)
        previous = time
    return deltas
