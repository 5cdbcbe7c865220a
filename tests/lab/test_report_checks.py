"""A trigger for every check that can appear in a report."""

import ast
import importlib
import json
import sys
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace
from twisted.internet.defer import maybeDeferred

import paxos_twisted
import paxos_twisted_lab
from paxos_twisted.admin.consistency_check import CheckResult, Verdict, check_consistency
from paxos_twisted.admin.schemas import SlotCounts
from paxos_twisted_lab.commands.runner import run_experiment
from paxos_twisted_lab.experiments import auction, chat, checkers, epaxos_examples, soak
from paxos_twisted_lab.experiments.scripting import Reporter
from paxos_twisted_lab.harness.backend import ClusterError
from paxos_twisted_lab.local import backend as local_backend
from paxos_twisted_lab.local.overlapping_faults import OverlapScheduler
from paxos_twisted_lab.report.model import LongerWait
from tests.admin.statuses import UNREACHABLE, make_status, make_statuses
from tests.check_sites import format_site, get_callee, walk_source

pytestmark = [pytest.mark.stage("checks"), pytest.mark.simulation]

Script = Callable[[Any, pytest.MonkeyPatch], Awaitable[None]]
PASSING = (Verdict.OK, Verdict.SKIPPED)

NOT_CHECKS = {
    "paxos_twisted_lab.commands.reporters",  # Shortens the results of other checks.
    "paxos_twisted_lab.machines.__main__",  # Marks scenarios that did not run.
}


def returning(value: object) -> Callable[..., Awaitable[object]]:
    async def stub(*args: object, **kwargs: object) -> object:
        return value

    return stub


def add_results(check: Callable[[], list[CheckResult]]) -> Script:
    async def script(experiment: Any, patch: pytest.MonkeyPatch) -> None:
        experiment.add_checks(check())

    return script


def compare_node(**status: Any) -> Script:
    return add_results(lambda: check_consistency(make_statuses(n2=make_status(2, **status))))


def verify_after(damage: Callable[[Any], object]) -> Script:
    """Return a script that damages the observations of a correct run before verifying it."""

    async def script(experiment: Any, patch: pytest.MonkeyPatch) -> None:
        load = await experiment.start(clients=1, keys=2, requests=10)
        await experiment.wait_until(lambda: load.is_done)
        damage(experiment)
        await experiment.verify()

    return script


def falsify_balances(experiment: Any) -> None:
    for operation in experiment.load.history.operations:
        operation.result = replace(operation.result, balance=10**6)


def diverge_replica(experiment: Any) -> None:
    experiment.backend.cluster.nodes[2].state.application.accounts[999] = 1


async def stall(experiment: Any, patch: pytest.MonkeyPatch) -> None:
    await experiment.start(clients=0)
    await experiment.wait_until(lambda: False, 0.01)


async def stop_node(experiment: Any, patch: pytest.MonkeyPatch) -> None:
    await experiment.start(clients=0)
    experiment.backend.cluster.nodes[1].stop("no fault explains this")


async def restore_other_state(experiment: Any, patch: pytest.MonkeyPatch) -> None:
    patch.setattr(experiment.backend, "back_up_and_restore", returning(("a", "b")))
    await experiment.verify_backup()


async def exceed_limits(experiment: Any, patch: pytest.MonkeyPatch) -> None:
    load = await experiment.start(clients=1)
    await experiment.wait_until(lambda: load.completed > 0)
    await experiment.heal(await experiment.inject("kill-leader"))
    experiment.expect(median_ms=1, worst_ms=0, changes=0)


async def stall_after_failover(experiment: Any, patch: pytest.MonkeyPatch) -> None:
    load = await experiment.start(clients=1)
    await experiment.wait_until(lambda: load.completed > 0)
    impact = await experiment.inject("kill-leader")
    impact.longer_wait = LongerWait("1", 500.0, 20_000.0)
    patch.setattr("paxos_twisted_lab.report.analysis.measure_outage", lambda *args: None)
    experiment.expect(median_ms=10_000, worst_ms=10_000)


