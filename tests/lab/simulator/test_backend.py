"""Stories in virtual time: the same ones as on real processes."""

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted.admin.consistency_check import Verdict
from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted_lab.experiment import QUIET_S, Play, perform
from paxos_twisted_lab.experiments.crash_tests import SITUATIONS, crash_test
from paxos_twisted_lab.experiments.demo import demo
from paxos_twisted_lab.experiments.soak import soak
from paxos_twisted_lab.report.model import Scenario
from paxos_twisted_lab.simulator.backend import Simulated
from paxos_twisted_lab.simulator.invariants import Violation

pytestmark = pytest.mark.simulation


def told(folder: Path, story: Callable[[Play], Awaitable[Any]], seed: int = 1, **about: Any) -> Scenario:
    """A story that ends well."""
    world = Simulated(seed, folder, **about)
    play = Play(world, "story", "A story", seed)
    (scene,) = world.play(lambda: perform(play, story)).scenarios
    assert scene.verdict is Verdict.OK, [check for check in scene.checks if check.verdict is not Verdict.OK]
    return scene


def test_the_demo(tmp_path: Path) -> None:
    scene = told(tmp_path, partial(demo, clients=3, requests=200, kill_at=300))
    assert scene.counts["answered"] >= 600
    assert scene.leader_changes == 1


@pytest.mark.long
@pytest.mark.parametrize("application", APPLICATIONS)
@pytest.mark.parametrize("engine", ENGINES)
def test_the_soak(tmp_path: Path, engine: str, application: str) -> None:
    scene = told(tmp_path, partial(soak, rounds=4), engine=engine, application=application)
    assert len(scene.strikes) == 4


@pytest.mark.parametrize("name", ["leader-killed", "leader-cut-off", "leader-deaf"])
def test_the_crash_tests_of_machines(tmp_path: Path, name: str) -> None:
    scene = told(tmp_path, partial(crash_test, one=SITUATIONS[name]._replace(at=40, hold_s=0.2)))
    assert scene.leader_changes == 1
    assert scene.seconds < QUIET_S, "virtual ones: it has not waited in vain for quiet"


def test_a_node_that_computes_something_else_is_noticed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    apply = Bank.apply
    made: list[Bank] = []

    def wrong(self: Bank, op: Any, client: int) -> Any:
        if self not in made:
            made.append(self)
        if made.index(self) == 2 and op.amount == 7:
            self.accounts.writable(23)[23] = 1
        return apply(self, op, client)

    monkeypatch.setattr(Bank, "apply", wrong)
    with pytest.raises(Violation):
        told(tmp_path, partial(soak, rounds=20))


@pytest.mark.parametrize("slowness", [1, 50])
def test_a_planned_restart_moves_leadership_once_however_slow_the_disks_are(tmp_path: Path, slowness: int) -> None:
    world = Simulated(3, tmp_path)
    for node in world.cluster.nodes.values():
        node.disk.factor = slowness

    async def story(play: Play) -> None:
        await play.begin(clients=4, think_s=0.01)
        strike = await play.strike("restart leader")
        await play.mend(strike)
        events = [event.event for event in await world.events() if event.time_ns >= strike.blow.begun_ns]
        assert events.count("promised") == 1

    play = Play(world, "restart", "A planned restart", 3)
    (scene,) = world.play(lambda: perform(play, story)).scenarios
    assert scene.verdict is Verdict.OK
