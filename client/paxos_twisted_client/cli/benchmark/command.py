"""The benchmark mode of the command-line clients."""

import gc
import os
import secrets
import signal
import sys
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from time import monotonic_ns
from typing import IO, Any, Final

import click
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn
from twisted.internet import task
from twisted.internet.defer import Deferred, DeferredList, gatherResults
lazy from twisted.internet.error import CannotListenError

from paxos_twisted.apps.cli import AppCli
from paxos_twisted.common.address import Address
from paxos_twisted.common.console import make_console
from paxos_twisted.common.output_file import STANDARD_STREAM, take_standard_output
from paxos_twisted.common.process import GC_THRESHOLD, tune_garbage_collection
from paxos_twisted.common.stdio import EXIT_INTERRUPTED
from paxos_twisted.security.identity import Identity
from paxos_twisted_client.adapters.twisted import close_pool, connect_pool, make_reactor_io
from paxos_twisted_client.cli.benchmark.generator import Bench, BenchPlan, Trigger
from paxos_twisted_client.cli.benchmark.report import get_bench_exit_code, print_json, print_tables
from paxos_twisted_client.cli.cli_options import ClientSettings
from paxos_twisted_client.cli.pools import make_pool_factory
from paxos_twisted_client.cli.reactor import run_reactor
from paxos_twisted_client.cli.real_data import confirm_load
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.history import HistoryWriter
from paxos_twisted_client.latency_probe import sort_by_latency
from paxos_twisted_client.node_selection import (
    FIRST,
    NEAREST,
    make_address_orders,
)
lazy from paxos_twisted.transport.errors import describe_network_error
lazy from paxos_twisted_client.cli.benchmark.metrics import BenchMetrics
lazy from paxos_twisted_client.cli.benchmark.metrics_exporter import MetricsExporter

PROGRESS_PERIOD_S: Final = 0.1
BENCH_CONNECT_TIMEOUT_S: Final = 2.0
"""Time without a new connection after which the benchmark starts anyway."""
BENCH_CONNECTS_MAX: Final = 64
"""Maximum number of pools that connect at the same time before the benchmark starts."""


