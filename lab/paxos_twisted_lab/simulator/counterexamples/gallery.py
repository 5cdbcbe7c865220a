"""An HTML gallery with a recorded counterexample for each safety rule.

When run as a program, this module prints the entry of one mutant as JSON for the web UI.
"""

import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec

from paxos_twisted.observability.recording.page import render_player
from paxos_twisted_lab.simulator.adapters.multipaxos import MultiPaxosAdapter
from paxos_twisted_lab.simulator.counterexamples.core_rules import CORE_RULES
from paxos_twisted_lab.simulator.counterexamples.counterexample import (
    count_sentences,
    find_counterexample,
    pack_counterexample,
)
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.mutation import Mutant
from paxos_twisted_lab.simulator.swarm import make_worker_pool


class GalleryEntry(msgspec.Struct):
    """A safety rule and the counterexample that results from disabling it."""

    engine: str
    name: str
    rule: str
    description: str
    """The injected bug or its consequence, or ""."""
    is_core: bool
    recording: dict[str, Any] | None = None
    """The packed recording, or None if it has not been generated or no cluster run exposes the mutant."""
    sentences: int = 0


def sort_mutants() -> list[Mutant]:
    """Return all mutants, starting with the core rules and then the other Multi-Paxos rules."""
    others = [mutant for mutant in MUTANTS.values() if mutant.name not in CORE_RULES]
    others.sort(key=lambda mutant: mutant.engine != MultiPaxosAdapter.name)
    return [*(MUTANTS[name] for name in CORE_RULES), *others]


def describe_mutant(mutant: Mutant) -> GalleryEntry:
    """Return a mutant's entry without searching for a counterexample."""
    description = (
        " ".join(["Injected bug:", *mutant.patch.__doc__.split()]) if mutant.patch.__doc__ else mutant.consequence
    )
    return GalleryEntry(mutant.engine, mutant.name, mutant.rule, description, mutant.name in CORE_RULES)


def build_entries(names: Iterable[str], jobs: int) -> Iterator[GalleryEntry]:
    """Generate the entries for the named mutants deterministically, using `jobs` processes."""
    with make_worker_pool(jobs) as pool:
        yield from pool.imap(_build_entry, names)


def render_gallery(entries: Sequence[GalleryEntry]) -> str:
    """Render the gallery page. The URL fragment #NAME opens the recording for that mutant."""
    return render_player({"gallery": entries})


def _build_entry(name: str) -> GalleryEntry:
    mutant = MUTANTS[name]
    entry = describe_mutant(mutant)
    if counterexample := find_counterexample(mutant):
        entry.recording = pack_counterexample(counterexample)
        entry.sentences = count_sentences(event.text for event in entry.recording["events"])
    return entry


if __name__ == "__main__":
    sys.stdout.buffer.write(msgspec.json.encode(_build_entry(sys.argv[1])))
