"""Selection of the few trace lines that explain a violation."""

from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from itertools import groupby
from typing import Final

from msgspec.structs import replace

from paxos_twisted.observability.recording.page import RecordedMessage, Recording
from paxos_twisted.observability.traces.trace_types import CHANGE, DECIDED, FAULT, READ, TraceLine, Transition
from paxos_twisted_lab.simulator.checks.invariants import Violation

STEPS_MAX: Final = 24
"""The maximum number of steps. With its introduction and conclusion, a counterexample has at most 30 sentences."""

TAIL_LINES: Final = 4
"""The number of final lines to show if the violation has no slot or round."""

DELAY_THRESHOLD_MS: Final = 50
"""The latency above which a message is marked as delayed."""

IN_FLIGHT_MS: Final = 2
"""A message sent this close to the end of the run may still be in flight, so it is not marked as lost."""

RETRIES_SHOWN_MAX: Final = 3
"""For a liveness violation, the number of messages shown per sender, receivers and type."""

USER_CHANGES_MAX: Final = 10
"""The number of most recent user changes to show."""

CONTEXT_KINDS: Final = (FAULT, CHANGE, "peer_fenced", "fenced", "SnapshotOffer")
"""Line kinds that are relevant to any violation."""

NOISE_KINDS: Final = ("link_up", "link_lost", "link_refused", "joined", "promised")
"""Line kinds that are never shown."""

RECOVERIES: Final = (Transition.STARTED, Transition.RESUMED, Transition.LINK_HEALED)
LINK_CHANGES: Final = (Transition.LINK_CUT, Transition.LINK_HEALED)


def format_nodes(nodes: Iterable[int]) -> str:
    """Format node IDs as "node 1" or "nodes 1, 2 and 3"."""
    *leading, last = map(str, sorted(nodes))
    return f"nodes {', '.join(leading)} and {last}" if leading else f"node {last}"


def narrow_description(message: TraceLine | RecordedMessage, proposals: Sequence[tuple[int, int, str]]) -> str:
    """Describe a multi-slot Accept or Learn by its one failing slot. Other descriptions are unchanged.

    Args:
        message: The traced or recorded message.
        proposals: (slot, round, description) for each proposal in a failing slot.
    """
    matches = [
        (slot, value)
        for slot, rnd, value in proposals
        if rnd == message.rnd and 0 <= slot - message.slot < message.count
    ]
    if message.kind not in ("Accept", "Learn") or message.count <= 1 or len(matches) != 1:
        return message.text
    slot, value = matches[0]
    action = f'proposes "{value}"' if message.kind == "Accept" else "votes"
    return f"{action} in slot {slot}, round {message.rnd}"


def select_relevant_lines(lines: Sequence[TraceLine], recording: Recording, violation: Violation) -> list[TraceLine]:
    """Return the faults, the elections, and the messages about the violation's slots (or, if none, its rounds)."""
    slots = violation.slots
    rounds = violation.rounds
    invariant = violation.invariant

    def is_evidence(line: TraceLine) -> bool:
        if line.kind == READ:
            return violation.request in line.clients
        if slots:
            return any(map(line.covers_slot, slots))
        if rounds:
            return any(rnd >= 0 and rnd in rounds for rnd in (line.rnd, *line.vote_rounds))
        return line.is_open_ended or (invariant not in ("liveness", "scenario") and line in lines[-TAIL_LINES:])

    def is_direct_evidence(line: TraceLine) -> bool:
        return is_evidence(line) and not line.is_open_ended

    if invariant == "linearizability":  # This is detected only at the end of the run, so cut off the remainder.
        ends = [
            index
            for kind in (READ, DECIDED)
            for index, line in enumerate(lines)
            if line.kind == kind and is_evidence(line)
        ]
        lines = lines[: ends[0] + 1] if ends else lines
    if recording.engine == "multipaxos" and invariant == "agreement" and slots:
        lines = sorted([*_find_unreported_votes(lines, recording, slots[0]), *lines], key=lambda line: line.time_ns)
    selected = [line for line in _merge_removals(lines) if is_evidence(line) or _is_context(line)]
    selected, delayed = _annotate_delivery(selected, recording)
    selected = list(_drop_repeats(_merge_link_changes(selected), by_round=bool(rounds) and not slots))
    selected = _put_elections_first(_drop_superseded(selected, violation, is_direct_evidence, delayed))
    steps = group_steps(_drop_adjacent_duplicates(_limit_similar(selected, invariant)))
    start = next((index for index, step in enumerate(steps) if slots and is_direct_evidence(step[0])), 0)

    def rank(index: int) -> tuple[int, int]:
        line = steps[index][0]
        if is_direct_evidence(line):
            return 3, index
        if line.transition in LINK_CHANGES:  # Lost messages are already annotated.
            return -1, index
        if line.kind == CHANGE or (slots and index >= start and _is_context(line)):
            return 2, index
        return int(index >= start), index

    top_steps = sorted(sorted(range(len(steps)), key=rank)[-STEPS_MAX:])
    selected = _drop_adjacent_duplicates(line for index in top_steps for line in steps[index])
    while selected and selected[0].transition in RECOVERIES:
        del selected[0]
    return selected