def run_bench(app_cli: AppCli, settings: ClientSettings, **params: Any) -> None:
    gc.freeze()  # Keep garbage collection pauses out of the measured latencies.
    gc.set_threshold(GC_THRESHOLD)

    if len(params["trigger_thresholds"]) != len(params["trigger_commands"]):
        raise click.UsageError("--at and --run must be paired: one COMMAND for each K")
    if settings.node is not None and params["target"] != FIRST:
        raise click.UsageError(f"--node and --target {params['target']} are mutually exclusive")
    seed = params["seed"] if params["seed"] is not None else secrets.randbelow(2**31)
    target = settings.resolve_target(app_cli.application)
    if target.is_lab and app_cli.application == "bank":
        params["real_data"] = True  # [lab 5: accounts 0 to 1000]
    is_confirmed = params.get("real_data", False)
    pools_per_client = len(make_address_orders(params["target"], target.addresses))
    plan = BenchPlan(
        params["requests"],
        params["clients"],
        params["outstanding"],
        params["rate"],
        seed,
        target=params["target"],
        pools_per_client=pools_per_client,
        duration_s=params["duration"],
        workload=app_cli.pop_workload_options(params),
    )
    triggers = [
        Trigger(threshold, command)
        for threshold, command in zip(params["trigger_thresholds"], params["trigger_commands"], strict=True)
    ]
    is_json = settings.is_json
    make_pool = make_pool_factory(app_cli, settings, report_outages=False)  # The report lists them.
    resolve_addresses = _make_address_resolver(app_cli, settings, plan)
    if params["history"] and settings.max_staleness_ms:
        raise click.UsageError("--history cannot be combined with --max-staleness: stale reads are not linearizable")
    if not is_confirmed:  # This comes before the history is opened, so that a refusal does not truncate it.
        confirm_load(app_cli.application, settings)
    history = _open_history(params["history"], app_cli)
    show_progress = sys.stderr.isatty() if params["progress"] is None else params["progress"]
    console = make_console(stderr=True)
    notify = partial(console.out, highlight=False)  # Unlike a plain write, it leaves the progress bar intact.

    async def run(reactor: Any) -> int:
        address_orders = await resolve_addresses(reactor)
        pools = [
            make_pool(make_reactor_io(reactor), order)
            for _ in range(1 if params["shared_connection"] else plan.clients)
            for order in address_orders
        ]
        bench = Bench(reactor, pools, plan, app_cli=app_cli, history=history, triggers=triggers, notify=notify)
        exporter = _start_exporter(
            reactor, bench, params["metrics_port"], target.bench_metrics_port, params["metrics_file"], settings.identity
        )
        interrupted = _stop_on_signal(reactor, bench)
        if exporter is not None:
            await exporter.wait_for_scrape()
        # Connect first, so that no round-trip time includes a dial. If the cluster is down, the requests fail.
        await connect_pools(reactor, pools, is_interrupted=lambda: bool(interrupted))
        if not interrupted:
            tune_garbage_collection()  # Default collection settings would dominate the cost of a request.
            bench.start()
        await _wait_with_progress(reactor, bench, console, show_progress)
        if bench.error:
            notify(bench.error)
        await DeferredList([close_pool(pool) for pool in pools])  # Each may have to wait for an unresponsive node.
        if history is not None:
            history.close()
            if history.failure:
                bench.write_errors.append(f"--history {params['history']}: {history.failure}")
        if exporter is not None:
            if not interrupted:
                await exporter.wait_for_scrape()
            try:
                await exporter.close()
            except OSError as error:
                bench.write_errors.append(f"--metrics-file {params['metrics_file']}: {error.strerror}")
        for text in bench.write_errors:
            click.echo(text, err=True)
        await _wait_for_triggers(reactor, bench)
        (print_json if is_json else print_tables)(bench, make_console())
        return EXIT_INTERRUPTED if interrupted else get_bench_exit_code(bench)

    run_reactor(run)


async def connect_pools(reactor: Any, pools: Sequence[Pool], *, is_interrupted: Callable[[], bool]) -> None:
    """Connect pools a few at a time, until all are connected or none has connected for `BENCH_CONNECT_TIMEOUT_S`.

    All pools share one reactor. With thousands of TLS handshakes at once, each turn of it would take seconds, and the
    nodes would close the handshakes as stalled.
    """
    remaining = iter(pools)
    progress_s = reactor.seconds()

    async def connect_in_turn() -> None:
        nonlocal progress_s
        for pool in remaining:
            connected = connect_pool(pool)
            while not connected.called:
                wait_s = progress_s + BENCH_CONNECT_TIMEOUT_S - reactor.seconds()
                if wait_s <= 0 or is_interrupted():
                    return
                pause: Deferred[None] = task.deferLater(reactor, wait_s)
                await DeferredList([connected, pause], fireOnOneCallback=True, consumeErrors=True)
                pause.cancel()
            if is_interrupted():
                return
            progress_s = reactor.seconds()

    await gatherResults([Deferred.fromCoroutine(connect_in_turn()) for _ in range(BENCH_CONNECTS_MAX)])


def _make_address_resolver(
    app_cli: AppCli, settings: ClientSettings, plan: BenchPlan
) -> Callable[[Any], Coroutine[Any, Any, list[tuple[Address, ...]]]]:
    """Return a coroutine function that computes the address order for each of a client's pools."""
    target = settings.resolve_target(app_cli.application)
    identity = settings.identity
    timeouts = settings.get_timeouts()
    timeouts = replace(timeouts, dial_s=min(timeouts.dial_s, BENCH_CONNECT_TIMEOUT_S))  # Probes report no progress.

    async def resolve(reactor: Any) -> list[tuple[Address, ...]]:
        addresses = target.addresses
        if plan.target == NEAREST:
            addresses = await sort_by_latency(
                reactor,
                addresses,
                cluster=target.cluster,
                application=target.application,
                timeouts=timeouts,
                now_ns=monotonic_ns,
                identity=identity,
                tunnel=target.tunnel,
            )
        return make_address_orders(plan.target, addresses)

    return resolve


