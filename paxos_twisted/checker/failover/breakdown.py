"""Attribution of a client outage to the phases of the failover that caused it.

Each instant is attributed to the step on the critical path. Until the new leader is ready, that step is in the cluster:
failure detection, election, phase 1, and deciding the recovered slots (gap filling). After that it is in the client,
which waits for one of its timers or reconnects and follows redirects. The remainder is the first commit.

The phases are contiguous and sum to the length of the outage. Client activity while the cluster has no leader is not on
the critical path and is not counted.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import pairwise

from paxos_twisted.checker.failover.model import NOBODY, Event, Facts, Step, Wait

BEFORE = "before"
DOWN = "down"
DETECT = "detect"
ELECT = "elect"
PHASE1 = "phase1"
FILL = "fill"
CLIENT_TIMEOUT = "client_timeout"
RECONNECT = "reconnect"
FIRST_COMMIT = "first_commit"

PHASES = (DETECT, ELECT, PHASE1, FILL, CLIENT_TIMEOUT, RECONNECT, FIRST_COMMIT)
"""The failover phases in order. `BEFORE_FAULT` and `DOWN` segments can precede them."""

NAMES = {
    BEFORE: "before the fault",
    DOWN: "nodes were down",
    DETECT: "detection",
    ELECT: "election",
    PHASE1: "phase 1",
    FILL: "gap filling",
    CLIENT_TIMEOUT: "client timeout",
    RECONNECT: "redirect, reconnect",
    FIRST_COMMIT: "first commit",
}

SUM_SPARE_MS = 5.0
SUM_SPARE_SHARE = 0.02
"""Relative tolerance for unattributed time. The larger of the absolute and relative tolerances applies."""

TURN_NS = 2_000_000
"""Delay before a campaign above which the time is attributed to the election backoff timer."""

DETECTOR = "failure detector's delay"

MS = 1_000_000


class NoFailover(Exception):
    """No failover occurred during the outage, or there is no record of one."""


@dataclass(frozen=True)
class Part:
    """A contiguous interval of an outage, attributed to one phase."""

    phase: str
    start_ms: float
    """Offset from the start of the outage."""
    stop_ms: float
    text: str
    timer: str = ""
    """Name of the timer that was being waited for, or "" if there was none."""

    @property
    def ms(self) -> float:
        """The length of the segment."""
        return self.stop_ms - self.start_ms


@dataclass(frozen=True)
class Anatomy:
    """A client outage, split into segments by failover phase."""

    client: str
    gap_ms: float
    fault_ms: float | None
    """Time of the fault relative to the start of the outage, or None if unknown."""
    old_leader: int | None
    new_leader: int
    rnd: int | None
    attempts: int
    """Number of campaigns across all nodes."""
    parts: list[Part]
    uncertainty_ms: float
    """Maximum error of segment boundaries that were measured on different hosts."""
    notes: list[str] = field(default_factory=list)

    @property
    def phases_ms(self) -> dict[str, float]:
        """The total duration of each of `PHASES`, or 0 for a phase that did not occur."""
        return {phase: self._sum(phase) for phase in PHASES}

    @property
    def timers_ms(self) -> dict[str, float]:
        """The time spent waiting for each timer."""
        found: dict[str, float] = {}
        for part in self.parts:
            if part.timer:
                found[part.timer] = found.get(part.timer, 0.0) + part.ms
        return found

    @property
    def timer_share(self) -> float:
        """The fraction of the outage spent waiting for timers."""
        return sum(self.timers_ms.values()) / self.gap_ms if self.gap_ms else 0.0

    @property
    def remainder_ms(self) -> float:
        """The time attributed to neither a failover phase nor node downtime."""
        return self.gap_ms - sum(self.phases_ms.values()) - self._sum(DOWN)

    @property
    def is_explained(self) -> bool:
        """Whether the unattributed time is within tolerance."""
        return abs(self.remainder_ms) <= max(SUM_SPARE_MS, SUM_SPARE_SHARE * self.gap_ms)

    def _sum(self, phase: str) -> float:
        return sum(part.ms for part in self.parts if part.phase == phase)


@dataclass(frozen=True)
class _Election:
    """Timestamps of the election that ended an outage."""

    winner: int
    rnd: int | None
    lost_ns: int
    lost_at: int
    """The first node to detect the loss of the old leader."""
    noticed_ns: int
    """Time at which the winner detected the loss of the old leader."""
    campaign_ns: int
    phase1_ns: int
    promised_ns: int
    filled_ns: int
    attempts: int
    started_ns: int | None
    """Time at which the winner's process started, or None if it was running before the fault."""


