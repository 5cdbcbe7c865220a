"""The scenario runner behind `ansible/failover_test.yml`.

The playbook calls `list` once, `run` for each scenario, and `report` at the end. Results accumulate in a private work
directory, which also holds the credentials; only the report directory is meant to be shared.

Exit codes: 0 all checks passed, 2 unknown scenario, 3 a check failed, 4 a scenario could not be run or checked.
"""

import pickle
import secrets
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import click

from paxos_twisted.admin.consistency_check import MARKS, Check, Verdict
from paxos_twisted.common.sanitize import visible
from paxos_twisted.common.stdio import EXIT_INTERRUPTED
from paxos_twisted_lab import faults
from paxos_twisted_lab.backend import ClusterError
from paxos_twisted_lab.experiment import Play, perform
from paxos_twisted_lab.experiments.crash_tests import SILENCE, SITUATIONS, Situation, crash_test, titled
from paxos_twisted_lab.faults import STOP, Fault
from paxos_twisted_lab.live_backend import Interrupted
from paxos_twisted_lab.machines.backend import Machines
from paxos_twisted_lab.machines.publisher import MetricsPublisher
from paxos_twisted_lab.report.files import write
from paxos_twisted_lab.report.model import Run, Scenario

EXIT_CODES = {Verdict.VIOLATION: 3, Verdict.UNKNOWN: 4}
RESULTS_FILE = "results.pickle"


async def run_scenario(world: Machines, name: str) -> Run:
    """Run one scenario, heal its faults and print the verdict."""
    situation = SITUATIONS[name]
    publisher = MetricsPublisher(world.clock, world.plan.relay, world.plan.relay_token)
    play = Play(world, name, titled(situation, world.config.shared.engine), secrets.randbelow(2**31), publisher)
    if reason := lack(world, situation):
        play.note([Check("it was run", Verdict.SKIPPED, reason)])
        play.scene.verdict = Verdict.SKIPPED
    else:
        if situation.wait_ms == SILENCE:  # Restart the nodes to reset timeouts that grew after false suspicions.
            await world.mend(await world.strike(Fault(STOP, world.config.members)))
        await play.quiet()
        await perform(play, partial(crash_test, one=situation))
        for strike in play.scene.strikes:
            if strike.blow.mended_ns is None:
                await world.mend(strike.blow)
        await publisher.close()
    tell(play.scene)
    if publisher.error:
        print(f"warning: the dashboards have no client metrics: {publisher.error}")
    run_name = world.folder.name
    return Run(run_name, f"Failover test: {run_name}", [play.scene], dict(world.facts()), play.run.settings)


def lack(world: Machines, one: Situation) -> str:
    """Why a situation cannot be played here; empty: it can."""
    needed = 2 * one.times + 1
    if one.times > 1 and len(world.config.members) < needed:
        return f"the inventory has {len(world.config.members)} nodes, and it needs {needed}"
    return world.cannot(Fault(faults.HARMS[one.harm].kind, ())) if one.harm else ""


def compare(scenes: Sequence[Scenario]) -> None:
    """Several clients at once beside one alone, where nothing was broken in either."""
    quiet = [one for one in scenes if not one.strikes and one.clients]
    alone = next((one for one in quiet if len(one.clients) == 2), None)  # the last row is of all together
    for one in quiet:
        if alone is None or len(one.clients) == 2:
            continue
        rows, texts = one.clients[:-1], []
        for key in ("mean", "median", "p99"):
            before, now = alone.clients[0][key], sum(row[key] for row in rows) / len(rows)
            texts.append(f"{key} {now:.2f} instead of {before:.2f} ms" + (f" (× {now / before:.2f})" if before else ""))
        one.compared = f"Beside one client alone ({alone.name}), a client of {len(rows)}: {', '.join(texts)}."


def tell(scene: Scenario) -> None:
    """A line, and one for each property that does not hold."""
    gap = "" if scene.gap_ms is None else f"{scene.gap_ms:6.0f} ms"
    share = f", {scene.timeout_share:.0%} of it timeouts" if scene.timeout_share else ""
    print(f"{MARKS[scene.verdict]} {scene.name:<26}{scene.verdict:<10}{gap}{share}".rstrip(), flush=True)
    for check in scene.checks:
        if check.verdict is not Verdict.OK:
            print(f"    {MARKS[check.verdict]} {check.name}: {visible(check.text)}", flush=True)


def load_results(work_dir: Path) -> Run | None:
    """Return the results of the scenarios that have completed, or None if there are none."""
    path = work_dir / RESULTS_FILE
    return pickle.loads(path.read_bytes()) if path.exists() else None


@click.group(help=__doc__)
def main() -> None:
    """Dispatch to a subcommand."""


@main.command("list")
@click.argument("selection")
def list_scenarios(selection: str) -> None:
    """Print the scenarios in SELECTION (comma-separated names, or "all") in execution order."""
    names = [name.strip() for name in selection.split(",")]
    if unknown := [name for name in names if name not in (*SITUATIONS, "all")]:
        print(f"Unknown scenario {', '.join(unknown)}. Choose from {', '.join(SITUATIONS)}, or all.")
        sys.exit(2)
    print("\n".join(name for name in SITUATIONS if name in names or "all" in names))


@main.command()
@click.argument("work_dir", type=Path)
@click.argument("report_dir", type=Path)
@click.argument("name", type=click.Choice(list(SITUATIONS)))
def run(work_dir: Path, report_dir: Path, name: str) -> None:
    """Run scenario NAME and record its result. Failed checks affect only the exit code of `report`."""
    report_dir.mkdir(parents=True, exist_ok=True)
    try:
        with Machines(work_dir, report_dir) as world:
            results = world.play(partial(run_scenario, world, name))
    except Interrupted:
        sys.exit(EXIT_INTERRUPTED)
    except ClusterError as error:
        print(visible(str(error)))
        sys.exit(EXIT_CODES[Verdict.UNKNOWN])
    if earlier := load_results(work_dir):
        results.scenarios[:0] = earlier.scenarios
    (work_dir / RESULTS_FILE).write_bytes(pickle.dumps(results))


@main.command()
@click.argument("work_dir", type=Path)
@click.argument("report_dir", type=Path)
@click.argument("names", nargs=-1)
@click.option("--strict", is_flag=True, help="Also fail if an outage exceeded its limit.")
def report(work_dir: Path, report_dir: Path, names: Sequence[str], *, strict: bool) -> None:
    """Write the report for the scenarios NAMES. A scenario without a result counts as inconclusive."""
    results = load_results(work_dir)
    if results is None:
        print("No scenario completed, so there is no report.")
        sys.exit(EXIT_CODES[Verdict.UNKNOWN])
    aborted = Check("the scenario completed", Verdict.UNKNOWN, "the test was aborted")
    for name in names[len(results.scenarios) :]:
        results.scenarios.append(Scenario(name, SITUATIONS[name].title, Verdict.UNKNOWN, [aborted]))
    compare(results.scenarios)
    write(results, report_dir)
    for scenario in results.scenarios:
        tell(scenario)
    print(f"Report: {report_dir / 'index.html'}")
    if all(scenario.verdict is Verdict.SKIPPED for scenario in results.scenarios):
        print("Every scenario was skipped, so nothing was tested.")
        sys.exit(EXIT_CODES[Verdict.UNKNOWN])
    verdict = Verdict.VIOLATION if strict and results.verdict is Verdict.MISSED else results.verdict
    sys.exit(EXIT_CODES.get(verdict, 0))


if __name__ == "__main__":
    main()
