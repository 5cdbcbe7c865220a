"""Tests that the simulator catches every mutant within its seed budget."""

import inspect
from collections.abc import Callable
from functools import partialmethod
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.consensus.base.outbox import Outbox
from paxos_twisted.consensus.epaxos import interference
from paxos_twisted.consensus.multipaxos.acceptor import Acceptor
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.server.clients.pending import PendingRequests
from paxos_twisted_lab.simulator import main
from paxos_twisted_lab.simulator.counterexamples.shrink import find_minimal_case
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.mutation import BrokenMutantError, Mutant, apply_mutant, find_failing_run, run_baseline
from tests.golden import simulated

pytestmark = pytest.mark.simulation


@pytest.fixture(scope="module")
def passing_runs() -> set[object]:
    """The runs that are known to pass without a mutant. Many mutants are caught in the same run."""
    return set()


def get_recorded_seed(mutant: Mutant) -> int:
    """Return the seed that caught the mutant when `make golden` last ran. It is a cache, and may be stale."""
    return int(simulated.read_golden("mutants.txt").get(mutant.name, "0").split()[-1])


@pytest.mark.stage("checks")
@pytest.mark.parametrize("mutant", MUTANTS.values(), ids=lambda mutant: mutant.name)
def test_mutant_is_caught(mutant: Mutant, passing_runs: set[object]) -> None:
    """Try the recorded seed first, because the full search is slow for some mutants."""
    detection = find_failing_run(mutant, get_recorded_seed(mutant), 1) or find_failing_run(mutant)
    assert detection is not None, f"{mutant.name} ({mutant.rule}) was not caught in {mutant.seeds_max} seeds"
    seed = detection[1].seed
    if (run := (mutant.config, mutant.stress, mutant.scenario, seed)) not in passing_runs:
        assert not run_baseline(mutant, seed).error, f"seed {seed} also fails without {mutant.name}"
        passing_runs.add(run)


def use_missing_attribute(self: Any, *args: object) -> object:
    return self.renamed


def make_mutant(target: object, name: str, value: object = use_missing_attribute, **fields: Any) -> Mutant:
    """Return a mutant that declares the invariants through which a handled exception could surface."""
    caught_by = {"liveness", "unexpected-stop", "state-equality", "exactly-once"}
    return Mutant("broken", "A rule.", lambda patch: patch(target, name, value), caught_by, seeds_max=1, **fields)


BROKEN_MUTANTS = {
    "the patched method no longer exists": make_mutant(Acceptor, "renamed"),
    "the patch raises": make_mutant(Acceptor, "handle_accept"),
    "the patch makes its caller raise": make_mutant(MultiPaxos, "take_output", lambda self, **options: None),
    "the state machine rejects the command": make_mutant(Bank, "apply", partialmethod(use_missing_attribute)),
    "the node closes the connection": make_mutant(
        PendingRequests, "add_commands", partialmethod(use_missing_attribute)
    ),
    "the engine silently uses a default": make_mutant(interference, "_to_access_set", engine="epaxos"),
}
"""Only functions are monitored, so a `partialmethod` stands for an exception that is raised outside the patch."""


@pytest.mark.parametrize("search", [find_failing_run, find_minimal_case])
@pytest.mark.parametrize("case", BROKEN_MUTANTS)
@pytest.mark.stage("checks")
def test_attribute_error_does_not_catch_a_mutant(case: str, search: Callable[[Mutant], object]) -> None:
    with pytest.raises(BrokenMutantError, match="AttributeError"):
        search(BROKEN_MUTANTS[case])


@pytest.mark.parametrize("search", [find_failing_run, find_minimal_case])
def test_undeclared_invariant_does_not_catch_a_mutant(search: Callable[[Mutant], object]) -> None:
    with pytest.raises(BrokenMutantError, match="fails with promise-integrity instead of liveness"):
        search(replace(MUTANTS["prepare-before-durable"], caught_by={"liveness"}))


@pytest.mark.parametrize("caught_by", [set(), {"agreement", "crash"}, {"application-error"}])
def test_mutant_must_declare_invariants(caught_by: set[str]) -> None:
    with pytest.raises(ValueError, match="must be caught by invariants"):
        Mutant("broken", "A rule.", lambda patch: None, caught_by)


@pytest.mark.parametrize("args", ["mutants broken", "mutants --all", "gallery --jobs 1 gallery.html"])
def test_paxossim_fails_for_a_broken_mutant(args: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(MUTANTS, "broken", BROKEN_MUTANTS["the patch raises"])
    monkeypatch.setattr("paxos_twisted_lab.simulator.counterexamples.gallery.sort_mutants", lambda: [MUTANTS["broken"]])
    result = CliRunner().invoke(main.cli, args)
    assert result.exit_code == main.EXIT_VIOLATION, result.output
    assert "AttributeError" in result.output


def test_each_engine_has_minimum_number_of_mutants() -> None:
    engines = [mutant.engine for mutant in MUTANTS.values()]
    assert engines.count("multipaxos") >= 25
    assert engines.count("epaxos") >= 20
    assert engines.count("primary-backup") >= 10


def test_multipaxos_mutants_describe_their_bug() -> None:
    """The gallery introduces each counterexample with the docstring of the patch."""
    assert not [name for name, mutant in MUTANTS.items() if mutant.engine == "multipaxos" and not mutant.patch.__doc__]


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
