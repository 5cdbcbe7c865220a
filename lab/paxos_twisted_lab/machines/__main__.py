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

from paxos_twisted.admin.consistency_check import VERDICT_SYMBOLS, CheckResult, Verdict
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.stdio import EXIT_INTERRUPTED
from paxos_twisted_lab import faults
from paxos_twisted_lab.backend import ClusterError
from paxos_twisted_lab.experiment import Experiment, run_script
from paxos_twisted_lab.experiments.crash_tests import (
    DETECTOR_BOUND,
    SCENARIOS,
    ScenarioSpec,
    format_title,
    run_crash_test,
)
from paxos_twisted_lab.faults import STOP, Fault
from paxos_twisted_lab.live_backend import ExperimentInterruptedError
from paxos_twisted_lab.machines.backend import RemoteBackend
from paxos_twisted_lab.machines.publisher import MetricsPublisher
from paxos_twisted_lab.report.files import write_report
from paxos_twisted_lab.report.model import Report, ScenarioResult

EXIT_CODES = {Verdict.VIOLATION: 3, Verdict.UNKNOWN: 4}
RESULTS_FILE = "results.pickle"


async def run_scenario(backend: RemoteBackend, name: str) -> Report:
    """Run one scenario, heal its faults and print the verdict."""
    spec = SCENARIOS[name]
    publisher = MetricsPublisher(backend.clock, backend.agent_config.relay, backend.agent_config.relay_token)
    experiment = Experiment(
        backend, name, format_title(spec, backend.config.shared.engine), secrets.randbelow(2**31), publisher
    )
    if reason := get_skip_reason(backend, spec):
        experiment.add_checks([CheckResult("the scenario ran", Verdict.SKIPPED, reason)])
        experiment.scenario.verdict = Verdict.SKIPPED
    else:
        if (
            spec.outage_limit_ms == DETECTOR_BOUND
        ):  # Restart the nodes to reset timeouts that grew after false suspicions.
            await backend.heal(await backend.inject(Fault(STOP, backend.config.members)))
        await experiment.wait_quiescent()
        await run_script(experiment, partial(run_crash_test, spec=spec))
        for impact in experiment.scenario.faults:
            if impact.injected.healed_ns is None:
                await backend.heal(impact.injected)
        await publisher.close()
    print_summary(experiment.scenario)
    if publisher.error:
        print(f"warning: the dashboards have no client metrics: {publisher.error}")
    run_name = backend.directory.name
    return Report(
        run_name,
        f"Failover test: {run_name}",
        [experiment.scenario],
        dict(backend.describe_environment()),
        experiment.report.settings,
    )


def get_skip_reason(backend: RemoteBackend, spec: ScenarioSpec) -> str:
    """Return why the scenario cannot run on this backend, or "" if it can."""
    required_nodes = 2 * spec.fault_count + 1
    if spec.fault_count > 1 and len(backend.config.members) < required_nodes:
        return f"the inventory has {len(backend.config.members)} nodes, but the scenario requires {required_nodes}"
    return backend.unsupported_reason(Fault(faults.FAULTS[spec.fault].kind, ())) if spec.fault else ""


def add_comparisons(scenarios: Sequence[ScenarioResult]) -> None:
    """Add a latency comparison with the single-client baseline to each fault-free, multi-client scenario."""
    fault_free = [scenario for scenario in scenarios if not scenario.faults and scenario.clients]
    baseline = next(
        (scenario for scenario in fault_free if len(scenario.clients) == 2), None
    )  # One client row, plus the total.
    for scenario in fault_free:
        if baseline is None or len(scenario.clients) == 2:
            continue
        rows, texts = scenario.clients[:-1], []
        for key in ("mean", "median", "p99"):
            baseline_ms, average_ms = baseline.clients[0][key], sum(row[key] for row in rows) / len(rows)
            texts.append(
                f"{key} {average_ms:.2f} vs. {baseline_ms:.2f} ms"
                + (f" (× {average_ms / baseline_ms:.2f})" if baseline_ms else "")
            )
        scenario.comparison = (
            f"Per-client latency with {len(rows)} clients, compared with {baseline.name}: {', '.join(texts)}."
        )


def print_summary(scenario: ScenarioResult) -> None:
    """Print a summary line, followed by each check that did not pass."""
    gap = "" if scenario.gap_ms is None else f"{scenario.gap_ms:6.0f} ms"
    share = f", {scenario.timeout_share:.0%} in timeouts" if scenario.timeout_share else ""
    print(
        f"{VERDICT_SYMBOLS[scenario.verdict]} {scenario.name:<29}{scenario.verdict:<10}{gap}{share}".rstrip(),
        flush=True,
    )
    for check in scenario.checks:
        if check.verdict is not Verdict.OK:
            print(f"    {VERDICT_SYMBOLS[check.verdict]} {check.name}: {escape_control_chars(check.text)}", flush=True)


def load_results(work_dir: Path) -> Report | None:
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
    if unknown := [name for name in names if name not in (*SCENARIOS, "all")]:
        print(f"Unknown scenario {', '.join(unknown)}. Choose from {', '.join(SCENARIOS)}, or all.")
        sys.exit(2)
    print("\n".join(name for name in SCENARIOS if name in names or "all" in names))


@main.command()
@click.argument("work_dir", type=Path)
@click.argument("report_dir", type=Path)
@click.argument("name", type=click.Choice(list(SCENARIOS)))
def run(work_dir: Path, report_dir: Path, name: str) -> None:
    """Run scenario NAME and record its result. Failed checks affect only the exit code of `report`."""
    report_dir.mkdir(parents=True, exist_ok=True)
    try:
        with RemoteBackend(work_dir, report_dir) as backend:
            results = backend.run(partial(run_scenario, backend, name))
    except ExperimentInterruptedError:
        sys.exit(EXIT_INTERRUPTED)
    except ClusterError as error:
        print(escape_control_chars(str(error)))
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
    aborted = CheckResult("the scenario completed", Verdict.UNKNOWN, "the test was aborted")
    for name in names[len(results.scenarios) :]:
        results.scenarios.append(ScenarioResult(name, SCENARIOS[name].title, Verdict.UNKNOWN, [aborted]))
    add_comparisons(results.scenarios)
    write_report(results, report_dir)
    for scenario in results.scenarios:
        print_summary(scenario)
    print(f"Report: {report_dir / 'index.html'}")
    if all(scenario.verdict is Verdict.SKIPPED for scenario in results.scenarios):
        print("Every scenario was skipped, so nothing was tested.")
        sys.exit(EXIT_CODES[Verdict.UNKNOWN])
    verdict = Verdict.VIOLATION if strict and results.verdict is Verdict.MISSED else results.verdict
    sys.exit(EXIT_CODES.get(verdict, 0))


if __name__ == "__main__":
    main()
