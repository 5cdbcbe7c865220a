"""Regenerate the golden files. Run with `make golden`."""

import json
import multiprocessing
import tempfile
from pathlib import Path

from paxos_twisted_lab.simulator.mutants import MUTANTS
from tests.golden import HERE, programs, shapes, simulated


def main() -> None:
    """Record the help texts, output schemas and mutant seeds."""
    for program in (*shapes.PROGRAMS, "paxosnode"):
        (HERE / "help" / f"{program}.txt").write_text(shapes.help_text(program))
    with tempfile.TemporaryDirectory() as directory:
        outputs = programs.capture_outputs(Path(directory))
    (HERE / "programs.json").write_text(json.dumps(outputs, indent=1) + "\n")
    with multiprocessing.Pool() as pool:
        (HERE / "mutants.txt").write_text("".join(f"{line}\n" for line in pool.imap(simulated.mutant_line, MUTANTS)))


if __name__ == "__main__":
    main()
