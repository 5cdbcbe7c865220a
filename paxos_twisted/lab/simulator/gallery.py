"""A folder of films, one for each rule, and a page that lists all rules."""

import multiprocessing
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from paxos_twisted.lab.simulator.harm import film_of, harm_of
from paxos_twisted.lab.simulator.mutants import MUTANTS
from paxos_twisted.observe.film import page_with

LIST: Final = "index.html"


class Picture(msgspec.Struct):
    """A rule, and what comes of it when it is missing."""

    engine: str
    name: str
    rule: str
    end: str = ""
    """How its film ends; "": there is none."""
    sentences: int = 0


def hang(names: Iterable[str], folder: Path, jobs: int) -> Iterator[Picture]:
    """Make the films of these rules, and in the end the list. The same films each time."""
    folder.mkdir(parents=True, exist_ok=True)
    pictures = []
    with multiprocessing.get_context("fork").Pool(jobs) as pool:
        for picture in pool.imap(partial(_film, folder), names):
            pictures.append(picture)
            yield picture
    (folder / LIST).write_text(page_with({"gallery": pictures}), encoding="utf-8")


def _film(folder: Path, name: str) -> Picture:
    one = MUTANTS[name]
    harm = harm_of(one)
    if harm is None:
        return Picture(one.engine, name, one.rule)
    (folder / f"{name}.html").write_text(film_of(harm, LIST), encoding="utf-8")
    return Picture(one.engine, name, one.rule, harm.end, len(harm.lines) + 1)
