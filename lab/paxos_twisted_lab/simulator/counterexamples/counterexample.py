"""Counterexamples that show why a safety rule is needed, as short traces and as replays."""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from functools import partial
from operator import attrgetter, itemgetter
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from paxos_twisted.common.types import Slot
from paxos_twisted.observability.recording.page import RecordedEvent, RecordedMessage, RecordedVote, Recording
from paxos_twisted.observability.traces.trace_types import DECIDED, FAULT, TraceLine
from paxos_twisted_lab.simulator.checks.invariants import Violation
from paxos_twisted_lab.simulator.counterexamples.replay_clock import IDLE_MS_MAX, ReplayClock, is_line_of
from paxos_twisted_lab.simulator.counterexamples.shrink import ShrinkResult, find_minimal_case, run_small_cluster
from paxos_twisted_lab.simulator.mutation import Mutant, run_baseline, run_mutated
from paxos_twisted_lab.simulator.swarm import RunResult
from paxos_twisted_lab.simulator.tracing.trace import RecordingOptions, Trace
from paxos_twisted_lab.simulator.tracing.trace_filter import (
    IN_FLIGHT_MS,
    LINK_CHANGES,
    format_nodes,
    group_steps,
    narrow_description,
    select_relevant_lines,
)
from paxos_twisted_lab.simulator.world.recorder import Recorder, get_event_kind

EXTRA_SEARCH_EVENTS: Final = 8000
"""The number of events for which the search of full-size runs continues after the first failure."""

TRANSIT_MS_MIN: Final = 2
"""The minimum transit time of a message in a replay, which keeps it visible."""

CONSEQUENCES: Final = {
    "agreement": "This violates agreement: replicas can apply different commands in that slot.",
    "instance-agreement": "This violates agreement: replicas can execute different values for that instance.",
    "dependency-visibility": "Replicas can therefore execute them in different orders.",
    "state-equality": "The replicas have diverged.",
    "linearizability": "The clients' history is not linearizable.",
    "uniqueness": "Two different values can therefore be chosen.",
    "promise-integrity": "Its peers rely on its promises and votes, so two different values can be chosen.",
}
"""A sentence that explains why a violation matters, by invariant."""


class Counterexample(NamedTuple):
    """A run that fails because of a mutant, with the trace lines that explain the failure."""

    mutant: Mutant
    violation: Violation
    lines: Sequence[TraceLine]
    recorder: Recorder

    @property
    def conclusion(self) -> str:
        """A human-readable statement of the failure."""
        return self.mutant.consequence or self.violation.summary


def find_counterexample(mutant: Mutant) -> Counterexample | None:
    """Return the shortest failing run found, trying the small cluster first, or None if no cluster run fails."""
    if case := find_minimal_case(mutant):
        rerun = partial(run_small_cluster, mutant, case.seed, case.excluded, is_lenient=case.is_lenient)
        return record_counterexample(rerun, mutant)
    candidates = []
    events = 0
    for seed in range(mutant.seeds_max):
        run = run_mutated(mutant, seed)
        if run.violation and run.nodes:
            # Prefer a violation in a specific slot, then a small cluster, then a short run.
            candidates.append((not run.violation.slots, run.nodes, run.events, seed))
        events += run.events if candidates else 0
        if events > EXTRA_SEARCH_EVENTS:
            break
    for *_, seed in sorted(candidates):
        if not run_baseline(mutant, seed).error:
            return record_counterexample(partial(run_mutated, mutant, seed), mutant)
    return None


def record_counterexample(run: Callable[..., RunResult | ShrinkResult], mutant: Mutant) -> Counterexample:
    """Repeat a failing run with a recorder, and select the lines that explain its violation."""
    result = run(trace=Trace(0, recording=RecordingOptions("", include_heartbeats=False)))
    violation, recorder = result.violation, result.recorder
    assert recorder is not None
    assert violation is not None
    recording = recorder.get_recording()
    proposals = [proposal for slot in _get_log_slots(violation) for proposal in recorder.get_proposals(slot)]
    for message in recording.messages:
        message.text = narrow_description(message, proposals)
    lines = [replace(line, text=narrow_description(line, proposals)) for line in recorder.lines]
    return Counterexample(mutant, violation, select_relevant_lines(lines, recording, violation), recorder)


