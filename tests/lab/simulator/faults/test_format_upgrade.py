"""Swarm runs that start in the oldest format, and finalize the latest under faults."""

from collections.abc import Iterator
from itertools import count, islice
from pathlib import Path
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from paxos_twisted.apps.registry import APPLICATIONS, find_application
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted_lab.simulator.adapters import ADAPTERS
from paxos_twisted_lab.simulator.swarm import RunResult, SimConfig, generate_plan, run_seed

pytestmark = [pytest.mark.simulation, pytest.mark.stage("checks")]

SEEDS_MAX = 30
"""The number of runs within which an expected one must occur. Most need only one or two."""


@pytest.fixture
def custom_application() -> Iterator[str]:
    """Register an application whose commands have other effects in each format, and return its name."""
    with patch.dict(APPLICATIONS):
        yield find_application(str(Path(__file__).parents[3] / "format_sensitive_application.py")).name


def run_upgrades(config: SimConfig) -> Iterator[RunResult]:
    """Run the first seeds that have an upgrade of the format."""
    seeds = (seed for seed in count() if generate_plan(seed, SimConfig(config.engine)).has_format_upgrade)
    for seed in islice(seeds, SEEDS_MAX):
        yield run_seed(seed, plan=replace(generate_plan(seed, config), has_format_upgrade=True))


def check_finalizations(config: SimConfig, wanted: int) -> None:
    for run in run_upgrades(config):
        assert not run.error, f"seed {run.seed}: {run.traceback}"
        wanted -= run.format == LATEST_FORMAT and run.faults > 0
        if not wanted:
            return
    pytest.fail("too few runs have finalized the upgrade")


@pytest.mark.parametrize("engine", ADAPTERS)
def test_upgrade_is_finalized_under_faults(engine: str) -> None:
    check_finalizations(SimConfig(engine), 2)


@pytest.mark.parametrize("engine", ADAPTERS)
def test_replicas_switch_to_the_new_rules_together(engine: str, custom_application: str) -> None:
    check_finalizations(SimConfig(engine, custom_application), 1)


def test_custom_application_always_starts_in_the_latest_format(custom_application: str) -> None:
    config = SimConfig(application=custom_application)
    assert not any(generate_plan(seed, config).has_format_upgrade for seed in range(100))


def test_replica_that_keeps_the_old_format_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    activate = ReplicatedState.activate_version

    def keep_format(state: ReplicatedState, version: None, format_version: int | None = None) -> None:
        activate(state, version, None if format_version == LATEST_FORMAT else format_version)

    monkeypatch.setattr(ReplicatedState, "activate_version", keep_format)
    assert any("runs format" in run.error for run in run_upgrades(SimConfig()))
