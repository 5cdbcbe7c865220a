"""A film: what happened in a cluster, message by message, as one page that plays it, forwards and backwards.

The page (its sources are in `webui/`) knows no engine: a film brings its own sentences. Times are milliseconds. Columns
stand instead of rows, and most numbers as differences: 10,000 messages need 100 KB when they are compressed.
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
"""Number of the first client, where clients and nodes are numbered together."""

LIVE_POLICY: Final = (
    "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; font-src data:; connect-src 'self'"
)
"""What a browser lets the live page do."""


class Message(msgspec.Struct):
    """One message to one node."""

    sent_ms: int
    src: int
    dst: int
    kind: str
    family: str
    text: str
    """What it says."""
    slot: int = -1
    count: int = 0
    rnd: int = -1
    cause: int = -1
    """Number of the message that led to it."""
    took_ms: int = -1
    """On its way; -1: it never came."""
    is_lost: bool = True


class Vote(msgspec.Struct):
    """A node has a vote on its disk."""

    time_ms: int
    node: int
    slot: int
    count: int
    rnd: int


class State(msgspec.Struct, array_like=True):
    """A node, from this moment on."""

    time_ms: int
    node: int
    role: str
    leader: int
    rnd: int
    adu: int
    applied: int


class Event(msgspec.Struct):
    """A sentence of the story. `kind`: "fault", "return", or anything."""

    t: int
    node: int
    kind: str
    text: str


class Call(msgspec.Struct):
    """A request of a client."""

    client: int
    seq: int
    what: str
    begun_ms: int
    ended_ms: int | None
    slot: int


class Asked(msgspec.Struct):
    """A call whose answer is part of a proof."""

    t: int
    to: int | None
    node: int
    what: str
    answer: str


class Film(msgspec.Struct):
    """Everything, in the order of time."""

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
    """From which moment on a node hears a peer, or does not."""
    claim: str = ""
    """Of programs that are judged: what became of it. Then nobody knows who leads, and there is no log."""
    proof: list[Asked] = []
    names: dict[int, str] = {}
    """What nodes, services and clients are called, where that is not their number. Clients begin with `CLIENT`."""

    def page(self) -> str:
        """The page with this film in it: one file that needs no other, and asks nobody."""
        return page_with(self.packed())

    def live_page(self, nodes: Mapping[NodeId, str], *, has_buttons: bool = False) -> str:
        """The page for a film that goes on. `nodes`: where to ask each of them for what is new."""
        return page_with({**self.packed(), "live": nodes, "buttons": has_buttons})

    def packed(self) -> dict[str, Any]:
        """As the page reads it."""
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
        """The page for what the nodes have told once: by node, how many microseconds its clock is ahead, and its
        `Reels`. Those that are `gone` have told it before they died."""
        return page_with({**self.packed(), "live": dict.fromkeys(self.nodes, ""), "told": told, "gone": list(gone)})


def role_of(engine: Engine, node: NodeId) -> str:
    """What a film calls it: leader, candidate or follower."""
    role = "leader" if engine.leader == node else str(getattr(engine, "role", ""))
    return role if role in ("leader", "candidate") else "follower"


def page_with(film: Any) -> str:
    """The page with this inside, for the script that runs there."""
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
