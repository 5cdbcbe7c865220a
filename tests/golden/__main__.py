"""Regenerate the golden files. Run with `make golden`."""

import json
import os
import tempfile
from pathlib import Path

from paxos_twisted_lab.simulator.counterexamples import shrink
from paxos_twisted_lab.simulator.counterexamples.core_rules import CORE_RULES
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.swarm import make_worker_pool
from tests.golden import HERE, programs, shapes, simulated


def format_shrunk_case(name: str) -> str:
    """Return a rule's line for `SHRUNK_CASES_FILE`. The stored case is kept for as long as it fails."""
    case = shrink.find_minimal_case(MUTANTS[name])
    assert case is not None, f"no run violates {name}; change its entry in shrink.FIRST_SEEDS"
    assert case.is_lenient, f"no run of {name} has a visible consequence; change its entry in shrink.FIRST_SEEDS"
    return f' "{name}": {json.dumps([case.seed, sorted(case.excluded, key=str)])}'


def main() -> None:
    """Record the help texts, output schemas, mutant seeds and the gallery's counterexamples."""
    for program in (*shapes.PROGRAMS, "paxosnode"):
        (HERE / "help" / f"{program}.txt").write_text(shapes.help_text(program))
    with tempfile.TemporaryDirectory() as directory:
        outputs = programs.capture_outputs(Path(directory))
    (HERE / "programs.json").write_text(json.dumps(outputs, indent=1) + "\n")
    with make_worker_pool(os.cpu_count() or 1) as pool:
        (HERE / "mutants.txt").write_text("".join(f"{line}\n" for line in pool.imap(simulated.mutant_line, MUTANTS)))
        shrink.SHRUNK_CASES_FILE.write_text("{\n" + ",\n".join(pool.map(format_shrunk_case, CORE_RULES)) + "\n}\n")


if __name__ == "__main__":
    main()
