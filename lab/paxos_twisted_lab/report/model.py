"""What a report says."""

import statistics
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, fields
from typing import Any

import msgspec

from paxos_twisted.admin.consistency_check import LEADERLESS, Check, Verdict, worst_of
from paxos_twisted.checker.failover import breakdown
from paxos_twisted.checker.failover.breakdown import Anatomy
from paxos_twisted_lab.faults import Blow

OK, VIOLATION, UNKNOWN, MISSED, SKIPPED = Verdict
WORDS = {
    OK: "Nothing was lost, nothing was done twice, all replicas are equal.",
    VIOLATION: "A property was VIOLATED.",
    UNKNOWN: "Not everything could be judged.",
    MISSED: "Nothing was lost or done twice, but clients waited longer than promised.",
}

COLOURS = {
    breakdown.BEFORE: "#d7dce2",
    breakdown.DOWN: "#6b7280",
    breakdown.DETECT: "#c8553d",
    breakdown.ELECT: "#e9a23b",
    breakdown.PHASE1: "#7fa650",
    breakdown.FILL: "#2f8f83",
    breakdown.CLIENT_TIMEOUT: "#8e5ea2",
    breakdown.RECONNECT: "#5c8fd6",
    breakdown.FIRST_COMMIT: "#2b5c8a",
}
"""Of the phases, everywhere in the report; told apart also without red and green, and in print."""

DOWN, FROZEN = -2, -3
"""Instead of a leader in a lane: the node's process is not there, or does not move."""


@dataclass
class Strike:
    """One fault, and what clients felt of it."""

    name: str
    """In the words of the catalogue."""
    at: str
    """When it came, as node logs write it."""
    blow: Blow
    led: tuple[int, int]
    """Who led before, and in which round."""
    is_served: bool = False
    """Clients were served again before it was mended."""
    gap_ms: float = 0.0
    """The longest time that a client waited for an answer because of it."""
    repair_gap_ms: float = 0.0
    """The same while it was mended; 0 when clients were not served before that anyway."""
    leader_changed: bool = False


@dataclass
class Answer:
    """One answer of one client."""

    at_s: float
    """When it came, on the scenario's clock."""
    rtt_ms: float
    client: str


@dataclass
class Mark:
    """A moment that plots show."""

    at_s: float
    text: str


@dataclass
class Span:
    """A piece of a node's lane."""

    start_s: float
    stop_s: float
    leader: int
    """Whom the node followed; -1: nobody; DOWN, FROZEN."""


@dataclass
class Evidence:
    """What plots are made from. Second 0 is the first fault, or the beginning of the load."""

    answers: list[Answer] = field(default_factory=list)
    marks: list[Mark] = field(default_factory=list)
    lanes: dict[str, list[Span]] = field(default_factory=dict)
    begins_s: list[float] = field(default_factory=list)
    """When the wait of each of the scenario's anatomies began."""


@dataclass
class Scenario:
    """What one scenario has shown."""

    name: str
    title: str
    verdict: Verdict = OK
    checks: list[Check] = field(default_factory=list)
    clients: list[dict[str, Any]] = field(default_factory=list)
    """The lab's table, a row for each client."""
    gap_ms: float | None = None
    timeout_share: float | None = None
    leader_changes: int | None = None
    anatomies: list[Anatomy] = field(default_factory=list)
    """Of the client that waited longest, for each fault."""
    anatomies_of_clients: list[list[Anatomy]] = field(default_factory=list)
    """Of all clients, for each fault."""
    why_no_anatomy: str = ""
    events: list[dict[str, Any]] = field(default_factory=list)
    """What a story wants to be known of its course."""
    compared: str = ""
    """Clients at once beside a client alone, when the run has both."""
    raw: dict[str, str] = field(default_factory=dict)
    """Files beside the report, by what they are."""
    about: dict[str, Any] = field(default_factory=dict)
    strikes: list[Strike] = field(default_factory=list)
    """What was done to the nodes, one after the other."""
    counts: dict[str, int] = field(default_factory=dict)
    """How many requests were answered, refused …"""
    reconnects: dict[str, int] = field(default_factory=dict)
    """Why clients left a node, and how often."""
    film: str = ""
    """A page that plays what happened around the longest wait, or before a property was violated; "": there is none."""
    seconds: float | None = None
    evidence: Evidence = field(default_factory=Evidence)

    @property
    def film_name(self) -> str:
        """The file of its film, beside the report; "": there is none."""
        return f"{self.name.replace(' ', '-')}-film.html" if self.film else ""

    @property
    def median_ms(self) -> float:
        """Of the waits that faults have caused."""
        return statistics.median_low(strike.gap_ms for strike in self.strikes) if self.strikes else 0.0

    @property
    def worst_ms(self) -> float:
        """The longest of them."""
        return max((strike.gap_ms for strike in self.strikes), default=0.0)


@dataclass
class Run:
    """Everything that belongs into one report."""

    name: str
    title: str
    scenarios: list[Scenario]
    facts: dict[str, str] = field(default_factory=dict)
    """Versions, machines, settings."""
    settings: str = ""
    """The cluster's configuration."""

    @property
    def verdict(self) -> Verdict:
        """Of all scenarios together."""
        return worst_of(one.verdict for one in self.scenarios) if self.scenarios else UNKNOWN

    @property
    def is_leaderless(self) -> bool:
        """Whether the engine has no leader that could change."""
        return self.facts.get("engine") in LEADERLESS

    def as_json(self) -> dict[str, Any]:
        """Without the points of plots: they stand in the histories."""
        scenarios = []
        for one in self.scenarios:
            hidden = ("checks", "strikes", "evidence", "anatomies", "anatomies_of_clients", "film")
            told = {item.name: getattr(one, item.name) for item in fields(one) if item.name not in hidden}
            told["film"] = one.film_name
            told["checks"] = msgspec.to_builtins(one.checks)
            told["strikes"] = msgspec.to_builtins(one.strikes)
            told["anatomies"] = [anatomy_json(anatomy) for anatomy in one.anatomies]
            told["leader_timeline"] = {
                node: [asdict(span) for span in spans] for node, spans in one.evidence.lanes.items()
            }
            scenarios.append(told)
        facts: Mapping[str, Any] = {"run": self.name, "verdict": self.verdict, "facts": self.facts}
        return {**facts, "settings": self.settings, "scenarios": scenarios}


def anatomy_json(anatomy: Anatomy) -> dict[str, Any]:
    """An anatomy with its sums."""
    return {
        **asdict(anatomy),
        "phases_ms": {phase: round(ms, 3) for phase, ms in anatomy.phases_ms.items()},
        "timers_ms": {timer: round(ms, 3) for timer, ms in anatomy.timers_ms.items()},
        "timer_share": round(anatomy.timer_share, 4),
        "remainder_ms": round(anatomy.remainder_ms, 3),
        "is_explained": anatomy.is_explained,
    }
