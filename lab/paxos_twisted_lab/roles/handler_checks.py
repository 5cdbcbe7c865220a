"""Checks of custom roles without a cluster: short message sequences, compared with the built-in roles.

The cases go from simple to complex, and each adds one rule, so the first failure names the rule that was broken.
A result that differs harmlessly only causes a warning; see `conventions`.
"""

import textwrap
from collections.abc import Iterator, Sequence
from io import StringIO
from random import Random
from typing import Any, Final, NamedTuple

from paxos_twisted.common.types import NO_SLOT, NodeId, Round, Slot
from paxos_twisted.consensus.multipaxos import NOOP, Accept, Acceptor, Learn, Learner, Prepare, Promise, Proposer, Vote
from paxos_twisted_lab.roles.conventions import find_convention
from paxos_twisted_lab.roles.loader import (
    HANDLERS,
    MEMORY_BYTES_MAX,
    CustomRole,
    RoleError,
    abbreviate,
    format_message,
    get_handler_name,
    load_roles,
    redirect_output,
)
from paxos_twisted_lab.user_code.isolation import Worker, WorkerError
from paxos_twisted_lab.user_code.script import Script, make_excerpt

RANDOM_CASES: Final = 200
PRINTED_LINES_MAX: Final = 20

TIMEOUT_S: Final = 120
"""The time limit for all checks. It ends handlers that the watchdog cannot interrupt."""

N1, N2, N3, N4, N5 = (NodeId(node) for node in range(1, 6))
A = b"A"
B = b"B"
C = b"C"

PHASE_1B: Final = "Paxos Made Simple, 2.2, phase 1b"
PHASE_2A: Final = "Paxos Made Simple, 2.2, phase 2a"
PHASE_2B: Final = "Paxos Made Simple, 2.2, phase 2b"
LEARNING: Final = "Paxos Made Simple, 2.3"
MULTI_PAXOS: Final = "Paxos Made Simple, 3"
ASSIGNMENT: Final = "the skeleton's docstrings"

SAFETY: Final = "Safety"
LIVENESS: Final = "Liveness"
BOTH: Final = "Safety and liveness"


class Case(NamedTuple):
    """A rule, the property that it protects, its source, and the messages that test it on a new instance of a role."""

    rule: str
    kind: str
    source: str
    messages: Sequence[Any]
    node: NodeId = N1
    nodes: int = 3
    adu: Slot = NO_SLOT
    crnd: Round = 7


class Verdict(NamedTuple):
    """The outcome for the class `name`, with a report in `text`."""

    name: str
    text: str
    has_passed: bool = False
    has_crashed: bool = False
    """Whether it raised an exception or timed out, as opposed to returning a wrong result."""
    warnings: tuple[str, ...] = ()
    """A report for each convention that a passing role departs from."""


def _promise(sender: NodeId, *votes: tuple[Slot, Round, bytes], rnd: Round = 7) -> Promise:
    return Promise(N1, sender, rnd, tuple(Vote(*vote) for vote in votes))


_HIGHEST_VRND: Final = "In each slot, propose the value of the vote with the highest vrnd: it may have been chosen."
_VRND_PER_SLOT: Final = "Compare vrnd within each slot. A high vrnd in one slot says nothing about another."
_DUPLICATE: Final = "A duplicate must not count later either, when a message from another sender arrives."
_LONG_LOG: Final = "A Promise can report any number of votes, and each of them matters."
_MAJORITY: Final = "A quorum is more than half of the nodes, so that any two quorums overlap."

