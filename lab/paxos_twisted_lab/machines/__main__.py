"""The scenario runner behind `ansible/failover_test.yml`.

The playbook calls `list` once, `run` for each scenario, and `report` at the end. Results accumulate in a private work
directory, which also holds the credentials; only the report directory is meant to be shared.

Exit codes: 0 all checks passed, 2 unknown scenario, 3 a check failed, 4 a scenario could not be run or checked.
"""

import gc
import pickle
import secrets
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import urlencode

import click
from twisted.internet.threads import deferToThread

from paxos_twisted.admin.consistency_check import VERDICT_SYMBOLS, CheckResult, Verdict
from paxos_twisted.apps.registry import find_application
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.stdio import EXIT_INTERRUPTED
from paxos_twisted_lab.experiments.crash_tests import SCENARIOS, ScenarioSpec, format_title, run_crash_test
from paxos_twisted_lab.experiments.scripting import Experiment, run_script
from paxos_twisted_lab.harness import faults
from paxos_twisted_lab.harness.backend import ClusterError
from paxos_twisted_lab.harness.faults import MESSAGE_FAULT, Fault
from paxos_twisted_lab.local.live_backend import ExperimentInterruptedError
from paxos_twisted_lab.machines.backend import RemoteBackend
from paxos_twisted_lab.machines.metrics import ResultMetrics, make_key
from paxos_twisted_lab.machines.publisher import SCRAPE_INTERVAL_S, MetricsPublisher, RelayClient
from paxos_twisted_lab.report.model import Report, ScenarioResult
lazy from paxos_twisted_lab.report.files import write_report
lazy from paxos_twisted_lab.report.html_report import explain_missing_plots

EXIT_CODES: Final = {Verdict.VIOLATION: 3, Verdict.UNKNOWN: 4}
STATE_FILE: Final = "state.pickle"

LINK_MARGIN_S: Final = 2 * SCRAPE_INTERVAL_S
"""Time that a dashboard link shows around a scenario. It covers the scrape of the result, but not the next fault."""


@dataclass
class RunState:
    """What the commands of one test share. Results are stored separately, because they are large."""

    report: Report
    """The report without its scenarios."""
    relay: RelayClient
    metrics: ResultMetrics = field(default_factory=ResultMetrics)
    dashboard_url: str = ""
    """The URL of the failover dashboard for this cluster, or "" if there is none."""


def make_run_state(backend: RemoteBackend) -> RunState:
    """Describe a test before its first scenario."""
    name = backend.directory.name
    config = backend.config
    agent_config = backend.agent_config
    state = RunState(
        Report(name, f"Failover test: {name}", [], dict(backend.describe_environment()), config.text),
        RelayClient(agent_config.relay),
    )
    if (grafana_url := agent_config.grafana_url or config.grafana_url) and agent_config.relay:
        base_url = grafana_url.partition("/d/")[0].rstrip("/")  # The setting may name another dashboard.
        state.dashboard_url = f"{base_url}/d/paxos-failover?{urlencode({'var-cluster': config.shared.cluster})}"
    return state


async def run_scenario(backend: RemoteBackend, name: str, state: RunState) -> ScenarioResult:
    """Run one scenario, heal its faults and publish the result."""
    spec = SCENARIOS[name]
    run_name = state.report.name
    start_s = time.time()
    title = format_title(spec, backend.config.shared.engine)
    if reason := get_skip_reason(backend, spec):
        skipped = ScenarioResult(name, title, Verdict.SKIPPED, skip_reason=reason, period_s=(start_s, start_s))
        state.metrics.record(run_name, skipped)
        await deferToThread(state.relay.push, state.metrics.render())  # The dashboard link may end here.
        return skipped
    publisher = MetricsPublisher(backend.clock, state.relay, make_key(run_name, name), state.metrics)
    backend.on_remote_client = publisher.on_remote_client
    experiment = Experiment(backend, name, title, secrets.randbelow(2**31), publisher)
    await experiment.wait_quiescent()
    if spec.fault:
        await reset_failure_detectors(experiment, backend)
    await run_script(experiment, partial(run_crash_test, spec=spec))
    scenario = experiment.scenario
    if experiment.is_started and not scenario.hosts:  # The script failed early, possibly because of the load.
        with suppress(ClusterError):
            await experiment.record_load()
    for impact in scenario.faults:
        if impact.injected.healed_ns is None:
            try:
                await backend.heal(impact.injected)
            except ClusterError as error:
                experiment.add_checks([CheckResult("the faults were healed", Verdict.UNKNOWN, str(error))])
    if (backend.directory / scenario.history_name).exists():
        scenario.artifacts["client history"] = scenario.history_name
    scenario.period_s = start_s, time.time()
    state.metrics.record(run_name, scenario)
    await publisher.close(state.metrics)
    return scenario


