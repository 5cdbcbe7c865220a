"""Of all lines of a run that went wrong, the few that explain it."""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby
from typing import Final

from msgspec.structs import replace

from paxos_twisted.observability.recording import Film, Message
from paxos_twisted.observability.trace_types import CHANGE, DECIDED, FAULT, READ, Line

STEPS_MAX: Final = 24
"""People do not read more. A film tells each in one sentence, after two that begin it and before four that end it."""

LAST: Final = 4
"""Lines at the end that are told if an error names neither slot nor round."""

LATE_MS: Final = 50
"""A message that takes longer is called late."""

LOST_MS: Final = 2
"""A message that was sent so shortly before the end may still be on its way."""

ALIKE_MAX: Final = 3
"""Where the cluster stands still, a node is shown to say the same thing so often, with other numbers."""

RIGHTS_MAX: Final = 10
"""Of the changes of users only the last ones are told."""

TURNS: Final = ("refused", "forgotten", "SnapshotOffer")
"""Kinds of lines that matter whatever slot goes wrong."""

IDLE: Final = ("link_up", "link_lost", "link_refused", "joined", "promised")
"""Kinds of lines that explain nothing."""

BACK: Final = re.compile(r"^starts$|^thaws$|\bagain\b")
RETURN: Final = re.compile(rf"{BACK.pattern}|change is decided")
ROUND: Final = re.compile(r"round (\d+)")
VERSION: Final = re.compile(r"^(gets|goes back to) the .*version")
LINK: Final = re.compile(r"can (no longer )?reach node (\d+)")
CUT: Final = re.compile(r"can (no longer )?reach node|is cut off from")
RIGHTS: Final = re.compile(r"is asked to (give|remove|log out) ")
LEAVES: Final = re.compile(r"^stops: .* the members are")


def slots_in(error: str) -> list[str]:
    """The slots or instances that an error is about."""
    places = re.findall(r"slot (\d+)|instance \((\d+, \d+)\)", error.partition(" [")[0])
    return [slot or instance.replace(", ", ".") for slot, instance in places]


def listed(nodes: Iterable[int]) -> str:
    """As in "nodes 1, 2 and 3"."""
    *first, last = map(str, sorted(nodes))
    return f"nodes {', '.join(first)} and {last}" if first else f"node {last}"


def narrowed(text: str, proposals: Sequence[tuple[int, int, str]]) -> str:
    """A sentence about a run of slots names its first command. If one of them goes wrong, it is told of that one alone.
    `proposals`: (slot, round, value) of the slots that go wrong."""
    found = re.search(r"^(Vote for .* in |I have voted in )slots (\d+) to (\d+), round (\d+)", text)
    if not found:
        return text
    first, last, rnd = map(int, found.groups()[1:])
    match [(slot, value) for slot, its, value in proposals if its == rnd and first <= slot <= last]:
        case [(slot, value)]:
            what = f'Vote for "{value}" in ' if text.startswith("Vote") else found[1]
            return f"{what}slot {slot}, round {rnd}{text[found.end() :]}"
    return text