def group_steps(lines: Iterable[TraceLine]) -> list[list[TraceLine]]:
    """Group consecutive lines in which different nodes perform the same action."""
    steps: list[list[TraceLine]] = []
    for line in lines:
        step = steps[-1] if steps else []
        if step and all((other.to, other.text) == (line.to, line.text) and other.node != line.node for other in step):
            step.append(line)
        else:
            steps.append([line])
    return steps


def _is_context(line: TraceLine) -> bool:
    return line.kind in CONTEXT_KINDS or line.transition is Transition.ELECTED


def _drop_adjacent_duplicates(lines: Iterable[TraceLine]) -> list[TraceLine]:
    return [next(group) for _, group in groupby(lines, lambda line: (line.node, line.to, line.text))]


def _drop_superseded(
    lines: Sequence[TraceLine],
    violation: Violation,
    is_direct_evidence: Callable[[TraceLine], bool],
    delayed: Container[TraceLine],
) -> Iterator[TraceLine]:
    """Drop routine phase 1 messages, and faults and elections that were superseded before the first evidence."""
    invariant = violation.invariant
    start = next((index for index, line in enumerate(lines) if is_direct_evidence(line)), len(lines))
    elections = [index for index in range(start) if lines[index].transition is Transition.ELECTED]
    previous_election = min(elections[-2:], default=0)
    delayed_phase1 = [index for index in range(start) if lines[index].is_open_ended and lines[index] in delayed]
    needs_history = invariant in ("uniqueness", "promise-integrity")  # The contradicted message may be much older.
    for index, line in enumerate(lines):
        following = [other for other in lines[index:start] if other.node == line.node]
        if line.is_open_ended:
            is_needed = invariant in ("agreement", "liveness") or (
                invariant == "linearizability" and bool(line.vote_rounds)
            )
            is_superseded = bool(elections) and (index < previous_election or line.rnd == lines[previous_election].rnd)
            keep = needs_history or (is_needed and (not is_superseded or index in delayed_phase1[-1:]))
        elif needs_history or index >= start or not violation.slots:
            keep = True
        elif line.kind == FAULT:
            keep = not any(other.transition in RECOVERIES for other in following)
        elif line.transition is Transition.VERSION_CHANGED:
            keep = not any(other.transition is Transition.VERSION_CHANGED for other in following[1:])
        else:
            keep = index not in elections[:-1]
        if keep and line.kind not in NOISE_KINDS:
            yield line


def _put_elections_first(lines: Iterable[TraceLine]) -> list[TraceLine]:
    """Move each election before the Accepts that the new leader sent at the same instant."""
    ordered: list[TraceLine] = []
    for line in lines:
        index = len(ordered)
        if line.transition is Transition.ELECTED:
            while index and (ordered[index - 1].kind, ordered[index - 1].node) == ("Accept", line.node):
                index -= 1
        is_simultaneous = index < len(ordered) and ordered[index].time_ns == line.time_ns
        ordered.insert(index if is_simultaneous else len(ordered), line)
    return ordered


def _merge_removals(lines: Sequence[TraceLine]) -> Iterator[TraceLine]:
    """Replace the fencing of a removed member, which would suggest a lost disk, with a single line."""
    removed = {line.node for line in lines if line.transition is Transition.REMOVED}
    for line in lines:
        fenced_node = {"fenced": line.node, "peer_fenced": line.peer}.get(line.kind)
        if line.transition is Transition.REMOVED:
            yield replace(line, text="stops because it is no longer a member")
        elif fenced_node not in removed:
            yield line


