"""The data model of experiment reports."""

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
"""Phase colors, chosen to be distinguishable in print and with red-green color blindness."""

DOWN, FROZEN = -2, -3
"""Instead of a leader in a lane: the node's process is not there, or does not move."""


@dataclass
class Strike:
    """An injected fault and its effect on clients."""

    name: str
    """The fault's name in the catalog."""
    at: str
    """UTC time of the injection, formatted as in node logs."""
    blow: Blow
    led: tuple[int, int]
    """The leader and its round before the fault."""
    is_served: bool = False
    """Whether clients were confirmed to be served before the fault was healed."""
    gap_ms: float = 0.0
    """The longest client outage that the fault caused."""
    repair_gap_ms: float = 0.0
    """The longest client outage during healing, or 0 if `is_served` is False."""
    leader_changed: bool = False


@dataclass
class Answer:
    """The arrival time and latency of one reply."""

    at_s: float
    """Arrival time relative to the origin of the plot."""
    rtt_ms: float
    client: str


@dataclass
class Mark:
    """A labeled instant in a plot."""

    at_s: float
    text: str


@dataclass
class Span:
    """An interval during which a node's view of the leader did not change."""

    start_s: float
    stop_s: float
    leader: int
    """The leader's ID, -1 if the node knew of no leader, or `DOWN` or `PAUSED`."""


@dataclass
class Evidence:
    """Input for the plots. Time 0 is the first fault or, without faults, the start of the load."""

    answers: list[Answer] = field(default_factory=list)
    marks: list[Mark] = field(default_factory=list)
    lanes: dict[str, list[Span]] = field(default_factory=dict)
    begins_s: list[float] = field(default_factory=list)
    """Start time of the outage for each of the scenario's breakdowns."""


@dataclass
class Scenario:
    """The results of one scenario."""

    name: str
    title: str
    verdict: Verdict = OK
    checks: list[Check] = field(default_factory=list)
    clients: list[dict[str, Any]] = field(default_factory=list)
    """Latency statistics: one row per client, followed by the total."""
    gap_ms: float | None = None
    timeout_share: float | None = None
    leader_changes: int | None = None
    anatomies: list[Anatomy] = field(default_factory=list)
    """The breakdown of the longest client outage for each failover."""
    anatomies_of_clients: list[list[Anatomy]] = field(default_factory=list)
    """The breakdowns of all affected clients for each failover."""
    why_no_anatomy: str = ""
    events: list[dict[str, Any]] = field(default_factory=list)
    """Custom events that the experiment script recorded."""
    compared: str = ""
    """A latency comparison with the single-client scenario, or "" if there is none."""
    raw: dict[str, str] = field(default_factory=dict)
    """Paths of related files, by description."""
    about: dict[str, Any] = field(default_factory=dict)
    strikes: list[Strike] = field(default_factory=list)
    """The injected faults, in order."""
    counts: dict[str, int] = field(default_factory=dict)
    """Counts of requests by outcome, and of checked operations and windows."""
    reconnects: dict[str, int] = field(default_factory=dict)
    """Number of client reconnections by cause."""
    film: str = ""
    """An HTML recording of the longest outage or of the events before a violation, or "" if there is none."""
    seconds: float | None = None
    evidence: Evidence = field(default_factory=Evidence)

    @property
    def film_name(self) -> str:
        """The file name of the recording in the report directory, or "" if there is none."""
        return f"{self.name.replace(' ', '-')}-film.html" if self.film else ""

    @property
    def median_ms(self) -> float:
        """The median outage across all faults."""
        return statistics.median_low(strike.gap_ms for strike in self.strikes) if self.strikes else 0.0

    @property
    def worst_ms(self) -> float:
        """The longest outage across all faults."""
        return max((strike.gap_ms for strike in self.strikes), default=0.0)


@dataclass
class Run:
    """The results of one or more scenarios, and the environment in which they ran."""

    name: str
    title: str
    scenarios: list[Scenario]
    facts: dict[str, str] = field(default_factory=dict)
    """Version and host information."""
    settings: str = ""
    """The contents of the cluster's configuration file."""

    @property
    def verdict(self) -> Verdict:
        """The worst verdict of any scenario, or `UNKNOWN` if there are none."""
        return worst_of(one.verdict for one in self.scenarios) if self.scenarios else UNKNOWN

    @property
    def is_leaderless(self) -> bool:
        """Whether the cluster ran a leaderless engine."""
        return self.facts.get("engine") in LEADERLESS

    def as_json(self) -> dict[str, Any]:
        """Return the report as a JSON-serializable dict, without per-request data."""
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
    """Return a breakdown and its derived totals as a JSON-serializable dict."""
    return {
        **asdict(anatomy),
        "phases_ms": {phase: round(ms, 3) for phase, ms in anatomy.phases_ms.items()},
        "timers_ms": {timer: round(ms, 3) for timer, ms in anatomy.timers_ms.items()},
        "timer_share": round(anatomy.timer_share, 4),
        "remainder_ms": round(anatomy.remainder_ms, 3),
        "is_explained": anatomy.is_explained,
    }
