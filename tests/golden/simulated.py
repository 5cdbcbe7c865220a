"""A cache of the first seed that detects each mutant."""

from functools import cache

from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.mutation import find_failing_run
from tests.golden import HERE


@cache
def read_golden(file: str) -> dict[str, str]:
    """Return the lines of a golden file, keyed by mutant name."""
    return {line.split(": ")[0]: line for line in (HERE / file).read_text().splitlines()}


def mutant_line(name: str) -> str:
    """Return a mutant's line in mutants.txt, which records the first seed that detects it."""
    detection = find_failing_run(MUTANTS[name])
    assert detection is not None, f"{name} was not detected in {MUTANTS[name].seeds_max} seeds"
    return f"{name}: {detection[0] - 1}"
