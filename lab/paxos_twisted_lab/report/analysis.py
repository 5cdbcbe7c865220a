"""Times on one clock: answers, faults, who followed whom, and the anatomy of each wait.

A play has noted them, by the clock of its world.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from paxos_twisted.checker.failover import model
from paxos_twisted.checker.failover.breakdown import Anatomy, NoFailover, split
from paxos_twisted.checker.failover.loaders import Calls, merged
from paxos_twisted.checker.failover.model import Event, Facts
from paxos_twisted_lab.faults import Blow
from paxos_twisted_lab.report.model import DOWN, FROZEN, Answer, Evidence, Mark, Scenario, Span

NS = 1_000_000_000
MS = 1_000_000

SETTLED_S = 30.0
"""Waits that end later than this after a fault are not its effect any more."""

DISTURBING_NS = 10 * MS
"""A shorter wait is an ordinary request; a fault that causes no longer one has no anatomy."""


@dataclass
class Record:
    """What clients, nodes and faults tell, all by one clock."""

    nodes: Sequence[int]
    addresses: Mapping[str, int]
    """Whose address is whose."""
    calls: Sequence[Calls] = ()
    """Of each client."""
    events: tuple[Event, ...] = ()
    blows: list[Blow] = field(default_factory=list)
    is_leaderless: bool = False
    uncertainty_ns: int = 0
    """By how much nodes' clocks may differ from the clients', after correction."""

    def add_events(self, events: Sequence[Event]) -> None:
        """What nodes remember now: some of it is known already, some they will have forgotten."""
        self.events = merged(self.events, events)

    def forget(self) -> None:
        """Keep nothing of what has happened."""
        self.events, self.blows = (), []


def depict(record: Record, found: Scenario) -> None:
    """Fill in what a scenario's plots and anatomies are made from."""
    blows, evidence = record.blows, Evidence()
    found.evidence, found.anatomies, found.anatomies_of_clients = evidence, [], []
    faults = [model.Fault(blow.begun_ns, blow.done_ns, frozenset(map(int, blow.fault.nodes))) for blow in blows]
    dissect(found, faults, record.calls, record.events, record.uncertainty_ns, record.addresses)
    if found.anatomies:
        longest = max(found.anatomies, key=lambda anatomy: anatomy.gap_ms)
        found.timeout_share = round(longest.timer_share, 4)
    zero_ns = faults[0].begun_ns if faults else _begin(record.calls)
    if found.anatomies and found.anatomies[0].fault_ms is not None and evidence.begins_s:
        zero_ns = round(evidence.begins_s[0] * NS + found.anatomies[0].fault_ms * MS)
    evidence.begins_s = [begin_s - zero_ns / NS for begin_s in evidence.begins_s]
    evidence.answers = answers_of(record.calls, zero_ns)
    evidence.marks = []
    for blow in blows:
        nodes = f"node {', '.join(map(str, blow.fault.nodes))}"
        evidence.marks.append(Mark((blow.done_ns - zero_ns) / NS, f"{blow.fault.kind} {nodes}"))
        if blow.mended_ns is not None:
            evidence.marks.append(Mark((blow.mended_ns - zero_ns) / NS, "mended"))
    stop_s = max((answer.at_s for answer in evidence.answers), default=0.0)
    start_s = min((answer.at_s for answer in evidence.answers), default=0.0)
    if record.is_leaderless:
        evidence.lanes = lanes_of_equals(record.nodes, start_s, stop_s)
    else:
        evidence.lanes = lanes_of(record.events, record.nodes, start_s, stop_s, zero_ns)
    for blow in blows:
        _overlay(evidence, blow, record.events, zero_ns)