def split(facts: Facts) -> Anatomy:
    """Split a client outage into failover phases.

    Raises:
        NoFailoverError: The outage ended before the fault, or no leader change was recorded during it.
    """
    wait = facts.wait
    fault_ns = _fault_ns(facts)
    if fault_ns is not None and fault_ns >= wait.end_ns:
        raise NoFailover("the wait was over before the fault came")
    begun_ns = wait.start_ns if fault_ns is None else max(fault_ns, wait.start_ns)
    if facts.events and not any(event.event == "leader" for event in facts.events):
        return _without_leader(facts, fault_ns)
    old = _old_leader(facts, begun_ns)
    election = _election(facts, begun_ns, old)
    cuts = _Cuts(wait.start_ns, wait.end_ns)
    if fault_ns is not None:
        cuts.until(fault_ns, BEFORE, "an ordinary request is under way")
    if election.started_ns is not None:
        cuts.until(election.started_ns, DOWN, f"node {election.winner} is not running")
    timer = _detection(facts, cuts, begun_ns, election, old)
    cuts.until(election.noticed_ns, ELECT, f"node {election.winner}, which will win, has not noticed yet", timer)
    waits_for_turn = election.campaign_ns - max(election.noticed_ns, election.lost_ns) > TURN_NS
    cuts.until(
        election.campaign_ns,
        ELECT,
        f"node {election.winner} waits for its turn to ask for votes",
        "turn to campaign" if waits_for_turn else "",
    )
    cuts.until(election.phase1_ns, ELECT, f"node {election.winner} asks who would follow it")
    cuts.until(election.promised_ns, PHASE1, f"a majority promises round {election.rnd}")
    cuts.until(election.filled_ns, FILL, "what phase 1 found is decided again")
    for stop_ns, phase, text, timer in client_phases(wait, facts.addresses):
        cuts.until(min(stop_ns, wait.sent_ns), phase, text, timer)
    cuts.until(wait.sent_ns, RECONNECT, "the client turns to the new leader")
    cuts.until(wait.end_ns, FIRST_COMMIT, f"node {election.winner} decides the request and answers")
    return Anatomy(
        client=wait.client,
        gap_ms=wait.length_ns / MS,
        fault_ms=None if fault_ns is None else (fault_ns - wait.start_ns) / MS,
        old_leader=old,
        new_leader=election.winner,
        rnd=election.rnd,
        attempts=election.attempts,
        parts=cuts.parts,
        uncertainty_ms=facts.uncertainty_ns / MS,
        notes=_notes(facts, fault_ns),
    )


def _without_leader(facts: Facts, fault_ns: int | None) -> Anatomy:
    """Split an outage in a leaderless cluster.

    There is no election. The client switches to another replica, which must recover the failed replica's conflicting
    instances before it can reply.
    """
    wait = facts.wait
    cuts = _Cuts(wait.start_ns, wait.end_ns)
    if fault_ns is not None:
        cuts.until(fault_ns, BEFORE, "an ordinary request is under way")
    address = next((step.address for step in reversed(wait.steps) if step.what in ("welcome", "use")), "")
    serves = facts.addresses.get(address, NOBODY)
    # If the serving replica started during the outage, no other replica was available before that.
    for event in facts.events:
        if event.event == "started" and event.node == serves and wait.start_ns < event.time_ns < wait.sent_ns:
            cuts.until(event.time_ns, DOWN, f"node {serves} is not running")
    for stop_ns, phase, text, timer in client_phases(wait, facts.addresses):
        cuts.until(min(stop_ns, wait.sent_ns), phase, text, timer)
    # The client stayed on a healthy replica, but its command interfered with those of the failed one.
    if not wait.steps:
        text = "what the request depends on is decided, or recovered from a lost replica, and then it is executed"
        cuts.until(wait.end_ns, FILL, text)
    cuts.until(wait.sent_ns, RECONNECT, "the client turns to another replica")
    text = f"{_name(facts.addresses, address)} recovers what the request conflicts with, decides it and answers"
    cuts.until(wait.end_ns, FIRST_COMMIT, text)
    return Anatomy(
        client=wait.client,
        gap_ms=wait.length_ns / MS,
        fault_ms=None if fault_ns is None else (fault_ns - wait.start_ns) / MS,
        old_leader=None,
        new_leader=serves,
        rnd=None,
        attempts=0,
        parts=cuts.parts,
        uncertainty_ms=facts.uncertainty_ns / MS,
        notes=_notes(facts, fault_ns),
    )


