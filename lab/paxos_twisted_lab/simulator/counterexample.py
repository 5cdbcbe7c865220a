"""Why a rule is needed: what comes of it when it is missing, line by line, and as a film of just these lines."""

import itertools
import re
from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from paxos_twisted.common.types import Slot
from paxos_twisted.observability.recording import RecordedEvent
from paxos_twisted.observability.trace_types import DECIDED, FAULT, TraceLine
from paxos_twisted_lab.simulator.mutation import Mutant, run_baseline, run_mutated
from paxos_twisted_lab.simulator.recorder import Recorder, get_event_kind
from paxos_twisted_lab.simulator.shrink import find_minimal_case, run_small_cluster
from paxos_twisted_lab.simulator.trace import Trace
from paxos_twisted_lab.simulator.trace_filter import (
    CUT,
    extract_slots,
    format_nodes,
    group_steps,
    narrowed,
    select_relevant_lines,
)

EXTRA_SEARCH_EVENTS: Final = 8000
"""The search in large worlds goes on for so many events from the first run that fails."""

IDLE_MS_MAX: Final = 4
"""Nothing happens in a film for longer than that."""

TRANSIT_MS_MIN: Final = 2
"""A message takes at least so long, so that one sees it."""


CONSEQUENCES: Final = {
    "AGR": "So nodes can apply different commands there, and do not agree any more.",
    "EA": "So replicas can execute different things there.",
    "EV": "So replicas can execute them in different orders.",
    "EQ": "So the nodes are no longer copies of each other.",
    "LIN": "So a client was told something that is not true.",
    "ONE": "So two different things can be decided in one place.",
    "PRO": "The others rely on its word, so two different things can be decided in one place.",
}
"""What comes of a violation, for people who have never heard of the rule."""

PLAINER: Final = {
    r"\((\d+), (\d+)\)": r"\1.\2",  # an instance of EPaxos
    r"^AssertionError\('(.+)'\)": r"a node finds that \1, and stops",
    r"^\d+ more requests are answered: .*": "the cluster stands still: clients wait in vain",
    r"(.*): not within (\d+) ms": r"after \2 ms it is still not true that \1",
    "for which no quorum has a durable vote in one round": "but no majority has stored a vote for it in one round",
    r"(, durable is -?\d+|, which is not durable there)$": " before that is on its disk: a crash would make it forget",
    r"^the durable round of (node \d+) falls from (\d+) to -?\d+": r"\1 forgets that it has promised round \2",
    r"^two values proposed": "one leader proposes two values",
    r", or not so$": "",
    r"and again in slot \d+$": r"\g<0>, although its client wanted it once",
}
"""How the words of the invariants are changed for these people."""


REPORTED: Final = {
    r"Promise me (round \d+)\..*": r"asks WHOM to promise \1",
    r"I promise (round \d+)\. I have no votes there\.": r"promises \1, with no votes to report",
    r"I promise (round \d+)\. I have voted for (.*)\.": r"promises \1, and reports votes for \2",
    r"Vote for (.*)\.": r"asks WHOM to vote for \1",
    r"I have voted (.*)\.": r"votes \1, and tells WHOM",
    r"Would you follow me\?": "asks whether WHOM would follow it",
    r"What was decided (.*)\?": r"asks WHOM what was decided \1",
    r"Here (?:is|are) (slot.*)\.": r"sends WHOM \1 as decided",
    r"I keep (.*)\.": r"keeps \1, and tells WHOM",
    r"I have (stored .*)\.": r"has \1, and tells WHOM",
    r"I finish (\S+) for its owner\..*": r"asks WHOM what is known of \1, to finish it for its owner",
    r".* Take my (snapshot .*)\.": r"offers WHOM its \1, as its log does not go back far enough",
}
"""What nodes say, as somebody tells it who watches them."""

FATES: Final = {
    "^ Nobody hears this": "; the message is lost",
    "^ This does not reach": "; the message does not reach",
    "^ This arrives": "; the message arrives",
}

PLURAL: Final = {"i": "are", "ha": "have", "goe": "go", "doe": "do", "applie": "apply"}
"""Of the verbs that do not only lose their s, by what is left then."""


