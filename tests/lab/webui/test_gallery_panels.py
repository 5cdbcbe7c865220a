"""Browser tests that the panels of each counterexample agree with its steps and its violation.

The expected values come from the checker's violation and from the unabridged recording of the run.
"""

import re
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

import msgspec
import pytest

from paxos_twisted.observability.recording.page import render_player
from paxos_twisted_lab.simulator.counterexamples.core_rules import CORE_RULES
from paxos_twisted_lab.simulator.counterexamples.counterexample import Counterexample, pack_counterexample
from paxos_twisted_lab.simulator.mutants import MUTANTS
from tests.lab.webui.browser import Browser
from tests.lab.webui.panels import NEXT_FRAME, read_all, record_cached_counterexample, show

pytestmark = [pytest.mark.integration, pytest.mark.requires("chromium"), pytest.mark.stage("examples")]

QUICK_RULES: Final = (*CORE_RULES, "pb-one-backup-enough", "no-session-table", "epaxos-deps-not-merged")

VISIT_EVERY_STEP: Final = """(async () => {
    const visits = [];
    document.querySelector('.events button').click();
    await new Promise(resolve => setTimeout(resolve));
    for (const _ of page.recording.value.data.events) {
        visits.push([document.querySelector('.clock').textContent, document.querySelector('.current span').textContent,
                     document.querySelector('.now ul').textContent]);
        document.querySelector('[aria-label="Next event"]').click();
        await new Promise(resolve => setTimeout(resolve));
    }
    return visits;
})()"""


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with Browser(tmp_path_factory.mktemp("browser"), 1366, 768) as browser:
        first = record_cached_counterexample(CORE_RULES[0])
        assert first is not None
        show(browser, tmp_path_factory.mktemp("player"), render_player(pack_counterexample(first)))
        yield browser


def open_entry(page: Browser, name: str) -> Counterexample | None:
    """Replace the recording, as the Gallery tab does. Return None for an entry that has no replay."""
    counterexample = record_cached_counterexample(name)
    if counterexample is not None:
        data = msgspec.json.encode(pack_counterexample(counterexample)).decode()
        page.run(f"Recording = page.recording.value.constructor; page.recording.value = null; {NEXT_FRAME}")
        page.run(f"page.seek(0); page.recording.value = new Recording({data}); {NEXT_FRAME}")
    return counterexample


def go_to_violation(page: Browser) -> None:
    page.run(f"document.querySelector('.events .violation button').click(); {NEXT_FRAME}")


def parse_nodes(text: str) -> set[int]:
    return set(map(int, re.findall(r"\d+", text)))


def collect_voters(counterexample: Counterexample, slots: list[int]) -> dict[tuple[int, int], set[int]]:
    """Return the nodes with a durable vote, by slot and round."""
    recording = counterexample.recorder.get_recording()
    is_cut_short = counterexample.violation.invariant == "linearizability"  # It is detected only after the run.
    end_ms = counterexample.lines[-1].time_ms if is_cut_short else recording.end_ms
    voters = defaultdict(set)
    for vote in recording.votes:
        for slot in slots:
            if vote.slot <= slot < vote.slot + vote.count and vote.time_ms <= end_ms:
                voters[slot, vote.rnd].add(vote.node)
    return voters


def check_slot_table(page: Browser, counterexample: Counterexample, slots: list[int]) -> None:
    voters = collect_voters(counterexample, slots)
    shown = {}
    chosen = set()
    for sentence in read_all(page, ".logs li"):
        match = re.fullmatch(r"Slot (\d+), \w+ (\d+), .* Voters: (.*?)\.( It is \w+\.)?", sentence)
        assert match is not None, sentence
        shown[int(match[1]), int(match[2])] = parse_nodes(match[3])
        if match[4]:
            chosen.add(int(match[2]))
    assert {key: nodes for key, nodes in shown.items() if nodes} == voters
    assert page.run("document.querySelector('.log').checkVisibility()")
    summary = counterexample.violation.summary
    assert set(map(int, re.findall(r"chosen in round (\d+)", summary))) <= chosen
    if "no quorum has a durable vote" in summary or "uncommitted slot" in summary:
        assert not chosen