# fmt: off
CASES: Final[dict[type, Sequence[Case]]] = {
    Acceptor: (
        Case("Answer a Prepare with the highest round so far by promising that round to its sender.",
             LIVENESS, PHASE_1B, [Prepare(N2, 0, 2), Prepare(N3, 0, 3)]),
        Case("Rounds count from 0, and a new acceptor has no votes to report.",
             LIVENESS, ASSIGNMENT, [Prepare(N3, 0, 0)]),
        Case("Remember the promised round, and ignore a Prepare whose round is lower.",
             SAFETY, PHASE_1B, [Prepare(N3, 0, 6), Prepare(N2, 0, 2), Prepare(N2, 0, 5), Prepare(N3, 0, 6)]),
        Case("Vote for an Accept in the promised round, and report the vote in a Learn from this node.",
             LIVENESS, PHASE_2B, [Prepare(N2, 0, 5), Accept(N2, 0, 5, A), Accept(N2, 1, 5, B)]),
        Case("Keep the promise: ignore an Accept whose round is lower than the promised one.",
             SAFETY, PHASE_2B, [Prepare(N3, 0, 6), Accept(N2, 0, 5, A)]),
        Case("An acceptor has one promised round, which applies to all slots.",
             SAFETY, MULTI_PAXOS, [Prepare(N3, 0, 6), Accept(N2, 4, 5, A), Prepare(N2, 3, 5)]),
        Case("Vote in any round that is not lower than the promised one, even if its Prepare never arrived.",
             LIVENESS, PHASE_2B, [Accept(N2, 0, 2, A), Accept(N3, 1, 6, B), Accept(N3, 0, 6, C)]),
        Case("Answer a repeated Accept again, because the first Learn may have been lost.",
             LIVENESS, PHASE_2B, [Accept(N2, 0, 2, A), Accept(N2, 0, 2, A)]),
        Case("A vote is also a promise: handle_accept must raise the acceptor's round.",
             SAFETY, ASSIGNMENT, [Accept(N3, 0, 6, A), Accept(N2, 0, 5, B), Prepare(N2, 0, 5)]),
        Case("Store each vote, and report it in every later Promise with the round in which it was cast.",
             SAFETY, PHASE_1B, [Accept(N2, 1, 2, A), Prepare(N3, 0, 3), Prepare(N2, 0, 5)]),
        Case("A new vote replaces the earlier one in its slot, and a refused Accept changes nothing.",
             SAFETY, PHASE_1B, [Accept(N2, 1, 2, A), Accept(N3, 1, 6, B), Accept(N2, 1, 5, C), Prepare(N2, 0, 8)]),
        Case("A new vote updates vrnd even if its value is the same.",
             SAFETY, PHASE_1B, [Accept(N2, 1, 2, A), Accept(N3, 1, 6, A), Prepare(N2, 0, 8)]),
        Case("Report the votes from prepare.slot onward, including that slot itself.",
             SAFETY, MULTI_PAXOS, [Accept(N2, 0, 2, A), Accept(N2, 1, 2, B), Accept(N2, 2, 2, C), Prepare(N3, 1, 3)]),
        Case("Report all of those votes, in whichever order they were cast, and omit the slots that have none.",
             SAFETY, ASSIGNMENT, [Accept(N2, 4, 2, A), Accept(N2, 1, 2, B), Accept(N2, 2, 2, C), Prepare(N3, 0, 3)]),
        Case("A repeated Accept leaves the vote in its slot as it is.",
             SAFETY, PHASE_1B, [Accept(N2, 0, 2, A), Accept(N2, 0, 2, A), Prepare(N3, 0, 3)]),
        Case("A Prepare deletes no votes, not even those before its slot. The next proposer may need them.",
             SAFETY, PHASE_1B, [Accept(N2, 0, 2, A), Accept(N2, 1, 2, B), Prepare(N3, 1, 3), Prepare(N2, 0, 5)]),
        Case(_LONG_LOG, SAFETY, MULTI_PAXOS, [*(Accept(N2, slot, 2, A) for slot in range(12)), Prepare(N3, 0, 3)]),
    ),
    Proposer: (
        Case("Return None until a majority has promised round self.crnd. Then return a list, even if it is empty.",
             BOTH, PHASE_2A, [_promise(N2), _promise(N3)]),
        Case(_MAJORITY, SAFETY, PHASE_2A, [_promise(N1), _promise(N2), _promise(N3)], nodes=5),
        Case(_MAJORITY, SAFETY, PHASE_2A, [_promise(N1), _promise(N2), _promise(N3)], nodes=4),
        Case("Count each sender only once, because the network can duplicate a message.",
             SAFETY, PHASE_2A, [_promise(N2), _promise(N2), _promise(N3)]),
        Case("Remember every sender, not only the last one, because a duplicate can arrive at any time.",
             SAFETY, PHASE_2A, [_promise(N2), _promise(N3), _promise(N2), _promise(N4)], nodes=5),
        Case(_DUPLICATE, SAFETY, PHASE_2A, [_promise(N2), _promise(N2), _promise(N3), _promise(N4)], nodes=5),
        Case("Ignore a Promise for any round other than self.crnd.",
             SAFETY, PHASE_2A, [_promise(N2, rnd=4), _promise(N3, rnd=10), _promise(N1), _promise(N2)]),
        Case("Return the Accepts only once. A second list could propose another value in the same slot and round.",
             SAFETY, ASSIGNMENT, [_promise(N1), _promise(N2), _promise(N2), _promise(N3)]),
        Case("Propose a reported value again, from this node and in round self.crnd, because it may have been chosen.",
             SAFETY, PHASE_2A, [_promise(N2), _promise(N3, (0, 2, A))]),
        Case("Use the votes from all promises of the quorum, and return the Accepts sorted by slot.",
             SAFETY, MULTI_PAXOS, [_promise(N2, (1, 2, B)), _promise(N3, (0, 2, A))]),
        Case(_HIGHEST_VRND, SAFETY, PHASE_2A, [_promise(N2, (0, 2, B)), _promise(N3, (0, 3, A))]),
        Case(_HIGHEST_VRND, SAFETY, PHASE_2A, [_promise(N2, (0, 3, B)), _promise(N3, (0, 2, A))]),
        Case(_VRND_PER_SLOT, SAFETY, MULTI_PAXOS, [_promise(N2, (0, 3, A)), _promise(N3, (1, 2, B))]),
        Case(_VRND_PER_SLOT,
             SAFETY, MULTI_PAXOS, [_promise(N2, (0, 2, A), (1, 2, A)), _promise(N3, (0, 6, B), (1, 3, C))]),
        Case(_HIGHEST_VRND, SAFETY, PHASE_2A, [_promise(N2, (0, 3, B), (1, 2, A)), _promise(N3, (0, 2, A), (1, 3, C))]),
        Case(_HIGHEST_VRND,
             SAFETY, PHASE_2A, [_promise(N2, (0, 2, A)), _promise(N3, (0, 3, B)), _promise(N4, (0, 2, A))], nodes=5),
        Case("Fill each gap with NOOP. Slots are applied in order, so a gap would block the log forever.",
             LIVENESS, MULTI_PAXOS, [_promise(N2, (0, 2, A)), _promise(N3, (2, 2, B))]),
        Case("Start at slot self.adu + 1, with NOOP if it has no vote.",
             LIVENESS, MULTI_PAXOS, [_promise(N2), _promise(N3, (3, 2, A))], adu=1),
        Case("Ignore the votes up to and including slot self.adu, which are already decided.",
             SAFETY, MULTI_PAXOS, [_promise(N2, (0, 2, A)), _promise(N3, (1, 2, B), (2, 2, C))], adu=1),
        Case("A Promise for another round does not count toward the quorum, even if it reports votes.",
             SAFETY, ASSIGNMENT, [_promise(N1, (0, 2, A), rnd=4), _promise(N2), _promise(N3)]),
        Case(_LONG_LOG, SAFETY, MULTI_PAXOS, [_promise(N2), _promise(N3, *((slot, 2, A) for slot in range(12)))]),
    ),
    Learner: (
        Case("A value is decided as soon as a majority has voted for it, and no earlier.",
             BOTH, LEARNING, [Learn(N2, 0, 2, A), Learn(N3, 0, 2, A)]),
        Case(_MAJORITY, SAFETY, LEARNING, [Learn(N1, 0, 2, A), Learn(N2, 0, 2, A), Learn(N5, 0, 2, A)], nodes=5),
        Case(_MAJORITY, SAFETY, LEARNING, [Learn(N1, 0, 2, A), Learn(N2, 0, 2, A), Learn(N4, 0, 2, A)], nodes=4),
        Case("Count each sender only once, because the network can duplicate a message.",
             SAFETY, LEARNING, [Learn(N2, 0, 2, A), Learn(N2, 0, 2, A), Learn(N3, 0, 2, A)]),
        Case(_DUPLICATE, SAFETY, LEARNING, [Learn(sender, 0, 2, A) for sender in (N2, N2, N3, N4)], nodes=5),
        Case("Remember every sender, not only the last one, because a duplicate can arrive at any time.",
             SAFETY, LEARNING, [Learn(sender, 0, 2, A) for sender in (N2, N3, N2, N4)], nodes=5),
        Case("Count each slot separately. Slots can be decided in any order.",
             BOTH, MULTI_PAXOS, [Learn(N2, 0, 2, A), Learn(N3, 1, 2, B), Learn(N2, 1, 2, B), Learn(N3, 0, 2, A)]),
        Case("Votes from different rounds do not add up, even for the same value. A higher round restarts the count.",
             SAFETY, LEARNING, [Learn(N2, 0, 2, A), Learn(N3, 0, 3, A), Learn(N2, 0, 3, A)]),
        Case("Decide the value of the round that reached the quorum.",
             SAFETY, LEARNING, [Learn(N2, 0, 2, A), Learn(N3, 0, 3, B), Learn(N1, 0, 3, B)]),
        Case("A late Learn from a lower round neither counts toward a higher round nor restarts its count.",
             BOTH, ASSIGNMENT, [Learn(N3, 0, 3, B), Learn(N2, 0, 2, A), Learn(N1, 0, 2, A), Learn(N1, 0, 3, B)]),
        Case("A Learn for one slot does not change the value of another.",
             SAFETY, MULTI_PAXOS, [Learn(N2, 0, 2, A), Learn(N3, 1, 3, B), Learn(N1, 0, 2, A)]),
        Case("A decision never changes, even if more votes arrive or a new leader proposes the slot again.",
             SAFETY, ASSIGNMENT, [Learn(sender, 0, rnd, A) for rnd in (2, 3) for sender in (N1, N2, N2, N3)]),
    ),
}
# fmt: on


