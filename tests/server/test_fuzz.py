"""A little of `make fuzz`: what once was a fault, and some new inputs for every door."""

import pytest

from tests.server.fuzz import CORPUS, DOORS, run


@pytest.mark.parametrize(
    "door", [pytest.param(door, marks=pytest.mark.integration) if door == "pages" else door for door in DOORS]
)
def test_hostile_bytes_are_refused_and_nothing_else_happens(door: str) -> None:
    _, take, check = DOORS[door]()
    for file in sorted(CORPUS.glob(f"{door}-*")):
        take(file.read_bytes())
    check()
    run(door, 1, inputs=500)