class _Cuts:
    """A builder of contiguous segments, clipped to the bounds of the outage."""

    def __init__(self, start_ns: int, end_ns: int) -> None:
        self.parts: list[Part] = []
        self._start_ns = self._reached_ns = start_ns
        self._end_ns = end_ns

    def until(self, stop_ns: int, phase: str, text: str, timer: str = "") -> None:
        """Add a segment that ends at `stop_ns`, unless that time is already covered."""
        stop_ns = min(stop_ns, self._end_ns)
        if stop_ns <= self._reached_ns:
            return
        start_ms, stop_ms = (self._reached_ns - self._start_ns) / MS, (stop_ns - self._start_ns) / MS
        last = self.parts[-1] if self.parts else None
        if last is not None and (last.phase, last.text, last.timer) == (phase, text, timer):
            self.parts[-1] = Part(phase, last.start_ms, stop_ms, text, timer)
        else:
            self.parts.append(Part(phase, start_ms, stop_ms, text, timer))
        self._reached_ns = stop_ns


def _fault_ns(facts: Facts) -> int | None:
    """Estimate when the fault took effect, or return None if there was no fault.

    The estimate is the time at which replies stopped. It is no earlier than the start of the injection, and no later
    than the end of the injection or the first connection loss that it caused.
    """
    fault = facts.fault
    if fault is None:
        return None
    felt = [
        event.time_ns
        for event in facts.events
        if event.event == "link_lost" and event.peer in fault.nodes and fault.begun_ns <= event.time_ns <= fault.done_ns
    ]
    return min([max(facts.wait.start_ns, fault.begun_ns), fault.done_ns, *felt])


def _old_leader(facts: Facts, begun_ns: int) -> int | None:
    """Return the leader most recently reported by any node at or before `start_ns`."""
    told = [event for event in facts.events if event.event == "leader" and event.time_ns <= begun_ns]
    leaders = [event.peer for event in told if event.peer not in (None, NOBODY)]
    return leaders[-1] if leaders else None


def _election(facts: Facts, begun_ns: int, old: int | None) -> _Election:
    end_ns = facts.wait.end_ns + facts.uncertainty_ns
    from_ns = begun_ns - facts.uncertainty_ns
    events = [event for event in facts.events if from_ns <= event.time_ns <= end_ns]
    won = [event for event in events if event.event == "leader" and event.peer == event.node]
    if not won:
        if not facts.events:
            raise NoFailover("the nodes have told nothing: no events were collected")
        raise NoFailover("leadership did not move")
    winner, rnd = won[-1].node, won[-1].rnd

    def last(names: tuple[str, ...], until_ns: int, default_ns: int) -> int:
        times = [each.time_ns for each in events if each.node == winner and each.event in names]
        return max((time_ns for time_ns in times if time_ns <= until_ns), default=default_ns)

    promised_ns = last(("promised", "view"), won[-1].time_ns, won[-1].time_ns)
    phase1_ns = last(("phase1", "view_asked"), promised_ns, promised_ns)
    filled = [e.time_ns for e in events if e.node == winner and e.event == "filled" and e.time_ns >= promised_ns]
    started_ns = last(("started",), phase1_ns, 0) or None
    given_up = [
        event
        for event in events
        if event.time_ns <= phase1_ns and event.node != old and event.time_ns >= (started_ns or 0) and _is_lost(event)
    ]
    lost = given_up[0] if given_up else Event(phase1_ns, winner, "campaign")
    return _Election(
        winner=winner,
        rnd=rnd,
        lost_ns=lost.time_ns,
        lost_at=lost.node,
        noticed_ns=next((event.time_ns for event in given_up if event.node == winner), lost.time_ns),
        campaign_ns=last(("campaign",), phase1_ns, phase1_ns),
        phase1_ns=phase1_ns,
        promised_ns=promised_ns,
        filled_ns=filled[0] if filled else facts.wait.end_ns,
        attempts=sum(event.event == "campaign" for event in events if event.time_ns <= phase1_ns),
        started_ns=started_ns,
    )