def check_handlers(script: Script) -> Iterator[Verdict]:
    """Check each role in a file, up to its first failure. The file runs in another process.

    Raises:
        RoleError: The file cannot be loaded.
    """
    try:
        with Worker(lambda: _check_roles(script), TIMEOUT_S, MEMORY_BYTES_MAX) as worker:
            for item in worker:
                if isinstance(item, RoleError):
                    raise item
                yield item
    except WorkerError as error:
        yield Verdict(script.path.name, f"✗ {script.path}: {error}", has_crashed=True)


def _check_roles(script: Script) -> Iterator[Verdict | RoleError]:
    try:
        roles = _load_quietly(script)
    except RoleError as error:
        yield error
        return
    for role in roles.values():
        cases = [*CASES[role.built_in], *_generate_cases(role.built_in)]
        warnings: dict[str, str] = {}
        for case in cases:
            if (failure := _run_case(role, case, warnings)) is not None:
                yield _diagnose(role, case, failure)
                break
        else:
            name = role.cls.__name__
            handlers = " and ".join(HANDLERS[role.built_in])
            text = f"✓ {name}: {handlers} passed {len(cases)} cases."
            yield Verdict(name, text, has_passed=True, warnings=tuple(warnings.values()))


def _load_quietly(script: Script) -> dict[type, CustomRole]:
    with redirect_output(StringIO()):
        return {role.built_in: role for role in load_roles(script)}


