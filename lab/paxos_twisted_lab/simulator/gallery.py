"""An HTML gallery with a recorded counterexample for each safety rule."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec

from paxos_twisted.observability.recording import render_player
from paxos_twisted_lab.simulator.counterexample import count_sentences, find_counterexample, pack_counterexample
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.swarm import make_worker_pool


class GalleryEntry(msgspec.Struct):
    """A safety rule and the counterexample that results from disabling it."""

    engine: str
    name: str
    rule: str
    recording: dict[str, Any] | None
    """The packed recording, or None if no cluster run exposes the mutant and only a scripted exchange does."""
    sentences: int = 0


def build_entries(names: Iterable[str], jobs: int) -> Iterator[GalleryEntry]:
    """Generate the entries for the named mutants deterministically, using `jobs` processes."""
    with make_worker_pool(jobs) as pool:
        yield from pool.imap(_build_entry, names)


def render_gallery(entries: Sequence[GalleryEntry]) -> str:
    """Render the gallery page. The URL fragment #NAME opens the recording for that mutant."""
    return render_player({"gallery": entries})


def _build_entry(name: str) -> GalleryEntry:
    mutant = MUTANTS[name]
    counterexample = find_counterexample(mutant)
    if counterexample is None:
        return GalleryEntry(mutant.engine, name, mutant.rule, None)
    recording = pack_counterexample(counterexample)
    return GalleryEntry(
        mutant.engine, name, mutant.rule, recording, count_sentences(event.text for event in recording["events"])
    )