def explaining(lines: Sequence[Line], film: Film, error: str) -> list[Line]:
    """What is done to the nodes, who leads, and what they say of the slots that go wrong, or else of the rounds."""
    slots = slots_in(error)
    rounds = {
        one for found in re.findall(r"round (\d+)|from (\d+) to (-?\d+)", error.partition(" [")[0]) for one in found
    }

    def is_topic(line: Line) -> bool:
        if line.kind == READ:
            return any(name in error for name in line.clients)
        if slots:
            return any(map(line.is_about, slots))
        if rounds:
            return not rounds.isdisjoint(ROUND.findall(line.text))
        return line.is_open or (not error.startswith(("LIV", "STORY")) and line in lines[-LAST:])

    def is_frame(line: Line) -> bool:
        return line.kind in (FAULT, CHANGE, *TURNS) or line.text.startswith("leads")

    if error.startswith("LIN"):  # it is found when the run has long gone on
        ends = [at for kind in (READ, DECIDED) for at, line in enumerate(lines) if line.kind == kind and is_topic(line)]
        lines = lines[: ends[0] + 1] if ends else lines
    if film.engine == "multipaxos" and error.startswith("AGR") and slots:
        lines = sorted([*_untold_votes(lines, film, slots[0]), *lines], key=lambda line: line.time_ns)
    chosen = _with_fates((line for line in _with_leavers(lines) if is_topic(line) or is_frame(line)), film)
    told = list(_once(_with_whole_cuts(chosen), is_about_rounds=bool(rounds) and not slots))
    told = list(_without_echoes(_leaders_first(_without_what_passes(told, error, is_topic)), error))
    steps = steps_of(next(same) for _, same in groupby(told, lambda line: (line.node, line.to, line.text)))
    begin = next((at for at, (line, *_) in enumerate(steps) if slots and is_topic(line) and not line.is_open), 0)

    def weight(at: int) -> tuple[int, int]:
        line = steps[at][0]
        if is_topic(line) and not line.is_open:
            return 3, at
        if CUT.match(line.text):  # a message that is lost says so itself
            return -1, at
        return (2 if line.kind == CHANGE or (slots and at >= begin and is_frame(line)) else int(at >= begin)), at

    told = [line for at in sorted(sorted(range(len(steps)), key=weight)[-STEPS_MAX:]) for line in steps[at]]
    told = [next(same) for _, same in groupby(told, lambda line: (line.node, line.to, line.text))]
    while told and told[0].kind == FAULT and BACK.search(told[0].text):
        del told[0]
    return told


def steps_of(lines: Iterable[Line]) -> list[list[Line]]:
    """What several nodes do one after the other is one step."""
    steps: list[list[Line]] = []
    for line in lines:
        step = steps[-1] if steps else []
        if step and all((one.to, one.text) == (line.to, line.text) and one.node != line.node for one in step):
            step.append(line)
        else:
            steps.append([line])
    return steps


def _without_what_passes(lines: Sequence[Line], error: str, is_topic: Callable[[Line], bool]) -> Iterator[Line]:
    """Without phase 1 where it only makes a leader, and without what is over before the story begins."""
    begin = next((at for at, line in enumerate(lines) if is_topic(line) and not line.is_open), len(lines))
    leads = [at for at in range(begin) if lines[at].text.startswith("leads")]
    old = min(leads[-2:], default=0)  # the leader before the one with whom the story begins
    late = [at for at in range(begin) if lines[at].is_open and lines[at].text.endswith("ms later.")]
    is_about_words = error.startswith(("ONE", "PRO"))  # a node goes back on something that it has said long ago
    for at, line in enumerate(lines):
        later = [one for one in lines[at:begin] if one.node == line.node]
        if line.is_open:
            is_needed = error.startswith(("AGR", "LIV")) or (error.startswith("LIN") and "have voted" in line.text)
            is_over = bool(leads) and (at < old or ROUND.findall(line.text)[:1] == ROUND.findall(lines[old].text))
            is_told = is_about_words or (is_needed and (not is_over or at in late[-1:]))
        elif is_about_words or at >= begin or not slots_in(error):
            is_told = True
        elif line.kind == FAULT:
            is_told = not any(one.kind == FAULT and BACK.search(one.text) for one in later)
        elif VERSION.search(line.text):
            is_told = not any(VERSION.search(one.text) for one in later[1:])
        else:
            is_told = at not in leads[:-1]
        if is_told and line.kind not in IDLE:
            yield line


def _leaders_first(lines: Iterable[Line]) -> list[Line]:
    """A new leader asks for votes before it says that it leads. People expect it the other way round."""
    told: list[Line] = []
    for line in lines:
        at = len(told)
        while at and line.text.startswith("leads") and (told[at - 1].kind, told[at - 1].node) == ("Accept", line.node):
            at -= 1
        told.insert(at if at == len(told) or told[at].time_ns == line.time_ns else len(told), line)
    return told


def _with_leavers(lines: Sequence[Line]) -> Iterator[Line]:
    """A node that is no member any more is shut out like one that has lost its disk. One sentence tells that."""
    leavers = {line.node for line in lines if LEAVES.match(line.text)}
    for line in lines:
        if LEAVES.match(line.text):
            yield replace(line, text="is no member any more, and stops")
        elif not (line.kind == "forgotten" and line.node in leavers) and not (
            line.kind == "refused" and any(f"node {node}," in line.text for node in leavers)
        ):
            yield line