def _is_lost(event: Event) -> bool:
    """Return whether the event shows that a node has lost its leader or started a campaign."""
    return event.event == "campaign" or (event.event == "leader" and event.peer == NOBODY)


def _detection(facts: Facts, cuts: _Cuts, begun_ns: int, election: _Election, old: int | None) -> str:
    """Add the failure detection segments, and return the name of the timer involved, or "" if there was none."""
    who = f"node {old}" if old is not None else "the leader"
    hints = [
        event
        for event in facts.events
        if event.node == election.lost_at
        and event.peer == old
        and event.event in ("link_lost", "link_refused")
        and begun_ns - facts.uncertainty_ns <= event.time_ns <= election.lost_ns
    ]
    if any(event.event == "link_refused" for event in hints):
        cuts.until(hints[0].time_ns, DETECT, f"the connections to {who} break")
        cuts.until(election.lost_ns, DETECT, f"node {election.lost_at} dials {who} again and is refused: it is dead")
        return ""
    causes = [
        event.cause
        for event in facts.events
        if event.event == "leader" and event.time_ns == election.lost_ns and event.node == election.lost_at
    ]
    if causes and causes[0] == "handover":
        cuts.until(election.lost_ns, DETECT, f"{who} gives up leadership by itself, and says so")
    elif election.started_ns is not None:
        cuts.until(election.lost_ns, DETECT, f"node {election.lost_at} has started and looks for the others")
    else:
        text = f"node {election.lost_at} hears nothing of {who}"
        cuts.until(election.lost_ns, DETECT, text, DETECTOR)
        return DETECTOR
    return ""


def client_phases(wait: Wait, addresses: Mapping[str, int]) -> Iterator[tuple[int, str, str, str]]:
    """Yield `(end_ns, phase, description, timer)` for each client activity during the outage.

    Args:
        outage: The outage, including the client's steps.
        addresses: Node IDs by address, for use in descriptions.
    """
    if not wait.steps:
        return
    first = wait.steps[0]
    yield (first.time_ns, *_while_asking(addresses, Step(wait.start_ns, "use"), first))
    for step, following in pairwise(wait.steps):
        yield (following.time_ns, *_while(addresses, step, following))


def _while(addresses: Mapping[str, int], step: Step, following: Step) -> tuple[str, str, str]:
    """Return `(phase, description, timer)` for the interval between two client steps."""
    if step.what == "pause":
        return CLIENT_TIMEOUT, "the client pauses: no node that it asked serves it", "client's pause"
    if step.what == "dial":
        where = _name(addresses, step.address)
        if following.cause == "timeout_dial":
            return CLIENT_TIMEOUT, f"the client dials {where} in vain", "client's dial timeout"
        if following.what == "left":
            return RECONNECT, f"the client dials {where} and is refused", ""
        return RECONNECT, f"the client connects to {where}", ""
    if step.what in ("welcome", "use"):
        return _while_asking(addresses, step, following)
    return RECONNECT, "the client turns to another node", ""


_ASKED = {
    "timeout_read": (CLIENT_TIMEOUT, "the client waits for {where}, which is silent", "client's read timeout"),
    "timeout_write": (CLIENT_TIMEOUT, "the client waits for {where}, which takes no bytes", "client's write timeout"),
    "redirect": (RECONNECT, "the client asks {where} and is redirected", ""),
    "no_leader": (RECONNECT, "the client asks {where}, which cannot serve it now", ""),
}


def _while_asking(addresses: Mapping[str, int], step: Step, following: Step) -> tuple[str, str, str]:
    where = _name(addresses, step.address or following.address)
    phase, text, timer = _ASKED.get(following.cause, (RECONNECT, "the client waits for {where}", ""))
    return phase, text.format(where=where), timer


def _name(addresses: Mapping[str, int], address: str) -> str:
    node = addresses.get(address)
    return f"node {node}" if node is not None else address or "the old leader"


def _notes(facts: Facts, fault_ns: int | None) -> list[str]:
    found = []
    if facts.fault is not None and fault_ns is not None:
        width_ms = (facts.fault.done_ns - facts.fault.begun_ns) / MS
        if width_ms > SUM_SPARE_MS:
            found.append(f"the command that broke the cluster took {width_ms:.0f} ms; it struck when answers stopped")
    if facts.uncertainty_ns > SUM_SPARE_MS * MS:
        found.append(f"clocks of nodes are known to {facts.uncertainty_ns / MS:.1f} ms only")
    return found