def pack_counterexample(counterexample: Counterexample) -> dict[str, Any]:
    """Pack a recording of only the selected lines and the failing slots, in which each step has a time of its own."""
    mutant, violation, lines, recorder = counterexample
    recording = copy(recorder.get_recording())
    run_end_ms = recording.end_ms
    if violation.invariant == "linearizability":
        recording.end_ms = lines[-1].time_ms
    slots = _get_log_slots(violation)
    proposals = [proposal for slot in slots for proposal in recorder.get_proposals(slot)]
    _keep_evidence(recording, lines, violation)
    conclusion = mutant.consequence or f"{violation.summary} {CONSEQUENCES.get(violation.invariant, '')}".strip()
    if proposals and violation.invariant == "agreement" and not mutant.consequence:
        conclusion = _describe_conflict(counterexample, proposals, recording.votes) or conclusion

    steps = group_steps(lines)
    messages = {
        index: message
        for index, message in enumerate(recording.messages)
        if any(is_line_of(message, line) for line in lines)
    }
    arrivals = [message.sent_ms + max(message.latency_ms, 1) for message in messages.values()]
    clock = ReplayClock(steps, [recording.end_ms, *arrivals])
    recording.messages = _retime_messages(messages, clock, run_end_ms)
    _retime_changes(recording, clock)
    recording.events = [
        RecordedEvent(time_ms, step[-1].node, get_event_kind(step[0]), _describe_step(step, len(recording.nodes)))
        for time_ms, step in zip(clock.step_times, steps, strict=True)
    ]
    if introduction := mutant.patch.__doc__:
        recording.events.insert(0, RecordedEvent(0, 0, "mutation", " ".join(["Injected bug:", *introduction.split()])))
    recording.events.append(RecordedEvent(clock.end_ms + IDLE_MS_MAX, 0, "violation", conclusion))
    recording.start_ms = 0
    recording.end_ms = clock.end_ms + 2 * IDLE_MS_MAX

    packed = recording.pack()
    packed |= {"rule": mutant.rule, "violation": {"slots": violation.slots, "rounds": violation.rounds}}
    if slots and not packed["leaderless"]:
        packed |= {"slot": slots[-1], "proposals": proposals}
    return packed


def _get_log_slots(violation: Violation) -> list[Slot]:
    """Return the violation's slots, without EPaxos instances and without the -1 that stands for an empty log."""
    return [Slot(int(slot)) for slot in violation.slots if slot.isdecimal()]


def _keep_evidence(recording: Recording, lines: Sequence[TraceLine], violation: Violation) -> None:
    """Discard the clients, all changes after the recording's end, and the votes and instances that are not involved."""
    end_ms = recording.end_ms
    slots = _get_log_slots(violation)
    instances = {*violation.slots, *(f"{line.replica}.{line.slot}" for line in lines)}
    recording.timers = []  # A counterexample advances in steps, not in milliseconds.
    recording.calls = []
    recording.clients = 0
    recording.votes = [
        vote
        for vote in recording.votes
        if vote.time_ms <= end_ms and (not slots or any(0 <= slot - vote.slot < vote.count for slot in slots))
    ]
    recording.instances = [
        change
        for change in recording.instances
        if change.t <= end_ms
        and (change.instance is None or f"{change.instance.replica}.{change.instance.slot}" in instances)
    ]
    recording.links = [link for link in recording.links if link[0] <= end_ms]
    recording.states = [state for state in recording.states if state.time_ms <= end_ms]
    recording.protocol = [sample for sample in recording.protocol if sample[0] <= end_ms]