def dissect(
    found: Scenario,
    faults: Sequence[model.Fault],
    calls: Sequence[Calls],
    events: Sequence[Event],
    uncertainty_ns: int,
    addresses: Mapping[str, int],
) -> None:
    """The anatomy of each client's longest wait after each fault."""
    for index, fault in enumerate(faults):
        until_ns = faults[index + 1].begun_ns if index + 1 < len(faults) else fault.done_ns + round(SETTLED_S * NS)
        wins = [event.time_ns for event in events if event.event == "leader" and event.peer == event.node]
        # What begins after somebody has taken over is not the effect of the fault, however slow the machine is then.
        until_ns = min([until_ns, *(win_ns for win_ns in wins if win_ns > fault.begun_ns)])
        of_fault: list[tuple[Anatomy, int]] = []
        for call in calls:
            wait = call.longest_wait(fault.begun_ns, until_ns)
            if wait is None or wait.length_ns < DISTURBING_NS:
                continue
            try:
                known = Facts(wait, tuple(events), fault, uncertainty_ns, dict(addresses))
                of_fault.append((split(known), wait.start_ns))
            except NoFailover as reason:
                found.why_no_anatomy = str(reason)
        if of_fault:
            of_fault.sort(key=lambda pair: -pair[0].gap_ms)
            found.anatomies.append(of_fault[0][0])
            found.evidence.begins_s.append(of_fault[0][1] / NS)
            found.anatomies_of_clients.append([anatomy for anatomy, _ in of_fault])
    if found.anatomies:
        found.why_no_anatomy = ""
    elif faults and not found.why_no_anatomy:
        found.why_no_anatomy = "no client waited noticeably"


def answers_of(calls: Sequence[Calls], zero_ns: int) -> list[Answer]:
    """The answers of all clients, in the order of time."""
    found = [
        Answer((at_ns - zero_ns) / NS, rtt_ns / MS, call.client) for call in calls for at_ns, rtt_ns in call.answers
    ]
    return sorted(found, key=lambda answer: answer.at_s)


def lanes_of(
    events: Sequence[Event],
    nodes: Sequence[int],
    start_s: float,
    stop_s: float,
    zero_ns: int,
) -> dict[str, list[Span]]:
    """Whom each node followed, by its own word. What is not known is left out."""
    lanes: dict[str, list[Span]] = {}
    for node in nodes:
        spans: list[Span] = []
        leader: int | None = None
        since_s = start_s
        for event in events:
            if event.node != node or event.event not in ("leader", "started"):
                continue
            at_s = (event.time_ns - zero_ns) / NS
            told = -1 if event.event == "started" or event.peer is None else event.peer
            if at_s > since_s and told != leader:
                if leader is not None:
                    spans.append(Span(since_s, min(at_s, stop_s), leader))
                since_s = at_s
            leader = told
            if at_s >= stop_s:
                break
        if since_s < stop_s and leader is not None:
            spans.append(Span(since_s, stop_s, leader))
        lanes[str(node)] = [span for span in spans if span.stop_s > span.start_s]
    return lanes


def lanes_of_equals(nodes: Sequence[int], start_s: float, stop_s: float) -> dict[str, list[Span]]:
    """The same where nobody leads: each node follows itself."""
    return {str(node): [Span(start_s, stop_s, node)] for node in nodes}


def cover(lane: list[Span], start_s: float, stop_s: float, what: int) -> list[Span]:
    """A lane in which [start, stop) is `what`."""
    found = []
    for span in lane:
        if span.start_s < start_s:
            found.append(Span(span.start_s, min(span.stop_s, start_s), span.leader))
        if span.stop_s > stop_s:
            found.append(Span(max(span.start_s, stop_s), span.stop_s, span.leader))
    end_s = max((span.stop_s for span in lane), default=stop_s)
    if start_s < end_s:
        found.append(Span(start_s, min(stop_s, end_s), what))
    return sorted(found, key=lambda span: span.start_s)


def _begin(calls: Sequence[Calls]) -> int:
    return min((at_ns - rtt_ns for call in calls for at_ns, rtt_ns in call.answers[:1]), default=0)


_STILL = {"kill": DOWN, "stop": DOWN, "power": DOWN, "freeze": FROZEN}


def _overlay(evidence: Evidence, blow: Blow, events: Sequence[Event], zero_ns: int) -> None:
    """A dead process does not say that it is dead, and a frozen one not that it does not move."""
    what = _STILL.get(blow.fault.kind)
    if what is None:
        return
    for node in blow.fault.nodes:
        back_ns = [
            event.time_ns
            for event in events
            if event.node == node and event.time_ns > blow.done_ns and (what == FROZEN or event.event == "started")
        ]
        mended_ns = float("inf") if blow.mended_ns is None else blow.mended_ns
        lane, start_s = evidence.lanes.get(str(node), []), (blow.done_ns - zero_ns) / NS
        evidence.lanes[str(node)] = cover(lane, start_s, (min(back_ns, default=mended_ns) - zero_ns) / NS, what)
