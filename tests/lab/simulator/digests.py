"""Trace digests of simulated runs, which show whether two processes or two revisions behave the same.

`make same-behavior BASE=REV` compares the working tree with a revision. Digests are never committed.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted_lab.simulator.adapters import ADAPTERS
from paxos_twisted_lab.simulator.scenario import run_scenario
from paxos_twisted_lab.simulator.scenario_catalog import SCENARIOS
from paxos_twisted_lab.simulator.swarm import SimConfig, run_seed
from paxos_twisted_lab.simulator.tracing.trace import Trace  # noqa: F401 - for the runner

ROOT = Path(__file__).parents[3]
RUNNER = Path(__file__).with_name("digest_runner.py")

SEEDS = range(8)

SIM_CONFIGS = {
    f"{engine} {application}": config
    for engine in sorted(ADAPTERS)
    for application in sorted(APPLICATIONS)
    if (config := SimConfig(engine, application)).is_supported
} | {f"epaxos bank {nodes} nodes": SimConfig("epaxos", "bank", nodes) for nodes in (3, 5, 7)}

RUNS = {
    f"{name} seed {seed}": partial(run_seed, seed, config=config)
    for name, config in SIM_CONFIGS.items()
    for seed in SEEDS
} | {f"scenario {name} seed 0": partial(run_scenario, scenario, 0) for name, scenario in SCENARIOS.items()}
"""Functions that take a trace and perform one run, by name."""


def compute_digests(checkout: Path, names: Sequence[str], hash_seed: int = 0) -> dict[str, str]:
    """Perform the named runs in a new process that imports the code in `checkout`, omitting those that it lacks."""
    path = os.pathsep.join(str(checkout / directory) for directory in (".", "client", "lab"))
    env = os.environ | {"PYTHONPATH": path, "PYTHONHASHSEED": str(hash_seed)}
    command = sys.executable, RUNNER, checkout / Path(__file__).relative_to(ROOT), *names
    return json.loads(subprocess.check_output(command, env=env))


def _compare_with(revision: str) -> int:
    archive = subprocess.run(["git", "archive", revision], cwd=ROOT, stdout=subprocess.PIPE, check=False)
    if archive.returncode:
        return 2
    with tempfile.TemporaryDirectory() as base, ThreadPoolExecutor() as pool:
        subprocess.run(["tar", "-x", "-C", base], input=archive.stdout, check=True)
        before, after = pool.map(partial(compute_digests, names=list(RUNS)), (Path(base), ROOT))
    changed = [name for name in before if before[name] != after[name]]
    print(*changed, f"{len(changed)} of {len(before)} runs differ from {revision}.", sep="\n")
    return int(bool(changed))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["compare", revision]:
            sys.exit(_compare_with(revision))
        case _:
            sys.exit("usage: make same-behavior BASE=REV")