async def fail_admin_command(experiment: Any, patch: pytest.MonkeyPatch) -> None:
    scheduler = OverlapScheduler(1.0)
    backend = AsyncMock(overlap_scheduler=scheduler, config=Mock(members=(1, 2, 3)), now_ns=lambda: 0)
    patch.setattr(local_backend, "deferToThread", AsyncMock(side_effect=ClusterError("no quorum")))

    async def inject(name: str) -> None:
        await local_backend.LocalBackend._run_admin_command(backend, name, lambda: None)

    patch.setattr(soak, "OverlapScheduler", lambda *args: scheduler)
    patch.setattr(experiment, "inject", inject)
    await soak.soak(experiment, rounds=1)


def compare_logs(*logs: dict[int, str], skip_slots: tuple[int, ...] = ()) -> Script:
    async def script(experiment: Any, patch: pytest.MonkeyPatch) -> None:
        entries = {f"applied-{node}": {slot: {"op": log[slot]} for slot in log} for node, log in enumerate(logs, 1)}
        patch.setattr(chat, "read_applied", lambda path: entries[path.stem])
        await experiment.start(clients=0)
        patch.setattr(type(experiment), "elapsed_s", 3600)  # Do not wait for a short log to grow.
        experiment.add_checks(await chat._compare_logs(experiment, skip_slots))

    return script


async def walk_through_wrong_answer(experiment: Any, patch: pytest.MonkeyPatch) -> None:
    auction.Walkthrough(experiment)._report("the bid fails", "success: 50 is the highest bid", "is not above")


def run_auction(exit_code: int = 0, **overrides: Any) -> Script:
    async def script(experiment: Any, patch: pytest.MonkeyPatch) -> None:
        output = experiment.backend.directory / "bidders.json"
        output.write_text(json.dumps({"findings": [], "started": 0, "ended": 1000} | overrides))
        client = SimpleNamespace(wait=lambda timeout_s: exit_code, output=output, errors=output)
        patch.setattr(auction, "_start_client", lambda *args: nullcontext(client))
        patch.setattr(auction, "deferToThread", maybeDeferred)
        await auction.auction(experiment, seconds=1, kills=0)

    return script


async def run_examples_without_pauses(experiment: Any, patch: pytest.MonkeyPatch) -> None:
    """Use Multi-Paxos, which has no fast path and no Commit message to delay."""
    await epaxos_examples.run_examples(experiment)


IDLE, LOG = make_statuses(), {0: "a", 1: "b"}
RETRIED = {node: replace(status, commands=replace(status.commands, duplicates=1)) for node, status in IDLE.items()}
LOGS_AGREE, ONE_WINNER = "the logs of all replicas agree", "no acknowledged bid is lost, and there is one winner"

CASES: list[tuple[list[str], str, Script]] = [
    (["all requests completed"], "violation", verify_after(lambda run: setattr(run.load, "requests", 11))),
    (["the client history is linearizable"], "violation", verify_after(falsify_balances)),
    (
        ["each request was applied exactly once"],
        "violation",
        verify_after(lambda run: setattr(run, "initial_statuses", IDLE)),
    ),
    (["same state"], "violation", verify_after(diverge_replica)),
    (["the experiment ran to completion"], "violation", stall),
    (["the simulator's invariants hold"], "violation", stop_node),
    (["the restored cluster matches the backup"], "violation", restore_other_state),
    (["median outage", "longest outage", "outage at healing", "leader changes"], "over limit", exceed_limits),
    (["longer wait", "median wait"], "over limit", stall_after_failover),
    (["admin commands succeed despite concurrent faults"], "violation", fail_admin_command),
    (
        ["no command was chosen twice"],
        "over limit",
        add_results(lambda: [checkers.check_chosen_once(IDLE, RETRIED, 0, 0)]),
    ),
    (["each request used one slot"], "violation", add_results(lambda: [checkers.check_one_slot_each(IDLE, IDLE, 1)])),
    (["leader changes"], "over limit", add_results(lambda: [checkers.check_leader_changes(2, 1, 1)])),
    (["leader changes"], "unknown", add_results(lambda: [checkers.check_leader_changes(0, 1, 1)])),
    (["all nodes reachable"], "unknown", add_results(lambda: check_consistency(make_statuses(n3=UNREACHABLE)))),
    (["one leader"], "violation", compare_node(role="leader")),
    (["one leader"], "unknown", compare_node(leader=3)),
    (["same slots decided and applied", "same state"], "unknown", compare_node(slots=9)),
    (["same state"], "unknown", compare_node(digest="")),
    (["same state"], "unknown", compare_node(slots=9, engine="epaxos")),
    (["slots = commands + no-ops + duplicates"], "violation", compare_node(commands=SlotCounts(applied=9))),
    (["same command counts"], "violation", compare_node(commands=SlotCounts(applied=9, noops=1))),
    ([LOGS_AGREE], "violation", compare_logs(LOG, LOG, {0: "a", 1: "c"})),
    ([LOGS_AGREE], "violation", compare_logs(LOG, LOG, {0: "a"})),
    ([LOGS_AGREE], "violation", compare_logs(*[{0: "a", 2: "c"}] * 3)),
    ([LOGS_AGREE], "violation", compare_logs({}, {}, {})),
    (["skipped slots contain no-ops"], "violation", compare_logs(LOG, LOG, LOG, skip_slots=(1,))),
    ([" 1 the bid fails"], "violation", walk_through_wrong_answer),
    ([ONE_WINNER], "violation", run_auction(findings=["a bid was lost"])),
    ([ONE_WINNER], "violation", run_auction(ended=999)),
    ([ONE_WINNER], "violation", run_auction(exit_code=1)),
    (
        ["1 put a zero at replica 0", "the read waits for the write and returns its value"],
        "violation",
        run_examples_without_pauses,
    ),
]
"""The names of the checks, their expected verdict, and the experiment that causes it."""