class Counterexample(NamedTuple):
    """A run in which a rule was missed."""

    mutant: Mutant
    error: str
    lines: Sequence[TraceLine]
    recorder: Recorder

    @property
    def end_position(self) -> str:
        """What went wrong, as a sentence."""
        if self.mutant.consequence:
            return self.mutant.consequence
        what = self.error.partition(": ")[2].partition(" [")[0].strip(" .") or self.error
        for ours, plain in PLAINER.items():
            what = re.sub(ours, plain, what)
        return f"{what[:1].upper()}{what[1:]}."


def find_counterexample(mutant: Mutant) -> Counterexample | None:
    """The shortest run that was found: in the small world, or else in a large one. None: no run misses this rule."""
    if short := find_minimal_case(mutant):
        return record_counterexample(
            partial(run_small_cluster, mutant, short.seed, short.excluded, is_lenient=short.is_lenient), mutant
        )
    failing, events = [], 0
    for seed in range(mutant.seeds_max):
        run = run_mutated(mutant, seed)
        if run.error and run.nodes:
            failing.append(run)
        events += run.events if failing else 0
        if events > EXTRA_SEARCH_EVENTS:
            break
    for run in sorted(failing, key=lambda run: (not extract_slots(run.error), run.nodes, run.events)):
        if not run_baseline(mutant, run.seed).error:
            return record_counterexample(partial(run_mutated, mutant, run.seed), mutant)
    return None


def record_counterexample(run: Callable[..., Any], mutant: Mutant) -> Counterexample:
    """Repeat a run that fails, and keep what explains it."""
    recorder = Recorder("", include_heartbeats=False)
    error = run(trace=Trace(0, recorder=recorder)).error
    recording, lines = recorder.get_recording(), recorder.lines
    proposals = [
        proposal
        for slot in extract_slots(error)
        if slot.isdecimal()
        for proposal in recorder.get_proposals(Slot(int(slot)))
    ]
    for message in recording.messages:
        message.text = narrowed(message.text, proposals)
    lines = [msgspec.structs.replace(line, text=narrowed(line.text, proposals)) for line in lines]
    return Counterexample(mutant, error, select_relevant_lines(lines, recording, error), recorder)


