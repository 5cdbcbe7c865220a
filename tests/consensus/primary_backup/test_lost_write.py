"""A test of what clients observe when a new primary crashes just after announcing its view."""

import pytest

from paxos_twisted_lab.simulator.adapters.primary_backup import PrimaryBackupInvariants
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.mutation import apply_mutant, run_baseline


def test_acknowledged_deposit_survives_crash_during_takeover(monkeypatch: pytest.MonkeyPatch) -> None:
    mutant = MUTANTS["pb-new-view-before-durable"]
    assert not run_baseline(mutant, 0).error
    # These checks would end the run before the client sees the loss.
    for hook in ("report_rule_breach", "_check_view_start", "on_applied", "on_reply", "on_read"):
        monkeypatch.setattr(PrimaryBackupInvariants, hook, lambda *args, **kwargs: None)
    with apply_mutant(mutant):
        assert "the acknowledged balance [100], not 0" in run_baseline(mutant, 0).error