def _limit_similar(lines: Sequence[TraceLine], invariant: str) -> Iterator[TraceLine]:
    """Show each decision once unless the replicas diverged, and limit retries and user changes."""
    counts: Counter[object] = Counter()
    key: object
    old_changes = [line for line in lines if line.transition is Transition.USER_CHANGE][:-USER_CHANGES_MAX]
    for line in (line for line in lines if line not in old_changes):
        if line.kind == DECIDED and invariant not in ("state-equality", "execution-order"):
            key = (line.replica, line.slot, line.count)
            limit = 1
        elif line.to and invariant == "liveness":
            key = (line.node, line.to, line.kind)
            limit = RETRIES_SHOWN_MAX
        else:
            yield line
            continue
        counts[key] += 1
        if counts[key] <= limit:
            yield line


def _find_unreported_votes(lines: Sequence[TraceLine], recording: Recording, slot: str) -> Iterator[TraceLine]:
    """Yield a line for each durable vote that has no Learn, such as a proposer's own vote."""
    reported = {(line.node, line.rnd) for line in lines if line.kind == "Learn" and line.covers_slot(slot)}
    for vote in recording.votes:
        if (vote.node, vote.rnd) not in reported and vote.slot <= int(slot) < vote.slot + vote.count:
            text = f"votes in slot {slot}, round {vote.rnd}"
            yield TraceLine(vote.time_ms * 1_000_000, vote.node, "voted", text, slot=int(slot), count=1, rnd=vote.rnd)


def _annotate_delivery(lines: Iterable[TraceLine], recording: Recording) -> tuple[list[TraceLine], set[TraceLine]]:
    """Append a note to each lost or delayed message. Return all lines, and the subset that was delayed."""
    sent: dict[tuple[int, int, str], list[RecordedMessage]] = defaultdict(list)
    for message in recording.messages:
        sent[message.sent_ms, message.src, message.text].append(message)
    annotated = []
    delayed = set()
    for line in lines:
        copies = [message for message in sent[line.time_ms, line.node, line.text] if message.dst in line.to]
        missed = {copy.dst for copy in copies if copy.is_lost and copy.sent_ms + IN_FLIGHT_MS <= recording.end_ms}
        if missed:
            outcome = "is lost" if len(missed) == len(line.to) else f"does not reach {format_nodes(missed)}"
            annotated.append(replace(line, text=f"{line.text}; the message {outcome}"))
        elif (latency_ms := min((copy.latency_ms for copy in copies), default=0)) > DELAY_THRESHOLD_MS:
            annotated.append(replace(line, text=f"{line.text}; the message is delayed by {latency_ms} ms"))
            delayed.add(annotated[-1])
        else:
            annotated.append(line)
    return annotated, delayed


def _merge_link_changes(lines: Iterable[TraceLine]) -> Iterator[TraceLine]:
    """Combine the links of a node that are cut or healed simultaneously into one line."""
    for (_, transition), group in groupby(lines, lambda line: (line.time_ns, line.transition)):
        if transition not in LINK_CHANGES:
            yield from group
            continue
        links = {(line.node, line.peer): line for line in group}
        while links:
            sources = [src for src, _ in links]
            node = max(sources, key=sources.count)
            peers = [dst for src, dst in links if src == node]
            line = links[node, peers[0]]
            is_mutual = all((peer, node) in links for peer in peers)
            for peer in peers:
                del links[node, peer]
                if is_mutual:
                    del links[peer, node]
            if transition is Transition.LINK_HEALED:
                action = "is reconnected to"
            else:
                action = "is partitioned from" if is_mutual else "can no longer reach"
            yield replace(line, text=f"{action} {format_nodes(peers)}")


def _drop_repeats(lines: Iterable[TraceLine], *, by_round: bool) -> Iterator[TraceLine]:
    """Drop lines that a node repeats within a boot. With `by_round`, keep one Accept and Learn per round."""
    seen: dict[int, set[object]] = defaultdict(set)
    last_text: dict[int, str] = {}
    for line in lines:
        if last_text.get(line.node) == line.text:
            continue
        last_text[line.node] = line.text
        key = (line.kind, line.rnd) if by_round and line.kind in ("Accept", "Learn") else (line.to, line.text)
        scope = 0 if line.kind == "peer_fenced" else line.node  # One peer's rejection stands for all.
        if line.transition is Transition.STARTED:
            seen[scope].clear()
        if line.kind in (FAULT, CHANGE) or key not in seen[scope]:
            seen[scope].add(key)
            yield line
