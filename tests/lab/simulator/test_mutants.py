"""Tests that the simulator catches every mutant within its seed budget."""

import inspect

import pytest

from paxos_twisted.consensus.multipaxos.acceptor import Acceptor
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.outbox import Outbox
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.mutation import Mutant, apply_mutant, find_failing_run, run_baseline
from tests.golden import simulated

pytestmark = pytest.mark.simulation


def get_recorded_seed(mutant: Mutant) -> int:
    """Return the seed that caught the mutant when the golden files were recorded."""
    return int(simulated.read_golden("mutants.txt").get(mutant.name, "0").split()[-1])


@pytest.mark.stage("checks")
@pytest.mark.parametrize("mutant", MUTANTS.values(), ids=lambda mutant: mutant.name)
def test_mutant_is_caught(mutant: Mutant) -> None:
    """Try the recorded seed first, because the full search is slow for some mutants."""
    detection = find_failing_run(mutant, get_recorded_seed(mutant), 1) or find_failing_run(mutant)
    assert detection is not None, f"{mutant.name} ({mutant.rule}) was not caught in {mutant.seeds_max} seeds"


MUTANTS_BY_RUN = {
    (mutant.config, mutant.stress, get_recorded_seed(mutant)): mutant
    for mutant in MUTANTS.values()
    if not mutant.scenario
}
"""One mutant per distinct failing run. `make golden` performs the same check for scenarios."""


@pytest.mark.stage("checks")
@pytest.mark.parametrize("mutant", MUTANTS_BY_RUN.values(), ids=lambda mutant: mutant.name)
def test_catching_run_passes_without_mutant(mutant: Mutant) -> None:
    """The failure must be caused by the mutant, not by its stress profile."""
    assert not run_baseline(mutant, get_recorded_seed(mutant)).error


def test_fast_quorum_is_not_a_decision_until_command_leader_persists_it() -> None:
    """Regression test for a false positive in the EPaxos invariant checker."""
    mutant = next(mutant for mutant in MUTANTS.values() if (mutant.engine, mutant.stress) == ("epaxos", "corruption"))
    assert not run_baseline(mutant, 2).error


def test_each_engine_has_minimum_number_of_mutants() -> None:
    engines = [mutant.engine for mutant in MUTANTS.values()]
    assert engines.count("multipaxos") >= 25
    assert engines.count("epaxos") >= 20
    assert engines.count("primary-backup") >= 10


def test_mutant_patches_are_reverted() -> None:
    originals = (Acceptor.handle_accept, Outbox.send_after, MultiPaxos._on_accept)
    for mutant in MUTANTS.values():
        with apply_mutant(mutant):
            pass
    assert (Acceptor.handle_accept, Outbox.send_after, MultiPaxos._on_accept) == originals


def list_patched_packages(mutant: Mutant) -> set[str]:
    """Return the top-level packages of the modules, classes and objects that a mutant patches."""
    targets: list[object] = []
    mutant.patch(lambda target, name, value: targets.append(target))
    return {
        (target.__name__ if inspect.ismodule(target) else target.__module__).partition(".")[0] for target in targets
    }


def test_mutants_patch_only_production_code() -> None:
    """Catching a mutation of the simulator would prove nothing about the code that ships."""
    for mutant in MUTANTS.values():
        packages = list_patched_packages(mutant)
        assert packages, f"{mutant.name} patches nothing"
        assert packages <= {"paxos_twisted", "paxos_twisted_client"}, mutant.name
