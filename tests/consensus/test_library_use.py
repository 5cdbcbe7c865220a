"""Tests of the engines as a library: the reading guide's examples, and malformed proposals."""

import runpy
from pathlib import Path
from random import Random

import pytest

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.consensus.multipaxos import Batch, StoredState
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted_lab.simulator.adapters import ADAPTERS

EXAMPLES = Path(__file__).parents[2] / "examples"


def test_roles_example_decides_on_the_second_vote(capsys: pytest.CaptureFixture[str]) -> None:
    runpy.run_path(str(EXAMPLES / "paxos_roles.py"))
    assert ["hello" in line for line in capsys.readouterr().out.splitlines()[-3:]] == [False, True, False]


def test_failover_example_ends_with_equal_logs() -> None:
    variables = runpy.run_path(str(EXAMPLES / "paxos_failover.py"))
    assert variables["new_leader"] != variables["old_leader"]
    assert list(variables["logs"].values()) == [["a", "b", "c"]] * 3


@pytest.mark.parametrize("name", ENGINES)
@pytest.mark.parametrize("batch", [Batch(b"hello", 1), Batch(b"\xa5he", 1), Batch(b"\x01", 2), Batch.from_values([])])
def test_malformed_proposal_is_an_error(name: str, batch: Batch) -> None:
    bank = APPLICATIONS["bank"].state_machine()
    engine = ENGINES[name].factory(1, (1, 2, 3), ADAPTERS[name].settings, Random(0), StoredState(), bank)
    with pytest.raises(ValueError, match="batch"):
        engine.on_propose(batch)
    assert engine.pending_count == 0