async def reset_failure_detectors(experiment: Experiment, backend: RemoteBackend) -> None:
    """Undo the growth of the timeouts after earlier faults, which nodes do when their message faults are cleared."""
    await experiment.wait_connected()  # A timeout grows when a suspicion is cleared.
    for node in backend.config.members:
        with suppress(ClusterError):  # The scenario reports a node that is down.
            await deferToThread(partial(backend.send_fault_request, Fault(MESSAGE_FAULT, (node,)), heal=True))


def get_skip_reason(backend: RemoteBackend, spec: ScenarioSpec) -> str:
    """Return why the scenario cannot run on this backend, or "" if it can."""
    required_nodes = 2 * spec.fault_count + 1
    if spec.fault_count > 1 and len(backend.config.members) < required_nodes:
        return f"the inventory has {len(backend.config.members)} nodes, but the scenario requires {required_nodes}"
    if spec.remote_clients:
        return backend.explain_unsafe_clients()
    return backend.unsupported_reason(Fault(faults.FAULTS[spec.fault].kind, ())) if spec.fault else ""


def add_comparisons(scenarios: Sequence[ScenarioResult]) -> None:
    """Compare the latency of a single client with that of the client on the same host in a multi-client scenario.

    Clients on other hosts have another network path, and the one on the leader's host has none.
    """
    fault_free = [(scenario, scenario.clients[:-1]) for scenario in scenarios if not scenario.faults]  # Omit the total.
    baselines = {rows[0]["client"]: (scenario.name, rows[0]) for scenario, rows in fault_free if len(rows) == 1}
    for scenario, rows in fault_free:
        row = next((row for row in rows if row["client"] in baselines), None)
        if row is None or len(rows) == 1:
            continue
        name, alone = baselines[row["client"]]
        figures = ", ".join(
            f"{key} {row[key]:.2f} vs. {alone[key]:.2f} ms"
            + (f" (× {row[key] / alone[key]:.2f})" if alone[key] else "")
            for key in ("mean", "median", "p99")
        )
        scenario.comparison = f"Latency on {row['client']} with {len(rows)} clients, compared with {name}: {figures}."


def add_dashboard_links(results: Report, dashboard_url: str) -> None:
    """Link the report and each scenario that ran to their time ranges on the dashboard."""

    def link(start_s: float, end_s: float) -> str:
        from_ms = round((start_s - LINK_MARGIN_S) * 1000)
        to_ms = round((end_s + LINK_MARGIN_S) * 1000)
        return f"{dashboard_url}&from={from_ms}&to={to_ms}"

    for scenario in results.scenarios:
        if scenario.period_s and not scenario.skip_reason:
            scenario.dashboard_url = link(*scenario.period_s)
    if periods := [scenario.period_s for scenario in results.scenarios if scenario.period_s]:
        results.dashboard_url = link(periods[0][0], periods[-1][1])


def print_summary(scenario: ScenarioResult) -> None:
    """Print a summary line, followed by each check that did not pass and, if a limit was exceeded, the load."""
    parts = [f"skipped: {scenario.skip_reason}" if scenario.skip_reason else f"safety {scenario.safety_text}"]
    if scenario.timing is not None:
        parts.append(f"timing {scenario.timing_text}")
    if scenario.longest_outage_text:
        parts.append(f"longest outage {scenario.longest_outage_text}")
    if scenario.longer_wait_ms is not None:
        parts.append(f"longer wait {scenario.longer_wait_ms:.0f} ms")
    lines = [f"{VERDICT_SYMBOLS[scenario.verdict]} {scenario.name:<29}{'; '.join(parts)}"]
    failed = [check for check in scenario.checks if check.verdict is not Verdict.OK]
    lines += [f"    {VERDICT_SYMBOLS[check.verdict]} {check.name}: {check.text}" for check in failed]
    if scenario.load_text and any(check.verdict is not Verdict.SKIPPED for check in failed):
        lines.append(f"    load of {scenario.load_text}")
    print("\n".join(map(escape_control_chars, lines)), flush=True)


