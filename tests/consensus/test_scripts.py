"""Run the protocol scripts, and check that a wrong script or a wrong engine fails."""

from pathlib import Path

import pytest

from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.mutation import apply_mutant
from tests.consensus.script_runner import SCRIPTS, run_script

SCRIPTS_BY_NAME = {f"{path.parent.name}/{path.stem}": path for path in SCRIPTS}


@pytest.mark.parametrize("path", SCRIPTS_BY_NAME.values(), ids=SCRIPTS_BY_NAME)
def test_script(path: Path) -> None:
    assert run_script(path.read_text()) == path.read_text(), "if intended, run: python -m tests.consensus.script_runner"


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("$ deliver Accept", "no such message"),
        ("$ drop Acept", "no such message"),
        ("$ sync 1", "no pending write"),
        ("$ expect 1 x1", "has applied"),
        ("$ start 1", "already running"),
        ("$ cluster epaxos trifty=false", "unknown setting"),
        ("expect 1 x1", "expected a comment"),
    ],
)
def test_step_that_has_no_effect_is_an_error(line: str, error: str) -> None:
    with pytest.raises(AssertionError, match=error):
        run_script(f"$ cluster multipaxos\n{line}")


@pytest.mark.parametrize(
    ("mutant", "script"),
    [
        ("learn-before-durable", "multipaxos/decide"),
        ("epaxos-preaccept-reply-before-durable", "epaxos/fast_path"),
        ("pb-ack-before-durable", "primary_backup/commit"),
    ],
)
def test_message_sent_before_its_write_changes_the_output(mutant: str, script: str) -> None:
    text = SCRIPTS_BY_NAME[script].read_text().partition("$ expect")[0]
    with apply_mutant(MUTANTS[mutant]):
        assert run_script(text) != text


def test_leader_that_applies_a_fetched_slot_which_it_has_shared_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    prepare = MultiPaxos._prepare_to_catch_up
    monkeypatch.setattr(
        MultiPaxos, "_prepare_to_catch_up", lambda self: prepare(self) or self.adu < self.replicator.last_shared_slot
    )
    with pytest.raises(AssertionError, match="node 3 has applied"):
        run_script(SCRIPTS_BY_NAME["multipaxos/share_vote_then_fetch"].read_text())


def test_harness_detects_disagreement() -> None:
    with apply_mutant(MUTANTS["restart-loses-votes"]), pytest.raises(AssertionError, match="applies a different"):
        run_script(SCRIPTS_BY_NAME["multipaxos/vote_survives_restart"].read_text())
