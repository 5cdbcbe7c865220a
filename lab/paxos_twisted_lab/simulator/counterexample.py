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
from paxos_twisted.observability.recording import Event
from paxos_twisted.observability.trace_types import DECIDED, FAULT, Line
from paxos_twisted_lab.simulator.mutation import Mutant, run_with, run_without
from paxos_twisted_lab.simulator.recorder import Recorder, kind_of
from paxos_twisted_lab.simulator.shrink import find, run_small
from paxos_twisted_lab.simulator.trace import Trace
from paxos_twisted_lab.simulator.trace_filter import CUT, explaining, listed, narrowed, slots_in, steps_of

MORE_EVENTS: Final = 8000
"""The search in large worlds goes on for so many events from the first run that fails."""

PAUSE_MS: Final = 4
"""Nothing happens in a film for longer than that."""

WAY_MS: Final = 2
"""A message takes at least so long, so that one sees it."""


MEANINGS: Final = {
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


class Harm(NamedTuple):
    """A run in which a rule was missed."""

    one: Mutant
    error: str
    lines: Sequence[Line]
    recorder: Recorder

    @property
    def end(self) -> str:
        """What went wrong, as a sentence."""
        if self.one.harm:
            return self.one.harm
        what = self.error.partition(": ")[2].partition(" [")[0].strip(" .") or self.error
        for ours, plain in PLAINER.items():
            what = re.sub(ours, plain, what)
        return f"{what[:1].upper()}{what[1:]}."


def harm_of(one: Mutant) -> Harm | None:
    """The shortest run that was found: in the small world, or else in a large one. None: no run misses this rule."""
    if short := find(one):
        return recorded(partial(run_small, one, short.seed, short.without, is_patient=short.is_patient), one)
    failing, events = [], 0
    for seed in range(one.seeds_max):
        run = run_without(one, seed)
        if run.error and run.nodes:
            failing.append(run)
        events += run.events if failing else 0
        if events > MORE_EVENTS:
            break
    for run in sorted(failing, key=lambda run: (not slots_in(run.error), run.nodes, run.events)):
        if not run_with(one, run.seed).error:
            return recorded(partial(run_without, one, run.seed), one)
    return None


def recorded(run: Callable[..., Any], one: Mutant) -> Harm:
    """Repeat a run that fails, and keep what explains it."""
    recorder = Recorder("", has_heartbeats=False)
    error = run(trace=Trace(0, film=recorder)).error
    film, lines = recorder.film(), recorder.lines
    proposals = [
        proposal for slot in slots_in(error) if slot.isdecimal() for proposal in recorder.proposals(Slot(int(slot)))
    ]
    for message in film.messages:
        message.text = narrowed(message.text, proposals)
    lines = [msgspec.structs.replace(line, text=narrowed(line.text, proposals)) for line in lines]
    return Harm(one, error, explaining(lines, film, error), recorder)


def film_of(harm: Harm) -> dict[str, Any]:
    """A film of the lines, as the page reads it: of the messages that they tell, and of the slot that goes wrong. Quiet
    time is cut."""
    recorder = harm.recorder
    film = copy(recorder.film())
    if harm.error.startswith("LIN"):
        film.end_ms = harm.lines[-1].time_ms
    votes = [one for one in film.votes if one.time_ms <= film.end_ms]
    kept = [
        n
        for n, one in enumerate(film.messages)
        if any(
            (line.time_ms, line.node) == (one.sent_ms, one.src) and line.text.startswith(one.text)
            for line in harm.lines
        )
    ]
    moments = sorted(
        {line.time_ms for line in harm.lines}
        | {film.end_ms}
        | {film.messages[n].sent_ms + max(film.messages[n].took_ms, 1) for n in kept}
    )
    clock = [PAUSE_MS]
    for before, now in itertools.pairwise(moments):
        clock.append(clock[-1] + min(now - before, PAUSE_MS))

    def cut(time_ms: int) -> int:
        return 0 if time_ms < moments[0] else clock[min(bisect_left(moments, time_ms), len(clock) - 1)]

    places = {old: new for new, old in enumerate(kept)}
    film.messages = [
        msgspec.structs.replace(
            one,
            sent_ms=cut(one.sent_ms),
            took_ms=max(cut(one.sent_ms + one.took_ms) - cut(one.sent_ms), WAY_MS) if one.took_ms >= 0 else WAY_MS,
            cause=places.get(one.cause, -1),
        )
        for one in (film.messages[n] for n in kept)
    ]
    film.votes = [msgspec.structs.replace(one, time_ms=cut(one.time_ms)) for one in votes]
    film.links = [(cut(at_ms), node, peer, hears) for at_ms, node, peer, hears in film.links if at_ms <= film.end_ms]
    states = {(cut(one.time_ms), one.node): one for one in film.states if one.time_ms <= film.end_ms}
    film.states = [msgspec.structs.replace(one, time_ms=time_ms) for (time_ms, _), one in states.items()]
    film.events = [
        Event(cut(step[-1].time_ms), step[-1].node, kind_of(step[0]), _sentence(step, len(film.nodes)))
        for step in steps_of(harm.lines)
    ]
    if instead := harm.one.patch.__doc__:
        film.events.insert(0, Event(0, 0, "instead", " ".join(instead.split())))
    last = harm.one.harm or f"{harm.end} {MEANINGS.get(harm.error.partition(':')[0], '')}".strip()
    film.events.append(Event(clock[-1] + PAUSE_MS, 0, "broken", last))
    film.start_ms, film.end_ms = 0, clock[-1] + 2 * PAUSE_MS
    film.calls, film.clients = [], 0
    more: dict[str, Any] = {"rule": harm.one.rule}
    slot = "".join(slots_in(harm.error)) if harm.error.startswith(("AGR", "ONE", "PRO")) else ""
    if slot.isdecimal() and (proposals := recorder.proposals(Slot(int(slot)))):
        more |= {"slot": int(slot), "proposals": proposals}
        values = {rnd: value for _, rnd, value in proposals}
        rounds = [int(rnd) for rnd in re.findall(r"round (\d+)", harm.end) if int(rnd) in values]
        if len(rounds) == 2 and harm.error.startswith("AGR"):
            chosen, other = rounds
            votes = [one for one in votes if one.rnd == chosen and 0 <= int(slot) - one.slot < one.count]
            voters = {one.node: one.time_ms for one in reversed(votes)}
            film.events[-1].text = (
                f'A majority, {listed(voters)}, has voted for "{values[chosen]}" in slot {slot}, round {chosen}. '
                f'That is decided for ever. Yet round {other} puts "{values[other]}" there.'
            )
            if other > chosen and (leader := _ignoring(harm.lines, voters, other)):
                film.events[-1].text += f" Its leader, node {leader}, has ignored its own vote."
    return film.packed() | more


def _ignoring(lines: Sequence[Line], voters: Mapping[int, int], rnd: int) -> int | None:
    """The leader of a round, if it has voted before it asked for promises, and no crash has made it forget that.
    `voters`: when each has voted."""
    for line in lines:
        if line.kind == "Prepare" and f"round {rnd}." in line.text:
            has_fault = any(one.node == line.node and one.kind == FAULT and not CUT.match(one.text) for one in lines)
            return line.node if voters.get(line.node, line.time_ms) < line.time_ms and not has_fault else None
    return None


def _sentence(step: Sequence[Line], nodes: int) -> str:
    """One sentence, whatever the nodes have said."""
    line = step[0]
    text, fate = re.findall(r"(.*?)(| Nobody hears this\.| This (?:does not reach|arrives) .*)$", line.text)[0]
    if line.kind == DECIDED:
        text = f"applies {text}"
    elif line.to:
        whom = "the others" if len(line.to) == nodes - 1 > 1 else listed(line.to)
        said = (found.expand(told) for pattern, told in REPORTED.items() if (found := re.fullmatch(pattern, text)))
        text = next(said, f"to WHOM: {re.sub(r'[.?] (?=[A-Z])', ' — ', text).removesuffix('.')}").replace("WHOM", whom)
    if len(step) > 1:
        text = re.sub(r"(^|, and (?:never )?)(\w+)s\b", lambda verb: verb[1] + PLURAL.get(verb[2], verb[2]), text)
        text = re.sub(r"\bits\b", "their", text)
    for ours, plain in FATES.items():
        fate = re.sub(ours, plain, fate)
    text = f"{listed(one.node for one in step).capitalize()} {text}{fate}"
    return text if text.endswith(("?", ".")) else f"{text}."


def sentences_in(texts: Iterable[str]) -> int:
    """As a reader counts them."""
    return sum(len(re.findall(r"[.?!](?= |$)", text)) for text in texts)