def check_quorums(page: Browser, counterexample: Counterexample, slot: int) -> None:
    voters = collect_voters(counterexample, [slot])
    tallies = page.run(
        """[...document.querySelectorAll('.tally')].map(tally => [
            tally.innerText, tally.closest('.view')?.innerText ?? tally.parentElement.innerText,
            [...tally.querySelectorAll('.counted')].map(circle => Number(circle.dataset.node))])"""
    )
    for text, context, counted in tallies:
        if text.startswith("Phase 1"):
            continue
        assert re.match(rf"(Phase 2, s|S)lot {slot}\b", text)
        rnd = int(re.findall(r"(?:[Rr]ound|View) (\d+)", context)[0])
        if text.startswith("Phase 2"):
            assert set(counted) == voters[slot, rnd]
        elif "uncommitted slot" in counterexample.violation.summary:
            # An acknowledgment may still be in flight, but none precedes its write.
            assert set(counted) <= voters[slot, rnd] or counterexample.mutant.name == "pb-own-copy-before-durable"
    for conclusion in read_all(page, ".conclusion"):
        assert re.findall(r"slot (\d+)", conclusion)[:1] in ([], [str(slot)])
        assert "no value was chosen" not in conclusion


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name in QUICK_RULES else pytest.mark.long) for name in MUTANTS]
)
def test_gallery_entry_ends_on_its_violation(page: Browser, name: str) -> None:
    counterexample = open_entry(page, name)
    if counterexample is None:
        assert MUTANTS[name].engine != "multipaxos", "every Multi-Paxos rule has a replay"
        return
    texts = read_all(page, ".events span")
    visits = page.run(VISIT_EVERY_STEP)
    assert [" ".join(text.split()) for _, text, _ in visits] == texts
    assert [int(re.findall(r"\d+", counter)[0]) for counter, _, _ in visits] == list(range(1, len(texts) + 1))

    go_to_violation(page)
    violation = counterexample.violation
    slots = [int(slot) for slot in violation.slots if slot.isdecimal()]
    if counterexample.mutant.engine == "epaxos":
        if instances := [slot for slot in violation.slots if "." in slot]:
            assert read_all(page, ".path h2 b")[0] in instances
    elif slots:
        check_slot_table(page, counterexample, slots)
        check_quorums(page, counterexample, slots[-1])


def test_message_in_flight_at_the_violation_is_not_drawn_as_lost(page: Browser) -> None:
    open_entry(page, "pb-one-backup-enough")
    steps = read_all(page, ".events span")
    lost = page.run("page.recording.value.messages.filter(message => message.isLost).map(message => message.src)")
    for node in lost:
        assert any(re.search(rf": node {node} .*; the message (is lost|does not reach)", step) for step in steps)


def test_panels_follow_steps_that_happen_in_one_instant(page: Browser) -> None:
    open_entry(page, "phase1-minority")
    roles = {text: summary for _, text, summary in page.run(VISIT_EVERY_STEP)}
    prepare = next(text for text in roles if text.startswith("Prepare to node 2: node 1"))
    assert "node 1 leads" not in roles[prepare]
    assert "node 1 leads" in roles["Node 1 becomes leader in round 2001."]


@pytest.mark.parametrize("name", ["restart-loses-votes", "accept-below-promise"])
def test_vote_that_a_promise_lacks_is_pointed_out(page: Browser, name: str) -> None:
    counterexample = open_entry(page, name)
    assert counterexample is not None
    chosen_round = counterexample.violation.rounds[0]
    go_to_violation(page)
    assert f"Node 1 reported no vote, but has voted in round {chosen_round}" in read_all(page, ".reports li")
