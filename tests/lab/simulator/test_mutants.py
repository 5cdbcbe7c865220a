"""Ways to break the protocols, one rule each: the simulator notices every one, within a stated number of runs."""

import pytest

from paxos_twisted.consensus.multipaxos.acceptor import Acceptor
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.outbox import Outbox
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.mutation import Mutant, applied, hunt, run_with
from tests.golden import simulated

pytestmark = pytest.mark.simulation


def seed_of(one: Mutant) -> int:
    """The one that has caught it when they were recorded."""
    return int(simulated.recorded("mutants.txt").get(one.name, "0").split()[-1])


@pytest.mark.long
@pytest.mark.parametrize("one", MUTANTS.values(), ids=lambda one: one.name)
def test_caught(one: Mutant) -> None:
    """By the seed that was recorded. If another one is it now, the hunt tells; it is long for some of them."""
    found = hunt(one, seed_of(one), 1) or hunt(one)
    assert found is not None, f"{one.name} ({one.rule}) was not noticed in {one.seeds_max} seeds"


CATCHES = {(one.world, one.stress, seed_of(one)): one for one in MUTANTS.values() if not one.scenario}
"""One mutant for each run that catches some. (`make golden` does the same for scenarios.)"""


@pytest.mark.long
@pytest.mark.parametrize("one", CATCHES.values(), ids=lambda one: one.name)
def test_the_same_run_is_clean_without_the_mutant(one: Mutant) -> None:
    """What catches a mutant must be the mutant, not the kind of run."""
    assert not run_with(one, seed_of(one)).error


def test_a_fast_quorum_is_no_decision_until_its_owner_has_written_it() -> None:
    """The invariants of EPaxos once took it for one."""
    one = next(one for one in MUTANTS.values() if (one.engine, one.stress) == ("epaxos", "rot"))
    assert not run_with(one, 2).error


def test_there_are_enough() -> None:
    engines = [one.engine for one in MUTANTS.values()]
    assert engines.count("multipaxos") >= 25
    assert engines.count("epaxos") >= 20
    assert engines.count("primary-backup") >= 10


def test_a_mutant_is_put_right_again() -> None:
    before = (Acceptor.handle_accept, Outbox.send_after, MultiPaxos._on_accept)
    for one in MUTANTS.values():
        with applied(one):
            pass
    assert (Acceptor.handle_accept, Outbox.send_after, MultiPaxos._on_accept) == before