def run_checks(script: Script, directory: Path) -> dict[str, str]:
    """Run a script on a simulated cluster, and return the verdicts in its report."""
    options: dict[str, Any] = {"f": 2, "application": "kv"} if script is run_examples_without_pauses else {"f": 1}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("paxos_twisted_lab.commands.runner.write_report", lambda *args: None)
        report = run_experiment(
            "test",
            "Test",
            lambda experiment: script(experiment, patch),
            Reporter(),
            seed=1,
            directory=directory,
            backend="simulated",
            **options,
        )
    assert (report.verdict is Verdict.OK) == all(check.verdict in PASSING for check in report.scenarios[0].checks)
    return {check.name: check.verdict for check in report.scenarios[0].checks}


@pytest.mark.parametrize(("names", "verdict", "script"), CASES, ids=[f"{case[0][0]}: {case[1]}" for case in CASES])
def test_check_does_not_pass(names: list[str], verdict: str, script: Script, tmp_path: Path) -> None:
    verdicts = run_checks(script, tmp_path / "run")
    assert {verdicts[name] for name in names} == {verdict}, verdicts


@pytest.mark.parametrize("script", [verify_after(lambda run: None), compare_logs(LOG, LOG, LOG), compare_node()])
def test_undamaged_run_passes(script: Script, tmp_path: Path) -> None:
    assert set(run_checks(script, tmp_path / "run").values()) == {"ok"}


def test_every_check_has_a_trigger(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each function that creates a `CheckResult` must be able to fail, and must do so in each of its ways."""
    untriggered: set[str] = set()

    def record(name: str, verdict: Verdict, text: str, is_timing: bool = False) -> CheckResult:
        if verdict not in PASSING:
            caller = sys._getframe(1)
            untriggered.discard(format_site(caller.f_code.co_filename, caller.f_lineno))
        return CheckResult(name, verdict, text, is_timing)

    modules = set()
    for package in paxos_twisted, paxos_twisted_lab:
        for path, function in walk_source(package, "CheckResult("):
            if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
                continue
            module = ".".join(path.relative_to(Path(package.__path__[0]).parent).with_suffix("").parts)
            calls = [
                node for node in ast.walk(function) if isinstance(node, ast.Call) and get_callee(node) == "CheckResult"
            ]
            if calls and module not in NOT_CHECKS:
                failing = [call for call in calls if ast.unparse(call.args[1]) not in ("Verdict.OK", "Verdict.SKIPPED")]
                assert failing, f"{module}.{function.name} cannot fail"
                untriggered.update(format_site(path, call.lineno) for call in failing)
                modules.add(importlib.import_module(module))
    assert untriggered
    for imported in modules:
        monkeypatch.setattr(imported, "CheckResult", record)
    for index, (_, _, script) in enumerate(CASES):
        run_checks(script, tmp_path / str(index))
    assert not sorted(untriggered)