def _retime_messages(
    messages: Mapping[int, RecordedMessage], clock: ReplayClock, run_end_ms: int
) -> list[RecordedMessage]:
    """Move messages, which are keyed by their index in the run, to their times in the replay."""
    send_times = {index: clock.place_send(message) for index, message in messages.items()}
    order = sorted(messages, key=send_times.__getitem__)
    new_indexes: dict[int, int] = {}
    retimed: list[RecordedMessage] = []
    for index in order:
        message = messages[index]
        latency_ms = max(clock.place(message.sent_ms + message.latency_ms) - send_times[index], TRANSIT_MS_MIN)
        if message.is_lost and message.sent_ms + IN_FLIGHT_MS > run_end_ms:
            # The violation ended the run before the message could arrive, so it stays in flight until the replay ends.
            message = replace(message, is_lost=False)
            latency_ms = clock.end_ms + 3 * IDLE_MS_MAX - send_times[index]
        cause = new_indexes.get(message.cause, -1)
        new_indexes[index] = len(retimed)
        retimed.append(replace(message, sent_ms=send_times[index], latency_ms=latency_ms, cause=cause))
    return retimed


def _retime_changes(recording: Recording, clock: ReplayClock) -> None:
    """Move the changes of state to their times in the replay. Of a node's states at one time, the last one remains."""
    votes = [replace(vote, time_ms=clock.place_action(vote.time_ms, vote.node)) for vote in recording.votes]
    recording.votes = sorted(votes, key=attrgetter("time_ms"))
    instances = [replace(change, t=clock.place_action(change.t, change.node)) for change in recording.instances]
    recording.instances = sorted(instances, key=attrgetter("t"))
    recording.links = [
        (clock.place_link_change(time_ms), node, peer, is_up) for time_ms, node, peer, is_up in recording.links
    ]
    states = {(clock.place_state(state.time_ms, state.node), state.node): state for state in recording.states}
    recording.states = sorted(
        (replace(state, time_ms=time_ms) for (time_ms, _), state in states.items()), key=attrgetter("time_ms")
    )
    protocol = {
        (clock.place_state(time_ms, node), node, type(state)): state for time_ms, node, state in recording.protocol
    }
    recording.protocol = sorted(
        ((time_ms, node, state) for (time_ms, node, _), state in protocol.items()), key=itemgetter(0)
    )


def _describe_conflict(
    counterexample: Counterexample, proposals: Sequence[tuple[int, int, str]], votes: Sequence[RecordedVote]
) -> str:
    """Explain how two rounds conflict in one slot, or return "" if the violation does not involve two rounds."""
    slot = proposals[0][0]
    lines = counterexample.lines
    values = {rnd: value for _, rnd, value in proposals}
    rounds = [rnd for rnd in counterexample.violation.rounds if rnd in values]
    if len(rounds) != 2:
        return ""
    chosen, conflicting = rounds
    vote_times = {
        vote.node: vote.time_ms for vote in reversed(votes) if vote.rnd == chosen and 0 <= slot - vote.slot < vote.count
    }
    text = (
        f'A quorum ({format_nodes(vote_times)}) voted for "{values[chosen]}" in slot {slot}, round {chosen}, '
        f'so that value is chosen. Round {conflicting} violates agreement by proposing "{values[conflicting]}".'
    )
    prepare = next((line for line in lines if line.kind == "Prepare" and line.rnd == conflicting), None)
    if conflicting > chosen and prepare and vote_times.get(prepare.node, prepare.time_ms) < prepare.time_ms:
        # After a crash, the proposer may have lost its vote instead.
        faults = [line for line in lines if line.node == prepare.node and line.kind == FAULT]
        if all(line.transition in LINK_CHANGES for line in faults):
            text += f" Its proposer, node {prepare.node}, ignored its own vote."
    return text


def _describe_step(step: Sequence[TraceLine], cluster_size: int) -> str:
    """Describe an action that one or more nodes perform in a single sentence."""
    line = step[0]
    subject = ("each of " if len(step) > 1 else "") + format_nodes(other.node for other in step)
    action = (f"applies {line.text}" if line.kind == DECIDED else line.text).removesuffix(".")
    if not line.to:
        return f"{subject.capitalize()} {action}."
    receivers = "all peers" if len(line.to) == cluster_size - 1 > 1 else format_nodes(line.to)
    return f"{line.kind} to {receivers}: {subject} {action}."


def count_sentences(texts: Iterable[str]) -> int:
    """Count the sentences in `texts` by their closing punctuation."""
    return sum(len(re.findall(r"[.?!](?= |$)", text)) for text in texts)
