"""Benchmark reports in table and JSON form."""

import json
from collections.abc import Sequence
from time import monotonic_ns
from typing import Any

from rich.console import Console
from rich.table import Table
from rich.text import Text

from paxos_twisted import __version__
from paxos_twisted.common.clock import to_wall_time_ns
from paxos_twisted.common.stdio import EXIT_OUTPUT_FAILED
from paxos_twisted.common.types import ReconnectCause
from paxos_twisted_client.cli.benchmark.generator import Bench, BenchClient, Trigger
from paxos_twisted_client.cli.benchmark.latency_table import LatencyTable
from paxos_twisted_client.cli.benchmark.statistics import (
    DEVIATION_METHOD,
    PERCENTILE_METHOD,
    Summary,
    overlap_ns,
    summarize,
)
from paxos_twisted_client.cli.outcomes import EXIT_FAILED, EXIT_OK, EXIT_UNKNOWN
from paxos_twisted_client.core.connection import NS_PER_S, TIMEOUT_CAUSES
from paxos_twisted_client.core.pool import Pool

NS_PER_MS = 1_000_000


def build_json_report(bench: Bench) -> dict[str, Any]:
    """Return all measurements as a JSON object.

    Durations are in seconds unless the key specifies milliseconds. Keys that end in `_ns` are readings of this host's
    monotonic clock, as in histories.
    """
    now_ns = monotonic_ns()
    plan = bench.plan
    answered = sum(client.answered for client in bench.clients)
    shared = len(bench.pools) < len(bench.clients) * plan.pools_per_client
    return {
        "program": bench.app_cli.program,
        "version": __version__,
        "plan": {
            "requests_per_client": plan.requests,
            "clients": plan.clients,
            "outstanding": plan.outstanding,
            "rate": plan.rate,
            "seed": plan.seed,
            "shared_connection": shared,
            "target": plan.target,
        }
        | ({"duration_s": plan.duration_s} if plan.duration_s else {})
        | ({"workload": dict(plan.workload)} if plan.workload else {}),
        "methods": {
            "deviation": DEVIATION_METHOD,
            "percentile": PERCENTILE_METHOD,
            "rtt": "from the time at which a request was due"
            if plan.rate is not None
            else "from submitting a request to its reply, including retries",
        },
        "clock": {"monotonic_ns": now_ns, "unix_ns": to_wall_time_ns(now_ns)},
        "started_ns": bench.started_ns,
        "seconds": round(bench.seconds, 6),
        "throughput_per_s": round(answered / bench.seconds, 1) if bench.seconds else 0.0,
        "cpu_s": round(bench.cpu_s, 3),
        "clients": [_client_to_json(bench, client) for client in bench.clients],
        "totals": _count_outcomes(bench, bench.clients)
        | {"rtt_ms": _summary_to_ms(summarize(_collect_rtts(bench)))}
        | {"longest_gap": _summarize_longest_gap(bench)},
        "reconnects": _count_reconnects(bench.pools),
        "reconnect_events": [
            {
                "time_ns": event.time_ns,
                "address": str(event.address),
                "cause": event.cause,
                "text": event.text,
                "waited_s": round(event.waited_s, 6),
            }
            for pool in bench.pools
            for event in pool.log.reconnect_events
        ],
        "triggers": [
            {
                "at": trigger.threshold,
                "command": trigger.command,
                "time_ns": trigger.time_ns,
                "seconds": None
                if trigger.time_ns is None
                else round((trigger.time_ns - bench.started_ns) / NS_PER_S, 6),
                "exit_code": None if trigger.process is None else trigger.process.poll(),
            }
            for trigger in bench.triggers
        ],
        "exit_code": get_bench_exit_code(bench),
    } | ({"error": bench.error} if bench.error else {})


def get_bench_exit_code(bench: Bench) -> int:
    """Return the benchmark's exit code.

    In order of precedence, it is 5 if an output file could not be written, 4 if a request is unfinished or its outcome
    is unknown, 1 if a request was not applied, and 0 otherwise.
    """
    if bench.write_errors:
        return EXIT_OUTPUT_FAILED
    if bench.unfinished or bench.give_up_reason or any(client.unknown for client in bench.clients):
        return EXIT_UNKNOWN
    return EXIT_FAILED if any(client.failed for client in bench.clients) else EXIT_OK


def print_json(bench: Bench, console: Console) -> None:
    """Print the report as one JSON object."""
    console.file.write(json.dumps(build_json_report(bench), indent=2) + "\n")


def print_tables(bench: Bench, console: Console) -> None:
    """Print the latency table, followed by throughput and request outcomes."""
    plan = bench.plan
    amount = f"up to {plan.duration_s:g} s of" if plan.duration_s else plan.requests
    size = f"{plan.clients} client{'s' * (plan.clients != 1)} x {amount} {bench.app_cli.unit}s"
    load = f"{plan.outstanding} in flight per client" if plan.rate is None else f"{plan.rate:g} per second, open loop"
    if plan.workload:
        load += f", {bench.app_cli.describe_workload(plan.workload)}"
    total = summarize(_collect_rtts(bench))
    table = LatencyTable(max_decimals=3)
    if len(bench.clients) <= 32:
        for client in bench.clients:
            _add_row(table, str(client.process + 1), summarize(client.rtts_ns), client.gap.longest_ns)
    if len(bench.clients) > 1:
        _add_row(table, "total", total, _find_worst_client(bench).gap.longest_ns, style="bold")
    console.print(Text(f"{size}, {load}, seed {plan.seed}", "bold"))
    console.print(table)
    console.print(Text("Round-trip times in ms; sample (n-1) standard deviation; nearest-rank p99.", "dim"))
    console.print()
    _print_summary(bench, console, total.count)