def save_result(work_dir: Path, scenario: ScenarioResult, state: RunState) -> None:
    """Store the result of a scenario, and the state of the test after it."""
    state.relay.close()  # A connection cannot be stored.
    (work_dir / f"{scenario.name}.pickle").write_bytes(pickle.dumps(scenario))
    (work_dir / STATE_FILE).write_bytes(pickle.dumps(state))


def load_state(work_dir: Path) -> RunState | None:
    """Return the state of the test, or None if no scenario has completed."""
    path = work_dir / STATE_FILE
    return pickle.loads(path.read_bytes()) if path.exists() else None


def load_result(work_dir: Path, name: str) -> ScenarioResult:
    """Return the result of a scenario, which is inconclusive if it did not complete."""
    try:
        result: ScenarioResult = pickle.loads((work_dir / f"{name}.pickle").read_bytes())
    except FileNotFoundError:
        aborted = CheckResult("no result", Verdict.UNKNOWN, "the test was aborted")
        return ScenarioResult(name, SCENARIOS[name].title, Verdict.UNKNOWN, [aborted])
    return result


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
@click.argument("application")
def check(application: str) -> None:
    """Check that the test can generate operations for APPLICATION."""
    try:
        app = find_application(application)
    except ValueError as error:
        sys.exit(str(error))
    if app is None:
        sys.exit("The test needs the application on the controller. Set cluster_application_source.")
    try:
        app.make_generator()
    except LookupError as error:
        sys.exit(str(error))


@main.command()
@click.argument("work_dir", type=Path)
@click.argument("report_dir", type=Path)
@click.argument("name", type=click.Choice(list(SCENARIOS)))
def run(work_dir: Path, report_dir: Path, name: str) -> None:
    """Run scenario NAME and record its result. Failed checks affect only the exit code of `report`."""
    report_dir.mkdir(parents=True, exist_ok=True)
    try:
        with RemoteBackend(work_dir, report_dir) as backend:
            state = load_state(work_dir) or make_run_state(backend)
            scenario = backend.run(partial(run_scenario, backend, name, state))
    except ExperimentInterruptedError:
        sys.exit(EXIT_INTERRUPTED)
    except ClusterError as error:
        print(escape_control_chars(str(error)))
        sys.exit(EXIT_CODES[Verdict.UNKNOWN])
    save_result(work_dir, scenario, state)
    print_summary(scenario)
    if state.relay.error and not scenario.skip_reason:
        print(f"warning: the dashboards do not show this scenario: {state.relay.error}")


@main.command()
@click.argument("work_dir", type=Path)
@click.argument("report_dir", type=Path)
@click.argument("names", nargs=-1)
@click.option("--strict", is_flag=True, help="Also fail if a timing check is over its limit.")
def report(work_dir: Path, report_dir: Path, names: Sequence[str], *, strict: bool) -> None:
    """Write the report for the scenarios NAMES. A scenario without a result counts as inconclusive."""
    state = load_state(work_dir)
    if state is None:
        print("No scenario completed, so there is no report.")
        sys.exit(EXIT_CODES[Verdict.UNKNOWN])
    metrics = state.metrics.render()
    scrapes = state.relay.push(metrics)
    results = state.report
    results.scenarios = [load_result(work_dir, name) for name in names]
    add_comparisons(results.scenarios)
    if state.dashboard_url:
        add_dashboard_links(results, state.dashboard_url)
    write_report(results, report_dir)
    state.relay.wait_until_scraped(metrics, scrapes)  # The playbook stops the relay next.
    state.relay.close()
    for scenario in results.scenarios:
        print_summary(scenario)
    print(f"Report: {report_dir / 'index.html'}")
    if note := explain_missing_plots(results):
        print(note)
    if results.dashboard_url:
        print(f"Dashboard: {results.dashboard_url}")
    if results.verdict is Verdict.SKIPPED:
        print(results.message)
        sys.exit(EXIT_CODES[Verdict.UNKNOWN])
    verdict = Verdict.VIOLATION if strict and results.verdict is Verdict.OVER_LIMIT else results.verdict
    sys.exit(EXIT_CODES.get(verdict, 0))


if __name__ == "__main__":
    gc.freeze()  # Otherwise, every full collection scans the imported modules, and delays the clients.
    main()