def _diagnose(role: CustomRole, case: Case, failure: Verdict) -> Verdict:
    """Add the broken rule to a failure, unless earlier cases caused it."""
    rule = f"{case.kind}: {case.rule} [{case.source}]"
    if failure.text.startswith(f"✗ {failure.name}.__init__"):
        rule = "Keep the constructor's parameters as they are in the skeleton. They are passed by position."
    if _run_case(_load_quietly(role.script)[role.built_in], case, {}) is None:
        rule = (
            "Instances must not share state, but this case fails only after others have run. Create each list, set "
            "and dict in __init__, not as a class attribute, global variable or default argument."
        )
    return failure._replace(text=f"{failure.text}\n{_format_row('Rule', textwrap.wrap(rule, 100))}")


def _run_case(role: CustomRole, case: Case, warnings: dict[str, str]) -> Verdict | None:
    """Return a report of the first wrong result, or None. Add harmless differences to `warnings`, by convention."""
    name = role.cls.__name__
    arguments = {"node": case.node, "nodes": case.nodes, "adu": case.adu}
    attributes = {"crnd": case.crnd}
    if role.built_in is not Proposer:
        del arguments["adu"], attributes["crnd"]
    if role.built_in is Acceptor:
        del arguments["nodes"]
    setup = f"{name}({', '.join(f'{key}={value}' for key, value in arguments.items())})"
    rows = {"Given": [f"{setup} with crnd={case.crnd}" if attributes else setup]}
    results = role.reference.handle(role.reference.create(*arguments.values(), **attributes), case.messages)
    handler = "__init__"
    has_crashed = False
    actual: list[Any] = []
    with redirect_output(printed := StringIO()):
        try:
            instance = role.create(*arguments.values(), **attributes)
            for count, (message, expected) in enumerate(zip(case.messages, results, strict=True), 1):
                handler = get_handler_name(message)
                rows |= {"Input": [format_message(message)], "Expected": [format_message(expected)]}
                actual += role.handle(instance, [message])
                rows["Actual"] = [abbreviate(actual[-1])]
                if format_message(actual[-1]) != format_message(expected):
                    rule = find_convention(case.messages[:count], actual, expected, arguments | attributes)
                    if not rule:
                        break
                    heading = f"Warning: {name}.{handler} differs from the skeleton, but this is harmless."
                    warnings.setdefault(rule, _format_report(heading, rows | {"Rule": [f"Convention: {rule}"]}))
                rows["Given"].append(f"{format_message(message)} → {abbreviate(actual[-1])}")
            else:
                return None
        except RoleError as error:
            rows["Actual"] = str(error).splitlines()
            has_crashed = True
    rows["Printed"] = [make_excerpt(line) for line in printed.getvalue().splitlines()[-PRINTED_LINES_MAX:]]
    return Verdict(name, _format_report(f"✗ {name}.{handler}", rows), has_crashed=has_crashed)


