"""Helpers for the browser tests of the player's panels."""

import os
import uuid
from functools import partial
from pathlib import Path
from typing import Final

from paxos_twisted_lab.simulator.counterexamples.core_rules import CORE_RULES
from paxos_twisted_lab.simulator.counterexamples.counterexample import (
    Counterexample,
    find_counterexample,
    record_counterexample,
)
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.mutation import run_mutated
from tests.lab.webui.browser import Browser

NEXT_FRAME: Final = "new Promise(resolve => requestAnimationFrame(() => setTimeout(resolve)))"
"""A promise that resolves when the page has rendered its pending changes."""

SEEDS_FILE: Final = Path(__file__).resolve().parents[2] / "golden" / "mutants.txt"


def show(page: Browser, directory: Path, html: str) -> None:
    """Open a player, and pause it."""
    file = directory / f"{uuid.uuid4()}.html"
    file.write_text(html, encoding="utf-8")
    page.open(file.as_uri())
    page.wait(f"location.href === '{file.as_uri()}' && !!document.querySelector('.controls')")
    page.run(f"page.seek(page.recording.value.data.start); {NEXT_FRAME}")


def read_all(page: Browser, selector: str) -> list[str]:
    """Return the text of each matching element, with runs of white space collapsed."""
    texts = page.run(f"[...document.querySelectorAll({selector!r})].map(item => item.innerText)")
    return [" ".join(text.split()) for text in texts]


def record_cached_counterexample(name: str) -> Counterexample | None:
    """Record a mutant's counterexample, or return None if no cluster run exposes it.

    The search for the shortest run takes up to a minute. Except for the core rules, whose runs are stored, and except
    under `make gallery`, the first failing seed is therefore recorded in its place.
    """
    mutant = MUTANTS[name]
    if name in CORE_RULES or "GALLERY_FILE" in os.environ:
        return find_counterexample(mutant)
    seeds = dict(line.split(": ") for line in SEEDS_FILE.read_text(encoding="utf-8").splitlines())
    for seed in range(int(seeds[name]), mutant.seeds_max):
        result = run_mutated(mutant, seed)
        if result.violation:
            return record_counterexample(partial(run_mutated, mutant, seed), mutant) if result.nodes else None
    raise AssertionError(f"no seed exposes {name}; run: make golden")