def _print_summary(bench: Bench, console: Console, completed: int) -> None:
    app_cli = bench.app_cli
    grid = Table.grid(padding=(0, 2))
    grid.add_column(style="dim", no_wrap=True)
    grid.add_column(overflow="fold")
    rate = completed / bench.seconds if bench.seconds else 0.0
    grid.add_row("throughput", f"{rate:,.0f} {app_cli.unit}s/s over {bench.seconds:.2f} s")
    outcome = f"{completed:,}"
    if declined := sum(client.rejected for client in bench.clients):
        outcome += f", including {declined:,} {app_cli.rejected_label}"
    grid.add_row("completed", outcome)
    failed = sum(client.failed for client in bench.clients)
    unknown = sum(client.unknown for client in bench.clients)
    grid.add_row("failed", Text(f"{failed:,} (not executed)", "red") if failed else "0")
    grid.add_row("outcome unknown", Text(f"{unknown:,} (may have been executed)", "red") if unknown else "0")
    if unfinished := bench.unfinished:
        grid.add_row("interrupted", Text(f"{unfinished:,} (not sent, or still in flight)", "red"))
    gap = _summarize_longest_gap(bench)
    timeouts = f", {gap['timeout_share']:.0%} in timeouts" if gap["timeout_share"] else ""
    grid.add_row("max gap", f"{gap['ms']:.1f} ms without a reply (client {gap['process'] + 1}{timeouts})")
    causes = [
        f"{cause.replace('_', ' ')}: {count:,}" for cause, count in _count_reconnects(bench.pools).items() if count
    ]
    grid.add_row("reconnects", ", ".join(causes) or "none")
    for trigger in bench.triggers:
        start_text = (
            "never reached" if trigger.time_ns is None else f"{(trigger.time_ns - bench.started_ns) / NS_PER_S:.3f} s"
        )
        grid.add_row(
            f"at {trigger.threshold:,}",
            Text.assemble(f"{start_text}: {trigger.command}", (_format_trigger_failure(trigger), "red")),
        )
    console.print(grid)


def _format_trigger_failure(trigger: Trigger) -> str:
    """Describe a trigger command's failure, or return "" if it has not failed."""
    code = None if trigger.process is None else trigger.process.poll()
    if not code:
        return ""
    return f" (failed: exit code {code})" if code > 0 else f" (failed: killed by signal {-code})"


def _add_row(table: LatencyTable, name: str, summary: Summary, gap_ns: int, style: str = "") -> None:
    times = (summary.mean, summary.minimum, summary.maximum, summary.median, summary.deviation, summary.percentile_99)
    table.add_row(name, summary.count, [time_ns / NS_PER_MS for time_ns in (*times, gap_ns)], style)


def _client_to_json(bench: Bench, client: BenchClient) -> dict[str, Any]:
    sessions = [session.client for session in client.sessions]
    return (
        {"process": client.process, "client": sessions[0]}
        | ({"sessions": sessions} if len(sessions) > 1 else {})
        | _count_outcomes(bench, [client])
        | {
            "rtt_ms": _summary_to_ms(summarize(client.rtts_ns)),
            "longest_gap_ms": round(client.gap.longest_ns / NS_PER_MS, 3),
        }
        | {"reconnects": _count_reconnects(client.pools)}
    )


def _count_outcomes(bench: Bench, clients: list[BenchClient]) -> dict[str, int]:
    return {
        "sent": sum(client.sent for client in clients),
        "answered": sum(client.answered for client in clients),
        "reads_without_slots": sum(client.reads for client in clients),
        bench.app_cli.rejected_key: sum(client.rejected for client in clients),
        "failed": sum(client.failed for client in clients),
        "unsupported": sum(client.unsupported for client in clients),
        "unknown": sum(client.unknown for client in clients),
    }


def _summary_to_ms(summary: Summary) -> dict[str, float]:
    return {
        "count": summary.count,
        "mean": round(summary.mean / NS_PER_MS, 6),
        "min": round(summary.minimum / NS_PER_MS, 6),
        "max": round(summary.maximum / NS_PER_MS, 6),
        "median": round(summary.median / NS_PER_MS, 6),
        "stdev": round(summary.deviation / NS_PER_MS, 6),
        "p99": round(summary.percentile_99 / NS_PER_MS, 6),
    }


def _collect_rtts(bench: Bench) -> list[int]:
    return [rtt for client in bench.clients for rtt in client.rtts_ns]


def _find_worst_client(bench: Bench) -> BenchClient:
    return max(bench.clients, key=lambda client: client.gap.longest_ns)


def _summarize_longest_gap(bench: Bench) -> dict[str, Any]:
    """Return the longest gap of any client, including the fraction spent waiting for timeouts."""
    client = _find_worst_client(bench)
    length_ns, end_ns = client.gap.longest_ns, client.gap.longest_end_ns
    waits = [
        (event.time_ns - int(event.waited_s * NS_PER_S), event.time_ns)
        for pool in client.pools
        for event in pool.log.reconnect_events
        if event.cause in TIMEOUT_CAUSES
    ]
    waited_ns = overlap_ns(end_ns - length_ns, end_ns, waits)
    return {
        "ms": round(length_ns / NS_PER_MS, 3),
        "process": client.process,
        "start_ns": end_ns - length_ns,
        "end_ns": end_ns,
        "sent_ns": client.gap.longest_sent_ns,
        "steps": [step for step in client.steps_since(end_ns - length_ns) if step.time_ns <= end_ns],
        "timeout_share": round(waited_ns / length_ns, 4) if length_ns else 0.0,
    }


def _count_reconnects(pools: Sequence[Pool]) -> dict[str, int]:
    return {cause: sum(pool.log.reconnects[cause] for pool in pools) for cause in ReconnectCause}