def _format_report(heading: str, rows: dict[str, list[str]]) -> str:
    return "\n".join([heading, *(_format_row(label, texts) for label, texts in rows.items() if texts)])


def _format_row(label: str, lines: Sequence[str]) -> str:
    return f"    {label + ':':10}" + f"\n{'':14}".join(lines)


def _generate_cases(built_in: type) -> list[Case]:
    """Return random cases, shortest first. They combine the rules, and vary the numbers that `CASES` keeps fixed."""
    cases = [_generate_case(built_in, Random(seed)) for seed in range(RANDOM_CASES)]
    return sorted(cases, key=lambda case: len(case.messages))


def _generate_case(built_in: type, rng: Random) -> Case:
    nodes = rng.choice((1, 2, 3, 3, 5, 7))
    first = rng.choice((0, 8, 998))
    lowest_rnd = rng.choice((0, 1001))
    members = [NodeId(node) for node in rng.sample(range(1, 10), nodes)]
    slots = range(first, first + 4)
    rounds = range(lowest_rnd, lowest_rnd + 3)
    crnd = lowest_rnd + 4
    values = {(slot, rnd): rng.choice((A, B, C, NOOP)) for slot in slots for rnd in rounds}
    votes = {
        node: tuple(Vote(slot, rnd := rng.choice(rounds), values[slot, rnd]) for slot in slots if rng.random() < 0.4)
        for node in members
    }
    messages: list[Any] = []
    for _ in range(rng.randint(2, 12)):
        sender = rng.choice(members)
        slot = rng.choice(slots[:2])
        rnd = rng.choice(rounds)
        if built_in is Proposer:
            messages.append(Promise(members[0], sender, crnd - (rng.random() < 0.2), votes[sender]))
        elif built_in is Learner:
            messages.append(Learn(sender, slot, rnd, values[slot, rnd]))
        else:
            messages.append(rng.choice((Prepare(sender, slot, rnd + 1), Accept(sender, slot, rnd, values[slot, rnd]))))
    rule = "The rules hold for any node IDs, slots, rounds and cluster size, and in any order. This case is random."
    return Case(rule, BOTH, ASSIGNMENT, messages, members[0], nodes, first + rng.randint(-1, 1), crnd)