def _start_exporter(
    reactor: Any, bench: Bench, port: int | None, default_port: int | None, file: Path | None, identity: Identity | None
) -> MetricsExporter | None:
    """Export the benchmark's metrics. A port in use is an error only if it was requested on the command line."""
    if not (port or default_port or file):
        return None
    metrics = BenchMetrics(bench.app_cli.application, bench.clients, bench.app_cli.is_rejected)
    try:
        exporter = MetricsExporter(reactor, metrics.registry, port or default_port, file, identity)
        bench.observers.append(metrics.on_done)
        return exporter
    except CannotListenError as error:
        reason = describe_network_error(error)
        if port is None:
            click.echo(f"warning: not exporting metrics on port {default_port}: {reason}", err=True)
            return _start_exporter(reactor, bench, None, None, file, identity)
        text = f"--metrics-port {port}: {reason}"
    except OSError as error:
        text = f"--metrics-file {file}: {error.strerror}"
    click.echo(text, err=True)
    raise SystemExit(2)


def _open_history(path: Path | None, app_cli: AppCli) -> HistoryWriter | None:
    if path is None:
        return None
    try:
        if path == STANDARD_STREAM:  # The writer closes its file, so it gets a copy of the descriptor.
            return HistoryWriter(os.fdopen(os.dup(take_standard_output().fileno()), "wb"), app_cli)
        is_replaced = path.is_file()
        file: IO[bytes] = path.open("wb")
    except OSError as error:
        raise click.UsageError(f"--history {path}: {error.strerror}") from error
    if is_replaced:
        click.echo(f"Replaced the existing {path}.", err=True)
    return HistoryWriter(file, app_cli)


def _stop_on_signal(reactor: Any, bench: Bench) -> list[int]:
    """Make SIGINT and SIGTERM stop the benchmark gracefully, and return a list that collects the signal received."""
    signals: list[int] = []

    def stop(signum: int, _frame: object) -> None:
        if signals:  # A second signal exits immediately.
            os._exit(EXIT_INTERRUPTED)
        signals.append(signum)
        reactor.callFromThread(bench.stop)

    signal.signal(signal.SIGINT, stop)
    reactor.callWhenRunning(signal.signal, signal.SIGTERM, stop)  # Twisted installs its own handler at startup.
    return signals


async def _wait_with_progress(reactor: Any, bench: Bench, console: Console, show_progress: bool) -> None:
    """Wait for the benchmark to finish, optionally showing a progress bar."""
    if not show_progress:
        await bench.finished
        return
    progress = Progress(
        TextColumn("{task.description}", "bold", markup=False),
        BarColumn(bar_width=None),
        MofNCompleteColumn(),
        TextColumn("{task.fields[rate]}", markup=False),
        TimeElapsedColumn(),
        TextColumn("{task.fields[where]}", "dim", markup=False),
        console=console,
        auto_refresh=False,  # Refresh from the reactor instead of a thread.
        transient=console.is_terminal,
    )
    bar = progress.add_task(
        f"{bench.app_cli.unit}s", total=None if bench.plan.duration_s else bench.total, rate="", where=""
    )

    def show() -> None:
        rate = f"{bench.completed / bench.seconds:,.0f}/s" if bench.seconds else ""
        pool = bench.pools[0]
        progress.update(bar, completed=bench.completed, rate=rate, where=pool.leader or "looking for the leader")
        progress.refresh()

    loop = task.LoopingCall(show)
    loop.clock = reactor
    with progress:
        running = loop.start(PROGRESS_PERIOD_S)
        await bench.finished
        loop.stop()
        await running
        show()


async def _wait_for_triggers(reactor: Any, bench: Bench) -> None:
    """Wait briefly for the `--run` commands to exit, so that the report includes their exit codes."""
    for _ in range(10):
        if all(trigger.process is None or trigger.process.poll() is not None for trigger in bench.triggers):
            return
        await task.deferLater(reactor, 0.05)
