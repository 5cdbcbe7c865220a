"""Message-level recordings of a cluster, rendered as self-contained HTML pages that replay them.

The player (see `webui/`) is engine-agnostic, so a recording includes its own message descriptions. Times are in
milliseconds. Data is stored in columns, with delta-encoded timestamps: 10,000 messages compress to about 100 KB.
"""

from collections.abc import Iterable, Mapping, Sequence
from importlib import resources
from typing import Any, Final

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import Engine
from paxos_twisted.consensus.registry import ENGINES

COLUMNS: Final = ("sent", "took", "src", "dst", "kind", "slot", "count", "rnd", "a", "cause", "lost")

CLIENT: Final = 100
"""The ID of the first client in the ID space that clients share with nodes."""

LIVE_POLICY: Final = (
    "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; font-src data:; connect-src 'self'"
)
"""The Content-Security-Policy of the live web UI."""


class Message(msgspec.Struct):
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
    took_ms: int = -1
    """Time in transit, or -1 if the message never arrived."""
    is_lost: bool = True


class Vote(msgspec.Struct):
    """A durable vote by one node for a run of slots."""

    time_ms: int
    node: int
    slot: int
    count: int
    rnd: int


class State(msgspec.Struct, array_like=True):
    """A node's role and progress from `time_ms` until its next state."""

    time_ms: int
    node: int
    role: str
    leader: int
    rnd: int
    adu: int
    applied: int


class Event(msgspec.Struct):
    """An entry in the event list. The player highlights the kinds "fault" and "return" (recovery from a fault)."""

    t: int
    node: int
    kind: str
    text: str


class Call(msgspec.Struct):
    """A client request. `ended_ms` is None if it received no reply."""

    client: int
    seq: int
    what: str
    begun_ms: int
    ended_ms: int | None
    slot: int


class Asked(msgspec.Struct):
    """A client request and its reply, shown as evidence for a checker's verdict."""

    t: int
    to: int | None
    node: int
    what: str
    answer: str


class Film(msgspec.Struct):
    """The messages, votes, states, events and requests of a cluster, each in chronological order."""

    title: str
    engine: str
    application: str
    nodes: Sequence[int]
    clients: int
    start_ms: int = 0
    end_ms: int = 0
    messages: list[Message] = []
    votes: list[Vote] = []
    states: list[State] = []
    events: list[Event] = []
    calls: list[Call] = []
    links: list[tuple[int, int, int, bool]] = []
    """Link changes, as (time, node, peer, whether the node receives from the peer)."""
    claim: str = ""
    """The checker's verdict on an external program. Such recordings contain no roles and no log."""
    proof: list[Asked] = []
    names: dict[int, str] = {}
    """Display names of nodes, services and clients, by ID. Client IDs start at `FIRST_CLIENT_ID`."""

    def page(self) -> str:
        """Render a self-contained HTML page that replays this recording offline."""
        return page_with(self.packed())

    def live_page(self, nodes: Mapping[NodeId, str], *, has_buttons: bool = False) -> str:
        """Render a player that polls each node for updates at its URL in `nodes`."""
        return page_with({**self.packed(), "live": nodes, "buttons": has_buttons})

    def packed(self) -> dict[str, Any]:
        """Convert the recording to the columnar format that the player reads."""
        texts: dict[str, int] = {}
        kinds: dict[str, int] = {}
        families: list[tuple[str, str, str]] = []
        rows = []
        sent_ms = 0
        for number, message in enumerate(self.messages):
            if message.kind not in kinds:
                kinds[message.kind] = len(kinds)
                families.append((message.kind, message.family, "{a}"))
            rows.append(
                (
                    message.sent_ms - sent_ms,
                    message.took_ms,
                    message.src,
                    message.dst,
                    kinds[message.kind],
                    message.slot,
                    message.count,
                    message.rnd,
                    texts.setdefault(message.text, len(texts)),
                    number - message.cause if message.cause >= 0 else 0,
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
            "leaderless": self.engine in ENGINES and not ENGINES[self.engine].is_ordered,
            "start": self.start_ms,
            "end": self.end_ms,
            "kinds": families,
            "texts": list(texts),
            "roles": roles,
            "messages": dict(zip(COLUMNS, _columns(rows, len(COLUMNS)), strict=True)),
            "votes": [
                _differences(vote.time_ms for vote in self.votes),
                *_columns([(vote.node, vote.slot, vote.count, vote.rnd) for vote in self.votes], 4),
            ],
            "states": [msgspec.structs.replace(state, role=roles.index(state.role)) for state in self.states],
            "events": self.events,
            "links": self.links,
            **({"claim": self.claim, "proof": self.proof, "names": self.names} if self.claim else {}),
            "calls": [
                {
                    "client": call.client, "seq": call.seq, "what": call.what, "t": call.begun_ms,
                    "to": call.ended_ms, "slot": call.slot,
                }
                for call in self.calls
            ],
        }  # fmt: skip

    def recorded_page(self, told: Mapping[NodeId, Any], gone: Iterable[NodeId] = ()) -> str:
        """Render a player for flight recorder data collected from real nodes.

        Args:
            updates: For each node, its clock offset in microseconds and its `RecordingUpdate`.
            down_nodes: Nodes that went down after their data was collected.
        """
        return page_with({**self.packed(), "live": dict.fromkeys(self.nodes, ""), "told": told, "gone": list(gone)})


def role_of(engine: Engine, node: NodeId) -> str:
    """Return the node's role as shown in recordings: leader, candidate or follower."""
    role = "leader" if engine.leader == node else str(getattr(engine, "role", ""))
    return role if role in ("leader", "candidate") else "follower"


def page_with(film: Any) -> str:
    """Render the player with `data` embedded as JSON."""
    template = resources.files(__package__).joinpath("player.html").read_text(encoding="utf-8")
    return template.replace("{}", msgspec.json.encode(film).decode().replace("</", "<\\/"), 1)


def _columns(rows: Sequence[Sequence[int]], width: int) -> list[list[int]]:
    return [list(column) for column in zip(*rows, strict=True)] or [[] for _ in range(width)]


def _differences(times: Iterable[int]) -> list[int]:
    steps, before = [], 0
    for time in times:
        steps.append(time - before)
        before = time
    return steps