def pack_counterexample(counterexample: Counterexample) -> dict[str, Any]:
    """A film of the lines, as the page reads it: of the messages that they tell, and of the slot that goes wrong. Quiet
    time is cut.
    """
    recorder = counterexample.recorder
    recording = copy(recorder.get_recording())
    if counterexample.error.startswith("LIN"):
        recording.end_ms = counterexample.lines[-1].time_ms
    votes = [one for one in recording.votes if one.time_ms <= recording.end_ms]
    kept = [
        n
        for n, one in enumerate(recording.messages)
        if any(
            (line.time_ms, line.node) == (one.sent_ms, one.src) and line.text.startswith(one.text)
            for line in counterexample.lines
        )
    ]
    moments = sorted(
        {line.time_ms for line in counterexample.lines}
        | {recording.end_ms}
        | {recording.messages[n].sent_ms + max(recording.messages[n].latency_ms, 1) for n in kept}
    )
    clock = [IDLE_MS_MAX]
    for before, now in itertools.pairwise(moments):
        clock.append(clock[-1] + min(now - before, IDLE_MS_MAX))

    def cut(time_ms: int) -> int:
        return 0 if time_ms < moments[0] else clock[min(bisect_left(moments, time_ms), len(clock) - 1)]

    places = {old: new for new, old in enumerate(kept)}
    recording.messages = [
        msgspec.structs.replace(
            one,
            sent_ms=cut(one.sent_ms),
            latency_ms=max(cut(one.sent_ms + one.latency_ms) - cut(one.sent_ms), TRANSIT_MS_MIN)
            if one.latency_ms >= 0
            else TRANSIT_MS_MIN,
            cause=places.get(one.cause, -1),
        )
        for one in (recording.messages[n] for n in kept)
    ]
    recording.votes = [msgspec.structs.replace(one, time_ms=cut(one.time_ms)) for one in votes]
    recording.links = [
        (cut(at_ms), node, peer, hears) for at_ms, node, peer, hears in recording.links if at_ms <= recording.end_ms
    ]
    states = {(cut(one.time_ms), one.node): one for one in recording.states if one.time_ms <= recording.end_ms}
    recording.states = [msgspec.structs.replace(one, time_ms=time_ms) for (time_ms, _), one in states.items()]
    recording.events = [
        RecordedEvent(
            cut(step[-1].time_ms), step[-1].node, get_event_kind(step[0]), _sentence(step, len(recording.nodes))
        )
        for step in group_steps(counterexample.lines)
    ]
    if instead := counterexample.mutant.patch.__doc__:
        recording.events.insert(0, RecordedEvent(0, 0, "instead", " ".join(instead.split())))
    last = (
        counterexample.mutant.consequence
        or f"{counterexample.end_position} {CONSEQUENCES.get(counterexample.error.partition(':')[0], '')}".strip()
    )
    recording.events.append(RecordedEvent(clock[-1] + IDLE_MS_MAX, 0, "broken", last))
    recording.start_ms, recording.end_ms = 0, clock[-1] + 2 * IDLE_MS_MAX
    recording.calls, recording.clients = [], 0
    more: dict[str, Any] = {"rule": counterexample.mutant.rule}
    slot = (
        "".join(extract_slots(counterexample.error)) if counterexample.error.startswith(("AGR", "ONE", "PRO")) else ""
    )
    if slot.isdecimal() and (proposals := recorder.get_proposals(Slot(int(slot)))):
        more |= {"slot": int(slot), "proposals": proposals}
        values = {rnd: value for _, rnd, value in proposals}
        rounds = [int(rnd) for rnd in re.findall(r"round (\d+)", counterexample.end_position) if int(rnd) in values]
        if len(rounds) == 2 and counterexample.error.startswith("AGR"):
            chosen, other = rounds
            votes = [one for one in votes if one.rnd == chosen and 0 <= int(slot) - one.slot < one.count]
            voters = {one.node: one.time_ms for one in reversed(votes)}
            recording.events[-1].text = (
                f'A majority, {format_nodes(voters)}, has voted for "{values[chosen]}" in slot {slot}, round {chosen}. '
                f'That is decided for ever. Yet round {other} puts "{values[other]}" there.'
            )
            if other > chosen and (leader := _ignoring(counterexample.lines, voters, other)):
                recording.events[-1].text += f" Its leader, node {leader}, has ignored its own vote."
    return recording.pack() | more


def _ignoring(lines: Sequence[TraceLine], voters: Mapping[int, int], rnd: int) -> int | None:
    """The leader of a round, if it has voted before it asked for promises, and no crash has made it forget that.
    `voters`: when each has voted.
    """
    for line in lines:
        if line.kind == "Prepare" and f"round {rnd}." in line.text:
            has_fault = any(one.node == line.node and one.kind == FAULT and not CUT.match(one.text) for one in lines)
            return line.node if voters.get(line.node, line.time_ms) < line.time_ms and not has_fault else None
    return None


def _sentence(step: Sequence[TraceLine], nodes: int) -> str:
    """One sentence, whatever the nodes have said."""
    line = step[0]
    text, fate = re.findall(r"(.*?)(| Nobody hears this\.| This (?:does not reach|arrives) .*)$", line.text)[0]
    if line.kind == DECIDED:
        text = f"applies {text}"
    elif line.to:
        whom = "the others" if len(line.to) == nodes - 1 > 1 else format_nodes(line.to)
        said = (found.expand(told) for pattern, told in REPORTED.items() if (found := re.fullmatch(pattern, text)))
        text = next(said, f"to WHOM: {re.sub(r'[.?] (?=[A-Z])', ' — ', text).removesuffix('.')}").replace("WHOM", whom)
    if len(step) > 1:
        text = re.sub(r"(^|, and (?:never )?)(\w+)s\b", lambda verb: verb[1] + PLURAL.get(verb[2], verb[2]), text)
        text = re.sub(r"\bits\b", "their", text)
    for ours, plain in FATES.items():
        fate = re.sub(ours, plain, fate)
    text = f"{format_nodes(one.node for one in step).capitalize()} {text}{fate}"
    return text if text.endswith(("?", ".")) else f"{text}."


def count_sentences(texts: Iterable[str]) -> int:
    """As a reader counts them."""
    return sum(len(re.findall(r"[.?!](?= |$)", text)) for text in texts)
