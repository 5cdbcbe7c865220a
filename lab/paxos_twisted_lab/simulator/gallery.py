"""An HTML gallery with a recorded counterexample for each safety rule."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec

from paxos_twisted.observability.recording import page_with
from paxos_twisted_lab.simulator.counterexample import film_of, harm_of, sentences_in
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.swarm import workers


class Picture(msgspec.Struct):
    """A safety rule and the counterexample that results from disabling it."""

    engine: str
    name: str
    rule: str
    film: dict[str, Any] | None
    """The packed recording, or None if no cluster run exposes the mutant and only a scripted exchange does."""
    sentences: int = 0


def hang(names: Iterable[str], jobs: int) -> Iterator[Picture]:
    """Generate the entries for the named mutants deterministically, using `jobs` processes."""
    with workers(jobs) as pool:
        yield from pool.imap(_picture, names)


def page_of(pictures: Sequence[Picture]) -> str:
    """Render the gallery page. The URL fragment #NAME opens the recording for that mutant."""
    return page_with({"gallery": pictures})


def _picture(name: str) -> Picture:
    one = MUTANTS[name]
    harm = harm_of(one)
    if harm is None:
        return Picture(one.engine, name, one.rule, None)
    film = film_of(harm)
    return Picture(one.engine, name, one.rule, film, sentences_in(event.text for event in film["events"]))
