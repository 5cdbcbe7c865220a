"""One page that lists all rules, and has a film for each."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec

from paxos_twisted.observability.recording import page_with
from paxos_twisted_lab.simulator.counterexample import film_of, harm_of, sentences_in
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.swarm import workers


class Picture(msgspec.Struct):
    """A rule, and what comes of it when it is missing."""

    engine: str
    name: str
    rule: str
    film: dict[str, Any] | None
    """None: only a scripted conversation of engines misses this rule, no run of a cluster."""
    sentences: int = 0


def hang(names: Iterable[str], jobs: int) -> Iterator[Picture]:
    """Make the films of these rules. The same films each time."""
    with workers(jobs) as pool:
        yield from pool.imap(_picture, names)


def page_of(pictures: Sequence[Picture]) -> str:
    """The page. With #NAME behind its address it plays the film of that rule."""
    return page_with({"gallery": pictures})


def _picture(name: str) -> Picture:
    one = MUTANTS[name]
    harm = harm_of(one)
    if harm is None:
        return Picture(one.engine, name, one.rule, None)
    film = film_of(harm)
    return Picture(one.engine, name, one.rule, film, sentences_in(event.text for event in film["events"]))
