"""Record everything anew: `make golden`."""

import json
import multiprocessing
import tempfile
from pathlib import Path

from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.scenarios import SCENARIOS
from tests.golden import HERE, programs, shapes, simulated


def main() -> None:
    """Write all files of this folder that tests compare with."""
    for program in (*shapes.PROGRAMS, "paxosnode"):
        (HERE / "help" / f"{program}.txt").write_text(shapes.help_text(program))
    with tempfile.TemporaryDirectory() as folder:
        found = programs.observed(Path(folder))
    (HERE / "programs.json").write_text(json.dumps(found, indent=1) + "\n")
    with multiprocessing.Pool() as pool:
        for file, line, names in (
            ("swarm.txt", simulated.line_of_world, simulated.WORLDS),
            ("scenarios.txt", simulated.line_of_scenario, SCENARIOS),
            ("mutants.txt", simulated.line_of_mutant, MUTANTS),
        ):
            (HERE / file).write_text("".join(f"{text}\n" for text in pool.imap(line, names)))


if __name__ == "__main__":
    main()
