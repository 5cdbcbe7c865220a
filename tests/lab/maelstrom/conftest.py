"""Fixtures for tests that run Maelstrom programs."""

import pytest

from paxos_twisted_lab.commands.maelstrom import WORKLOADS
from paxos_twisted_lab.maelstrom import harness


@pytest.fixture
def tolerate_busy_host(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("INIT_TIMEOUT_S", "RECOVERY_TIMEOUT_S", "CONVERGENCE_TIMEOUT_S"):
        monkeypatch.setattr(harness, name, 60.0)
    for workload in WORKLOADS.values():
        monkeypatch.setattr(workload, "request_timeout_s", 60.0)
