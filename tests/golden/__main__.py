"""Regenerate the golden files. Run with `make golden`."""

import json
import multiprocessing
import tempfile
from pathlib import Path

from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.scenarios import SCENARIOS
from tests.golden import HERE, programs, shapes, simulated


def main() -> None:
    """Record the help texts, output schemas and simulator digests."""
    for program in (*shapes.PROGRAMS, "paxosnode"):
        (HERE / "help" / f"{program}.txt").write_text(shapes.help_text(program))
    with tempfile.TemporaryDirectory() as directory:
        outputs = programs.capture_outputs(Path(directory))
    (HERE / "programs.json").write_text(json.dumps(outputs, indent=1) + "\n")
    with multiprocessing.Pool() as pool:
        for file, format_line, names in (
            ("swarm.txt", simulated.swarm_line, simulated.SIM_CONFIGS),
            ("scenarios.txt", simulated.scenario_line, SCENARIOS),
            ("mutants.txt", simulated.mutant_line, MUTANTS),
        ):
            (HERE / file).write_text("".join(f"{text}\n" for text in pool.imap(format_line, names)))


if __name__ == "__main__":
    main()
