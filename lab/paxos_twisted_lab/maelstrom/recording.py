"""A trial as a film: what the nodes said to each other, and the requests that show what is wrong."""

from collections.abc import Sequence
from itertools import islice
from typing import Final

from paxos_twisted.common.types import NO_NODE
from paxos_twisted.observability import recording
from paxos_twisted.observability.recording import CLIENT, Asked, Event, Film, Message, State
from paxos_twisted_lab.maelstrom.diagram import asked, cut, told
from paxos_twisted_lab.maelstrom.harness import Stage
from paxos_twisted_lab.maelstrom.history import Call, Wrong, in_words
from paxos_twisted_lab.maelstrom.network import CLIENT as CLIENT_NAME
from paxos_twisted_lab.maelstrom.network import Sent, way_of

MESSAGES_MAX: Final = 3000
"""The last ones. More would take long to write, while other programs are on trial."""

AROUND_MS: Final = 20
"""Before the first request of a proof, and after its last answer."""

LETTERS_MAX: Final = 160
"""Of a message."""

SHORT: Final = 40
"""The same where there is little room."""


def film_of(stage: Stage, title: str, claim: str, proof: Wrong | None) -> Film:
    """What has happened on a stage, on which somebody was asked something. If answers contradict each other, only the
    time in which they did.

    Args:
        claim: what became of it, as a sentence.
    """
    shown = proof.calls if proof is not None else []
    calls = shown or stage.calls
    begin_ns = min(call.begun_ns for call in calls) - AROUND_MS * 1_000_000
    end_ns = max(call.ended_ns or call.begun_ns for call in calls) + AROUND_MS * 1_000_000
    between = [
        one
        for one in islice(reversed(stage.network.sent), 20 * MESSAGES_MAX)
        if begin_ns <= one.time_ns <= end_ns and not (CLIENT_NAME.fullmatch(one.src) or CLIENT_NAME.fullmatch(one.dest))
    ]
    sent = between[MESSAGES_MAX - 1 :: -1]
    if len(sent) == MESSAGES_MAX:
        begin_ns = sent[0].time_ns

    def ms(time_ns: int) -> int:
        return max(time_ns - begin_ns, 0) // 1_000_000

    services = sorted({name for one in sent for name in (one.src, one.dest)} - set(stage.nodes))
    numbers = {name: number for number, name in enumerate([*stage.nodes, *services], 1)}
    calls = [call for call in stage.calls if begin_ns <= call.begun_ns <= end_ns]
    clients = 1 + max((call.client for call in calls), default=-1)
    causes = _causes(sent, proof)
    return Film(
        title,
        "",
        "",
        list(numbers.values()),
        clients,
        end_ms=ms(end_ns),
        messages=[
            Message(
                ms(one.time_ns),
                numbers[one.src],
                numbers[one.dest],
                kind := cut(str(one.body.get("type", ""))),
                kind,
                cut(in_words(one.body), LETTERS_MAX) or kind,
                cause=causes.get(number, -1),
                took_ms=ms(one.came_ns) - ms(one.time_ns) if one.came_ns is not None else 1 if one.lost else -1,
                is_lost=bool(one.lost),
            )
            for number, one in enumerate(sent)
        ],
        states=[
            *(State(0, number, "up", NO_NODE, -1, -1, -1) for number in numbers.values()),
            *(
                State(ms(one.time_ns), numbers[one.node], "up" if one.is_return else "down", NO_NODE, -1, -1, -1)
                for one in stage.strikes
                if one.time_ns <= end_ns and "cut" not in one.what
            ),
        ],
        events=_events(stage, shown, numbers, begin_ns, end_ns),
        calls=[
            recording.Call(call.client, call.number, "", ms(call.begun_ns), call.ended_ns and ms(call.ended_ns), -1)
            for call in calls
        ],
        claim=claim if claim.startswith(stage.nodes) else claim[:1].upper() + claim[1:],
        proof=[
            Asked(
                ms(call.begun_ns),
                call.ended_ns and ms(call.ended_ns),
                numbers[call.node],
                cut(asked(call), SHORT),
                cut(told(call), SHORT),
            )
            for call in shown
        ],
        names={number: name for name, number in numbers.items()} | {CLIENT + i: f"c{i}" for i in range(clients)},
    )


def _events(stage: Stage, shown: Sequence[Call], numbers: dict[str, int], begin_ns: int, end_ns: int) -> list[Event]:
    """What has been done to nodes, and the requests of the proof."""
    before = {one.node: one for one in stage.strikes if one.time_ns < begin_ns}
    strikes = [one for one in before.values() if not one.is_return]  # it is still cut off, or dead
    strikes += [one for one in stage.strikes if begin_ns <= one.time_ns <= end_ns]
    found = [
        (
            max(one.time_ns, begin_ns),
            numbers[one.node],
            "return" if one.is_return else "fault",
            f"{one.node} {one.what}.",
        )
        for one in strikes
    ]
    for call in shown:
        found.append((call.begun_ns, numbers[call.node], "call", asked(call)))
        if call.ended_ns is not None:
            found.append((call.ended_ns, numbers[call.node], "answer", f"c{call.client} is told: {told(call)}"))
    return [Event((time_ns - begin_ns) // 1_000_000, node, kind, text) for time_ns, node, kind, text in sorted(found)]


def _causes(sent: Sequence[Sent], proof: Wrong | None) -> dict[int, int]:
    """By number of a message: the one that has brought a value of the proof to who sends it on."""
    causes = {}
    places = {id(one): number for number, one in enumerate(sent)}
    for value in proof.values if proof is not None else ():
        brought: dict[str, int] = {}
        for one in way_of(value, sent):
            number = places[id(one)]
            if one.src in brought:
                causes[number] = brought[one.src]
            brought.setdefault(one.dest, number)
    return causes