def _without_echoes(lines: Sequence[Line], error: str) -> Iterator[Line]:
    """One node that applies a slot stands for all, unless they differ. And what goes on and on is told a few times."""
    said: Counter[object] = Counter()
    gist: object
    old = [line for line in lines if RIGHTS.match(line.text)][:-RIGHTS_MAX]
    for line in (line for line in lines if line not in old):
        if line.kind == DECIDED and not error.startswith(("EQ", "EX")):
            gist, times = (line.replica, line.slot, line.count), 1
        elif line.to and error.startswith("LIV"):
            gist, times = (line.node, line.to, re.sub(r"\d+", "", line.text)), ALIKE_MAX
        else:
            yield line
            continue
        said[gist] += 1
        if said[gist] <= times:
            yield line


def _untold_votes(lines: Sequence[Line], film: Film, slot: str) -> Iterator[Line]:
    """The votes in a slot of which no Learn tells: that of a proposer, or one for a dead node. They count, too."""
    learns = [line for line in lines if line.kind == "Learn" and line.is_about(slot)]
    for vote in film.votes:
        is_told = any(line.node == vote.node and f"round {vote.rnd}." in line.text for line in learns)
        if not is_told and vote.slot <= int(slot) < vote.slot + vote.count:
            text = f"votes in slot {slot}, round {vote.rnd}"
            yield Line(vote.time_ms * 1_000_000, vote.node, "voted", text, slot=int(slot), count=1)


def _with_fates(lines: Iterable[Line], film: Film) -> Iterator[Line]:
    """Messages that do not arrive, or late, say so."""
    sent: dict[tuple[int, int, str], list[Message]] = defaultdict(list)
    for message in film.messages:
        sent[message.sent_ms, message.src, message.text].append(message)
    for line in lines:
        copies = [one for one in sent[line.time_ms, line.node, line.text] if one.dst in line.to]
        lost = {one.dst for one in copies if one.is_lost and one.sent_ms + LOST_MS <= film.end_ms}
        fate = ""
        if lost:
            fate = " Nobody hears this." if len(lost) == len(line.to) else f" This does not reach {listed(lost)}."
        elif (took_ms := min((one.took_ms for one in copies), default=0)) > LATE_MS:
            fate = f" This arrives {took_ms} ms later."
        yield replace(line, text=line.text + fate)


def _with_whole_cuts(lines: Iterable[Line]) -> Iterator[Line]:
    """One sentence for the links of a node that are cut, or mended, in one moment."""
    for (_, how), group in groupby(lines, lambda line: (line.time_ns, (link := LINK.match(line.text)) and link[0][:6])):
        if not how:
            yield from group
            continue
        links = {(line.node, int(LINK.findall(line.text)[0][1])): line for line in group}
        while links:
            sources = [src for src, _ in links]
            node = max(sources, key=sources.count)
            peers = [dst for src, dst in links if src == node]
            line, is_mutual = links[node, peers[0]], all((peer, node) in links for peer in peers)
            links = {
                link: one
                for link, one in links.items()
                if link[0] != node and not (is_mutual and link[1] == node and link[0] in peers)
            }
            text = re.sub(r"node \d+", listed(peers), line.text)
            yield replace(line, text=text.replace("can no longer reach", "is cut off from") if is_mutual else text)


def _once(lines: Iterable[Line], *, is_about_rounds: bool) -> Iterator[Line]:
    """Without what a node repeats. Where only rounds matter, the first slot of a round stands for all."""
    said: dict[int, set[object]] = defaultdict(set)
    last: dict[int, str] = {}
    for line in lines:
        if last.get(line.node) == line.text:
            continue
        last[line.node] = line.text
        gist: object = line.to, line.text
        if is_about_rounds and line.kind in ("Accept", "Learn"):
            gist = line.kind, *re.findall(r"round \d+", line.text)
        who = 0 if line.kind == "refused" else line.node
        if line.text == "starts":
            said[who].clear()
        if line.kind in (FAULT, CHANGE) or gist not in said[who]:
            said[who].add(gist)
            yield line
